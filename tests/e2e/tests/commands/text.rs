//! Tests that the commands show users' text as text, and under the right name.

use anyhow::ensure;
use replicator_tests::{module, scenario};
use serde_json::json;

#[test]
#[ignore = "a further case: make test-all"]
fn text_of_users_is_escaped_in_answers_errors_and_lists() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("hall")).await?;
        let name = "bob\u{1b}]0;title\u{7}\u{9b}2J\u{202e}";
        let escaped = r"bob\u001b]0;title\u0007\u009b2J\u202e";
        let book = json!({ "book": { "seat": "1-1", "name": name } }).to_string();
        cluster.replicator(&["call", &book]).await?.exits(0)?;
        let seats = cluster.replicator(&["query", "seats"]).await?.exits(0)?;
        ensure!(seats.stdout.contains(escaped) && seats.json()?["1-1"] == name, "{seats:?}");
        for format in ["table", "json"] {
            let listed = cluster.replicator(&["log", "requests", "-o", format]).await?.exits(0)?.stdout;
            ensure!(listed.contains(escaped), "{listed}");
            // The service's error quotes the unknown argument.
            let unknown = json!({ "book": { name: 1 } }).to_string();
            cluster.replicator(&["call", &unknown, "-o", format]).await?.exits(2)?.complains_of(&[escaped])?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn requests_are_listed_under_the_account_that_the_service_has_seen() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("auction")).await?;
        let [laptop, phone] = [1, 2].map(|number| format!("login:{number:064}"));
        let call = async |login: &str, request: &str| cluster.replicator(&["call", "--user", login, request]).await;
        let key = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
        let sign_up = |name: &str| {
            let sign_up = json!({ "name": name, "password": { "salt": "00", "key": key }, "device": "a program" });
            format!(r#"{{ "\u0024account": {{"sign_up": {sign_up}}} }}"#)
        };
        let offer = r#"{"offer": {"title": "a lamp", "seconds": 600}}"#;
        for (login, name) in [(&laptop, "ann"), (&phone, "cy"), (&laptop, "bob")] {
            call(login, &sign_up(name)).await?.exits(0)?;
            call(login, offer).await?.exits(0)?;
        }
        call(&laptop, r#"{"$account": {"log_out": {}}}"#).await?.exits(0)?;
        call(&laptop, offer).await?.exits(1)?;
        let listed = cluster.replicator(&["log", "requests", "-o", "json"]).await?.exits(0)?.json()?;
        let accounts = listed["requests"].as_array().into_iter().flatten().map(|call| call["account"].as_str());
        let names: Vec<&str> = accounts.map(|account| account.unwrap_or("-").trim_start_matches("account:")).collect();
        ensure!(names == ["ann", "ann", "cy", "cy", "bob", "bob", "bob", "-"], "{listed}");
        Ok(())
    });
}
