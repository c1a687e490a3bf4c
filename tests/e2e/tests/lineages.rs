//! Tests what becomes of a service's own accounts in a new lineage, that is, after a restore or a recovery.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Cluster, CommandOutput, Scenario, module, scenario};
use serde_json::{Value, json};

const CLUB: &str = r#"import { request, service, t } from "replicator";
    const code = request({ user: t.string }, t.string, (cx, { user }) => cx.accounts.passwordCode(user, 86_400_000));
    export default service({ app: "club", accounts: "numbered", methods: { code } });"#;

/// Returns the user that the node derives from the login secret of the browser of `name`.
fn login_of(name: &str) -> String {
    format!("login:{name:0>64}")
}

/// Creates the account `name`, logs its browser in, and returns the account's user.
async fn sign_up(cluster: &Cluster, name: &str) -> Result<String> {
    let key = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
    let sign_up = json!({ "name": name, "password": { "salt": "1", "key": key }, "device": "" });
    let request = json!({ "$account": { "sign_up": sign_up } }).to_string();
    cluster.replicator(&["call", "--user", &login_of(name), &request]).await?.exits(0)?;
    user_of(cluster, name).await?.context("a sign-up logs in")
}

/// Returns the user of the account to which the browser of `name` is logged in.
async fn user_of(cluster: &Cluster, name: &str) -> Result<Option<String>> {
    let query = ["query", "--user", &login_of(name), r#"{"$account": {"user": {}}}"#];
    let answer = cluster.replicator(&query).await?.exits(0)?.json()?;
    Ok(answer.get("ok").with_context(|| answer.to_string())?.as_str().map(str::to_owned))
}

async fn save(s: &Scenario, cluster: &Cluster) -> Result<String> {
    let file = s.dir().join("saved").display().to_string();
    cluster.replicator(&["snapshot", "save", &file]).await?.exits(0)?;
    Ok(file)
}

/// Stops the first node, and replaces its data directory by the saved snapshot `file`.
async fn restore(cluster: &mut Cluster, file: &str, flags: &[&str]) -> Result<CommandOutput> {
    cluster[0].kill()?;
    cluster.wipe(0)?;
    let config = cluster[0].config.display().to_string();
    cluster.replicator(&[&["snapshot", "restore", file, "--config", &config], flags].concat()).await
}

/// Stops the only node, recovers its data directory, and starts the node again. Returns the command's JSON.
async fn recover(cluster: &mut Cluster) -> Result<Value> {
    cluster[0].kill()?;
    let folder = cluster[0].data_dir.display().to_string();
    let recovered = cluster.replicator(&["recover", "--data-dir", &folder, "--yes", "-o", "json"]).await?;
    let recovered = recovered.exits(0)?.json()?;
    cluster.restart(0).await?;
    Ok(recovered)
}

#[test]
fn logins_in_a_field_end_with_their_lineage() {
    for mode in ["majority", "chain"] {
        scenario(async |s| {
            let settings = format!("mode = \"{mode}\"\n");
            let mut cluster = s.prepare_with(1, 0, &settings).await?;
            cluster.start_all().await?;
            cluster.init(&module("auction"), &[]).await?;
            sign_up(&cluster, "ann").await?;
            sign_up(&cluster, "bob").await?;
            // A text that only looks like a login must not get a request.
            let offer = json!({ "offer": { "title": login_of("eve"), "seconds": 3_600 } }).to_string();
            cluster.replicator(&["call", "--user", &login_of("ann"), &offer]).await?.exits(0)?;
            let file = save(s, &cluster).await?;
            cluster.replicator(&["logout", "account:bob"]).await?.exits(0)?;

            let restored = restore(&mut cluster, &file, &["-o", "json"]).await?.exits(0)?.json()?;
            ensure!(restored["restored"]["ended_logins"] == 2, "{restored}");
            cluster.restart(0).await?;
            for name in ["ann", "bob"] {
                ensure!(user_of(&cluster, name).await?.is_none(), "{name} is logged in after the restore");
            }

            // No image has this login, so the recovery must find it in the log.
            sign_up(&cluster, "cem").await?;
            let recovered = recover(&mut cluster).await?;
            ensure!(recovered["recovered"]["ended_logins"] == 1, "{recovered}");
            ensure!(user_of(&cluster, "cem").await?.is_none(), "cem is logged in after the recovery");
            sign_up(&cluster, "dan").await?;
            cluster[0].kill()?;
            cluster.restart(0).await?;
            ensure!(user_of(&cluster, "dan").await?.is_some(), "a restart has ended a login of the new lineage");
            Ok(())
        });
    }
}

#[test]
fn logins_and_codes_in_tables_end_with_their_lineage_and_no_number_is_given_twice() {
    scenario(async |s| {
        s.may_take(4); // Tools and nodes compile the engine.
        let mut cluster = s.cluster(1, &s.file("app.ts", CLUB)?).await?;
        let mut users = vec![sign_up(&cluster, "ann").await?];
        cluster.replicator(&["call", "code", &users[0]]).await?.exits(0)?;
        let file = save(s, &cluster).await?;
        users.push(sign_up(&cluster, "bob").await?);
        ensure!(users == ["account:#1", "account:#2"], "{users:?}");

        for name in ["cem", "dan"] {
            restore(&mut cluster, &file, &[]).await?.exits(0)?;
            cluster.restart(0).await?;
            ensure!(user_of(&cluster, "ann").await?.is_none(), "ann is logged in after the restore");
            let accounts = cluster.replicator(&["sql", "select user, codes from rsm_accounts", "-o", "json"]).await?;
            let accounts = accounts.exits(0)?.json()?;
            ensure!(accounts["rows"] == json!([["account:#1", null]]), "{accounts}");
            users.push(sign_up(&cluster, name).await?);
        }

        recover(&mut cluster).await?;
        ensure!(user_of(&cluster, "dan").await?.is_none(), "dan is logged in after the recovery");
        users.push(sign_up(&cluster, "eve").await?);
        let number = |user: &String| user.trim_start_matches("account:#").parse::<u64>();
        let numbers = users.iter().map(number).collect::<Result<Vec<_>, _>>()?;
        ensure!(BTreeSet::from_iter(&numbers).len() == 5, "a number was given twice: {numbers:?}");
        ensure!(numbers[4] > numbers[3] + 1_000_000, "lost entries may have had the number: {numbers:?}");
        Ok(())
    });
}

/// Checks that the name `bob` gets another user in each lineage.
async fn check_named_users(s: &Scenario, mut cluster: Cluster) -> Result<()> {
    let mut users = vec![sign_up(&cluster, "ann").await?];
    let file = save(s, &cluster).await?;
    users.push(sign_up(&cluster, "bob").await?);
    ensure!(users == ["account:ann", "account:bob"], "{users:?}");
    for _ in 0..2 {
        restore(&mut cluster, &file, &[]).await?.exits(0)?;
        cluster.restart(0).await?;
        let user = sign_up(&cluster, "bob").await?;
        ensure!(user.starts_with("account:bob#") && !users.contains(&user), "{user} after {users:?}");
        users.push(user);
    }
    recover(&mut cluster).await?;
    let user = sign_up(&cluster, "cem").await?;
    let ordinal = |user: &str| anyhow::Ok(user.split_once('#').context("no ordinal")?.1.parse::<u64>()?);
    ensure!(ordinal(&user)? >= ordinal(&users[3])? + 100_000, "lost entries may have had {user}: {users:?}");
    Ok(())
}

#[test]
fn no_named_user_in_tables_is_given_twice() {
    scenario(async |s| {
        s.may_take(4); // Tools and nodes compile the engine.
        let source = s.file("app.ts", CLUB.replace(r#""numbered""#, "true"))?;
        check_named_users(s, s.cluster(1, &source).await?).await
    });
}

#[test]
fn no_named_user_in_a_field_is_given_twice() {
    scenario(async |s| check_named_users(s, s.cluster(1, &module("auction")).await?).await);
}

#[test]
fn codes_in_a_field_end_with_their_lineage() {
    scenario(async |s| {
        let mut cluster = s.cluster(1, &module("auction")).await?;
        sign_up(&cluster, "ann").await?;
        let address = r#"{"set_address": {"address": "ann@example.com"}}"#;
        cluster.replicator(&["call", "--user", &login_of("ann"), address]).await?.exits(0)?;
        // An account has at most three valid codes, so three new codes show that no earlier code is valid.
        let make_all_codes = async |cluster: &Cluster| {
            let forgot = ["call", "forgot_password", "ann"];
            for _ in 0..3 {
                cluster.replicator(&forgot).await?.exits(0)?;
            }
            cluster.replicator(&forgot).await?.exits(1)?.complains_of(&["3 codes are still valid"]).map(drop)
        };
        make_all_codes(&cluster).await?;
        let file = save(s, &cluster).await?;
        restore(&mut cluster, &file, &[]).await?.exits(0)?;
        cluster.restart(0).await?;
        make_all_codes(&cluster).await?;
        recover(&mut cluster).await?;
        make_all_codes(&cluster).await
    });
}

#[test]
fn restore_that_cannot_end_the_logins_needs_yes() {
    scenario(async |s| {
        s.may_take(4); // Tools and nodes compile the engine.
        let mut cluster = s.cluster(1, &s.file("app.ts", CLUB)?).await?;
        sign_up(&cluster, "ann").await?;
        let trigger = "create trigger stay before delete on rsm_logins begin select raise(abort, 'nobody leaves'); end";
        cluster.replicator(&["sql", "--write", trigger]).await?.exits(0)?;
        let file = save(s, &cluster).await?;

        restore(&mut cluster, &file, &[]).await?.exits(1)?.complains_of(&["nobody leaves", "no terminal", "--yes"])?;
        ensure!(!cluster[0].data_dir.join("meta").exists(), "the restore has begun");
        let config = cluster[0].config.display().to_string();
        cluster.replicator(&["snapshot", "restore", &file, "--config", &config, "--yes"]).await?.exits(0)?;
        cluster.restart(0).await?;
        ensure!(sign_up(&cluster, "bob").await? != "account:#2", "the other requests of the reset are lost too");
        Ok(())
    });
}
