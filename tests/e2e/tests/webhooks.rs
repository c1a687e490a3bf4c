//! Webhooks with signatures, and the example shop with the services that it uses.

use std::{
    fs,
    path::Path,
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use replicator_tests::{Cluster, Scenario, Way, find_program, free_ports, module, run, scenario, source};
use ring::hmac;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

/// A secret that can't be compressed, so that it would appear as it is in a backup.
const SECRET: &str = "whsec_Zq8vK2xWm5Rb7Tn4Yc1Hd9Fg6Js3Lp0A";

/// Starts a shop on one node. `webhooks` are the methods that have a table `[[webhook]]`, each with its signature.
async fn shop(s: &Scenario, settings: &str, webhooks: &[(&str, &str)], flags: &[&str]) -> Result<Cluster> {
    let secret = s.file("secret", format!("{SECRET}\r\n"))?;
    let table = |(method, signature): &(&str, &str)| {
        format!("[[webhook]]\nmethod = {method:?}\nsignature = {signature:?}\nsecret_file = {secret:?}\n")
    };
    let mut cluster =
        s.prepare_with(1, 0, &(settings.to_owned() + &webhooks.iter().map(table).collect::<String>())).await?;
    cluster.start_all().await?;
    cluster.init(&module("shop"), flags).await?;
    Ok(cluster)
}

/// Sends a request as a proxy for `shop.example` passes it on. Returns the status and the body of the answer.
async fn proxied(cluster: &Cluster, request: &str, headers: &str, body: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(&cluster[0].client_address).await?;
    let own = format!(
        "host: shop.example\r\nx-forwarded-for: 192.0.2.7\r\nconnection: close\r\ncontent-length: {}",
        body.len()
    );
    stream.write_all(format!("{request} HTTP/1.1\r\n{own}\r\n{headers}\r\n{body}").as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (head, body) = answer.split_once("\r\n\r\n").with_context(|| format!("no answer: {answer:?}"))?;
    Ok((head.split(' ').nth(1).context("no status")?.parse()?, body.to_owned()))
}

/// Sends a request forty times, four at once.
async fn flood(cluster: &Cluster, request: &str, headers: &str, body: &str) -> Result<Vec<(u16, String)>> {
    let (send, mut answers) = (|| proxied(cluster, request, headers, body), Vec::new());
    for _ in 0..10 {
        answers.extend(<[_; 4]>::from(tokio::try_join!(send(), send(), send(), send())?));
    }
    Ok(answers)
}

fn slack_headers(secret: &str, body: &str) -> Result<String> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let tag =
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), format!("v0:{now_s}:{body}").as_bytes());
    let tag: String = tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(format!("x-slack-request-timestamp: {now_s}\r\nx-slack-signature: v0={tag}\r\n"))
}

fn svix_headers(body: &str) -> Result<String> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let key = hmac::Key::new(hmac::HMAC_SHA256, &BASE64_STANDARD.decode(&SECRET["whsec_".len()..])?);
    let tag = BASE64_STANDARD.encode(hmac::sign(&key, format!("msg_1.{now_s}.{body}").as_bytes()));
    Ok(format!("svix-id: msg_1\r\nsvix-timestamp: {now_s}\r\nsvix-signature: v1,{tag}\r\n"))
}

/// Whether a file, or any file below a folder, contains a text.
fn contains(path: &Path, text: &str) -> Result<bool> {
    if path.is_dir() {
        return fs::read_dir(path)?.try_fold(false, |found, entry| Ok(found || contains(&entry?.path(), text)?));
    }
    Ok(String::from_utf8_lossy(&fs::read(path)?).contains(text))
}

