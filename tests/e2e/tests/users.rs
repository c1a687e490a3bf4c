//! Users of an application: browsers with logins, tokens of an OpenID Connect provider, and the public.

mod admission;

use std::{net::Ipv4Addr, sync::Arc, time::Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::{StreamExt as _, future::try_join_all, stream::FuturesUnordered};
use replicator_proto::replicator::v1::{
    self as pb, admin_service_client::AdminServiceClient, replicator_service_client::ReplicatorServiceClient,
};
use replicator_tests::{
    Browser, Cluster, DEFAULT_TIMEOUT, Habits, Provider, Scenario, Way, module, scenario, wait_until,
};
use replicator_tls::Tls;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
};
use tonic::{Code, transport::Endpoint};

/// An HTTP answer: its status, new cookies, redirect target, and body as JSON or HTML.
struct Answer {
    status: u16,
    cookie: Option<String>,
    location: Option<String>,
    has_retry_after: bool,
    body: Value,
}

/// Sends a request as it is written.
async fn send(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
    headers: &[String],
    body: &str,
) -> Result<Answer> {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    let text = format!("{request} HTTP/1.1\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}");
    stream.write_all(text.as_bytes()).await?;
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await; // Some servers end TLS without saying so.
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").with_context(|| format!("no answer: {answer:?}"))?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let cookies = head.lines().filter_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    let cookies = cookies.collect::<Vec<_>>().join("; ");
    let location = head.lines().find_map(|line| line.strip_prefix("location: "));
    let body = match head.contains("text/html") {
        true => Value::from(body),
        false => serde_json::from_str(if body.is_empty() { "null" } else { body })
            .with_context(|| format!("no JSON: {body:?}"))?,
    };
    Ok(Answer {
        status: status.with_context(|| format!("no status: {head}"))?,
        cookie: Some(cookies).filter(|cookies| !cookies.is_empty()),
        location: location.map(str::to_owned),
        has_retry_after: head.contains("\r\nretry-after: "),
        body,
    })
}

/// Returns the status of an answer that may never end.
async fn status(address: &str, request: &str, headers: &[String]) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    stream.write_all(format!("{request} HTTP/1.1\r\n{headers}\r\n").as_bytes()).await?;
    let mut head = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut head).await?;
    Ok(String::from_utf8_lossy(&head[9..]).into_owned())
}

/// A page of a node, in a browser of its own.
struct Visitor {
    cookie: String,
}

impl Visitor {
    async fn log_in(cluster: &Cluster, node: usize, body: &str) -> Result<(Self, String)> {
        let answer = Self { cookie: String::new() }.ask(cluster, node, "POST /v1/login", &[], body).await?;
        ensure!(answer.status == 200, "{}", answer.body);
        let cookie = answer.cookie.context("no cookie was set")?;
        Ok((Self { cookie }, answer.body["ok"].as_str().context("no user")?.to_owned()))
    }

    async fn ask(
        &self,
        cluster: &Cluster,
        node: usize,
        request: &str,
        headers: &[String],
        body: &str,
    ) -> Result<Answer> {
        let address = &cluster[node].client_address;
        // The page is of the first node, whichever it calls.
        let own =
            [format!("host: {address}"), format!("origin: http://{}", cluster[0].client_address), self.cookie_header()];
        send(TcpStream::connect(address).await?, request, &[&own[..], headers].concat(), body).await
    }

    fn cookie_header(&self) -> String {
        format!("cookie: {}", self.cookie)
    }
}

/// Logs a browser in that has restored two tabs, each of which needs a login. Returns the cookies of both logins.
async fn log_in_in_two_tabs(cluster: &Cluster, provider: &Provider) -> Result<[Visitor; 2]> {
    // Opens a link in the browser. A proxy in front of the nodes chooses the one that answers.
    let open = async |node: usize, address: &str, cookies: &str| {
        let host = format!("host: {}", cluster[0].client_address);
        let headers = [host, format!("cookie: {cookies}"), "accept: text/html".to_owned()];
        send(TcpStream::connect(&cluster[node].client_address).await?, &format!("GET {address}"), &headers, "").await
    };
    let (mut cookies, mut tabs) = (String::new(), Vec::new());
    for (node, page) in [(0, "/lots"), (1, "/bids")] {
        let begun = open(node, &format!("/v1/login?then={page}"), "").await?;
        cookies += &format!("{}; ", begun.cookie.context("nothing tells who comes back")?);
        let (code, state) = provider.agree(&begun.location.context("it leads nowhere")?, "7");
        tabs.push((page, format!("/v1/login?code={code}&state={state}"), state));
    }
    let cancelled = open(2, &format!("/v1/login?error=access_denied&state={}", tabs[0].2), &cookies).await?;
    ensure!(cancelled.body.as_str().is_some_and(|page| page.contains("Log in again</a>")), "{}", cancelled.body);
    let mut logins = Vec::new();
    for (page, address, _) in &tabs {
        let back = open(2, address, &cookies).await?;
        ensure!((back.status, back.location.as_deref()) == (303, Some(*page)), "{} {}", back.status, back.body);
        let login = back.cookie.context("no login was set")?;
        ensure!(login.len() < 300, "the cookie is as long as the token: {login}");
        let again = open(1, address, &format!("{cookies}{login}")).await?;
        ensure!((again.status, again.location.as_deref()) == (303, Some(*page)), "{} {}", again.status, again.body);
        logins.push(Visitor { cookie: login });
    }
    logins.try_into().map_err(|_| anyhow!("there are two tabs"))
}

