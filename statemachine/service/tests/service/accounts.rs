//! Tests accounts with passwords, with the same calls as `accounts.js`. This file's tests run with and without tables.
#![cfg(feature = "accounts")]
#![expect(clippy::unwrap_used, reason = "a test's helpers fail by panicking, as its tests do")]

mod tables;

use std::time::Duration;

use ed25519_dalek::{Digest as _, Sha512, Signer as _, SigningKey};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::{Accounts, Context, Service, SessionId, User, service, testing::Harness};

/// Defines a service with accounts, and further arguments for `#[service]`.
macro_rules! club {
    ($name:ident $(, $($arguments:tt)*)?) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name {
            members: Accounts,
        }

        #[service(app = "club", schema = 1, accounts = members $(, $($arguments)*)?)]
        impl $name {
            fn greet(&self, cx: &Context) -> Option<User> {
                cx.user()
            }

            fn find(&self, name: String) -> Option<User> {
                self.members.find(&name)
            }

            fn expel(&mut self, name: String) -> bool {
                self.members.find(&name).is_some_and(|user| self.members.delete(&user))
            }

            fn free_name(&mut self, name: String) -> bool {
                self.members.free_name(&name)
            }

            fn forgot(&mut self, cx: &mut Context, user: User) -> Result<String, String> {
                self.members.password_code(cx, &user, Duration::from_hours(1))
            }

            fn revoke(&mut self, user: User) {
                self.members.revoke_codes(&user);
            }
        }
    };
}

club!(Club);
club!(TableClub, tables = "tests/migrations/club");
club!(NumberedClub, numbered_users, tables = "tests/migrations/club");

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns what a browser sends instead of a password. `keys` stands for the browser's key derivation, which is slower.
fn password(text: &str) -> Value {
    json!({ "salt": "1", "key": hex(&keys(text).verifying_key().to_bytes()) })
}

fn keys(password: &str) -> SigningKey {
    let mut secret = [7; 32];
    secret[..password.len()].copy_from_slice(password.as_bytes());
    SigningKey::from_bytes(&secret)
}

/// A service with accounts, and browsers whose login secrets identify them.
struct Browsers<S: Service> {
    club: Harness<S>,
}

impl<S: Service> Browsers<S> {
    fn new() -> Self {
        Self { club: Harness::new() }
    }

    fn open(&mut self, hash: &str) -> SessionId {
        self.club.connect_as(&User::from(&*format!("login:{hash}")))
    }

    fn account(&mut self, browser: SessionId, request: Value) -> Result<(), String> {
        let request = json!({ "$account": request }).to_string();
        self.club.call(browser, &request).map_err(|error| error.as_str().unwrap_or_default().to_owned())
    }

    fn ask(&mut self, browser: SessionId, query: Value) -> Result<Value, Value> {
        self.club.query_in(browser, &json!({ "$account": query }).to_string())
    }

    fn sign_up(&mut self, browser: SessionId, name: &str) -> Result<(), String> {
        self.account(browser, json!({ "sign_up": { "name": name, "password": password("1234"), "device": "Firefox" } }))
    }

    fn signature(&mut self, browser: SessionId, name: Option<&str>, action: &str, secret: &str) -> String {
        self.signature_by(&keys(secret), browser, name, action)
    }

    fn signature_by(&mut self, keys: &SigningKey, browser: SessionId, name: Option<&str>, action: &str) -> String {
        let asked = self.ask(browser, json!({ "challenge": { "name": name } })).unwrap();
        hex(&keys.sign(format!("{action}\n{}", asked["challenge"].as_str().unwrap()).as_bytes()).to_bytes())
    }

    fn log_in(&mut self, browser: SessionId, name: &str, secret: &str) -> Result<(), String> {
        let signature = self.signature(browser, Some(name), "log in", secret);
        self.account(browser, json!({ "log_in": { "name": name, "device": "Chrome", "signature": signature } }))
    }

