//! Runs the club of the page "Managing accounts", with members who use `accounts.js`.

use std::fs;

use anyhow::{Result, ensure};
use replicator_tests::{Cluster, scenario};

use super::{
    Reader, blocks,
    samples::{read_page, reader_at, samples, start_service},
};

const PAGE: &str = "accounts.md";
const APP: &str = r#"import { Refusal, SqlError, query, refuse, request, service, sql, t } from "replicator";
    FROM_THE_PAGE
    const me = query({}, t.string, (cx) => cx.user ?? "nobody");
    const post = request({}, (cx) => void sql`insert into post (author, text) values (${cx.user}, 'hi')`.run());
    export default service({ app: "club", accounts: "numbered", methods: { invite, rename, me, post } });"#;

/// Runs the body of an async function in the browser `name`, and returns what it returns, or its error.
async fn browse(reader: &Reader<'_>, cluster: &Cluster, name: char, body: &str) -> Result<String> {
    let (address, secret) = (&cluster[0].client_address, format!("{}A", name.to_string().repeat(42)));
    let program = format!(
        r#"import {{ Accounts }} from "./client/accounts.js";
        import {{ Club }} from "./client/index.js";
        const [club, password] = [new Club("http://{address}", {{ token: "{secret}" }}), "correct horse"];
        const accounts = new Accounts(club);
        console.log(await (async () => {{ {body} }})().then((value) => value ?? club.me(), (error) => error.message));"#
    );
    fs::write(reader.folder.join("browser.mjs"), program)?;
    Ok(reader.run("node browser.mjs").await?.exits(0)?.stdout.trim().to_owned())
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn members_are_invited_banned_renamed_erased_and_moved_as_on_the_page() {
    scenario(async |s| {
        let (author, page) = (Reader::new(s)?, read_page(PAGE)?);
        let all = |wanted| String::from_iter(blocks(&page).iter().filter(|it| it.0 == wanted).map(|it| it.1));
        fs::create_dir(author.folder.join("migrations"))?;
        fs::write(author.folder.join("migrations/001_club.sql"), all("sql"))?;
        fs::write(author.folder.join("app.ts"), APP.replace("FROM_THE_PAGE", &all("ts")))?;
        let cluster = start_service(&author, ".", "").await?;
        let reader = reader_at(&author, &cluster);
        reader.run("replicator module client --lang typescript --dir client app.wasm").await?.exits(0)?;
        let expect = async |cluster: &Cluster, name, body: &str, expected: &str| {
            let found = browse(&reader, cluster, name, body).await?;
            ensure!(found == expected, "{body}: {found}");
            Ok(())
        };
        let log_in = |name: &str| format!("await accounts.logIn('{name}', password)");

        expect(&cluster, 'a', "await accounts.signUp('ann@example.org', password)", "account:#1").await?;
        expect(&cluster, 'e', "await accounts.signUp('eve', password)", "ask a member for an invitation").await?;
        let code = browse(&reader, &cluster, 'a', "return club.invite({ name: 'bob@example.org' })").await?;
        expect(&cluster, 'b', &log_in("bob@example.org"), "the password is wrong").await?;
        let join = format!("await accounts.setPassword('bob@example.org', '{code}', password); await club.post()");
        expect(&cluster, 'b', &join, "account:#2").await?;

        let [list, log_out, ban] = samples(PAGE)?;
        list.check(&reader, &cluster).await?;
        log_out.check(&reader, &cluster).await?;
        expect(&cluster, 'b', "", "nobody").await?;
        expect(&cluster, 'b', &log_in("BOB@example.org"), "account:#2").await?;
        ban.check(&reader, &cluster).await?;
        expect(&cluster, 'b', "", "nobody").await?;
        expect(&cluster, 'b', &log_in("bob@example.org"), "you are banned").await?;
        let taken = "the name bob@example.org is taken";
        expect(&cluster, 'a', "await club.rename({ name: 'bob@example.org' })", taken).await?;
        expect(&cluster, 'a', "await club.rename({ name: 'anne@example.org' })", "account:#1").await?;

        reader.run("replicator sql --write 'delete from ban'").await?.exits(0)?;
        let delete = format!("{}; await accounts.delete(password)", log_in("bob@example.org"));
        expect(&cluster, 'b', &delete, "nobody").await?;
        let export = "replicator erase; replicator export --file club.sqlite; replicator export --dir club";
        let exported = reader.run(export).await?.exits(0)?;
        ensure!(!exported.stderr.contains("lacks"), "{exported:?}");
        let traces = reader.run("grep -rla -e bob@example -e ann@example club club.sqlite").await?;
        ensure!(traces.stdout.is_empty(), "{traces:?}");
        ensure!(reader.run("sqlite3 club.sqlite 'select count(*) from post'").await?.exits(0)?.stdout.trim() == "0");

        // Ann's login comes along, and Bob's number stays used.
        let other = s.cluster(1, &author.folder.join("app.wasm")).await?;
        for files in ["club.sqlite", "--replace --yes club/rsm_*", "--replace --yes club/rsm_accounts.jsonl"] {
            let imported = reader_at(&author, &other).run(&format!("replicator import {files}")).await?.exits(0)?;
            ensure!(!imported.stderr.contains("will fail"), "{imported:?}");
            expect(&other, 'a', "", "account:#1").await?;
        }
        expect(&other, 'c', &log_in("anne@example.org"), "account:#1").await?;
        let invite = "insert into rsm_accounts (name) values ('cem') returning user";
        let invited = other.replicator(&["sql", "--write", invite]).await?.exits(0)?;
        ensure!(invited.stdout.contains("account:#3"), "{invited:?}");
        Ok(())
    });
}
