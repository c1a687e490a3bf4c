//! The chat's web page, as two people use it in a browser.

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    Browser, Cluster, DEFAULT_TIMEOUT, Device, Scenario, Tab, Way, chat, find_program, module, replicator, run,
    scenario, source,
};
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
    time::timeout,
};

/// The text of the page's first error or notice.
const ALERT: &str = "document.querySelector('[role=alert]')?.innerText";

/// Helps to type and click as people do.
const HANDS: &str = r#"
window.type = (name, text) => {
  const field = document.querySelector(`[name="${name}"]`);
  field.value = text;
  field.dispatchEvent(new Event("input", { bubbles: true }));
};
window.typePassword = (text) => {
  for (const { name } of document.querySelectorAll("[type=password]")) type(name, text);
};
window.click = (selector) => document.querySelector(selector).click();
window.press = (text) => [...document.querySelectorAll("button")].find((button) => button.textContent === text).click();
window.visit = (route) => (history.pushState(null, "", `#${route}`), dispatchEvent(new PopStateEvent("popstate")));
window.said = () => [...document.querySelectorAll(".message:not(.pending) .text")].map((text) => text.innerText).join("|");
true"#;

/// Subscribes the page to notifications at the push service `URL`, and decrypts what that gets. No test can use the
/// browser's own push service, which is on the internet.
const SUBSCRIPTION: &str = r#"(async () => {
  const curve = { name: "ECDH", namedCurve: "P-256" }, keys = await crypto.subtle.generateKey(curve, false, ["deriveBits"]);
  const own = await crypto.subtle.exportKey("raw", keys.publicKey), auth = crypto.getRandomValues(new Uint8Array(16));
  Object.defineProperty(Notification, "permission", { value: "granted" });
  PushManager.prototype.getSubscription = async () => null;
  PushManager.prototype.subscribe = async () => ({ endpoint: "URL", getKey: (name) => (name === "auth" ? auth.buffer : own) });
  const utf8 = (text) => new TextEncoder().encode(text);
  const derive = async (salt, secret, info, bytes) => {
    const key = await crypto.subtle.importKey("raw", secret, "HKDF", false, ["deriveBits"]);
    return crypto.subtle.deriveBits({ name: "HKDF", hash: "SHA-256", salt, info }, key, bytes * 8);
  };
  window.decrypt = async (body) => {
    const bytes = Uint8Array.from(body), salt = bytes.slice(0, 16), server = bytes.slice(21, 86);
    const other = await crypto.subtle.importKey("raw", server, curve, false, []);
    const shared = await crypto.subtle.deriveBits({ name: "ECDH", public: other }, keys.privateKey, 256);
    const info = Uint8Array.of(...utf8("WebPush: info\0"), ...new Uint8Array(own), ...server);
    const secret = await derive(auth, shared, info, 32);
    const key = await derive(salt, secret, utf8("Content-Encoding: aes128gcm\0"), 16);
    const iv = await derive(salt, secret, utf8("Content-Encoding: nonce\0"), 12);
    const cipher = await crypto.subtle.importKey("raw", key, "AES-GCM", false, ["decrypt"]);
    return new TextDecoder().decode(await crypto.subtle.decrypt({ name: "AES-GCM", iv }, cipher, bytes.slice(86))).slice(0, -1);
  };
  click(".me"); // The page subscribes when it loads the account's details.
  return true;
})()"#;

/// Takes the first request of a push service, and returns its head and its body.
async fn take_notification(service: &TcpListener) -> Result<(String, Vec<u8>)> {
    let (stream, _) = service.accept().await?;
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut head).await? > 0, "the request ends early: {head}");
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).context("no length")?;
    let mut body = vec![0; length.parse()?];
    stream.read_exact(&mut body).await?;
    stream.write_all(b"HTTP/1.1 201 Created\r\ncontent-length: 0\r\n\r\n").await?;
    Ok((head, body))
}