    /// Sets a new password with a one-time code.
    fn set_password(&mut self, browser: SessionId, name: &str, code: &str, secret: &str) -> Result<(), String> {
        let seed = Sha512::digest(code.replace('-', ""));
        let (keys, new) = (SigningKey::from_bytes(seed.first_chunk().unwrap()), password(secret));
        let action = format!("set password to {}", new["key"].as_str().unwrap());
        let signature = self.signature_by(&keys, browser, Some(name), &action);
        let request = json!({ "name": name, "password": new, "signature": signature, "device": "" });
        self.account(browser, json!({ "set_password": request }))
    }

    fn call_as(&mut self, user: &str, request: &Value) -> Result<Value, String> {
        let session = self.club.connect_as(&User::from(user));
        self.club
            .call(session, &request.to_string())
            .map_err(|error| error.as_str().map_or(error.to_string(), Into::into))
    }

    /// Calls `expel` or `free_name`.
    fn manage(&mut self, method: &str, name: &str) -> bool {
        self.call_as("account:admin", &json!({ method: { "name": name } })).unwrap() == true
    }

    fn forgot(&mut self, user: &User) -> Result<String, String> {
        let code = self.call_as("account:admin", &json!({ "forgot": { "user": user } }))?;
        Ok(code.as_str().unwrap().to_owned())
    }

    fn swap<N: Service>(self) -> Browsers<N> {
        Browsers { club: self.club.swap("").unwrap() }
    }

    fn user(&mut self, browser: SessionId) -> Option<User> {
        self.club.query_in(browser, r#""greet""#).unwrap()
    }
}

fn login_stands_for_its_account<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let [ann, phone, stranger] = ["1", "2", "3"].map(|hash| browsers.open(hash));
    assert_eq!(browsers.user(ann), None);
    browsers.sign_up(ann, "Ann").unwrap();
    assert_eq!(browsers.log_in(phone, "ann", "12345"), Err("the password is wrong".to_owned()));
    browsers.log_in(phone, "ann", "1234").unwrap();
    for browser in [ann, phone] {
        assert_eq!(browsers.user(browser), Some(User::account("Ann")));
        assert_eq!(browsers.ask(browser, json!({ "name": {} })), Ok(json!("Ann")));
    }
    assert_eq!((browsers.user(stranger), browsers.ask(stranger, json!({ "name": {} }))), (None, Ok(Value::Null)));
    assert!(browsers.ask(stranger, json!({ "logins": {} })).is_err());

    browsers.account(phone, json!({ "log_out": {} })).unwrap();
    assert_eq!((browsers.user(phone), browsers.user(ann)), (None, Some(User::account("Ann"))));
    let certified = User::from("certificate:club#bob");
    let bob = browsers.club.connect_as(&certified);
    assert_eq!(browsers.user(bob), Some(certified), "the node vouches for others");
    let anonymous = browsers.club.connect();
    assert!(browsers.sign_up(anonymous, "eve").unwrap_err().contains("no login secret"));
}

fn recorded_signature_logs_nobody_in<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let [ann, thief] = ["1", "2"].map(|hash| browsers.open(hash));
    browsers.sign_up(ann, "ann").unwrap();
    let signature = browsers.signature(ann, Some("ann"), "log in", "1234");
    let recorded = json!({ "log_in": { "name": "ann", "device": "", "signature": signature } });
    browsers.account(ann, recorded.clone()).unwrap();
    for browser in [thief, ann] {
        assert_eq!(browsers.account(browser, recorded.clone()), Err("the password is wrong".to_owned()));
        let _ = browsers.account(ann, json!({ "log_out": {} }));
    }
    let for_login = browsers.signature(ann, Some("ann"), "log in", "1234");
    browsers.log_in(ann, "ann", "1234").unwrap();
    assert!(browsers.account(ann, json!({ "delete": { "signature": for_login } })).is_err());
}

fn changed_password_ends_all_other_logins<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let [ann, phone] = ["1", "2"].map(|hash| browsers.open(hash));
    browsers.sign_up(ann, "ann").unwrap();
    browsers.log_in(phone, "ann", "1234").unwrap();
    let new = password("5678");
    let action = format!("change password to {}", new["key"].as_str().unwrap());
    let mut change = |secret| {
        let signature = browsers.signature(ann, None, &action, secret);
        browsers.account(ann, json!({ "change_password": { "password": new, "signature": signature } }))
    };
    assert!(change("5678").is_err());
    change("1234").unwrap();
    assert_eq!((browsers.user(ann), browsers.user(phone)), (Some(User::account("ann")), None));
    assert!(browsers.log_in(phone, "ann", "1234").is_err());
    browsers.log_in(phone, "ann", "5678").unwrap();
}

