//! Whom a service admits: no visitors as users, and a provider's people and tokens only as its `loggedIn` says.

use std::{collections::BTreeMap, fs, path::PathBuf};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Cluster, Habits, LoginPage, Provider, Scenario, module, scenario, source};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::{Answer, PUBLIC, Visitor, send, table};

fn rooms() -> PathBuf {
    source().join("tests/e2e/tests/users/rooms")
}

/// Starts the service `rooms` on one node. Also returns the file with the seconds by which the node's clock is ahead.
async fn start(s: &Scenario, provider: &Provider) -> Result<(Cluster, PathBuf)> {
    let mut cluster = s.prepare_with(1, 0, &format!("{PUBLIC}{}claims = [\"tenant\"]\n", table(provider))).await?;
    let clock = s.file("clock", "0")?;
    cluster[0].environment.push(("REPLICATOR_CLOCK_AHEAD".to_owned(), clock.display().to_string()));
    cluster.start_all().await?;
    cluster.init(&rooms().join("app.ts"), &[]).await?;
    Ok((cluster, clock))
}

#[test]
fn secrets_make_no_users_and_tokens_get_what_the_service_allows() {
    scenario(async |s| {
        let provider = Provider::start().await?;
        let (cluster, _) = start(s, &provider).await?;
        let (stranger, name) = Visitor::log_in(&cluster, 0, "").await?;
        let ask = async |browser: &Visitor, request| browser.ask(&cluster, 0, request, &[], "").await;
        ensure!(ask(&stranger, "GET /v1/query/who").await?.body == json!({ "ok": [null, name] }));
        ensure!(ask(&stranger, "POST /api").await?.body == json!([null, name]));
        ensure!(ask(&stranger, "POST /v1/call/book").await?.body == json!({ "error": "log in first" }));

        // All tokens are of the same user, so none may pass its access on to another.
        let token = |tenant: &str, scope: &str| {
            let (iss, exp) = (&provider.issuer, 9_999_999_999_u64);
            provider
                .sign(&json!({ "iss": iss, "sub": "7", "aud": "shop", "exp": exp, "tenant": tenant, "scope": scope }))
        };
        let [reader, writer, outsider] =
            [token("north", "rooms:read"), token("north", "rooms:read rooms:write"), token("south", "rooms:write")];
        let requests = ["GET /v1/query/role", "GET /api", "POST /v1/call/book", "DELETE /api"];
        let (reads, writes) = ([200, 200, 403, 403], [200; 4]);
        for (token, expected) in [(&reader, reads), (&writer, writes), (&outsider, [403; 4]), (&reader, reads)] {
            let bearer = [format!("authorization: Bearer {token}")];
            for (request, status) in requests.into_iter().zip(expected) {
                let answer = Visitor { cookie: String::new() }.ask(&cluster, 0, request, &bearer, "").await?;
                ensure!(answer.status == status, "{request}: {} {}", answer.status, answer.body);
            }
        }

        let (limited, _) = Visitor::log_in(&cluster, 0, &json!({ "token": reader }).to_string()).await?;
        ensure!(ask(&limited, "GET /v1/query/role").await?.status == 200);
        ensure!(ask(&limited, "POST /v1/call/book").await?.status == 403, "a login has widened the token's access");
        for cookie in [limited.cookie.replace(".read", ""), format!("replicator-login={outsider}")] {
            let answer = ask(&Visitor { cookie }, "POST /v1/call/book").await?;
            ensure!(answer.body == json!({ "error": "log in first" }), "{}", answer.body);
        }

        let tested = cluster.replicator(&["test", &rooms().display().to_string()]).await?.exits(0)?.stdout;
        ensure!(tested.ends_with("2 passed, 0 failed\n"), "{tested}");
        Ok(())
    });
}

/// A browser that keeps its cookies even after their time.
struct CookieJar {
    /// The node's client address.
    node: String,
    cookies: BTreeMap<String, String>,
    /// The `prompt` of each visit at the provider.
    prompts: Vec<String>,
}

impl CookieJar {
    /// Opens `path` at the node, and follows all redirects.
    async fn open(&mut self, path: &str) -> Result<Answer> {
        let node = &self.node;
        let mut url = path.to_owned();
        for _ in 0..8 {
            let (host, path) = match url.strip_prefix("http://") {
                Some(rest) => rest.split_at(rest.find('/').context("no path")?),
                None => (&**node, &*url),
            };
            if host != node {
                self.prompts.push(path.split_once("prompt=").map_or("", |(_, prompt)| prompt).to_owned());
            }
            let cookies = String::from_iter(self.cookies.iter().map(|(name, value)| format!("{name}={value}; ")));
            let headers = [format!("host: {host}"), format!("cookie: {cookies}"), "accept: text/html".to_owned()];
            let answer = send(TcpStream::connect(host).await?, &format!("GET {path}"), &headers, "").await?;
            let set = answer.cookie.iter().flat_map(|all| all.split("; ")).filter_map(|pair| pair.split_once('='));
            self.cookies.extend(set.map(|(name, value)| (name.to_owned(), value.to_owned())));
            match answer.location {
                Some(next) => url = next,
                None => return Ok(answer),
            }
        }
        anyhow::bail!("the redirects don't end: {url}")
    }
}

