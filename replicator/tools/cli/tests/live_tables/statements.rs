//! Random queries and writes for `schema.sql`. [`Random::fill`] replaces the placeholders of these templates:
//!
//! | placeholder | value |
//! |---|---|
//! | `#` | a number below 8 |
//! | `@person`, `@task`, `@bulk` | an id for that table, which may not exist |
//! | `@any` | a value of any type. Many compare equal, but are stored differently |
//! | `@name` | a text. Many are equal under `nocase` or `rtrim` |
//! | `@note` | a text that may need overflow pages |

pub(crate) const QUERIES: &[&str] = &[
    // Rowids.
    "select quote(kind), rank, cost, length(note) from task where id = @task",
    "select rank from task where id in (@task, '@task', @task.0)",
    "select id from task where id > @task limit 3",
    "select id from task where id < @task.5 order by id desc limit 3",
    "select max(id) from task",
    "select min(id) from flag",
    "select count(*) from flag",
    "select count(*) from label_copy",
    "select n from flag where id = #",
    // Prefixes, and ranges behind them.
    "select id, owner from task where kind = @any order by rank desc limit 3",
    "select id from task where kind is @any and rank = #",
    "select id from task where kind = @any and rank < # order by rank desc limit 2",
    "select id from task where kind = @any and rank = # and cost = # and id > @task",
    "select id from task where kind = @any and (rank, cost) > (#, #)",
    "select id from task where (kind, rank) > (@any, #) order by kind, rank limit 3",
    "select id from task where kind = @any order by rank nulls last limit 3",
    "select id from task where owner = @person order by rank desc nulls first limit 3",
    "select id from task where cost = @any",
    "select id from task where note = @note order by id desc limit 2",
    "select max(rank) from task where kind = @any",
    "select min(rank) from task where owner = @person",
    "select max(cost) from task",
    "select distinct rank from task where kind = @any",
    "select quote(kind), count(*) from task group by kind",
    // Lists, `or`, and skip-scans.
    "select id from task where kind = @any and rank in (0, 1, 2, 3, 4, 5, 6, 7)",
    "select id from task where kind = # and rank in (#, #, #, #, #, #) and cost >= #",
    "select id from task where kind in (@any, @any) and rank in (#, #, #)",
    "select id from task where kind = @any or owner = @person",
    "select count(*) from task indexed by task_by_third where kind = @any",
    "select 1 where @name in (select name from person)",
    "select @any in (select kind from task), @person not in (select owner from task)",
    // Collations, and indexes on expressions.
    "select id from person where name = @name",
    "select id from person where city = @name",
    "select id from person where name like 'an%'",
    "select id from task where rank + 1 = # and cost > 2",
    "select id from task where third = # % 3 and kind = @any",
    // Tables without rowid.
    "select name, quote(uses) from label where kind = @any",
    "select quote(uses), extra from label where kind = @any and name = @name",
    "select name, extra from label where uses = #",
    "select name from label_copy where kind = @any",
    "select name, extra from label_copy where uses = #",
    // Joins, views, subqueries and triggers.
    "select id, name from owned_task where kind = @any and rank = #",
    "select task.id from person join task on owner = person.id where name = @name",
    "select extra, id from task join label using (kind) where owner = @person",
    "select flag.n from bulk cross join bulk as same using (id) cross join flag where bulk.id = # and flag.id = #",
    "select id from person where id = @person and not exists (select 1 from task where owner = person.id and rank = #)",
    "select p.id, t.id from (select * from person where id = @person) as p
     full join (select * from task where kind = @any) as t on owner = p.id",
    "with recursive up (i) as (select @task union select owner from task, up where id = i) select * from up",
    "select task.id from json_each('[#, #]') cross join task on kind = value",
    "select id, sum(rank) over (order by id) from task where owner = @person",
    "select count(*) from trail where kind = @any",
    "select seq from sqlite_sequence where name = 'trail'",
    // Too many keys.
    "select sum(n) from bulk where batch = # % 2",
    "select n from bulk where id = @bulk",
    // Virtual tables, their shadow tables, and pragmas.
    "select rowid from search where search match @name order by rank",
    "select city from city_search where rowid = @person",
    "select rowid from city_search where city_search match @name",
    "select * from search_terms",
    "select hex(substr(block, 1, 4)) from search_data where id = 10",
    "select id from span where low <= # and high >= 12",
    "select * from span where id = @person",
    "select count(*) from sqlite_schema",
    "select * from pragma_freelist_count",
    "pragma freelist_count",
];