fn owner_lists_and_ends_logins<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let [ann, phone, bob] = ["1", "2", "3"].map(|hash| browsers.open(hash));
    browsers.sign_up(ann, "ann").unwrap();
    browsers.sign_up(bob, "bob").unwrap();
    browsers.log_in(phone, "ann", "1234").unwrap();
    let logins = browsers.ask(ann, json!({ "logins": {} })).unwrap();
    let shown = |i: usize| (logins[i]["device"].as_str().unwrap(), logins[i]["isThis"].as_bool().unwrap());
    assert_eq!((shown(0), shown(1), logins.as_array().unwrap().len()), (("Firefox", true), ("Chrome", false), 2));
    let end = json!({ "log_out": { "login": logins[1]["login"] } });
    assert!(browsers.account(bob, end.clone()).is_err(), "it isn't his");
    browsers.account(ann, end).unwrap();
    assert_eq!(browsers.user(phone), None);

    for hash in 10..40 {
        let browser = browsers.open(&hash.to_string());
        browsers.log_in(browser, "ann", "1234").unwrap();
    }
    assert_eq!(browsers.user(ann), None, "the oldest login has ended");
    let newest = browsers.open("39");
    assert_eq!(browsers.ask(newest, json!({ "logins": {} })).unwrap().as_array().unwrap().len(), 20);
}

fn names_that_look_alike_are_one<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let browser = browsers.open("1");
    for (name, same) in [
        ("Zoë", &["zoë", "ZOE\u{308}", " Ｚｏë "][..]),
        ("Weiß", &["WEISS", "weiss"]),
        ("Οδυσσέας", &["ΟΔΥΣΣΈΑΣ"]),
        ("علی\u{200c}رضا", &["علیرضا"]),
        ("Ann Lee", &["ann   lee"]),
    ] {
        browsers.sign_up(browser, name).unwrap();
        for same in same {
            assert!(browsers.sign_up(browser, same).unwrap_err().contains("is taken"), "{same}");
            browsers.log_in(browser, same, "1234").unwrap();
            assert_eq!(browsers.user(browser), Some(User::account(name)));
        }
    }
    for name in ["", " ", "a\u{202e}b", "a\u{fe00}", "\u{3164}", "a\0", "a:b", "a\u{200b}", "\u{200d}", &"x".repeat(65)]
    {
        assert!(browsers.sign_up(browser, name).unwrap_err().contains("a name has"), "{name:?}");
    }
}

fn name_of_a_deleted_account_stays_taken<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let [ann, bob] = ["1", "2"].map(|hash| browsers.open(hash));
    browsers.sign_up(ann, "ann").unwrap();
    browsers.sign_up(bob, "bob").unwrap();
    let signature = browsers.signature(ann, None, "delete", "1234");
    browsers.account(ann, json!({ "delete": { "signature": signature } })).unwrap();
    assert_eq!(browsers.user(ann), None);
    assert!(browsers.ask(ann, json!({ "challenge": { "name": "ann" } })).is_err());
    assert!(browsers.sign_up(ann, "Ann").unwrap_err().contains("is taken"));
    assert_eq!(browsers.club.call(bob, r#"{"expel": {"name": "BOB"}}"#), Ok(true));
    assert_eq!(browsers.user(bob), None);
}

fn freed_name_belongs_to_another_user<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let ann = browsers.open("1");
    browsers.sign_up(ann, "ann").unwrap();
    assert!(!browsers.manage("free_name", "ann"), "the account is in use");
    browsers.manage("expel", "ann");
    assert!(browsers.manage("free_name", "Ann"));
    browsers.sign_up(ann, "Ann").unwrap();
    let second = User::account("Ann#2");
    assert_eq!(browsers.user(ann), Some(second.clone()));
    assert_eq!(browsers.ask(ann, json!({ "user": {} })), Ok(json!(second)));
    assert!(browsers.forgot(&User::account("ann")).is_err(), "the first one is gone");
    assert!(browsers.forgot(&second).is_ok());
    browsers.manage("expel", "ann");
    assert!(browsers.sign_up(ann, "ann").unwrap_err().contains("is taken"), "the name must be freed again");
}

