//! Tests the search for statements that mix forms of times, or that order decimals as text.

use serde::{Deserialize, Serialize};
use serde_json::json;
use service::{Context, SessionId, Time, service, sql};

use crate::tables::Machine;

#[derive(Default, Serialize, Deserialize)]
struct Diary {}

#[service(app = "diary", schema = 1, tables = "tests/migrations/times")]
impl Diary {
    fn run(&mut self, cx: &mut Context, statement: String, values: Vec<String>) -> sql::Result<u64> {
        let time = Time::from_unix_ms(1_800_000_000_000).unwrap();
        let query = values.iter().fold(sql::query(&statement), |query, value| match &**value {
            "TIME" => query.bind(&Some(time)),
            "ISO" => query.bind(&time.to_string()),
            "NOW_MS" => query.bind(&cx.now_ms()),
            text => query.bind(text),
        });
        query.execute()
    }
}

/// Runs the statements of `script`, each as `SQL | VALUE VALUE…`, and returns the errors that the check finds.
fn errors(script: &str) -> String {
    // The recording is thread-local, and lasts as long as a module's instance. So each script gets a new thread.
    std::thread::scope(|scope| scope.spawn(|| run_and_check(script)).join().unwrap())
}

fn run_and_check(script: &str) -> String {
    let mut diary = Machine::<Diary>::new();
    let find = |diary: &mut Machine<Diary>| diary.operate(true, br#"{"$forms": {}}"#).unwrap();
    assert_eq!(find(&mut diary), json!([]));
    for line in script.split(';') {
        let (statement, values) = line.split_once('|').unwrap_or((line, ""));
        let call = json!({ "run": { "statement": statement, "values": Vec::from_iter(values.split_whitespace()) } });
        let outcome = diary.0.request(SessionId::default(), call.to_string().as_bytes());
        assert!(outcome.reply().starts_with(br#"{"ok""#), "{line}: {}", String::from_utf8_lossy(outcome.reply()));
    }
    find(&mut diary).as_array().unwrap().iter().map(|mistake| mistake["error"].as_str().unwrap()).collect()
}

#[test]
fn mixed_forms_are_found() {
    for (script, expected) in [
        ("select 1 from visit where at_text >= ? | ISO", "the column at_text is a text like that of current_timestamp"),
        ("select 1 from visit v where ?2 < v.at_text and id = ?1 | 1 TIME", "parameter 2 is a `Time`"),
        ("select 1 from visit where at_text not between :a and :b | x NOW_MS", "parameter 2 is in milliseconds"),
        ("select 1 from visit where at_ms > current_timestamp", "the column at_ms is a number"),
        ("update offer set seen = current_timestamp; select 1 from offer where seen < ? | ISO", "the column seen"),
        ("select 1 from offer where at_s < ? | TIME", "Multiply the seconds"),
        (
            "insert into visit (note) values (?) | ISO; select 1 from visit where note > datetime('now', '-1 day')",
            "the column note is a text like 2027",
        ),
        (
            "insert into visit (at_ms) values (?) | TIME; delete from visit where at_ms < unixepoch() - 60 * 60",
            "Multiply the seconds",
        ),
        ("insert into visit (at_ms) values (?) | TIME; select date(at_ms) from visit", "date functions can't read"),
        ("insert into visit default values; update visit set note = 'a', at_text = ? | ISO", "two forms of time"),
        ("insert into visit values (1, null, null, ?) | TIME", "Declare it as `integer`"),
        (
            "insert into offer (price) values (?) | 120.00; select 1 from offer where price <= ? | 30",
            "the column price is a decimal",
        ),
        (
            "insert into offer (price) values (?) | 120.00; select 1 from offer order by amount, price desc",
            "the column price is a decimal",
        ),
        (
            "insert into offer (price) values (?) | 120.00; select max(price) from offer",
            "the column price is a decimal",
        ),
        ("select 1 from offer group by price having sum(amount) > ? | 0.5", "parameter 1 is a decimal"),
    ] {
        let found = errors(script);
        assert!(found.contains(expected), "{script}: {found}");
    }
}

#[test]
fn statements_that_compare_rightly_pass() {
    for script in [
        "insert into visit (at_ms) values (?) | TIME; select date(at_ms / 1000, 'unixepoch') from visit where at_ms < ? and at_text < current_timestamp and at_ms > (unixepoch() - 60) * 1000 | TIME",
        "select 1 from visit where at_text >= datetime(?) and at_text > ? and at_text > 2020 | ISO 2027-01-05",
        "insert into visit (at_text) values (?) | ISO; select 1 from visit where at_text < ? | ISO",
        "select unixepoch(at_text) * 1000 as at_text from visit group by 1 having unixepoch(at_text) * 1000 < ? | TIME",
        "update visit set at_ms = at_text > current_timestamp",
        "select 1 from offer where seen < ? | ISO",
        "insert into setting values ('run', ?) | TIME; insert into setting values ('day', date())",
        "with day(at_ms) as (select date(at_ms / 1000, 'unixepoch') from visit) select 1 from day where at_ms >= date()",
        "insert into visit (note) values (?) | 1.5; insert into visit (note) values (?) | tea; select 1 from visit order by note",
        "insert into offer (price, amount) values (?1, ?1) | 120.00; select 1 from offer where price = ?1 and amount < ?1 and cast(price as real) < ?1 order by amount | 30.5",
    ] {
        assert_eq!(errors(script), "", "{script}");
    }
}
