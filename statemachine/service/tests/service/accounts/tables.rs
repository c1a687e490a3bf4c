//! Tests what only accounts in tables can do: changes by SQL, numbered users, and taking over a field.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::{Service, User, service};

use super::{Browsers, Club, NumberedClub, TableClub, password};
use crate::tables::{Machine, imports::import};

/// Has the same tables as [`TableClub`], and keeps its accounts in a field, like a module built with 0.7.
#[derive(Default, Serialize, Deserialize)]
struct FieldClub {
    members: service::Accounts,
}

#[service(app = "club", schema = 1, tables = "tests/migrations/club")]
impl FieldClub {}

/// Makes snapshots that have both the tables and any field.
#[derive(Default, Serialize, Deserialize)]
struct EditedClub {
    members: Value,
}

#[service(app = "club", schema = 1, tables = "tests/migrations/club")]
impl EditedClub {
    fn set(&mut self, members: Value) {
        self.members = members;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct ClubWithoutAccounts {}

#[service(app = "club", schema = 1, tables = "tests/migrations/club")]
impl ClubWithoutAccounts {}

/// A version whose migration and conversion both read the accounts.
#[derive(Default, Serialize, Deserialize)]
struct NextClub {
    #[serde(default)]
    people: service::Accounts,
    founder: Option<User>,
}

impl From<Club> for NextClub {
    fn from(Club { members }: Club) -> Self {
        Self { founder: members.find("ann"), people: members }
    }
}

#[service(app = "club", schema = 2, migrate_from(1 = Club), accounts = people, tables = "tests/migrations/members")]
impl NextClub {}

impl<S: Service> Browsers<S> {
    /// Runs statements as the operator, and returns the rows of the last one.
    fn sql(&mut self, sql: &str) -> Result<Value, String> {
        self.call_as("operator:sql", &json!({ "$sql": { "sql": sql } })).map(|mut answer| answer["rows"].take())
    }

    /// Returns the rows of all tables of accounts.
    fn rows(&mut self) -> [Value; 3] {
        ["accounts", "logins", "names"].map(|table| self.sql(&format!("select * from rsm_{table}")).unwrap())
    }

    /// Returns the existing accounts as a module built with 0.8 copies them into its field, without the mark.
    fn field(&mut self) -> Value {
        let select = "select json_object('freed', json_object(),
            'logins', json((select json_group_object(login, folded) from rsm_logins join rsm_accounts using (user))),
            'accounts', json_group_object(folded, json_object(
                'name', substr(user, length('account:') + 1), 'ended', ended, 'codes', json(ifnull(codes, '[]')),
                'password', json_object('salt', ifnull(salt, '1'), 'key', ifnull(key, '')),
                'logins', json((
                    select json_group_array(json_object('user', login, 'device', device, 'since_ms', since_ms))
                    from rsm_logins where user = account.user)))))
            from rsm_accounts as account";
        serde_json::from_str(self.sql(select).unwrap()[0][0].as_str().unwrap()).unwrap()
    }

    /// Swaps to `N` with a snapshot that has these tables and `field`.
    fn swap_with_field<N: Service>(self, field: &Value) -> Browsers<N> {
        let mut edited = self.swap::<EditedClub>();
        edited.call_as("account:admin", &json!({ "set": { "members": field } })).unwrap();
        edited.swap()
    }

    /// Signs up in a new browser, and returns the account's user.
    fn join(&mut self, name: &str) -> Result<String, String> {
        let browser = self.open(name);
        self.sign_up(browser, name).map(|()| self.user(browser).unwrap().to_string())
    }
}

#[test]
fn number_of_a_deleted_account_is_never_used_again() {
    let mut browsers = Browsers::<NumberedClub>::new();
    assert_eq!(["ann", "bob"].map(|name| browsers.join(name).unwrap()), ["account:#1", "account:#2"]);
    assert!(browsers.manage("expel", "bob"));
    assert!(!browsers.manage("free_name", ""), "that would release the counter");
    assert!(!format!("{:?}", browsers.rows()).contains("bob"));
    let mut browsers = browsers.swap::<NumberedClub>();
    assert_eq!(browsers.join("Bob").unwrap(), "account:#3");
    let invited = browsers.sql("insert into rsm_accounts (name) values ('eve'), ('joe') returning user");
    assert_eq!(invited, Ok(json!([["account:#4"], ["account:#5"]])));
    browsers.sql("insert into rsm_accounts (user, name) values ('account:#70', 'kim'), ('account:#9', 'lee')").unwrap();
    assert_eq!(browsers.join("max").unwrap(), "account:#71");
    assert_eq!(browsers.club.state().members.find("KIM"), Some(User::account("#70")));
}

#[test]
fn statement_that_would_confuse_two_people_is_rejected() {
    let mut browsers = Browsers::<TableClub>::new();
    browsers.join("Ann").unwrap();
    browsers.join("bob").unwrap();
    browsers.sql("update rsm_accounts set name = 'Anne' where user = 'account:Ann'").unwrap();
    let before = browsers.rows();
    for (sql, error) in [
        ("insert into rsm_accounts (name) values ('ＢＯＢ')", "is taken"),
        ("replace into rsm_accounts (name) values ('Bob')", "is taken"),
        ("update or replace rsm_accounts set name = 'anne' where user = 'account:bob'", "is taken"),
        ("update rsm_accounts set name = 'ann' where user = 'account:bob'", "is taken"),
        ("update rsm_accounts set name = 'a:b' where user = 'account:bob'", "a name has only"),
        ("update rsm_accounts set user = 'account:eve' where user = 'account:bob'", "never changes"),
        ("insert into rsm_accounts (user, name) values ('eve', 'eve')", "CHECK"),
        ("insert into rsm_logins values ('login:9', 'account:eve', '', 0)", "FOREIGN KEY"),
        ("alter table rsm_accounts rename salt to pepper", "doesn't fit"),
        ("drop table rsm_names", "rsm_names"),
    ] {
        let found = browsers.sql(sql).unwrap_err();
        assert!(found.contains(error), "{sql}: {found}");
    }
    assert!(browsers.join("ann").unwrap_err().contains("is taken") && !browsers.manage("free_name", "ann"));
    assert_eq!(browsers.rows(), before);

    browsers.sql("delete from rsm_accounts where folded = 'anne'").unwrap();
    assert!(browsers.join("ann").unwrap_err().contains("is taken") && browsers.manage("free_name", "ann"));
    assert_eq!(["ann", "anne"].map(|name| browsers.join(name).unwrap()), ["account:ann#2", "account:anne"]);
}

#[test]
fn renamed_account_keeps_its_user_password_and_logins_but_no_code() {
    let mut browsers = Browsers::<NumberedClub>::new();
    let [ann, phone] = ["1", "2"].map(|hash| browsers.open(hash));
    browsers.sign_up(ann, "ann@old.example").unwrap();
    let code = browsers.forgot(&User::account("#1")).unwrap();
    browsers.sql("update rsm_accounts set name = 'Ann@new.example'").unwrap();
    assert_eq!(browsers.ask(ann, json!({ "name": {} })), Ok(json!("Ann@new.example")));
    assert!(browsers.set_password(phone, "ann@new.example", &code, "5678").is_err());
    browsers.log_in(phone, "ann@new.example", "1234").unwrap();
    assert_eq!(browsers.user(phone), Some(User::account("#1")));
    assert_eq!(browsers.join("ann@old.example").unwrap(), "account:#2");
}

#[test]
fn login_that_sql_has_ended_is_not_revived_by_its_signature() {
    let mut browsers = Browsers::<TableClub>::new();
    browsers.join("ann").unwrap();
    let phone = browsers.open("2");
    let signature = browsers.signature(phone, Some("ann"), "log in", "1234");
    let recorded = json!({ "log_in": { "name": "ann", "device": "", "signature": signature } });
    browsers.account(phone, recorded.clone()).unwrap();
    browsers.sql("delete from rsm_logins").unwrap();
    assert_eq!(browsers.user(phone), None);
    assert_eq!(browsers.account(phone, recorded), Err("the password is wrong".to_owned()));
}

#[test]
fn accounts_of_a_field_are_in_the_tables_before_migrations_and_conversions() {
    let mut browsers = Browsers::<Club>::new();
    for name in ["Ann", "bob", "eve", "joe"] {
        browsers.join(name).unwrap();
    }
    assert!(["bob", "eve", "joe"].iter().all(|name| browsers.manage("expel", name)));
    assert!(["eve", "joe"].iter().all(|name| browsers.manage("free_name", name)));
    browsers.join("Joe").unwrap();
    let field = serde_json::to_value(&browsers.club.state().members).unwrap();

    let mut browsers = browsers.swap::<NextClub>();
    assert_eq!(browsers.sql("select * from member"), Ok(json!([["account:Ann"], ["account:Joe#2"]])));
    assert_eq!(browsers.club.state().founder, Some(User::account("Ann")));
    let tables = browsers.field();
    assert_eq!(tables["logins"], field["logins"]);
    for name in ["ann", "joe"] {
        for key in ["password", "logins", "ended", "codes"] {
            assert_eq!(tables["accounts"][name][key], field["accounts"][name][key], "{key} of {name}");
        }
    }
    let stems = "select status, ordinal from (values ('bob'), ('eve'), ('joe'))
                 join rsm_names on hash = rsm_hash(column1) order by column1";
    assert_eq!(browsers.sql(stems), Ok(json!([["deleted", 1], ["free", 1], ["held", 2]])));
    assert_eq!(browsers.sql("select count(folded) from rsm_names"), Ok(json!([[0]])));
    let [bob, eve] = ["2", "3"].map(|hash| browsers.open(hash));
    assert!(browsers.sign_up(bob, "bob").unwrap_err().contains("is taken"));
    browsers.sign_up(eve, "eve").unwrap();
    assert_eq!(browsers.ask(eve, json!({ "user": {} })), Ok(json!("account:eve#2")));
}

#[test]
fn imported_file_without_accounts_leaves_those_of_the_cluster() {
    let mut source = Machine::<ClubWithoutAccounts>::new();
    let mut target = Machine::<NumberedClub>::new();
    target.write("insert into rsm_accounts (name) values ('ann'), ('bob')").unwrap();
    import(&mut target, "$import_file", &source.file(), json!({})).unwrap();
    target.write("insert into rsm_accounts (name) values ('eve')").unwrap();
    assert_eq!(
        target.rows("select group_concat(user || name) from rsm_accounts"),
        json!([["account:#1ann,account:#2bob,account:#3eve"]])
    );
}

#[test]
fn import_of_older_or_edited_rows_gives_no_user_out_twice() {
    let mut club = Machine::<NumberedClub>::new();
    let invite = |club: &mut Machine<_>, name: &str| {
        club.write(&format!("insert into rsm_accounts (name) values ('{name}') returning user")).unwrap()["rows"][0][0]
            .take()
    };
    invite(&mut club, "ann");
    let older = club.file();
    invite(&mut club, "bob");
    club.write("replace into rsm_names select hash, 1, status, folded from rsm_names; delete from rsm_names").unwrap();
    import(&mut club, "$import_file", &older, json!({ "replace": true })).unwrap();
    assert_eq!(invite(&mut club, "cem"), "account:#3");

    // Without `accounts`, a module lacks the triggers, as `sqlite3` does.
    let mut editor = club.swap::<ClubWithoutAccounts>().unwrap();
    let edit = "insert into rsm_accounts (user, name, codes) values ('account:#7', 'Dan', '');
                update rsm_accounts set name = 'Anne' where name = 'ann'";
    editor.write(edit).unwrap();
    let mut club = Machine::<NumberedClub>::new();
    import(&mut club, "$import_file", &editor.file(), json!({})).unwrap();
    let mut club = club.swap::<NumberedClub>().unwrap();
    assert_eq!(club.rows("select group_concat(folded order by user) from rsm_accounts"), json!([["anne,cem,dan"]]));
    assert_eq!(invite(&mut club, "eve"), "account:#8");
}

#[test]
fn import_of_older_rows_keeps_a_revived_account_and_reserves_a_later_name() {
    let sign_up = "insert into rsm_accounts (user, name) values ('account:NAME', 'NAME')";
    let mut club = Machine::<TableClub>::new();
    club.write(&format!("{}; insert into post (author) values ('account:Bob')", sign_up.replace("NAME", "Bob")))
        .unwrap();
    let older = club.file();
    club.write("delete from rsm_accounts; update rsm_names set status = 'free'").unwrap();
    club.write(&sign_up.replace("NAME", "Eve")).unwrap();
    import(&mut club, "$import_file", &older, json!({ "replace": true })).unwrap();
    assert_eq!(club.rows("select status from rsm_names where hash = rsm_hash('eve')"), json!([["deleted"]]));
    assert_eq!(club.rows("select author from post"), json!([["account:Bob"]]));
}

#[test]
fn field_that_counts_the_deletion_of_a_revived_account_keeps_it() {
    let mut browsers = Browsers::<TableClub>::new();
    browsers.join("Bob").unwrap();
    browsers.sql("insert into post (author) values ('account:Bob')").unwrap();
    let mut field = browsers.field();
    field["freed"]["bob"] = json!(1);
    let mut browsers = browsers.swap_with_field::<TableClub>(&field);
    assert_eq!(browsers.sql("select author from post"), Ok(json!([["account:Bob"]])));
}

#[test]
fn snapshot_has_only_the_mark_which_a_version_with_a_field_rejects() {
    let edited = varied_club().swap::<EditedClub>();
    assert_eq!(edited.club.state().members, json!({ "is_copy_of_tables": null }));
    let Err(error) = varied_club().club.swap::<FieldClub>("") else { panic!("the accounts would be lost") };
    assert!(error.contains("missing field `accounts`"), "{error}");
}

#[test]
fn marked_copy_changes_no_account() {
    let mut browsers = varied_club();
    let (before, mut field) = (browsers.rows(), browsers.field());
    (field["is_copy_of_tables"], field["accounts"]["bob"]) = (Value::Null, Value::Null);
    assert_eq!(browsers.swap_with_field::<NumberedClub>(&field).rows(), before);
}

#[test]
fn deleted_name_is_stored_only_as_a_hash() {
    assert!(!format!("{:?}", varied_club().rows()).contains("eve"));
}

#[test]
fn empty_field_deletes_no_account() {
    let mut browsers = varied_club();
    let before = browsers.rows();
    let empty = json!({ "accounts": {}, "logins": {}, "freed": {} });
    assert_eq!(browsers.swap_with_field::<NumberedClub>(&empty).rows(), before);
}

/// Returns a club with a renamed, a deleted, a numbered and an invited account.
fn varied_club() -> Browsers<NumberedClub> {
    let mut browsers = Browsers::<TableClub>::new();
    for name in ["Ann", "bob", "eve"] {
        browsers.join(name).unwrap();
    }
    browsers.manage("expel", "eve");
    let mut browsers = browsers.swap::<NumberedClub>();
    browsers.join("joe").unwrap();
    browsers.sql("insert into rsm_accounts (name) values ('kim')").unwrap();
    browsers.sql("update rsm_accounts set name = 'Anne' where user = 'account:Ann'").unwrap();
    browsers.forgot(&User::account("#2")).unwrap();
    browsers
}

#[test]
fn tables_outlast_versions_with_a_field_and_without_accounts() {
    #[derive(Default, Serialize, Deserialize)]
    struct Again {
        #[serde(default)]
        members: service::Accounts,
    }
    #[service(app = "club", schema = 1, accounts = members, tables = "tests/migrations/club")]
    impl Again {}

    let mut browsers = varied_club();
    let before = browsers.rows();
    let mut field = browsers.field();
    (field["accounts"]["ann"], field["accounts"]["eve"]) = (Value::Null, Value::Null);
    let names = field["accounts"].as_object().unwrap().iter();
    let names = Vec::from_iter(names.map(|(key, entry)| format!("{key}={}", entry["name"].as_str().unwrap_or("-"))));
    assert_eq!(names, ["ann=-", "anne=Ann", "bob=bob", "eve=-", "joe=#1", "kim=#2"]);
    let mut browsers = browsers.swap_with_field::<NumberedClub>(&field);
    assert_eq!(browsers.rows(), before);
    assert_eq!(browsers.swap::<ClubWithoutAccounts>().swap::<Again>().rows(), before);
}

#[test]
fn changes_under_a_version_with_a_field_reach_the_tables_and_their_triggers() {
    let mut browsers = varied_club();
    let ban = "create trigger ban before insert on rsm_logins when new.user = 'account:#1'
               begin select raise(abort, 'you are banned'); end";
    browsers.sql(&format!("insert into post (author) values ('account:bob'), ('account:Ann'); {ban}")).unwrap();
    let mut field = browsers.field();
    let logins = |hash: &str| json!([{ "user": format!("login:{hash}"), "device": "", "since_ms": 1 }]);
    field["accounts"]["bob"] = Value::Null;
    field["accounts"]["anne"]["password"] = password("5678");
    field["accounts"]["anne"]["logins"] = json!([]);
    field["accounts"]["joe"]["logins"] = logins("banned");
    field["accounts"]["max"] =
        json!({ "name": "Max", "password": password("1234"), "logins": logins("max"), "ended": 0 });
    field["logins"] = json!({ "login:banned": "joe", "login:max": "max" });

    let mut browsers = browsers.swap_with_field::<TableClub>(&field);
    assert_eq!(browsers.sql("select login, user from rsm_logins"), Ok(json!([["login:max", "account:Max"]])));
    assert_eq!(browsers.sql("select author from post"), Ok(json!([["account:Ann"]])));
    assert!(browsers.join("bob").unwrap_err().contains("is taken"));
    let browser = browsers.open("7");
    browsers.log_in(browser, "anne", "5678").unwrap();
    assert_eq!(browsers.log_in(browser, "joe", "1234"), Err("you are banned".to_owned()));
    assert_eq!(browsers.ask(browser, json!({ "name": {} })), Ok(json!("Anne")));
}