fn one_time_code_sets_a_new_password_once<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let [ann, phone] = ["1", "2"].map(|hash| browsers.open(hash));
    browsers.sign_up(ann, "ann").unwrap();
    let user = User::account("ann");
    let codes = [(); 3].map(|()| browsers.forgot(&user).unwrap());
    assert!(codes[0].len() == 19 && codes[0] != codes[1], "{codes:?}");
    assert!(browsers.forgot(&user).unwrap_err().contains("still valid"));
    let wrong = Err("the code is wrong, or no longer valid".to_owned());
    assert_eq!(browsers.set_password(phone, "ann", "0000-0000-0000-0000", "5678"), wrong);
    browsers.set_password(phone, "ANN", &codes[1], "5678").unwrap();
    assert_eq!((browsers.user(phone), browsers.user(ann)), (Some(user.clone()), None));
    assert!(browsers.log_in(ann, "ann", "1234").is_err());
    browsers.log_in(ann, "ann", "5678").unwrap();
    for code in &codes {
        assert_eq!(browsers.set_password(phone, "ann", code, "9999"), wrong, "a new password ends all codes");
    }
    let late = browsers.forgot(&user).unwrap();
    browsers.club.advance(Duration::from_hours(1));
    assert_eq!(browsers.set_password(phone, "ann", &late, "9999"), wrong);
    let rows = browsers.call_as("operator:sql", &json!({ "$sql": { "sql": "select * from rsm_accounts" } }));
    let state = format!("{} {rows:?}", serde_json::to_string(browsers.club.state()).unwrap());
    assert!(state.contains("until_ms"), "{state}");
    assert!(!codes.iter().chain([&late]).any(|code| state.contains(code)));
}

fn accounts_survive_another_version_and_repeated_requests<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let ann = browsers.open("1");
    let request = json!({ "sign_up": { "name": "ann", "password": password("1234"), "device": "" } });
    let request = format!(r#"{{"$once": "k", "$account": {request}}}"#);
    for _ in 0..2 {
        browsers.club.call::<()>(ann, &request).unwrap();
    }
    let mut browsers = browsers.swap::<S>();
    assert_eq!(browsers.user(ann), Some(User::account("ann")));
    browsers.log_in(ann, "ann", "1234").unwrap();
}

fn unusable_keys_and_long_texts_are_refused<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let ann = browsers.open("1");
    let neutral = format!("01{}", "0".repeat(62));
    let long = "1".repeat(65);
    let good = password("1234");
    for (password, device) in [
        (json!({ "salt": "1", "key": neutral }), ""),
        (json!({ "salt": "1", "key": "12" }), ""),
        (json!({ "salt": "1", "key": "zz".repeat(32) }), ""),
        (json!({ "salt": long, "key": good["key"] }), ""),
        (good, &*long),
    ] {
        let sign_up = json!({ "sign_up": { "name": "ann", "password": password, "device": device } });
        assert!(browsers.account(ann, sign_up).is_err(), "{password}");
    }
    assert_eq!(
        browsers.club.query(r#"{"find": {"name": "ann"}}"#),
        Ok(Value::Null),
        "refused requests have left something"
    );
}

fn revoked_code_sets_no_password<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let ann = browsers.open("1");
    browsers.sign_up(ann, "Ann").unwrap();
    let code = browsers.forgot(&User::account("ANN")).unwrap();
    browsers.call_as("account:Ann", &json!({ "revoke": { "user": "account:Ann" } })).unwrap();
    assert!(browsers.set_password(ann, "ann", &code, "5678").unwrap_err().contains("the code is wrong"));
}

