"""Compares the SQLite of a module with Python's, by random requests to app.ts or to tests/modules/judge.

A module changes its pages in place, mostly without a journal or a commit (statemachine/service/sqlite/in_place.c).
Native tests link a plain SQLite, so they can't see the faults of that.

`SELECT => BODY` is a loop: BODY runs for each row, with the row's first value in place of `@`. The module in Rust runs
it within `for_each`, while the cursor of SELECT is open.

Usage: judge.py REPLICATOR ADDRESS SEED[-LAST_SEED] MODULE...    Each module is activated after a round of requests.
Each seed goes on with the tables of the seed before it.
"""

import http.client
import json
import random
import sqlite3
import subprocess
import sys
from pathlib import Path

REQUESTS_PER_ROUND = 110
SCHEMA = (Path(__file__).parent / "migrations/001_tables.sql").read_text()
SMALL_WRITE = "update tally set n = n + 1 where id = 0"
LIMITS = ["--apply-fuel", "300000000", "--memory-pages", "512"]
ENDLESS = "with recursive endless(i) as (select 1000 union all select i + 1 from endless)"
SHORT_READS = [
    "select * from tally order by id",
    "select count(*), sum(n), sum(code), sum(length(body)) from item",
    "select count(*), sum(n) from pair",
    "select sum(n * id) from wide",
    "select rowid from word('w3') order by rowid",
    "select * from box where low < 30 order by id",
]
FULL_READS = [
    "pragma integrity_check",
    "select rtreecheck('box')",
    "select type, name from sqlite_schema where name like 'extra%' order by name",
    "select * from extra order by id",
    "select id, n from wide order by id",
    "select rowid, body from word order by rowid",
    *(f"select * from {table} order by 1, 2" for table in ["tally", "item", "link", "pair", "box"]),
]


def random_statement(rng):
    """Returns a statement whose outcome doesn't depend on its plan, which the module's statistics may change."""
    key, other, n = rng.randrange(100), rng.randrange(100), rng.randrange(100)
    span = f"between {key} and {key + rng.choice([0, 3, 20])}"
    body = f"printf('%.{rng.choice([1, 40, 40, 700, 5000])}c', '{rng.choice('abc')}')"
    conflict = rng.choice(["abort", "fail", "ignore", "replace"] * 3 + ["rollback"])
    numbers = f"from number where i {span} order by i"
    # These statements mostly need neither a journal nor a new page, so the transaction stays open after them.
    small = [
        f"update tally set n = n + {n} where id = {key % 2}",
        f"update or {conflict} item set code = {other} where id = {key}",
        f"insert or {conflict} into pair values ({key}, 'short', {n})",
        f"insert into link values ({key}, {other})",
        f"delete from link where id = {key}",
        rng.choice(SHORT_READS),
    ]
    large = [
        f"insert or {conflict} into item select i, i + {other}, (i + {n}) % 95, {body} {numbers}",
        f"insert or ignore into item select i, null, 0, {body} {numbers}",
        f"insert into item values ({key}, null, 0, '') on conflict (id) do update set body = {body} returning n",
        f"update or {conflict} item set n = (id + {n}) % 95, body = {body} where id {span}",
        f"insert or {conflict} into pair select i, {body}, (i + {n}) % 95 {numbers}",
        f"delete from {rng.choice(['item', 'pair'])} where id {span}",
        f"update wide set n = case when id != {rng.randrange(130, 170)} then n + 1 end",
        f"insert into word (rowid, body) select i, 'w' || (i % 7) || ' w{n}' {numbers}",
        f"delete from word where rowid {span}",
        f"insert into box select i + 1, i, {other + 40} {numbers}",
        f"delete from box where id - 1 {span}",
    ]
    # A body changes no row that its loop has yet to visit, but it splits and frees the pages under the loop's cursor.
    items = f"select id, length(body) from item not indexed where id {span} order by id"
    loops = [
        f"{items} => update item set body = {body} where id = @",
        f"{items} => delete from item where id between @ - 2 and @",
        f"{items} => update or {conflict} item set n = (id + {n}) % 95, body = {body} where id between @ - 1 and @",
        f"select id, n from wide where id {span} order by id => update wide set n = nullif(id, {other}) where id = @",
        f"select i, 0 {numbers} => insert or {conflict} into pair values (@, {body}, (@ + {n}) % 95)",
        f"select i, 0 {numbers} => select count(*), sum(length(body)) from item where id <= @",
    ]
    definitions = [
        f"create table extra as select i as id, {body} as body {numbers}",
        "drop table extra",
        f"alter table extra add column n default {n}",
        "alter table extra drop column body",
        "create unique index extra_by_rest on extra (id % 10)",
        "create index extra_by_body on item (body)",
        "drop index extra_by_body",
        "create trigger extra_counted after insert on link begin update tally set n = n + 1 where id = 1; end",
        "drop trigger extra_counted",
    ]
    return rng.choice(rng.choices([small, large, loops, definitions], [20, 10, 2, 1])[0])