/// Starts a chat on one node, at which anybody can register. Returns the cluster and the page's URL.
async fn start_open_chat(s: &Scenario, settings: &str) -> Result<(Cluster, String)> {
    let config = s.file("chat.conf", format!("registration=open\n{settings}"))?.display().to_string();
    let cluster = s.cluster_with(1, &module("chat"), &["--app-config", &config]).await?;
    let url = format!("http://{}", cluster[0].client_address);
    Ok((cluster, url))
}

/// Opens the login form on another device.
async fn open_login(browser: &mut Browser, url: &str) -> Result<Tab> {
    let tab = browser.open_apart(&format!("{url}/#/login")).await?;
    browser.shows(&tab, "!!document.querySelector('[name=password]')", json!(true)).await?;
    browser.evaluate(&tab, HANDS).await?;
    Ok(tab)
}

/// Submits the login form, and waits for the account's conversations.
async fn submit_login(browser: &mut Browser, tab: &Tab, name: &str, password: &str) -> Result<()> {
    browser.evaluate(tab, &format!("type('name', '{name}'); typePassword('{password}'); click('.primary')")).await?;
    browser.shows(tab, "document.querySelector('.me bdi')?.innerText", json!(name)).await
}

/// Opens the page in a tab, and makes an account there.
async fn enter(browser: &mut Browser, url: &str, name: &str) -> Result<Tab> {
    let tab = open_login(browser, url).await?;
    browser.evaluate(&tab, "click('#register')").await?;
    browser.shows(&tab, "document.querySelector('h1').innerText", json!("Create an account")).await?;
    submit_login(browser, &tab, name, "secret").await?;
    Ok(tab)
}

/// Opens the conversation with the account `name`.
async fn write_to(browser: &mut Browser, tab: &Tab, name: &str) -> Result<()> {
    browser.evaluate(tab, &format!("visit('/to/{name}')")).await?;
    browser.shows(tab, "document.querySelector('.title h2')?.innerText", json!(name)).await
}

async fn say(browser: &mut Browser, tab: &Tab, text: &str) -> Result<()> {
    browser.evaluate(tab, &format!("type('message', {})", json!(text))).await?;
    browser.shows(tab, "document.querySelector('.composer .primary').disabled", json!(false)).await?;
    browser.evaluate(tab, "click('.composer .primary')").await?;
    Ok(())
}