fn only_the_operator_ends_all_logins_of_an_account<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let [ann, phone, bob] = ["1", "2", "3"].map(|hash| browsers.open(hash));
    browsers.sign_up(ann, "Ann").unwrap();
    browsers.sign_up(bob, "bob").unwrap();
    browsers.log_in(phone, "ann", "1234").unwrap();
    let end = |user: &str| json!({ "$account": { "end_logins": { "user": user } } });
    for caller in ["login:1", "account:Ann", "certificate:club#operator:accounts"] {
        assert!(browsers.call_as(caller, &end("account:Ann")).unwrap_err().contains("only"), "{caller}");
    }
    assert_eq!(browsers.call_as("operator:accounts", &end("account:ann")), Ok(json!(2)));
    assert_eq!([ann, phone, bob].map(|browser| browsers.user(browser)), [None, None, Some(User::account("bob"))]);
    assert!(browsers.call_as("operator:accounts", &end("account:eve")).unwrap_err().contains("no account"));
}

fn tried_request_tells_its_outcome_and_changes_nothing<S: Service>() {
    let mut browsers = Browsers::<S>::new();
    let browser = browsers.open("1");
    browsers.sign_up(browser, "ann").unwrap();
    for (name, refusal) in [("ann", "the name ann is taken"), ("bob", "the request would succeed")] {
        let sign_up = json!({ "sign_up": { "name": name, "password": password("1234"), "device": "" } });
        assert_eq!(browsers.account(browser, json!({ "try": sign_up })), Err(refusal.to_owned()));
        assert_eq!(browsers.user(browser), Some(User::account("ann")));
    }
    browsers.sign_up(browser, "bob").unwrap();
}

#[test]
fn reset_of_a_field_ends_codes_and_skips_ordinals_also_for_later_tables() {
    let mut browsers = Browsers::<Club>::new();
    let [ann, bob, eve] = ["1", "2", "3"].map(|hash| browsers.open(hash));
    browsers.sign_up(ann, "Ann").unwrap();
    let code = browsers.forgot(&User::account("Ann")).unwrap();
    let reset = json!({ "$account": { "reset": { "random": 7 } } });
    for caller in ["login:1", "account:Ann", "certificate:club#operator:long:accounts"] {
        assert!(browsers.call_as(caller, &reset).unwrap_err().contains("only"), "{caller}");
    }
    browsers.call_as("operator:long:accounts", &reset).unwrap();
    assert!(browsers.set_password(ann, "ann", &code, "5678").unwrap_err().contains("the code is wrong"));
    assert_eq!(browsers.user(ann), Some(User::account("Ann")));
    for user in ["bob#100008", "bob#100009"] {
        browsers.sign_up(bob, "bob").unwrap();
        browsers.log_in(eve, "BOB", "1234").unwrap();
        assert_eq!(browsers.user(eve), Some(User::account(user)));
        assert!(browsers.manage("expel", "bob") && browsers.manage("free_name", "bob"));
    }

    let mut browsers = browsers.swap::<TableClub>();
    assert!(browsers.call_as("operator:long:accounts", &reset).unwrap_err().contains("only"));
    for (name, user) in [("bob", "bob#100010"), ("eve", "eve#100008"), ("eve", "eve#100009")] {
        let browser = browsers.open(name);
        browsers.sign_up(browser, name).unwrap();
        assert_eq!(browsers.user(browser), Some(User::account(user)));
        assert!(browsers.manage("expel", name) && browsers.manage("free_name", name));
    }
}

macro_rules! with_each_store {
    ($($test:ident)*) => {
        mod in_field { $(#[test] fn $test() { super::$test::<super::Club>(); })* }
        mod in_tables { $(#[test] fn $test() { super::$test::<super::TableClub>(); })* }
    };
}

with_each_store! {
    login_stands_for_its_account
    recorded_signature_logs_nobody_in
    changed_password_ends_all_other_logins
    owner_lists_and_ends_logins
    names_that_look_alike_are_one
    name_of_a_deleted_account_stays_taken
    freed_name_belongs_to_another_user
    one_time_code_sets_a_new_password_once
    accounts_survive_another_version_and_repeated_requests
    unusable_keys_and_long_texts_are_refused
    revoked_code_sets_no_password
    only_the_operator_ends_all_logins_of_an_account
    tried_request_tells_its_outcome_and_changes_nothing
}
