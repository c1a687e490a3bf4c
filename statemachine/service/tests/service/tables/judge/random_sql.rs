//! Makes random schemas and statements. The tables `t0`, `t1` and `t2` have few keys, so that statements often collide.
//!
//! FTS5's results are undefined for an index without content that has got out of step with its table. So such a table
//! never loses a row without its trigger, and doesn't refer to itself, which would nest its triggers in the wrong order.

use rand::{Rng as _, SeedableRng as _, rngs::ChaCha12Rng};

const ACTIONS: [&str; 6] = ["cascade", "cascade", "set null", "set default", "restrict", "no action"];
pub(super) const WORDS: [&str; 5] = ["tea", "milk", "Äpfel", "tea milk", "чай"];

pub(super) struct RandomSql {
    random: ChaCha12Rng,
    /// For each table: its definition after the name, and the statements that make its indexes and triggers.
    tables: Vec<(String, String)>,
    /// For each table: whether it has an index without content.
    needs_triggers: Vec<bool>,
    names: u32,
}

impl RandomSql {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: ChaCha12Rng::seed_from_u64(seed), tables: Vec::new(), needs_triggers: Vec::new(), names: 0 }
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.random.next_u32() as usize % end
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    pub(super) fn name(&mut self) -> String {
        self.names += 1;
        format!("x{}", self.names)
    }

    pub(super) fn schema(&mut self) -> String {
        let mut schema = "create table log (line);".to_owned();
        for at in 0..3 {
            let parent = self.below(at + 1);
            let (definition, (search, mut attached)) = (self.definition(parent), self.search(at, parent == at));
            attached += &self.pick(&[
                String::new(),
                format!("create index i{at} on t{at} (parent desc, lower(body));"),
                format!("create unique index i{at} on t{at} (n) where n > 6;"),
                format!("create trigger l{at} after delete on t{at} begin insert into log values (old.id); end;"),
                format!(
                    "create trigger l{at} after update on t{at} when new.n = 8 begin select raise(abort, 'no'); end;"
                ),
            ]);
            schema += &format!("create table t{at} {definition}; {search} {attached}\n");
            self.tables.push((definition, attached));
            self.needs_triggers.push(search.contains("content"));
        }
        schema + "create view pairs as select t1.id, t0.body from t1 left join t0 on t0.id = t1.parent;"
    }

    fn definition(&mut self, parent: usize) -> String {
        let deferred = self.pick(&["", "", "not deferrable", "deferrable initially deferred"]);
        let key = format!(
            "references t{parent} (id) on delete {} on update {} {deferred}",
            self.pick(&ACTIONS),
            self.pick(&ACTIONS)
        );
        let (inline, apart) = self.pick(&[
            (key.clone(), String::new()),
            (String::new(), format!(", constraint c foreign key (parent) {key}")),
        ]);
        let (id, kind) = self.pick(&[
            ("integer primary key", ""),
            ("integer primary key autoincrement", "strict"),
            ("int primary key not null", ""),
            ("integer primary key", "without rowid"),
        ]);
        let more = self.pick(&["", ", g int as (n * 2)", ", g text as (upper(body)) stored", ", unique (n, body)"]);
        format!("(id {id}, parent int default 1 {inline}, n int check (n < 10), body text {more} {apart}) {kind}")
    }

    /// Returns a full-text index of any kind, or none, and the triggers that fill it.
    fn search(&mut self, at: usize, refers_to_itself: bool) -> (String, String) {
        let delete = format!("delete from f{at} where rowid = old.id;");
        let command = format!("insert into f{at} (f{at}, rowid, body) values ('delete', old.id, old.body);");
        let (options, delete) = match self.below(10) {
            0 => (self.pick(&["prefix = 2", "tokenize = trigram", "detail = none"]).to_owned(), delete),
            _ if refers_to_itself => return Default::default(),
            1 | 4 => (format!("content = t{at}, content_rowid = id"), command),
            2 => (self.pick(&["content = ''", "content = '', columnsize = 0"]).to_owned(), command),
            3 => ("content = '', contentless_delete = 1".to_owned(), delete),
            _ => return Default::default(),
        };
        let insert = format!("insert into f{at} (rowid, body) values (new.id, new.body);");
        let triggers = [("update", format!("{delete} {insert}")), ("insert", insert), ("delete", delete)];
        let triggers =
            triggers.map(|(verb, body)| format!("create trigger {verb}{at} after {verb} on t{at} begin {body} end;"));
        (format!("create virtual table f{at} using fts5 (body, {options});"), triggers.concat())
    }

    /// Returns the values of `parent`, `n` and `body`, with the text in these quotes.
    pub(super) fn values(&mut self, quote: char) -> String {
        let parent = self.pick(&["null", "null", "null", "1", "1", "2", "3"]);
        format!("{parent}, {}, {quote}{}{quote}", self.below(51) / 5, self.pick(&WORDS))
    }

    pub(super) fn statement(&mut self, at: usize) -> String {
        let (id, other) = (1 + self.below(4), 1 + self.below(9));
        let conflict =
            self.pick(&["", "", "or ignore", if self.needs_triggers[at] { "" } else { "or replace" }, "or fail"]);
        let insert = format!("into t{at} (id, parent, n, body) values ({id}, {})", self.values('\''));
        match self.below(12) {
            0..3 => format!("insert {insert} on conflict (id) do update set body = excluded.body"),
            3..6 => format!("insert {conflict} {insert}, ({other}, {})", self.values('\'')),
            6 => format!("update {conflict} t{at} set id = {other} where id = {id}"),
            7 => format!("update {conflict} t{at} set parent = {id} where id = {other}"),
            8 => format!("update t{at} set n = n + 1 where id > {id}"),
            9 if id == 1 => format!("delete from t{at}"),
            _ => format!("delete from t{at} where id = {other}"),
        }
    }

    pub(super) fn migration(&mut self) -> String {
        let (at, name) = (self.below(3), self.name());
        let ((definition, attached), kept) =
            (self.tables[at].clone(), self.pick(&["", if self.needs_triggers[at] { "" } else { "where id != 1" }]));
        let copy = "(id, parent, n, body) select id, parent, n, body from";
        let rebuild =
            |steps| format!("pragma legacy_alter_table = on; {steps}; {attached} pragma legacy_alter_table = off;");
        match self.below(8) {
            0 => format!("alter table t{at} add {name} int default {} references t0;", self.pick(&["null", "1"])),
            1 => format!("alter table t{at} add {name} text default 'a';"),
            2 => format!("create index {name} on t{at} (body) where n;"),
            3 => format!("create table {name} as select id, body from t{at};"),
            4 => rebuild(format!(
                "create table new {definition}; insert into new {copy} t{at} {kept}; drop table t{at}; alter table new rename to t{at}"
            )),
            5 => rebuild(format!(
                "alter table t{at} rename to old; create table t{at} {definition}; insert into t{at} {copy} old {kept}; drop table old"
            )),
            _ => self.statement(at) + ";",
        }
    }
}