def exhausting_statements(rng):
    """Returns statements that change pages and then reach a limit, each under a word of the node's answer."""
    endless_count = f"iif(id = {rng.randrange(160)}, ({ENDLESS} select count(*) from endless), 1)"
    endless_rows = f"select i, 0, zeroblob({rng.randrange(20_000, 200_000)}) from endless"
    return {
        "computing time": f"update wide set n = n + {endless_count}",
        "memory": f"{ENDLESS} insert or {rng.choice(['abort', 'fail'])} into wide {endless_rows}",
    }


class Plain:
    """The methods of app.ts, with Python's SQLite."""

    def __init__(self):
        self.connection = sqlite3.connect(":memory:", isolation_level=None, cached_statements=0)
        self.connection.executescript(f"pragma foreign_keys = on; {SCHEMA}")

    def outcome(self, statement):
        outer, _, body = statement.partition(" => ")
        try:
            rows = [list(row) for row in self.connection.execute(outer)]
        except (sqlite3.IntegrityError, sqlite3.OperationalError) as error:
            assert isinstance(error, sqlite3.IntegrityError) or "extra" in statement, (statement, error)
            return str(error)
        if not body:
            return rows
        return [[*row, self.outcome(body.replace("@", str(row[0])))] for row in rows if self.connection.in_transaction]

    def call(self, method, statements):
        """Returns the outcome of each statement, or None if the call is undone."""
        self.connection.execute("begin")
        outcomes = [self.outcome(statement) for statement in statements if self.connection.in_transaction]
        if self.connection.in_transaction and method != "refuse" and self.outcome("commit") == []:
            return outcomes
        self.connection.rollback()
        return None


class Module:
    """The service in a cluster."""

    def __init__(self, program, address):
        self.program, self.address = program, address
        self.connection = http.client.HTTPConnection(address)

    def send(self, method, statements):
        kind = "query" if method == "read" else "call"
        self.connection.request("POST", f"/v1/{kind}/{method}", json.dumps({"statements": statements}).encode())
        return json.load(self.connection.getresponse())

    def call(self, method, statements):
        answer = self.send(method, statements)
        assert "failed" not in answer, (answer, statements)
        return json.loads(answer["ok"]) if "ok" in answer else None

    def command(self, *args):
        self.connection.close()  # The node may close an idle connection meanwhile.
        subprocess.run([self.program, *args, "--endpoints", self.address], check=True, stdin=subprocess.DEVNULL)


def compare(plain, module, method, statements):
    expected, actual = plain.call(method, statements), module.call(method, statements)
    assert (actual is None) == (expected is None), f"{statements}: got {actual}, expected {expected}"
    for statement, wanted, got in zip(statements, expected or [], actual or [], strict=expected is not None):
        assert got == wanted, f"{statement}: got {got!s:.500}, expected {wanted!s:.500}"


def run_round(rng, plain, module):
    for count in range(1, REQUESTS_PER_ROUND + 1):
        statements = [random_statement(rng) for _ in range(rng.choice([1, 1, 2, 4, 8]))]
        compare(plain, module, "refuse" if rng.random() < 0.05 else "write", statements)
        compare(plain, module, "read", FULL_READS if count % 50 == 0 else rng.sample(SHORT_READS, 2))
    for limit, statement in exhausting_statements(rng).items():
        compare(plain, module, "write", [SMALL_WRITE])
        answer = module.send("write", [SMALL_WRITE, statement])
        assert limit in str(answer.get("failed")), (answer, statement)
        compare(plain, module, "read", FULL_READS)
    # A page skips the journal. Then a statement writes it before and after it leaves the cache, and fails.
    compare(plain, module, "write", [SMALL_WRITE, "update wide set n = nullif(id, 159)", *SHORT_READS])
    # The swap or the script after the round finds an open transaction.
    compare(plain, module, "write", [SMALL_WRITE])


def run_seed(rng, plain, module, versions):
    for version in versions:
        run_round(rng, plain, module)
        module.command("module", "activate", "--skip-check", "--yes", version)
        compare(plain, module, "read", FULL_READS)
    run_round(rng, plain, module)
    savepoint = "update tally set n = -n; savepoint s; update wide set n = 0; rollback to s; release s"
    for script in [savepoint, "vacuum"]:
        plain.connection.executescript(script)
        module.command("sql", "--write", script)
        compare(plain, module, "read", FULL_READS)
        compare(plain, module, "write", [random_statement(rng) for _ in range(8)])
        compare(plain, module, "write", [SMALL_WRITE])
    compare(plain, module, "read", FULL_READS)


def main(program, address, seeds, *versions):
    plain, module = Plain(), Module(program, address)
    module.command("limits", *LIMITS)
    first, _, last = seeds.partition("-")
    for seed in range(int(first), int(last or first) + 1):
        print(f"seed {seed}", flush=True)
        run_seed(random.Random(seed), plain, module, versions)


if __name__ == "__main__":
    main(*sys.argv[1:])
