//! Lets plain SQLite judge a service. Both get a random schema and the same random changes. Each change must succeed in
//! both or in neither, and afterwards both must have the same rows. `SEEDS=0..10000` runs other seeds.

mod histories;
mod random_sql;

use serde_json::{Value, json};
use service::{
    SessionId,
    sql::rusqlite::{Connection, types::ValueRef},
};
use statemachine::testing::Harness;

use self::random_sql::{RandomSql, WORDS};
use crate::tables::{
    Machine,
    migrations::{MIGRATIONS, Versioned},
};

struct Pair {
    service: Machine<Versioned>,
    plain: Connection,
    migrations: Vec<String>,
    random: RandomSql,
    /// What has happened, for the message of a failure.
    story: String,
}

fn seeds() -> std::ops::Range<u64> {
    let seeds = std::env::var("SEEDS").unwrap_or_else(|_| "0..12".into());
    let (first, end) = seeds.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn service_has_the_rows_of_plain_sqlite() {
    for seed in seeds() {
        let mut pair = Pair::new(seed);
        for step in 0..20 {
            let table = pair.random.below(3);
            match pair.random.below(if step < 5 { 1 } else { 14 }) {
                0..4 => pair.request(table),
                4 | 5 => pair.migrate(),
                6 => pair.roll_back(),
                7 => pair.export_and_import(),
                8 | 9 => pair.operate(table),
                10 => pair.update_in_steps(table),
                _ => pair.import_rows(table),
            }
            pair.compare();
        }
    }
}

impl Pair {
    fn new(seed: u64) -> Self {
        let mut random = RandomSql::new(seed);
        let schema = random.schema();
        MIGRATIONS.set(vec![schema.clone()]);
        let (service, story) = (Machine::new(), format!("SEEDS={seed}..{}\n{schema}\n", seed + 1));
        let plain = Connection::open_in_memory().unwrap();
        plain.execute_batch(&schema).unwrap();
        Self { service, plain, migrations: vec![schema], random, story }
    }

    fn plain_rows(&self, sql: &str) -> Option<Value> {
        let mut select = self.plain.prepare(sql).ok()?;
        let count = select.column_count();
        let cell =
            |value: ValueRef<'_>| value.as_i64().map_or_else(|_| json!(value.as_str_or_null().unwrap()), Value::from);
        let rows = select.query_map([], |row| Ok(Value::from_iter((0..count).map(|at| cell(row.get_ref_unwrap(at))))));
        rows.ok()?.collect::<Result<_, _>>().ok()
    }

    fn compare(&mut self) {
        let names = "select name from sqlite_schema where type in ('table', 'view') and name not glob 'f?_*'
            and name not glob 'rsm_*' and name not glob 'sqlite_stat?' order by 1";
        let mut selects = vec![names.to_owned(), "pragma foreign_key_check".to_owned()];
        for name in self.plain_rows(names).unwrap().as_array().unwrap().iter().map(|row| row[0].as_str().unwrap()) {
            match &name[..1] {
                "f" => selects.extend(WORDS.map(|word| format!("select rowid from {name}('{word}') order by 1"))),
                "s" => selects.push(format!("select * from {name} where name glob 't?' and seq order by 1")),
                "t" => selects
                    .extend([format!("select * from {name} order by 1"), format!("pragma integrity_check({name})")]),
                _ => selects.push(format!("select * from {name} order by 1")),
            }
        }
        for sql in selects {
            let found = self.service.operate(false, json!({ "$sql": { "sql": sql } }).to_string().as_bytes());
            assert_eq!(found.ok().map(|mut it| it["rows"].take()), self.plain_rows(&sql), "{}{sql}", self.story);
        }
    }

    /// Runs a script as one transaction of plain SQLite, which must succeed if and only if the service has.
    fn judge<T: std::fmt::Debug>(&mut self, sql: &str, has_foreign_keys: bool, result: &Result<T, String>) {
        self.story += &format!("{sql} -- keys: {has_foreign_keys}, {result:?}\n");
        let ran = self.plain.execute_batch(&format!("pragma foreign_keys = {has_foreign_keys}; begin; {sql}"));
        let is_done = self.end(ran.is_ok() && self.plain_rows("pragma foreign_key_check") == Some(json!([])));
        assert_eq!(result.is_ok(), is_done, "{}{ran:?}", self.story);
    }

    fn end(&self, commits: bool) -> bool {
        let is_committed = commits && self.plain.execute_batch("commit").is_ok();
        let rollback = if is_committed { "" } else { "rollback;" };
        self.plain
            .execute_batch(&format!("{rollback} pragma foreign_keys = on; pragma legacy_alter_table = off"))
            .unwrap();
        is_committed
    }

    /// Sends a request that handles the errors of its statements.
    fn request(&mut self, table: usize) {
        let statements = [table, self.random.below(3), table].map(|table| self.random.statement(table));
        self.story += &format!("request {statements:?}\n");
        let answer = self.service.0.request(SessionId::default(), json!({ "run": statements }).to_string().as_bytes());
        let answer: Value = serde_json::from_slice(answer.reply()).unwrap();
        self.plain.execute_batch("begin").unwrap();
        let changes = statements.map(|sql| self.plain.execute(&sql, []).ok());
        assert_eq!(answer["ok"], json!(self.end(true).then_some(changes)), "{}{answer}", self.story);
    }

    fn swap(&mut self, migrations: Vec<String>) -> Result<(), String> {
        let before = MIGRATIONS.replace(migrations);
        let restored = Harness::restored(b"", 1, &self.service.0.snapshot());
        restored.map(|harness| self.service = Machine(harness)).inspect_err(|_| MIGRATIONS.set(before))
    }

    fn migrate(&mut self) {
        let (has_keys, table) = (self.random.below(4) == 0, self.random.below(3));
        let up = if has_keys {
            self.random.statement(table) + ";"
        } else {
            self.random.migration() + &self.random.migration()
        };
        let script = if has_keys {
            format!("pragma foreign_keys = on; begin; {up} commit; pragma foreign_keys = off;")
        } else {
            up.clone()
        };
        let file = format!("-- +goose Up\n{script}\n-- +goose Down\ndelete from t2;");
        let result = self.swap([&self.migrations[..], std::slice::from_ref(&file)].concat());
        // Each version must be able to begin a new cluster too.
        let empty = Connection::open_in_memory().unwrap();
        let earlier = String::from_iter(self.migrations.iter().filter_map(|file| file.split("-- +goose Down").next()));
        let ran = empty.execute_batch(&format!("pragma foreign_keys = off; {earlier} {script}"));
        if ran.is_err() || empty.prepare("pragma foreign_key_check").unwrap().exists([]).unwrap() {
            return assert!(result.is_err(), "{}{up}", self.story);
        }
        self.judge(&up, has_keys, &result);
        self.migrations.extend(result.ok().map(|()| file));
    }

    fn roll_back(&mut self) {
        self.story += "rollback\n";
        if let Err(why) = self.swap(self.migrations[..self.migrations.len().max(2) - 1].to_vec()) {
            assert!(why.contains("lacks the migration"), "{}{why}", self.story);
        }
    }

    fn call(&mut self, name: &str, arguments: &Value) -> Result<Value, String> {
        self.service.operate(true, json!({ name: arguments }).to_string().as_bytes())
    }

    fn stage(&mut self, id: &str, data: &[u8]) {
        let head = json!({ "$stage": { "id": id, "offset": 0 } });
        self.service.operate(true, &[format!("{head}\n").as_bytes(), data].concat()).unwrap();
    }

    fn export_and_import(&mut self) {
        self.story += "export and import\n";
        let (id, file) = (self.random.name(), self.service.file());
        self.service = Machine::new();
        self.stage(&id, &file);
        self.call("$import_file", &json!({ "id": id, "bytes": file.len() })).expect(&self.story);
    }

    fn operate(&mut self, table: usize) {
        let (has_keys, end) = (self.random.pick(&[true, false]), self.random.pick(&["", "vacuum"]));
        let sql = if has_keys { self.random.statement(table) } else { self.random.migration() };
        let result = self.service.write(&format!("pragma foreign_keys = {has_keys}; begin; {sql}; commit; {end}"));
        self.judge(&sql, has_keys, &result);
    }

    fn update_in_steps(&mut self, table: usize) {
        let sql = format!("update t{table} as t set body = body || ' ' || t.id where n < 3 or n = 5");
        let (mut result, rows) = (Ok(json!({})), 1 + self.random.below(3));
        while let Some(answer) = result.as_ref().ok().filter(|answer| answer.get("after") != Some(&Value::Null)) {
            let resumes = answer["after"].is_string();
            let step = json!({ "id": self.random.name(), "sql": sql, "resumes": resumes, "rows": rows });
            result = self.call("$step", &step).and_then(|_| self.call("$step", &step));
        }
        self.judge(&sql, true, &result);
    }

    /// Imports rows as the tool does: in steps, between which requests change the table, or else in one request.
    fn import_rows(&mut self, table: usize) {
        let (id, replace) = (self.random.name(), self.random.pick(&[true, false, false]));
        let first = if replace { 1 } else { 5 + self.random.below(40) };
        let rows = [2, 0, 1].map(|at| format!("{}, {}", first + at, self.random.values('"')));
        let lines = String::from_iter(rows.iter().map(|row| format!("[{row}]\n")));
        let insert = format!("insert into t{table} (id, parent, n, body) values");
        let import = json!({ "id": id, "bytes": lines.len(), "sql": format!("{insert} (?, ?, ?, ?)"), "replace": replace, "rows": 2 });
        self.stage(&id, lines.as_bytes());
        let mut result = self.call("$import_step", &import);
        while result.as_ref().is_ok_and(|answer| answer["rows"] != 3) {
            result = self.call("$import_step", &import);
            if result.is_ok() && self.random.pick(&[true, false]) {
                self.request(table);
            }
        }
        self.compare();
        result = result.and_then(|_| self.call("$import_rows", &import));
        self.story += &format!("steps: {result:?}\n");
        if result.as_ref().is_err_and(|error| error.contains("needs_one_request")) {
            self.stage(&id, lines.as_bytes());
            result = self.call("$import_rows", &import);
        }
        let delete = if replace { format!("delete from t{table};") } else { String::new() };
        self.judge(&format!("{delete} {insert} ({})", rows.join("), (").replace('"', "'")), false, &result);
    }
}
