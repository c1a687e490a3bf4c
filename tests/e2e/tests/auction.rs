//! The auction of the examples, as people use it: with accounts, in two browsers. The versions in Rust and in
//! TypeScript pass the same tests.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    Browser, Cluster, DEFAULT_TIMEOUT, Scenario, Tab, Way, module, read_http_request, replicator, run, scenario, source,
};
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt as _, net::TcpListener, time::timeout};

/// Builds the auction in TypeScript, and returns the path of its module.
async fn build_typescript(s: &Scenario) -> Result<PathBuf> {
    s.may_take(4); // Tools and nodes compile the engine.
    let (folder, module) = (source().join("statemachine/examples/auction-ts"), s.dir().join("auction.wasm"));
    let command = ["module".as_ref(), "build".as_ref(), folder.as_path(), "--out".as_ref(), &module];
    run(&replicator(), command, &[]).await?.exits(0)?;
    Ok(module)
}

/// Fills in the form for logins, and presses one of its buttons.
async fn send_login(browser: &mut Browser, tab: &Tab, action: &str, name: &str, password: &str) -> Result<()> {
    let script = format!(
        "login.elements.name.value = '{name}'; login.elements.password.value = '{password}'; \
         login.querySelector('[value={action}]').click()"
    );
    browser.evaluate(tab, &script).await?;
    Ok(())
}