#[test]
fn login_is_renewed_after_12_hours_with_what_the_provider_says_then() {
    const ROLE: &str = "/v1/query/role";
    scenario(async |s| {
        let provider = Provider::start().await?;
        let (mut cluster, clock) = start(s, &provider).await?;
        let says = |claims: Value| provider.behave(Habits { claims, ..Habits::default() });
        let node = cluster[0].client_address.clone();
        let mut ann = CookieJar { node, cookies: BTreeMap::new(), prompts: Vec::new() };
        // A running node doubts a jump of its clock for half a minute, so it is restarted.
        let mut skip_to = async |hours: u32| {
            cluster[0].kill()?;
            fs::write(&clock, (hours * 3_600).to_string())?;
            cluster.start_all().await?;
            cluster.wait_all_serve().await.map(drop)
        };

        says(json!({ "tenant": "north", "groups": ["admins"] }));
        ensure!(ann.open(&format!("/v1/login?then={ROLE}")).await?.body == json!({ "ok": "admin" }));
        says(json!({ "tenant": "north", "groups": [] }));
        skip_to(11).await?;
        ensure!(ann.open(ROLE).await?.body == json!({ "ok": "admin" }), "it was renewed before its time");
        skip_to(12).await?;
        ensure!(ann.open(ROLE).await?.body == json!({ "ok": "member" }), "the demoted user has kept the role");

        // The provider no longer knows her. She gets the page without a user, and isn't sent there again.
        provider.behave(Habits { login_page: LoginPage::Cancel, ..Habits::default() });
        skip_to(24).await?;
        for _ in 0..2 {
            ensure!(ann.open(ROLE).await?.body == json!({ "error": "log in first" }));
        }
        ensure!(ann.prompts == ["", "none", "none"], "{:?}", ann.prompts);

        // A login that an operator has ended stays ended.
        says(json!({ "tenant": "north" }));
        ensure!(ann.open(&format!("/v1/login?then={ROLE}")).await?.body == json!({ "ok": "member" }));
        cluster.replicator(&["logout", &format!("openid:{}#ann", provider.issuer)]).await?.exits(0)?;
        ensure!(ann.open(ROLE).await?.body == json!({ "error": "log in first" }));
        Ok(())
    });
}

#[test]
fn source_that_takes_login_secrets_for_users_is_stopped() {
    const APP: &str = r#"import { request, service, t } from "replicator";
        const me = request({}, t.string, (cx) => OWNER ?? "");
        export default service({ app: "cart", methods: { me }, web: "web" });"#;
    scenario(async |s| {
        let folder = s.file("app.ts", "")?.with_file_name("");
        fs::create_dir(folder.join("web"))?;
        let path = |name: &str| folder.join(name).display().to_string();
        let mut cluster = s.prepare(1).await?;
        cluster.start_all().await?;
        let build = async |cluster: &Cluster, owner: &str, script: &str, out: &str| {
            fs::write(path("app.ts"), APP.replace("OWNER", owner))?;
            fs::write(path("web/index.html"), format!("<!doctype html><script type=module>{script}</script>"))?;
            cluster.replicator(&["module", "build", &path("app.ts"), "--out", &path(out)]).await
        };
        let log_in = "await cart.cluster.logIn();";
        build(&cluster, "cx.user", log_in, "none.wasm").await?.exits(1)?.complains_of(&["index.html", "cx.visitor"])?;
        build(&cluster, "cx.user", "", "unported.wasm").await?.exits(0)?;
        build(&cluster, "cx.visitor", log_in, "ported.wasm").await?.exits(0)?;

        // The commands recognise a module of 0.8 by the lack of this field.
        let (mut old, field) = (fs::read(path("unported.wasm"))?, br#""admission":true"#);
        while let Some(at) = old.windows(field.len()).position(|bytes| bytes == field) {
            old[at + 1] = b'_';
        }
        cluster.init(&s.file("old.wasm", old)?, &[]).await?;
        let activate = async |name: &str, flags: &[&str]| {
            cluster.replicator(&[&["module", "activate", &path(name)], flags].concat()).await
        };
        let unused = activate("unported.wasm", &["--dry-run"]).await?.exits(0)?.stdout;
        ensure!(unused.contains("would keep all data"), "{unused}");
        Visitor::log_in(&cluster, 0, "").await?.0.ask(&cluster, 0, "POST /v1/call/me", &[], "").await?;
        activate("unported.wasm", &[]).await?.exits(1)?.complains_of(&["locked out", "cx.visitor"])?;
        activate("ported.wasm", &[]).await?.exits(0).map(drop)
    });
}

#[test]
fn module_in_rust_has_the_mark_only_if_it_uses_visitors() -> Result<()> {
    for (name, has_accounts) in [("tally", false), ("auction", true)] {
        let is_marked = String::from_utf8_lossy(&fs::read(module(name))?).contains("rsm-uses-visitors");
        ensure!(is_marked == has_accounts, "{name}");
    }
    Ok(())
}