pub(crate) const INSERT_TASK: &str = "insert or replace into task (id, kind, rank, cost, note, owner)
    values (@task, @any, nullif(#, 7), #, @note, (select id from person where id = @person))";

/// Statements of requests. Some violate a constraint after they have changed rows.
pub(crate) const WRITES: &[&str] = &[
    INSERT_TASK,
    INSERT_TASK,
    INSERT_TASK,
    INSERT_TASK,
    INSERT_TASK,
    INSERT_TASK,
    "update task set kind = @any where id = @task",
    "update task set cost = @any where id = @task and typeof(cost) = 'real'",
    "update task set rank = #, note = @note where kind = @any and rank = #",
    "update or ignore task set id = @task where id = @task",
    "update task set rank = rank + 1 where owner = @person",
    "update or fail task set rank = rank + 1 where kind = @any",
    "delete from task where id = @task",
    "delete from task where kind = @any and rank > #",
    "insert into person values (@person, @name, @name) on conflict do nothing",
    "insert or replace into person values (@person, @name, @name)",
    "update or replace person set name = @name where id = @person",
    "update person set city = @name where id = @person",
    "delete from person where city = @name and id > @person",
    "insert into label values (@any, @name, #, #) on conflict do update set uses = #",
    "insert or replace into label values (@any, @name, @any, #)",
    "update label set extra = # where uses = #",
    "update or replace label set kind = @any where uses = #",
    "delete from label where kind = @any and name > @name",
    "insert into label_copy select * from label",
    "delete from label_copy",
    "insert or replace into flag values (#, #), (#, #), (#, #)",
    "delete from flag",
    "update bulk set n = n + 1 where id = @bulk or id = @bulk",
    "insert or replace into search (rowid, body) values (@person, @name)",
    "delete from search where rowid = @person",
    "insert into search (search, rank) values ('automerge', 2 + #)",
    "insert or replace into span values (@person, #, 8 + #)",
    "delete from span where id = @person",
];

/// Operators' scripts: bulk writes, migrations, and what else a request can't do.
pub(crate) const SCRIPTS: &[&str] = &[
    "update bulk set n = n + 1",
    "update bulk set batch = 1 - batch where id < 590",
    "insert into city_search (city_search) values ('rebuild')",
    "insert into search (search) values ('optimize')",
    "savepoint a; delete from task where rank = #; rollback to a; delete from task where id = @task; release a",
    "create table next (id integer primary key, n); insert into next values (#, #); drop table flag;
     alter table next rename to flag",
    // The two indexes can exchange their root pages.
    "drop index task_by_cost; drop index person_by_city;
     create index task_by_cost on task (cost); create index person_by_city on person (city)",
    "vacuum",
    "analyze",
    SKEW_STATISTICS,
];

/// Makes the planner choose skip-scans, `OP_SeekScan`, and seeks for `distinct`.
pub(crate) const SKEW_STATISTICS: &str = "analyze; delete from sqlite_stat1 where tbl = 'task';
    insert into sqlite_stat1 values
      ('task', 'task_by_kind', '200 5 2 1'), ('task', 'task_by_third', '200 70 2'), ('task', 'task_by_owner', '200 30 15')";

pub(crate) const BACKFILL: &str = "update task set cost = # where rank = #";

#[rustfmt::skip]
const ANY: &[&str] = &[
    "#", "#", "#", "#", "#.0", "#.0", "'#'", "null", "-0.0", "1.5", "x'0#'", "x'0000'", "zeroblob(2)",
    "9007199254740992", "9007199254740992.0", "9007199254740993",
];
#[rustfmt::skip]
const NAMES: &[&str] = &[
    "'ann'", "'Ann'", "'ann '", "'bob'", "'BOB'", "'bob  '", "'cy#'", "'CY#'", "'Bartholomew'", "'bARTHOLOMEW'",
    "'Bartholomew       '",
];
const NOTES: &[&str] = &["'#'", "'note #'", "printf('%.300c#', 'n')", "printf('%.1500c#', 'n')"];

/// A seeded generator, SplitMix64.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) as usize % end
    }

    /// Fills in one of `templates`.
    pub(crate) fn pick(&mut self, templates: &[&str]) -> String {
        let template = templates[self.below(templates.len())];
        self.fill(template)
    }

    pub(crate) fn fill(&mut self, template: &str) -> String {
        let Some(at) = template.find(['#', '@']) else { return template.to_owned() };
        let word = template[at + 1..].find(|it: char| !it.is_ascii_lowercase()).unwrap_or(template.len() - at - 1);
        let (placeholder, rest) = template[at..].split_at(1 + word);
        let value = match placeholder {
            "#" => self.below(8).to_string(),
            "@person" => self.below(12).to_string(),
            "@task" => self.below(150).to_string(),
            "@bulk" => (self.below(40) * 16).to_string(),
            "@any" => self.pick(ANY),
            "@name" => self.pick(NAMES),
            "@note" => self.pick(NOTES),
            unknown => panic!("{unknown} in {template}"),
        };
        format!("{}{value}{}", &template[..at], self.fill(rest))
    }
}