/// Accepts an e-mail from the auction, and returns its text.
async fn receive_mail(server: &TcpListener) -> Result<String> {
    let (mut stream, _) = server.accept().await?;
    let (_, body) = read_http_request(&mut stream).await?;
    let mail: Value = serde_json::from_str(&body)?;
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await?;
    Ok(mail["text"].as_str().context("no text")?.to_owned())
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn two_people_bid_until_the_timer_ends_the_sale() {
    scenario(async |s| bid_until_the_end(s, &module("auction")).await);
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn in_typescript_two_people_bid_until_the_timer_ends_the_sale() {
    scenario(async |s| bid_until_the_end(s, &build_typescript(s).await?).await);
}

async fn bid_until_the_end(s: &Scenario, module: &Path) -> Result<()> {
    let mut browser = Browser::start(s).await?;
    let mut cluster = s.prepare(3).await?;
    cluster.start_all().await?;
    cluster.init(module, &[]).await?;
    let (first, second) = (s.address(&cluster, 0).await?, s.address(&cluster, 1).await?);
    let [ann, bob] = [browser.open_apart(&first.page()).await?, browser.open_apart(&second.page()).await?];
    for (tab, name) in [(&ann, "Ann"), (&bob, "Bob")] {
        browser.shows(tab, "login.hidden", json!(false)).await?;
        send_login(&mut browser, tab, "signUp", name, "correct horse").await?;
        browser.shows(tab, "offer.hidden", json!(false)).await?;
    }

    let offer = |title: &str, seconds: u32| {
        format!(
            "offer.elements.title.value = '{title}'; offer.elements.seconds.value = {seconds}; offer.requestSubmit()"
        )
    };
    browser.evaluate(&ann, &offer("A lamp", 1_000)).await?;
    let lot = "lots.textContent.replace(/, until .*/, '')";
    for (tab, other, before, after) in
        [(&bob, &ann, "A lamp: no bid", "A lamp: 1 by Bob"), (&ann, &bob, "A lamp: 1 by Bob", "A lamp: 2 by Ann")]
    {
        browser.shows(tab, lot, json!(before)).await?;
        browser.evaluate(tab, "lots.querySelector('button').click()").await?;
        browser.shows(other, lot, json!(after)).await?;
    }
    // Ann's page goes on at another node, and the timer comes all the same.
    browser.evaluate(&ann, &offer("A chair", 5)).await?;
    browser.shows(&bob, "lots.children.length", json!(2)).await?;
    cluster[0].kill()?;
    for tab in [&ann, &bob] {
        browser.shows(tab, "lots.textContent.includes('A chair: no bid, over')", json!(true)).await?;
    }

    // A logout loads the page anew, although its node is dead. A proxy without retries can't serve all of a page's files
    // now, so there the page clears itself instead.
    let is_behind_proxy = first.way != Way::Direct;
    if is_behind_proxy {
        let clear = "import(`${document.baseURI}generated/index.js`).then(({ Auction }) => { \
                     new Auction().cluster.onLogout(() => lots.replaceChildren()); })";
        browser.evaluate(&ann, clear).await?;
    }
    browser.evaluate(&ann, "window.isOldPage = true; logout.click()").await?;
    browser.shows(&ann, "[window.isOldPage === true, login.hidden]", json!([is_behind_proxy, false])).await?;
    send_login(&mut browser, &ann, "logIn", "ANN", "wrong horse").await?;
    browser.shows(&ann, "message.textContent", json!("the password is wrong")).await?;
    send_login(&mut browser, &ann, "logIn", "ANN", "correct horse").await?;
    browser.shows(&ann, "offer.hidden", json!(false)).await?;
    cluster.restart(0).await?;
    cluster.verify().await?;
    check_log(&cluster).await
}

/// The log tells operators who has done what, and they can see what the user sees.
async fn check_log(cluster: &Cluster) -> Result<()> {
    let list = async |filter: [&str; 2]| {
        let listed = cluster.replicator(&["log", "requests", filter[0], filter[1], "-o", "json"]).await?;
        anyhow::Ok(listed.exits(0)?.json()?["requests"].clone())
    };
    let requests = list(["--user", "bob"]).await?;
    let bid = requests.as_array().and_then(|requests| requests.iter().find(|request| request["method"] == "bid"));
    let bid = bid.with_context(|| format!("Bob has made a bid: {requests}"))?;
    ensure!(bid["account"] == "account:Bob" && bid["arguments"]["amount"] == 1 && bid["outcome"] == "ok", "{bid}");
    let timers = list(["--method", "end"]).await?;
    ensure!(timers[0]["timer"] == true && timers[0]["outcome"] == "ok", "{timers}");
    let user = bid["user"].as_str().context("the node has identified Bob")?;
    let name = cluster.replicator(&["query", "--user", user, r#"{"$account": {"name": {}}}"#]).await?.exits(0)?;
    ensure!(name.stdout.contains("Bob"), "{name:?}");
    Ok(())
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn owner_of_an_account_manages_its_password_and_logins() {
    scenario(async |s| manage_an_account(s, &module("auction")).await);
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn in_typescript_owner_of_an_account_manages_its_password_and_logins() {
    scenario(async |s| manage_an_account(s, &build_typescript(s).await?).await);
}

async fn manage_an_account(s: &Scenario, module: &Path) -> Result<()> {
    let mut browser = Browser::start(s).await?;
    let mail_server = TcpListener::bind("127.0.0.1:0").await?;
    let host = mail_server.local_addr()?;
    let mut cluster = s.prepare_with(1, 0, &format!("[[fetch_host]]\nhost = \"{host}\"\n")).await?;
    cluster.start_all().await?;
    let config = json!({ "mail_url": format!("http://{host}/") }).to_string();
    let config = s.file("auction.json", config)?.display().to_string();
    cluster.init(module, &["--app-config", &config]).await?;
    let url = s.address(&cluster, 0).await?.page();
    let [home, phone] = [browser.open_apart(&url).await?, browser.open_apart(&url).await?];

    // Bob forgets his password.
    browser.shows(&home, "login.hidden", json!(false)).await?;
    browser.evaluate(&home, "login.elements.address.value = 'bob@example.org'").await?;
    send_login(&mut browser, &home, "signUp", "Bob", "correct horse").await?;
    browser.shows(&home, "message.textContent", json!("Reminders go to bob@example.org.")).await?;
    browser.shows(&phone, "login.hidden", json!(false)).await?;
    send_login(&mut browser, &phone, "forgot", "bob", "").await?;
    let mail = timeout(DEFAULT_TIMEOUT, receive_mail(&mail_server)).await.context("no e-mail")??;
    let code = mail.rsplit(' ').next().context("no code")?.to_lowercase();
    browser.evaluate(&phone, &format!("login.elements.code.value = '{code}'")).await?;
    for tab in [&home, &phone] {
        browser.evaluate(tab, "window.hasBobsData = true").await?;
    }
    send_login(&mut browser, &phone, "setPassword", "bob", "battery staple").await?;
    browser.shows(&phone, "offer.hidden", json!(false)).await?;
    // The new password ends the login at home. Each page is reloaded when its user has gone, and not at a login.
    let state = "[window.hasBobsData === true, offer.hidden]";
    browser.shows(&home, state, json!([false, true])).await?;
    browser.shows(&phone, state, json!([true, false])).await?;
    browser.evaluate(&phone, "logout.click()").await?;
    browser.shows(&phone, state, json!([false, true])).await?;

    let client = "Promise.all(['index', 'accounts'].map((file) => import(`${document.baseURI}generated/${file}.js`))).then(([{ Auction }, { Accounts }]) => { \
                  const auction = new Auction(); auction.cluster.onLogout(() => {}); \
                  window.accounts = new Accounts(auction); accounts.watch((name) => (window.user = name)); })";
    for tab in [&home, &phone] {
        browser.evaluate(tab, client).await?;
        browser.shows(tab, "window.user", json!(null)).await?;
    }
    for (tab, action, user) in [
        (&home, "accounts.signUp('Zoë', 'first password')", Some("Zoë")),
        (&phone, "accounts.logIn('zoe\\u0308', 'first password')", Some("Zoë")),
        (&home, "accounts.changePassword('first password', 'second password')", Some("Zoë")),
        (&phone, "accounts.logIn('ZOË', 'second password')", Some("Zoë")),
        (
            &home,
            "accounts.logins().then((all) => accounts.endLogin(all.find(({ isThis }) => !isThis).login))",
            Some("Zoë"),
        ),
    ] {
        browser.evaluate(tab, action).await?;
        browser.shows(tab, "window.user", json!(user)).await?;
    }
    browser.shows(&phone, "window.user", json!(null)).await?;
    browser.evaluate(&home, "accounts.delete('second password')").await?;
    browser.shows(&home, "window.user", json!(null)).await?;
    let refused = "accounts.signUp('zoë', 'third password').catch((error) => error.message)";
    browser.shows(&home, refused, json!("the name zoë is taken")).await?;
    Ok(())
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn both_languages_give_the_same_answers_and_errors() {
    let [long, too_long] = [100, 101].map(|letters| "ä".repeat(letters));
    let calls: [&[&str]; 13] = [
        &["offer", "a lamp", "600"],
        &["offer", "", "600"],
        &["offer", &long, "600"],
        &["offer", &too_long, "600"],
        &["bid", "0", "0"],
        &["bid", "0", "4294967295"],
        &["bid", "0", "7"],
        &["bid", "2", "7"],
        &["remind_me", "1"],
        &["remind_me", "2"],
        &["set_address", "ann@example.org"],
        &["forgot_password", "nobody"],
        &["bid", "--lot", "1", "--amount", "3"],
    ];
    scenario(async |s| {
        let mut cluster = s.prepare(1).await?;
        let mut other = s.prepare(1).await?;
        for (cluster, module) in [(&mut cluster, module("auction")), (&mut other, build_typescript(s).await?)] {
            cluster.start_all().await?;
            cluster.init(&module, &[]).await?;
        }
        for caller in [&["call"][..], &["call", "--user", "certificate:test#ann"]] {
            for call in calls {
                let command = [caller, call].concat();
                let (rust, typescript) = (cluster.replicator(&command).await?, other.replicator(&command).await?);
                let is_same = rust.stdout == typescript.stdout && rust.stderr == typescript.stderr;
                ensure!(is_same, "Rust: {rust:?}\nTypeScript: {typescript:?}");
            }
        }
        let lots = async |cluster: &Cluster| {
            let mut lots = cluster.replicator(&["query", "lots"]).await?.exits(0)?.json()?;
            // Each cluster has its own clock.
            lots.as_array_mut().context("no list")?.iter_mut().for_each(|lot| lot["ends_ms"] = Value::Null);
            anyhow::Ok(lots)
        };
        let (rust, typescript) = (lots(&cluster).await?, lots(&other).await?);
        ensure!(rust == typescript && rust[1]["price"] == u32::MAX, "Rust: {rust}\nTypeScript: {typescript}");
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn in_typescript_unit_tests_pass_and_all_clients_get_types() {
    let expected = [
        ("typescript", "index.d.ts", ["bid(args: { lot: number; amount: number }", "Query_<[], Array<Lot>>"]),
        ("python", "auction/__init__.py", ["def bid(self, lot: int, amount: int,", "def lots(self) -> list[Lot]:"]),
        ("go", "auction.go", ["Bid(ctx context.Context, lot int64, amount int64)", "(result []Lot, err error)"]),
        ("rust", "src/lib.rs", ["fn bid(&self, lot: i64, amount: i64)", "fn lots(&self) -> Result<Vec<Lot>,"]),
    ];
    scenario(async |s| {
        let module = build_typescript(s).await?.display().to_string();
        let folder = source().join("statemachine/examples/auction-ts").display().to_string();
        let tested = run(&replicator(), ["test", &folder], &[]).await?.exits(0)?;
        ensure!(tested.stdout.contains("3 passed"), "{tested:?}");
        for (language, file, declarations) in expected {
            let dir = s.dir().join(language);
            let command = ["module", "client", "--lang", language, &module, "--dir", &dir.display().to_string()];
            run(&replicator(), command, &[]).await?.exits(0)?;
            let client = fs::read_to_string(dir.join(file))?;
            for declaration in declarations {
                ensure!(client.contains(declaration), "{declaration} is missing: {client}");
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn committed_client_is_what_the_program_generates() {
    scenario(async |s| {
        let committed = source().join("statemachine/examples/auction/web/generated");
        let (generated, module) = (s.dir().join("client"), module("auction").display().to_string());
        let command = ["module", "client", "--lang", "typescript", &module, "--dir"];
        run(&replicator(), [&command[..], &[&generated.display().to_string()]].concat(), &[]).await?.exits(0)?;
        for file in fs::read_dir(&generated)? {
            let name = file?.file_name();
            let is_same = fs::read(generated.join(&name))? == fs::read(committed.join(&name)).unwrap_or_default();
            ensure!(
                is_same,
                "{} is old: run `replicator {} {}`",
                name.display(),
                command.join(" "),
                committed.display()
            );
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn web_page_takes_no_memory_of_the_module() {
    let module = fs::read(module("auction")).unwrap();
    let pages = module.windows(10).filter(|bytes| bytes == b"index.html").count();
    assert_eq!(pages, 1, "the page is also in the module's data, and not only in its custom section");
}
