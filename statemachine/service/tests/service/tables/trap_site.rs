//! Tests the text of `rsm_where`. The SQL function `site` stands in for the moment at which the fuel runs out.

use service::{
    sql::{self, TrapSite, rusqlite::functions::FunctionFlags},
    testing::Harness,
};

use crate::tables::{Library, LibraryCalls as _};

fn site() -> String {
    TrapSite::current(None).text().to_owned()
}

fn in_call(run: impl FnOnce()) {
    let mut library = Harness::<Library>::new();
    library.add(None, "Emma").unwrap();
    library.with_tables(|| {
        let flags = FunctionFlags::SQLITE_UTF8;
        sql::with_connection(|connection| Ok(connection.create_scalar_function("site", -1, flags, |_| Ok(site()))?))
            .unwrap();
        run();
    });
}

fn select(statement: &str) -> String {
    sql::query(statement).fetch_one().unwrap()
}

#[test]
fn running_statement_is_one_short_line_without_values() {
    in_call(|| {
        let text: String = sql::query("\n select -- why\n  site(?, 'Ann')").bind("Bob").fetch_one().unwrap();
        assert_eq!(text, "in the statement: select site(?, '…')");
        let long = select(&format!("select site() as {}", "ä".repeat(5_000)));
        assert_eq!(long, format!("in the statement: select site() as {}…", "ä".repeat(283)));
        assert_eq!(site(), "");
    });
    assert_eq!(site(), "");
}

#[test]
fn inner_statement_is_named_during_an_outer_iteration() {
    in_call(|| {
        let mut sites = Vec::new();
        select("select site() as older");
        let visit = |_: i64| {
            sites.extend([select("select site() as older"), select("select site() as newer"), site()]);
            sql::query("select 1").for_each(|_: i64| sites.push(site())).unwrap();
        };
        sql::query("select id from book").for_each(visit).unwrap();
        let expected = [
            "in the statement: select site() as older",
            "in the statement: select site() as newer",
            "in the statement: select id from book",
            "in one of the statements: select 1; select id from book",
        ];
        assert_eq!(sites, expected);
    });
}

#[test]
fn statements_of_a_full_text_index_are_left_out() {
    in_call(|| {
        let (statement, mut text) = ("select title from search(?) order by rank", String::new());
        sql::query(statement).bind("emma").for_each(|_: String| text = site()).unwrap();
        assert_eq!(text, format!("in the statement: {statement}"));
    });
}