/// The proxies tell the nodes which address the browser has opened.
#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn browsers_log_in_behind_proxies() {
    scenario(async |s| {
        let provider = Provider::start().await?;
        provider.behave(Habits { token_bytes: 8_000, ..Habits::default() });
        let cluster = cluster_with_logins(s, &provider).await?;
        let mut browser = Browser::start(s).await?;
        for way in [Way::Caddy, Way::Balancer] {
            let url = s.address_by(way, &cluster, 0).await?.url;
            let tab = browser.open(&format!("{url}/v1/login?then=/v1/user")).await?;
            browser.shows(&tab, "document.body.textContent.includes('#ann')", json!(true)).await?;
            browser.close(tab).await?;
        }
        Ok(())
    });
}

/// The settings that admit visitors without a login too.
const PUBLIC: &str = "public = true\npublic_calls_per_sec = 1000\n";

/// Returns the settings that admit all users of `provider`.
fn table(provider: &Provider) -> String {
    format!("[[login]]\nissuer = {:?}\naudience = \"shop\"\nallowed_domains = \"*\"\n", provider.issuer)
}

async fn cluster_with_logins(s: &Scenario, provider: &Provider) -> Result<Cluster> {
    s.cluster_by("majority", &(PUBLIC.to_owned() + &table(provider)), &module("tally"), &[]).await
}