/// Runs the tests in `statemachine/chat/web/test/chromium`, which need real clicks, and calls that are delayed or lost.
#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn page_shows_only_what_is_true() {
    scenario(async |s| {
        let (npm, web) = (find_program("npm")?, source().join("statemachine/chat/web").display().to_string());
        let modified = |file: &str| std::fs::metadata(format!("{web}/{file}")).and_then(|file| file.modified()).ok();
        if modified("node_modules/.package-lock.json") < modified("package-lock.json") {
            run(&npm, ["ci", "--prefix", &web], &[]).await?.exits(0)?;
        }
        let (_cluster, url) = start_open_chat(s, "").await?;
        let (browser, program) = (Device::Chromium.program()?.display().to_string(), chat().display().to_string());
        let environment = [("CHAT_URL", url.as_str()), ("CHAT_PROGRAM", &program), ("BROWSER", &browser)];
        run(&npm, ["run", "--prefix", &web, "test:chromium"], &environment).await?.exits(0).map(drop)
    });
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn two_people_talk_in_browsers_while_a_node_dies() {
    scenario(async |s| {
        let mut browser = Browser::start(s).await?;
        let push_service = TcpListener::bind("127.0.0.1:0").await?;
        let push_host = push_service.local_addr()?.to_string();
        let mut cluster = s.prepare_with(3, 0, &format!("[[fetch_host]]\nhost = \"{push_host}\"\n")).await?;
        cluster.start_all().await?;
        let settings = "registration=open\nweb_push_contact=mailto:ops@example.org";
        let config = s.file("chat.conf", settings)?.display().to_string();
        cluster.init(&module("chat"), &["--app-config", &config]).await?;
        let (first, second) = (s.address(&cluster, 0).await?, s.address(&cluster, 1).await?);
        let alice = enter(&mut browser, &first.url, "alice").await?;
        let bob = enter(&mut browser, &second.url, "bob").await?;
        let third = s.address_by(Way::Direct, &cluster, 2).await?;
        let carol = enter(&mut browser, &third.url, "carol").await?;
        browser.evaluate(&carol, &SUBSCRIPTION.replace("URL", &format!("http://{push_host}/carol"))).await?;
        let is_subscribed = "document.querySelector('dialog')?.innerText.includes('even if this page is closed')";
        browser.shows(&carol, is_subscribed, json!(true)).await?;
        write_to(&mut browser, &alice, "bob").await?;
        let hostile = "<img src=x onerror=document.title=1> \u{1b}[31m";
        say(&mut browser, &alice, hostile).await?;
        browser.shows(&bob, "document.querySelector('.badge')?.innerText", json!("1")).await?;
        browser.evaluate(&bob, "click('.entry')").await?;
        let shown = r"<img src=x onerror=document.title=1> \u{1b}[31m";
        browser.shows(&bob, "said()", json!(shown)).await?;

        // alice's node dies while both write, and what she has begun to write stays.
        cluster[0].kill()?;
        say(&mut browser, &alice, "Are you\n  there?").await?;
        browser.evaluate(&alice, "type('message', 'a draft')").await?;
        let both = format!("{shown}|Are you\n  there?");
        browser.shows(&bob, "said()", json!(both)).await?;
        say(&mut browser, &bob, "Yes: https://example.com/").await?;
        for tab in [&alice, &bob] {
            browser.shows(tab, "said()", json!(format!("{both}|Yes: https://example.com/"))).await?;
            browser.shows(tab, "document.querySelector('.text a')?.rel", json!("noopener noreferrer")).await?;
        }

        // A message that arrives behind a dialog stays unread until the dialog is closed.
        let badge = "document.querySelector('.badge')?.innerText ?? 'none'";
        browser
            .evaluate(&bob, "document.hasFocus = () => true; dispatchEvent(new Event('focus')); click('.me')")
            .await?;
        browser.shows(&bob, &format!("!!document.querySelector('dialog') && ({badge})"), json!("none")).await?;
        say(&mut browser, &alice, "Hidden").await?;
        browser.shows(&bob, &format!("said().endsWith('Hidden') && ({badge})"), json!("1")).await?;
        browser.evaluate(&alice, "type('message', 'a draft')").await?;
        browser.evaluate(&bob, "click('dialog header button')").await?;
        browser.shows(&bob, badge, json!("none")).await?;

        write_to(&mut browser, &bob, "carol").await?;
        say(&mut browser, &bob, "A message that nobody reads").await?;
        let (head, body) =
            timeout(DEFAULT_TIMEOUT, take_notification(&push_service)).await.context("no notification")??;
        ensure!(head.starts_with("POST /carol ") && head.contains("authorization: vapid t="), "{head}");
        let told = browser.evaluate(&carol, &format!("decrypt({})", json!(body))).await?;
        let told = told.as_str().context("no text")?;
        ensure!(told.ends_with("\nbob\nA message that nobody reads"), "{told}");
        let draft = browser.evaluate(&alice, "document.querySelector('[name=message]').value").await?;
        ensure!(draft == "a draft", "the draft is {draft}");
        Ok(())
    });
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn people_need_no_certificate_once_the_chat_is_public() {
    scenario(async |s| {
        let mut browser = Browser::start(s).await?;
        let mut cluster = s.prepare(1).await?;
        cluster.certify()?;
        cluster.start_all().await?;
        let settings = s.file("chat.conf", "registration=open")?.display().to_string();
        cluster.init(&module("chat"), &["--app-config", &settings]).await?;
        let url = format!("https://{}", cluster[0].client_address);
        let tab = browser.open(&url).await?;
        let advice = "!!document.querySelector('[role=alert]')?.innerText.includes('public = true')";
        browser.shows(&tab, advice, json!(true)).await?;

        cluster[0].shut_down().await?;
        let config = std::fs::read_to_string(&cluster[0].config)?;
        std::fs::write(&cluster[0].config, format!("public = true\n{config}"))?;
        cluster.restart(0).await?;
        enter(&mut browser, &url, "ann").await?;
        Ok(())
    });
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn page_asks_for_an_invitation_and_ends_when_its_account_is_blocked() {
    scenario(async |s| {
        let mut browser = Browser::start(s).await?;
        let cluster = s.cluster(1, &module("chat")).await?;
        let (endpoint, home) = (&cluster[0].client_address, s.dir().join("operator").display().to_string());
        let operate = async |args: &[&str]| {
            run(&chat(), args, &[("CHAT_ENDPOINTS", endpoint), ("CHAT_STATE_DIR", &home)]).await?.exits(0)
        };
        let tab = open_login(&mut browser, &format!("http://{endpoint}")).await?;
        browser.evaluate(&tab, "click('#register')").await?;
        browser.shows(&tab, "document.querySelector('h1').innerText", json!("Create an account")).await?;
        browser.evaluate(&tab, "type('name', 'bob'); typePassword('secret'); click('.primary')").await?;
        browser.shows(&tab, "!!document.querySelector('[name=invitation]')", json!(true)).await?;
        let code = operate(&["invitation"]).await?.stdout;
        browser.evaluate(&tab, &format!("type('invitation', '{}'); click('.primary')", code.trim())).await?;
        browser.shows(&tab, "document.querySelector('.me bdi')?.innerText", json!("bob")).await?;

        operate(&["block", "bob"]).await?;
        browser.shows(&tab, ALERT, json!("This browser has been logged out.")).await?;
        browser.evaluate(&tab, "type('name', 'bob'); typePassword('secret'); click('.primary')").await?;
        browser.shows(&tab, &format!("{ALERT}.includes('is blocked')"), json!(true)).await?;
        Ok(())
    });
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn full_chat_keeps_the_refused_text_and_file_and_marks_all_as_read() {
    scenario(async |s| {
        let mut browser = Browser::start(s).await?;
        let (_cluster, url) = start_open_chat(s, "max_stored_bytes=65536\nmax_file_bytes=65536").await?;
        let (ann, bob) = (enter(&mut browser, &url, "ann").await?, enter(&mut browser, &url, "bob").await?);
        write_to(&mut browser, &ann, "bob").await?;

        // A refused file stays in the conversation, also while another conversation is open.
        let attach = "const files = new DataTransfer(), picker = document.querySelector('[type=file]');
            files.items.add(new File([new Uint8Array(100000)], 'plan.bin'));
            picker.files = files.files;
            picker.dispatchEvent(new Event('change'))";
        browser.evaluate(&ann, &format!("{{ {attach} }}")).await?;
        browser.shows(&ann, "!!document.querySelector('.composer .about')", json!(true)).await?;
        say(&mut browser, &ann, "The plan").await?;
        browser.shows(&ann, &format!("{ALERT}.includes('max_file_bytes')"), json!(true)).await?;
        write_to(&mut browser, &ann, "ann").await?;
        write_to(&mut browser, &ann, "bob").await?;
        browser.shows(&ann, "document.querySelector('.pending .upload bdi')?.innerText", json!("plan.bin")).await?;
        browser.evaluate(&ann, "press('Remove')").await?;

        // Four of these texts fit. The fifth returns to the input field.
        let text = "word ".repeat(2_800) + "end";
        for count in 1..=4 {
            say(&mut browser, &ann, &text).await?;
            browser.shows(&ann, "document.querySelectorAll('.message:not(.pending)').length", json!(count)).await?;
        }
        say(&mut browser, &ann, &text).await?;
        browser.shows(&ann, &format!("{ALERT}.includes('max_stored_bytes')"), json!(true)).await?;
        browser.shows(&ann, "document.querySelector('[name=message]').value", json!(text)).await?;

        let badge = "document.querySelector('.badge')?.innerText ?? 'none'";
        browser.shows(&bob, badge, json!("4")).await?;
        browser.evaluate(&bob, "press('Mark all as read')").await?;
        browser.shows(&bob, badge, json!("none")).await
    });
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn used_recovery_code_logs_out_other_devices_and_is_replaced() {
    scenario(async |s| {
        let mut browser = Browser::start(s).await?;
        let (_cluster, url) = start_open_chat(s, "").await?;
        let code = "document.querySelector('.recovery-code code')?.innerText";
        let lost = enter(&mut browser, &url, "ann").await?;
        browser.evaluate(&lost, "press('Show my code')").await?;
        browser.shows(&lost, &format!("{code}.length"), json!(29)).await?;
        let used = browser.evaluate(&lost, code).await?;

        let tab = open_login(&mut browser, &url).await?;
        browser.evaluate(&tab, "click('#recover')").await?;
        browser.shows(&tab, "!!document.querySelector('[name=code]')", json!(true)).await?;
        browser.evaluate(&tab, &format!("type('code', {used})")).await?;
        submit_login(&mut browser, &tab, "ann", "another").await?;
        browser.shows(&tab, "document.querySelector('.offer')?.innerText.includes('is used up')", json!(true)).await?;
        browser.evaluate(&tab, "press('Make a new code')").await?;
        browser.shows(&tab, &format!("{code}.length === 29 && {code} !== {used}"), json!(true)).await?;
        browser.shows(&lost, ALERT, json!("This browser has been logged out.")).await?;

        // The other device logs in and out while the list of logins is open.
        submit_login(&mut browser, &lost, "ann", "another").await?;
        let others = "document.querySelectorAll('.logins button').length";
        for tab in [&tab, &lost] {
            browser.evaluate(tab, "click('.me')").await?;
            browser.shows(tab, others, json!(1)).await?;
        }
        browser.evaluate(&lost, "click('dialog .row button:last-child')").await?;
        browser.shows(&lost, "document.querySelector('h1').innerText", json!("Log in")).await?;
        browser.evaluate(&tab, "click('details:has(.logins) summary'); click('.logins button')").await?;
        browser
            .shows(&tab, "document.querySelector('.error')?.innerText", json!("That login had already ended."))
            .await?;
        browser.shows(&tab, others, json!(0)).await
    });
}

#[test]
#[ignore = "needs browsers and proxies: make test-all"]
fn restore_asks_for_the_password_and_keeps_an_unsent_message() {
    scenario(async |s| {
        let mut browser = Browser::start(s).await?;
        let (mut cluster, url) = start_open_chat(s, "").await?;
        let tab = enter(&mut browser, &url, "ann").await?;
        write_to(&mut browser, &tab, "ann").await?;
        say(&mut browser, &tab, "Saved").await?;
        browser.shows(&tab, "said()", json!("Saved")).await?;
        let (file, config) = (s.dir().join("saved").display().to_string(), cluster[0].config.display().to_string());
        cluster.replicator(&["snapshot", "save", &file]).await?.exits(0)?;

        cluster[0].kill()?;
        say(&mut browser, &tab, "Unsent").await?;
        std::fs::remove_dir_all(&cluster[0].data_dir)?;
        run(&replicator(), ["snapshot", "restore", &file, "--config", &config], &[]).await?.exits(0)?;
        cluster[0].start(&[])?;
        browser.shows(&tab, ALERT, json!("This browser has been logged out.")).await?;
        submit_login(&mut browser, &tab, "ann", "secret").await?;
        write_to(&mut browser, &tab, "ann").await?;
        browser
            .shows(&tab, "[said(), document.querySelector('[name=message]').value]", json!(["Saved", "Unsent"]))
            .await
    });
}