#[test]
fn signature_admits_a_webhook_to_a_private_application_and_stays_out_of_the_log() {
    scenario(async |s| {
        let webhooks = [("slack-command", "slack"), ("slack-command", "standard"), ("picked_up", "token")];
        let cluster = shop(s, "public = false\npublic_calls_per_sec = 3\n", &webhooks, &[]).await?;
        for call in ["register ann a@example.org CH", "place 0 Ulm []", "pay 0 pi_1"] {
            cluster.replicator(&format!("call {call}").split(' ').collect::<Vec<_>>()).await?.exits(0)?;
        }
        let (command, text) = ("POST /v1/webhook/slack_command", "command=%2Forder&text=0");
        let answer = proxied(&cluster, command, &slack_headers(SECRET, text)?, text).await?;
        ensure!(answer.0 == 200 && answer.1.contains("Order 0, 0.00 €: Paid"), "{answer:?}");
        let token = format!("authorization: Bearer {SECRET}\r\n");
        for (request, headers) in [
            (command, slack_headers("guessed", "text=refused")?),
            (command, slack_headers(SECRET, text)?),
            (command, token.clone()),
            ("POST /v1/webhook/text_message", token.clone()),
            ("POST /v1/webhook/picked_up", String::new()),
            ("POST /v1/webhook/picked_up", "authorization: Bearer guessed\r\n".to_owned()),
        ] {
            let answer = proxied(&cluster, request, &headers, "text=refused").await?;
            ensure!(answer.0 == 401, "{request} {headers}: {answer:?}");
        }
        for wrong in [slack_headers("guessed", text)?, svix_headers(text)?, String::new()] {
            let began = Instant::now();
            let answers = flood(&cluster, command, &wrong, "text=refused").await?;
            let checked = answers.iter().filter(|answer| answer.0 != 429).count();
            ensure!(checked as u64 <= 16 + 3 * began.elapsed().as_secs(), "{wrong}: {answers:?}");
        }
        let right = svix_headers(text)?;
        let answers = flood(&cluster, command, &right, text).await?;
        ensure!(answers.iter().all(|answer| answer.0 == 200), "{answers:?}");
        let answer = proxied(&cluster, command, "webhook-challenge: abc\r\n", "text=refused").await?;
        ensure!(answer.0 == 204, "{answer:?}");
        for expected in [(200, ""), (409, "\"wrong_status\"")] {
            let answer = proxied(&cluster, "PUT /v1/webhook/picked-up", &token, "0").await?;
            ensure!((answer.0, &*answer.1) == expected, "{answer:?}");
        }
        let claimed = json!({ "slack_command": { "webhook": { "body": text, "is_signed": true } } }).to_string();
        let claimed = cluster.replicator(&["call", &claimed]).await?;
        ensure!(format!("{claimed:?}").contains("takes only webhooks whose signature"), "{claimed:?}");

        let logged = cluster.replicator(&["log", "requests", "-o", "json"]).await?.exits(0)?.stdout;
        ensure!(logged.contains("webhook:token#picked_up") && logged.contains("x-slack-request-timestamp"), "{logged}");
        for unwanted in [SECRET, "v0=", "v1,", "text=refused"] {
            ensure!(!logged.contains(unwanted), "the log has {unwanted}: {logged}");
        }
        let backup = cluster.dir().join("backup");
        cluster.replicator(&["snapshot", "save", &backup.display().to_string()]).await?.exits(0)?;
        ensure!(contains(cluster.dir(), "rejected a webhook")?, "the node doesn't tell its operator");
        ensure!(!contains(cluster.dir(), SECRET)?, "a file of the cluster has the secret");
        Ok(())
    });
}

#[test]
fn credentials_reach_no_file_and_mistyped_webhooks_are_named() {
    scenario(async |s| {
        let cluster = shop(s, "", &[("slack_command", "slack")], &[]).await?;
        let [bearer, cookie] = ["a", "b"].map(|first| format!("{first}q7uJ1wVl4Qa6Sm3Xb0Gc8Ef5Ir2Ko9z-_AbCdEfGh0"));
        let headers = format!(
            "Authorization: Bearer the-senders-own\r\nAUTHORIZATION: bearer {bearer}\r\n\
             cookie: replicator-login={cookie}\r\nx-copy: {cookie}\r\n"
        );
        for credential in [&*bearer, &cookie, SECRET] {
            let request = format!("GET /v1/webhook/picked_up?hub.mode=subscribe&hub.challenge={credential}");
            let answer = proxied(&cluster, &request, &headers, credential).await?;
            ensure!(answer == (200, "*".repeat(credential.len())), "{answer:?}");
        }
        let logged = cluster.replicator(&["log", "requests", "-o", "json"]).await?.exits(0)?.stdout;
        ensure!(logged.contains("the-senders-own"), "{logged}");
        ensure!(contains(cluster.dir(), "the method gets asterisks")?, "the node doesn't tell its operator");
        for credential in [&*bearer, &cookie, SECRET] {
            ensure!(!contains(cluster.dir(), credential)?, "a file of the cluster has {credential}");
        }
        for verb in ["GET", "POST", "PUT"] {
            let answer = proxied(&cluster, &format!("{verb} /v1/webhook/picked"), "", "").await?;
            ensure!(answer.0 == 400 && answer.1.contains("no webhook") && answer.1.contains("picked_up"), "{answer:?}");
        }
        let answer = proxied(&cluster, "POST /v1/webhook/register?name=ann&email=a&country=CH", "", "").await?;
        ensure!(answer.0 == 400 && answer.1.contains("declare it by #[webhook]"), "{answer:?}");
        Ok(())
    });
}