#[test]
fn nodes_tell_browsers_and_logins_apart() {
    scenario(async |s| {
        let provider = Provider::start().await?;
        let cluster = cluster_with_logins(s, &provider).await?;

        let (ann, name) = Visitor::log_in(&cluster, 0, "").await?;
        let (bob, other) = Visitor::log_in(&cluster, 1, "").await?;
        ensure!(name.starts_with("login:") && name != other, "{name} {other}");
        let token = json!({ "token": provider.token("8", "shop", 60) }).to_string();
        let (_, name) = Visitor::log_in(&cluster, 2, &token).await?;
        ensure!(name == format!("openid:{}#8", provider.issuer), "{name}");

        provider.behave(Habits { token_bytes: 8_000, ..Habits::default() });
        let [eve, other_tab] = log_in_in_two_tabs(&cluster, &provider).await?;
        let user = async |browser: &Visitor| anyhow::Ok(browser.ask(&cluster, 1, "GET /v1/user", &[], "").await?.body);
        let name = user(&eve).await?["ok"].to_string();
        ensure!(name == format!("\"openid:{}#7\"", provider.issuer), "{name}");
        let name = name.trim_matches('"');
        // Logging out ends one login, at all nodes.
        other_tab.ask(&cluster, 0, "POST /v1/logout", &[], "").await?;
        let is_stranger = async |browser: &Visitor| {
            let answer = user(browser).await?;
            ensure!(answer == json!({ "ok": null }), "the user is still {answer}");
            Ok(())
        };
        wait_until("the login has ended", async || is_stranger(&other_tab).await).await?;

        // All three send the same order. Repeating it at another node gives the same answer. With another's key it is
        // rejected, because a visitor may have got a new secret, or have logged in, since the first attempt.
        let order = r#"{"name": "orders", "amount": 1}"#;
        let keys = [1, 2, 3].map(|number| [format!("idempotency-key: order-{number}")]);
        for round in 0..2 {
            for (at, browser) in [&ann, &bob, &eve].into_iter().enumerate() {
                let answer = browser.ask(&cluster, (at + round) % 3, "POST /v1/call/add", &keys[at], order).await?;
                ensure!((answer.status, &answer.body) == (200, &json!({ "ok": at + 1 })), "{}", answer.body);
            }
        }
        for (at, browser) in [&bob, &eve, &ann].into_iter().enumerate() {
            let answer = browser.ask(&cluster, at, "POST /v1/call/add", &keys[at], order).await?;
            ensure!(answer.status == 409 && answer.body["invalid"].is_string(), "{}", answer.body);
        }
        // With the same key and another order, each of them gets an order of their own.
        for (browser, amount, expected) in [(&bob, 7, 10), (&eve, 10, 20)] {
            let other = json!({ "name": "orders", "amount": amount }).to_string();
            let answer = browser.ask(&cluster, 0, "POST /v1/call/add", &keys[0], &other).await?;
            ensure!(answer.body == json!({ "ok": expected }), "{}", answer.body);
        }
        let without_page = [format!("host: {}", cluster[0].client_address), ann.cookie_header()];
        let stream = TcpStream::connect(&cluster[0].client_address).await?;
        let refused = send(stream, "POST /v1/call/add", &without_page, order).await?;
        ensure!(refused.status == 403, "a cookie alone has changed something: {}", refused.body);

        // Each user may subscribe only to the topic that has the user's name.
        for (browser, expected) in [(&eve, "200"), (&ann, "403")] {
            let request = format!("GET /v1/events/{}", name.replace('#', "%23").replace('/', "%2F"));
            let host = format!("host: {}", cluster[1].client_address);
            let status = status(&cluster[1].client_address, &request, &[host, browser.cookie_header()]).await?;
            ensure!(status == expected, "{name}: {status}");
        }

        let mut events = TcpStream::connect(&cluster[1].client_address).await?;
        let topic = name.replace('#', "%23").replace('/', "%2F");
        let headers = format!("host: {}\r\nconnection: close\r\n{}", cluster[1].client_address, eve.cookie_header());
        events.write_all(format!("GET /v1/events/{topic} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await?;
        events.read_exact(&mut [0; "HTTP/1.1 200".len()]).await?;
        cluster.replicator(&["logout", name]).await?.exits(0)?;
        let ended = tokio::time::timeout(DEFAULT_TIMEOUT, events.read_to_end(&mut Vec::new())).await;
        ended.context("the stream of events goes on after the log-out")??;
        wait_until("the operator has ended the other login", async || is_stranger(&eve).await).await?;

        let foreign = Provider::start().await?;
        for (token, why) in [
            (provider.token("7", "shop", -120), "has expired"),
            (provider.token("7", "bank", 60), "is for another application"),
            (foreign.token("7", "shop", 60), "isn't among the providers"),
            (provider.token("7", "shop", 60) + "AA", "isn't signed by"),
        ] {
            let bearer = [format!("authorization: Bearer {token}")];
            let refused = ann.ask(&cluster, 0, "GET /v1/query/get?name=orders", &bearer, "").await?;
            let told = refused.body["failed"]["message"].as_str().unwrap_or_default();
            ensure!(refused.status == 401 && told.contains(why), "{}: {told}", refused.status);
        }
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn the_public_calls_methods_and_nothing_else() {
    scenario(async |s| {
        let mut cluster = s.prepare_with(1, 0, "public = true\npublic_calls_per_sec = 3\n").await?;
        cluster.certify()?;
        cluster.start_all().await?;
        cluster.init(&module("tally"), &[]).await?;
        let address = cluster[0].client_address.clone();
        let stranger = Arc::new(Tls::read(&cluster.dir().join("certificates/authority.pem"))?);
        let call = async |request: &str, body: &str| {
            let stream = stranger.connect("127.0.0.1", TcpStream::connect(&address).await?).await?;
            send(stream, request, &[format!("host: {address}")], body).await
        };
        let added = call("POST /v1/call/add", r#"{"name": "visits", "amount": 1}"#).await?;
        ensure!((added.status, &added.body) == (200, &json!({ "ok": 1 })), "{}", added.body);

        let channel = stranger.clone().channel(format!("http://{address}").parse()?).await?;
        let status = AdminServiceClient::new(channel.clone()).status(pb::StatusRequest::default()).await;
        ensure!(status.is_err_and(|refused| refused.code() == Code::Unauthenticated), "operators' methods are open");
        let forever = pb::OpenSessionRequest { ttl_ms: u64::MAX };
        let opened = ReplicatorServiceClient::new(channel).open_session(forever).await?.into_inner();
        ensure!(opened.ttl_ms == 15 * 60_000, "a stranger's session lives for {} ms", opened.ttl_ms);

        // The node admits a burst of 6 calls, and lets 30 more wait for up to ten seconds.
        // Connect one by one, because so many handshakes at once can exceed their timeout in a debug build.
        let (mut streams, host) = (Vec::new(), [format!("host: {address}")]);
        for _ in 0..60 {
            let stream = streams.push_mut(stranger.connect("127.0.0.1", TcpStream::connect(&address).await?).await?);
            stream.write_all(b"GET ").await?; // A handshake ends with the verb.
            stream.flush().await?;
        }
        let began = Instant::now();
        let calls = streams.into_iter().map(|stream| send(stream, "/v1/query/get?name=visits", &host, ""));
        let answers = try_join_all(calls).await?;
        let (served, limited): (Vec<_>, Vec<_>) = answers.iter().partition(|answer| answer.status == 200);
        let (served, took) = (served.len(), began.elapsed());
        ensure!((30..=6 + 3 * (took.as_secs() as usize + 1)).contains(&served), "{served} calls in {took:?}");
        ensure!(!limited.is_empty(), "60 calls at once were answered, at 3 a second");
        ensure!(limited.iter().all(|answer| answer.status == 429 && answer.has_retry_after), "{}", limited[0].body);
        Ok(())
    });
}

#[test]
fn each_method_that_names_a_session_limits_the_public() {
    scenario(async |s| {
        let mut cluster = s.prepare_with(1, 0, "public = true\npublic_calls_per_sec = 1\n").await?;
        cluster.certify()?;
        cluster.start_all().await?;
        cluster.init(&module("tally"), &[]).await?;
        let stranger = Arc::new(Tls::read(&cluster.dir().join("certificates/authority.pem"))?);
        let channel = stranger.channel(format!("http://{}", cluster[0].client_address).parse()?).await?;
        let client = || ReplicatorServiceClient::new(channel.clone());
        let opened = client().open_session(pb::OpenSessionRequest::default()).await?.into_inner();

        for (session_id, payer) in [(opened.session_id, "this session"), (vec![7; 16].into(), "127.0.0.1")] {
            let call = async |method| {
                let session_id = session_id.clone();
                let result = match method {
                    "Execute" => client().execute(pb::ExecuteRequest { session_id, ..<_>::default() }).await.err(),
                    "Query" => client().query(pb::QueryRequest { session_id, ..<_>::default() }).await.err(),
                    "Subscribe" => {
                        client().subscribe(pb::SubscribeRequest { session_id, ..<_>::default() }).await.err()
                    }
                    "KeepAlive" => client().keep_alive(pb::KeepAliveRequest { session_id }).await.err(),
                    _ => client().close_session(pb::CloseSessionRequest { session_id }).await.err(),
                };
                result.is_some_and(|refused| refused.message().starts_with(&format!("{payer} makes more than 1 calls")))
            };
            // The limit admits a burst of two calls, and lets ten more wait. It rejects the others at once.
            for method in ["Query", "Execute", "Subscribe", "KeepAlive", "CloseSession"] {
                let mut calls = FuturesUnordered::from_iter([method; 20].map(call));
                let mut is_limited = false;
                while !is_limited && let Some(is_refused) = calls.next().await {
                    is_limited = is_refused;
                }
                ensure!(is_limited, "{method} isn't limited for {payer}");
            }
        }
        Ok(())
    });
}

#[test]
fn only_sessions_within_the_quota_of_an_address_get_their_own_limit() {
    scenario(async |s| {
        let mut cluster = s.prepare_with(1, 0, "public = true\npublic_calls_per_sec = 1\n").await?;
        cluster.certify()?;
        cluster.start_all().await?;
        cluster.init(&module("tally"), &["--sessions", "32"]).await?; // An address may hold one of them.
        let stranger = Arc::new(Tls::read(&cluster.dir().join("certificates/authority.pem"))?);
        let channel = stranger.channel(format!("http://{}", cluster[0].client_address).parse()?).await?;
        // An operator opens the sessions, so the node hasn't counted them, as if another node had opened them.
        let mut operator = cluster.node(0).await?;
        for payer in ["this session", "127.0.0.1"] {
            let session_id = operator.open_session(pb::OpenSessionRequest::default()).await?.into_inner().session_id;
            let query = async |_| {
                let query = pb::QueryRequest { session_id: session_id.clone(), ..<_>::default() };
                let refused = ReplicatorServiceClient::new(channel.clone()).query(query).await.err();
                refused.map(|refused| refused.message().to_owned()).filter(|why| why.contains("calls a second"))
            };
            query(0).await;
            let mut calls = FuturesUnordered::from_iter((0..20).map(query));
            let mut limited = None;
            while limited.is_none()
                && let Some(why) = calls.next().await
            {
                limited = why;
            }
            ensure!(limited.as_ref().is_some_and(|why| why.starts_with(payer)), "{payer}: {limited:?}");
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn a_proxy_gives_the_public_no_access_to_the_log() {
    scenario(async |s| {
        let settings = "public = true\ntrusted_proxies = [\"127.0.0.2\"]\n";
        let mut cluster = s.prepare_with(1, 0, settings).await?;
        cluster.start_all().await?;
        cluster.init(&module("tally"), &[]).await?;
        let address = cluster[0].client_address.clone();
        let proxy = Ipv4Addr::new(127, 0, 0, 2);
        let connect = async || {
            let socket = TcpSocket::new_v4()?;
            socket.bind((proxy, 0).into())?;
            anyhow::Ok(socket.connect(address.parse()?).await?)
        };
        let host = [format!("host: {address}")];
        let added = send(connect().await?, "POST /v1/call/add", &host, r#"{"name": "visits", "amount": 1}"#).await?;
        ensure!((added.status, &added.body) == (200, &json!({ "ok": 1 })), "{}", added.body);
        let secret = "A".repeat(43);
        for (request, token, status, begin) in [
            ("GET /v1/user", &*secret, 200, r#"{"ok":"login:"#),
            ("GET /v1/user", "known-to-both", 401, r#"{"failed""#),
            ("POST /v1/webhook/paid", "known-to-both", 400, r#"{"invalid":"tally has no webhook"#),
        ] {
            let headers = [host[0].clone(), format!("authorization: Bearer {token}")];
            let answer = send(connect().await?, request, &headers, "").await?;
            ensure!(
                answer.status == status && answer.body.to_string().starts_with(begin),
                "{request}: {}",
                answer.body
            );
        }

        for kind in ["application/grpc", "application/grpc-web+proto"] {
            let mut stream = connect().await?;
            let head = format!("content-type: {kind}\r\nhost: {address}\r\nconnection: close\r\ncontent-length: 5");
            let request = format!("POST /replicator.v1.AdminService/ReadLog HTTP/1.1\r\n{head}\r\n\r\n\0\0\0\0\0");
            stream.write_all(request.as_bytes()).await?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await?;
            ensure!(answer.contains("\r\ngrpc-status: 16\r\n"), "{kind}: {answer}");
        }
        let read_log = async |from: Ipv4Addr| {
            let endpoint = Endpoint::from_shared(format!("http://{address}"))?.local_address(Some(from.into()));
            let mut operator = AdminServiceClient::new(endpoint.connect().await?);
            anyhow::Ok(
                operator.read_log(pb::ReadLogRequest::default()).await.map(drop).map_err(|refused| refused.code()),
            )
        };
        let answers = (read_log(proxy).await?, read_log(Ipv4Addr::LOCALHOST).await?);
        ensure!(answers == (Err(Code::Unauthenticated), Err(Code::Unauthenticated)), "{answers:?}");
        cluster.client()?.admin(&address).await?.read_log(pb::ReadLogRequest::default()).await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn logins_end_when_their_provider_is_removed_or_gets_stricter_rules() {
    scenario(async |s| {
        let (kept, removed, stricter) = (Provider::start().await?, Provider::start().await?, Provider::start().await?);
        let mut cluster =
            s.prepare_with(1, 0, &(PUBLIC.to_owned() + &[&kept, &removed, &stricter].map(table).concat())).await?;
        cluster.start_all().await?;
        cluster.init(&module("tally"), &[]).await?;
        let mut visitors = Vec::new();
        for provider in [&kept, &removed, &stricter] {
            let token = json!({ "token": provider.token("7", "shop", 600) }).to_string();
            let stored = wait_until("the cluster stores logins", async || {
                let (visitor, name) = Visitor::log_in(&cluster, 0, &token).await?;
                visitor.cookie.contains("=stored:").then_some((visitor, name)).context("the cookie has the token")
            });
            visitors.push(stored.await?);
        }

        cluster[0].kill()?;
        let config = std::fs::read_to_string(&cluster[0].config)?;
        let config = config.replace(&table(&stricter), &(table(&stricter) + "allowed_groups = \"staff\"\n"));
        std::fs::write(&cluster[0].config, config.replace(&table(&removed), ""))?;
        cluster.start_all().await?;
        cluster.wait_all_serve().await?;
        for ((visitor, name), counts) in visitors.iter().zip([true, false, false]) {
            let user = visitor.ask(&cluster, 0, "GET /v1/user", &[], "").await?.body;
            ensure!(user == json!({ "ok": counts.then_some(name) }), "{name} is {user}");
        }
        Ok(())
    });
}
