//! Lets plain SQLite judge the imports of files from each point of a random history, and backfills between rollbacks.

use serde_json::json;

use super::{Pair, seeds};
use crate::tables::{
    Machine,
    imports::{file_of, import},
    migrations::tick,
    numbers,
};

#[test]
fn file_from_each_point_of_a_history_gets_exactly_its_missing_migrations() {
    for seed in seeds() {
        let (mut pair, mut files) = (Pair::new(seed), Vec::new());
        (0..6).for_each(|step| pair.request(step / 2));
        for _ in 0..5 {
            files.push((pair.migrations.len(), file_of(&pair.plain)));
            pair.migrate();
        }
        files.push((pair.migrations.len(), file_of(&pair.plain)));
        for (point, file) in files {
            pair.story += &format!("import after {point}.sql\n");
            pair.service = Machine::new();
            let mut fields = json!({ "refuse_losses": false, "replace": true });
            if let Err(question) = import(&mut pair.service, "$import_file", &file, fields.clone()) {
                assert!(question.contains(&format!("--applied {point}.sql")), "{}{question}", pair.story);
                fields["applied"] = json!(point);
                import(&mut pair.service, "$import_file", &file, fields).expect(&pair.story);
            }
            pair.compare();
        }
    }
}

/// Plain SQLite runs a backfill at once, whenever a version with its file follows one without.
#[test]
fn backfills_reach_all_rows_despite_rollbacks() {
    const FILLS: [(&str, &str); 2] = [
        ("alter table orders add cents;", "update orders set cents = euros * 100 where cents is null;"),
        ("alter table orders add tax;", "update orders set tax = cents / 5 where tax is null;"),
    ];
    for seed in seeds() {
        let mut pair = Pair::new(seed);
        let (key, kind) = pair.random.pick(&[("integer", ""), ("text", ""), ("int", "without rowid")]);
        let create = format!("create table orders (id {key} primary key, euros) {kind}");
        let fills = FILLS.map(|(add, fill)| format!("{add}\n-- replicator: in steps\n{fill}"));
        let files = [&pair.migrations[..], std::slice::from_ref(&create), &fills].concat();
        let swapped = pair.swap(files[..2].to_vec());
        pair.judge(&create, true, &swapped);
        let (mut version, mut newest) = (0, 0);
        for round in 0..8 {
            // Each version fills the columns that it knows. The new keys lie before, among and after the old ones.
            let (columns, values) =
                (["euros", "cents", "tax"][..=version].join(", "), ["i", "-i", "0"][..=version].join(", "));
            let (rows, gap) =
                if round == 0 { (4_001 + pair.random.below(500), 1) } else { (9, 1 + pair.random.below(900)) };
            let insert = format!(
                "{} insert into orders (id, {columns}) select (i - 2) * 8 * {gap} + {round}, {values} from n",
                numbers(rows as u32)
            );
            let inserted = pair.service.write(&insert);
            pair.judge(&insert, true, &inserted);
            match pair.random.below(4) {
                0 => _ = tick(&mut pair.service, 1),
                1 => pair.export_and_import(),
                _ => {}
            }
            let next = if round == 7 { 2 } else { pair.random.below(3) };
            let swapped = pair.swap(files[..2 + next].to_vec());
            let sql = String::from_iter(
                (version..next).flat_map(|at| [if at < newest { "" } else { FILLS[at].0 }, FILLS[at].1]),
            );
            pair.judge(&format!("/* version {next} */ {sql}"), true, &swapped);
            (version, newest) = (next, newest.max(next));
        }
        assert_eq!(tick(&mut pair.service, 3)["unfinished"], json!([]), "{}", pair.story);
        pair.compare();
    }
}