#[test]
fn table_for_an_ordinary_method_is_a_fault_and_stops_activations() {
    scenario(async |s| {
        let mut cluster = shop(s, "", &[("picked_up", "token")], &[]).await?;
        cluster[0].kill()?;
        fs::write(&cluster[0].config, fs::read_to_string(&cluster[0].config)?.replace("picked_up", "pay"))?;
        cluster.restart(0).await?;
        let remedy = "declare it by #[webhook]";
        cluster.wait_status(0, "it names the table", |status| status.detail.contains(remedy)).await?;
        let activated = cluster.replicator(&["module", "activate", &module("shop").display().to_string()]).await?;
        ensure!(activated.stderr.contains(remedy), "{activated:?}");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn public_application_takes_unsigned_webhooks_only_where_it_says_so() {
    scenario(async |s| {
        let cluster =
            shop(s, "public = true\ntrusted_proxies = [\"192.0.2.1\"]\n", &[("picked_up", "github")], &[]).await?;
        let own_token = "authorization: Bearer known-to-both\r\n";
        for (request, status, text) in [
            ("GET /v1/webhook/picked_up?hub.mode=subscribe&hub.challenge=a%2Bb", 200, "a+b"),
            ("POST /v1/webhook/picked_up", 401, "the signature is missing"),
            ("POST /v1/webhook/stripe_event", 401, "has no [[webhook]] for stripe_event"),
            ("POST /v1/webhook/fill?count=5", 400, "an ordinary method"),
            ("POST /v1/call/fill", 421, "shop.example"),
        ] {
            let answer = proxied(&cluster, request, own_token, "").await?;
            ensure!(answer.0 == status && answer.1.contains(text), "{request}: {answer:?}");
        }
        let rebound = proxied(&cluster, "POST /v1/webhook/fill?count=5", "origin: http://shop.example\r\n", "").await?;
        ensure!(rebound.0 == 421, "a page has called the node by an unknown name: {rebound:?}");
        Ok(())
    });
}

/// Runs a script of the folder `providers` in Node.js.
async fn run_script(name: &str, arguments: &[&str]) -> Result<()> {
    let script = source().join("tests/e2e/tests/providers").join(name).display().to_string();
    run(&find_program("node")?, [&[&*script], arguments].concat(), &[]).await?.exits(0).map(drop)
}

#[test]
#[ignore = "needs nginx, and the providers' libraries from npm: make test-all"]
fn shop_takes_a_payment_mails_a_receipt_and_answers_slack_and_twilio() {
    scenario(async |s| {
        let ports = free_ports(1)?;
        let (host, key) = (format!("127.0.0.1:{}", ports[0]), s.file("key", "key_123\n")?);
        let settings =
            format!("[[fetch_host]]\nhost = {host:?}\nsecret_files = {{ stripe = {key:?}, sendgrid = {key:?} }}\n");
        let url = format!("http://{host}");
        let config = s.file("shop.json", json!({ "stripe_url": url, "sendgrid_url": url }).to_string())?;
        let webhooks = [
            ("stripe_event", "stripe"),
            ("slack_command", "slack"),
            ("text_message", "twilio"),
            ("picked_up", "github"),
        ];
        // Twilio signs the address that it calls, which this nginx doesn't pass on.
        let settings = format!("public = true\npublic_url = \"https://shop.example\"\n{settings}");
        let cluster = shop(s, &settings, &webhooks, &["--app-config", &config.display().to_string()]).await?;
        let nginx = s.address_by(Way::Nginx, &cluster, 0).await?;
        run_script("shop.mjs", &[&nginx.url, &url, SECRET]).await
    });
}

#[test]
#[ignore = "needs oidc-provider from npm: make test-all"]
fn people_of_one_domain_and_group_log_in_with_a_certified_provider() {
    scenario(async |s| {
        let ports = free_ports(1)?;
        let (issuer, secret) = (format!("http://127.0.0.1:{}", ports[0]), s.file("client.secret", SECRET)?);
        let settings = format!(
            "public = true\n[[login]]\nissuer = {issuer:?}\naudience = \"shop\"\nsecret_file = {secret:?}\n\
             scopes = \"profile groups\"\nallowed_domains = \"example.org\"\nallowed_groups = [\"staff\"]\n"
        );
        let cluster = shop(s, &settings, &[], &[]).await?;
        run_script("logins.mjs", &[&format!("http://{}", cluster[0].client_address), &issuer, SECRET]).await
    });
}
