//! Tests that no write changes the result of a query without changing one of the query's parts.

use std::{env, fs};

use bytes::Bytes;
use serde_json::json;

use crate::{
    service::{Answer, Parts, RUST, Service, TYPESCRIPT, source},
    statements::{BACKFILL, INSERT_TASK, QUERIES, Random, SCRIPTS, SKEW_STATISTICS, WRITES},
};

/// Number of queries that are evaluated after each write.
const WATCHERS: usize = 24;
/// Number of writes between two swaps.
const ROUND_WRITES: usize = 500;

#[test]
fn watchers_in_typescript_miss_no_change() {
    judge(&TYPESCRIPT, 1, 300);
}

/// `make judge` runs this test with more writes, and with SQLite's assertions.
#[test]
#[ignore = "needs the modules with tables: make test-all"]
fn watchers_in_rust_miss_no_change() {
    let number = |text: &str| text.parse::<u64>().expect("JUDGE_SEEDS is N or N-M, and JUDGE_WRITES is N");
    let seeds = env::var("JUDGE_SEEDS").unwrap_or("1".into());
    let (first, last) = seeds.split_once('-').unwrap_or((&seeds, &seeds));
    let writes = env::var("JUDGE_WRITES").map_or(3_000, |writes| number(&writes) as usize);
    (number(first)..=number(last)).for_each(|seed| judge(&RUST, seed, writes));
}

#[test]
#[ignore = "needs the modules with tables: make test-all"]
fn watchers_miss_a_change_without_any_one_hook() {
    let patch = fs::read_to_string(source("statemachine/service/sqlite/keys.patch")).unwrap();
    let added = patch.lines().filter(|line| line.starts_with('+'));
    let hooks = Vec::from_iter(added.filter_map(|line| line.split('"').nth(1)));
    assert!(!hooks.is_empty());
    for hook in hooks {
        let mut run = Run { disabled_hook: Some(hook.to_owned()), ..Run::start(&RUST, 1) };
        let Err(miss) = run.write(20_000) else { panic!("no change was missed without the hook {hook}") };
        println!("without {hook}: {miss}");
    }
}

fn judge(module: &Bytes, seed: u64, writes: usize) {
    let mut run = Run::start(module, seed);
    run.write(writes).unwrap_or_else(|miss| panic!("with JUDGE_SEEDS={seed}, {miss}"));
    let Run { changed, outdated, .. } = run;
    let counts = format!("{writes} writes have outdated {outdated} results, and changed {changed}");
    println!("seed {seed}: {counts}");
    assert!(changed > writes / 4 && outdated < writes * WATCHERS / 4, "the run proves little: {counts}");
}

struct Run {
    service: Service,
    random: Random,
    /// Each watched query, with the answer that a node would have.
    watchers: Vec<(String, Answer)>,
    disabled_hook: Option<String>,
    changed: usize,
    outdated: usize,
}

impl Run {
    fn start(module: &Bytes, seed: u64) -> Self {
        let (mut service, mut random) = (Service::start(module), Random(seed));
        service.run_script(include_str!("schema.sql"));
        let rows = Vec::from_iter((0..300).map(|at| random.pick(if at < 150 { WRITES } else { &[INSERT_TASK] })));
        service.call("write", json!([rows]));
        service.run_script(SKEW_STATISTICS);
        Self { service, random, watchers: Vec::new(), disabled_hook: None, changed: 0, outdated: 0 }
    }

    /// Makes random writes, and describes the first change that a node would miss.
    fn write(&mut self, count: usize) -> Result<(), String> {
        for number in 0..count {
            if number % ROUND_WRITES == 0 {
                self.service.swap();
                self.watchers.clear();
                if let Some(hook) = &self.disabled_hook {
                    self.service.call("disable_hook", json!([hook]));
                }
            }
            self.replace_watcher();
            let (write, changed) = self.write_once(number);
            self.check(&changed).map_err(|miss| format!("write {number}, `{write}`, has changed {miss}"))?;
        }
        Ok(())
    }

    fn replace_watcher(&mut self) {
        if !self.watchers.is_empty() {
            self.watchers.swap_remove(self.random.below(WATCHERS));
        }
        while self.watchers.len() < WATCHERS {
            let sql = self.random.pick(QUERIES);
            // Unlike a query, a request keeps the prepared statement, and fills the caches of virtual tables.
            if self.random.below(8) > 0 {
                self.service.call("write", json!([[sql]]));
            }
            let answer = self.service.read(&sql);
            self.watchers.push((sql, answer));
        }
    }

    /// Returns the SQL of a random write, and the parts that it has changed.
    fn write_once(&mut self, number: usize) -> (String, Parts) {
        match self.random.below(100) {
            0..3 => {
                let script = self.random.pick(SCRIPTS);
                (script.clone(), self.service.run_script(&script))
            }
            3 => {
                let sql = self.random.fill(BACKFILL);
                let step = json!({ "id": format!("judge/{number}"), "sql": sql, "rows": 1_000 });
                let (response, changed) = self.service.call("$step", step);
                assert!(response["ok"].is_object(), "{sql}: {response}");
                (sql, changed)
            }
            chance => {
                let count = if chance < 20 { 3 } else { 1 };
                let statements = Vec::from_iter((0..count).map(|_| self.random.pick(WRITES)));
                let (response, changed) =
                    self.service.call(if chance == 4 { "refuse" } else { "write" }, json!([statements]));
                let outcomes: Vec<serde_json::Value> =
                    serde_json::from_str(response["ok"].as_str().unwrap_or("[]")).expect("the rows are JSON");
                let mut errors = outcomes.iter().filter_map(|outcome| outcome.as_str());
                assert!(errors.all(|error| error.contains("constraint")), "{statements:?}: {response}");
                (statements.join("; "), changed)
            }
        }
    }

    fn check(&mut self, changed: &Parts) -> Result<(), String> {
        for (sql, known) in &mut self.watchers {
            let answer = self.service.read(sql);
            self.changed += usize::from(answer.rows != known.rows);
            if known.is_outdated_by(changed) {
                self.outdated += 1;
                *known = answer;
            } else if answer.rows != known.rows {
                return Err(format!("`{sql}` from {} to {}, but none of its parts", known.rows, answer.rows));
            }
        }
        Ok(())
    }
}
