//! Controls a headless Chromium, by the DevTools protocol over pipes.

use std::{path::Path, process::Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
};

/// Without most of these flags the browser would connect to remote servers at each start. Certificates of a test's own
/// authority are accepted.
const FLAGS: &str = "--headless=new --remote-debugging-pipe --disable-gpu --disable-dev-shm-usage --disable-quic --no-first-run \
                     --disable-background-networking --disable-component-update --disable-sync --ignore-certificate-errors";

/// The user agent of Chrome on Android.
const PHONE: &str =
    "Mozilla/5.0 (Linux; Android 10; K) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Mobile Safari/537.36";
/// A script that makes `Notification` behave as in Chrome on Android, where only service workers can show
/// notifications.
const ANDROID: &str = "window.Notification = class {
  static permission = 'granted';
  static requestPermission = async () => 'granted';
  constructor() { throw new TypeError('Illegal constructor. Use ServiceWorkerRegistration.showNotification() instead.'); }
};";

pub(super) struct Chromium {
    _process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    asked: u64,
    is_phone: bool,
}

impl Chromium {
    pub(super) fn start(program: &Path, profile: &Path, is_phone: bool) -> Result<Self> {
        // Chromium refuses to run as root with its sandbox.
        let sandbox = if rustix::process::geteuid().is_root() { "--no-sandbox" } else { "" };
        let line = format!("exec \"$0\" {FLAGS} {sandbox} --user-data-dir=\"$1\" 3<&0 4>&1 </dev/null >/dev/null 2>&1");
        let mut command = Command::new("bash");
        command.args(["-c", &line]).arg(program).arg(profile);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().context("can't start Chromium")?;
        let input = process.stdin.take().context("no input")?;
        let output = BufReader::new(process.stdout.take().context("no output")?);
        Ok(Self { _process: process, input, output, asked: 0, is_phone })
    }

    /// Sends a command, to the browser or to a tab, and waits for its result. A zero byte ends each message.
    async fn ask(&mut self, tab: Option<&str>, method: &str, params: Value) -> Result<Value> {
        self.asked += 1;
        let mut message = json!({ "id": self.asked, "method": method, "params": params });
        if let Some(session) = tab {
            message["sessionId"] = session.into();
        }
        self.input.write_all(format!("{message}\0").as_bytes()).await?;
        loop {
            let mut answer = Vec::new();
            ensure!(self.output.read_until(0, &mut answer).await? > 0, "Chromium has ended");
            answer.pop();
            let mut answer: Value = serde_json::from_slice(&answer)?;
            if answer["id"] == self.asked {
                ensure!(answer["error"].is_null(), "{method}: {}", answer["error"]);
                return Ok(answer["result"].take());
            }
        }
    }

    /// Returns the id of the new tab's session.
    pub(super) async fn open(&mut self, url: &str, apart: bool) -> Result<String> {
        let mut target = json!({ "url": "about:blank" });
        if apart {
            let context = self.ask(None, "Target.createBrowserContext", json!({})).await?;
            target["browserContextId"] = context["browserContextId"].clone();
        }
        let target = self.ask(None, "Target.createTarget", target).await?;
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let attached = self.ask(None, "Target.attachToTarget", attach).await?;
        let tab = attached["sessionId"].as_str().context("no session")?.to_owned();
        if self.is_phone {
            for (method, params) in [
                (
                    "Emulation.setDeviceMetricsOverride",
                    json!({ "width": 390, "height": 844, "deviceScaleFactor": 3, "mobile": true }),
                ),
                ("Emulation.setTouchEmulationEnabled", json!({ "enabled": true, "maxTouchPoints": 5 })),
                ("Emulation.setUserAgentOverride", json!({ "userAgent": PHONE })),
                ("Page.enable", json!({})),
                ("Page.addScriptToEvaluateOnNewDocument", json!({ "source": ANDROID })),
            ] {
                self.ask(Some(&tab), method, params).await?;
            }
        }
        self.ask(Some(&tab), "Page.navigate", json!({ "url": url })).await?;
        Ok(tab)
    }

    pub(super) async fn evaluate(&mut self, tab: &str, expression: &str) -> Result<Value> {
        let params = json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        let mut told = self.ask(Some(tab), "Runtime.evaluate", params).await?;
        if !told["exceptionDetails"].is_null() {
            bail!("{expression}: {}", told["exceptionDetails"]["exception"]["description"]);
        }
        Ok(told["result"]["value"].take())
    }

    pub(super) async fn close(&mut self, tab: &str) -> Result<()> {
        self.ask(Some(tab), "Page.close", json!({})).await?;
        Ok(())
    }

    /// Hides the tab's window first, because Chromium freezes only what nobody sees.
    pub(super) async fn freeze(&mut self, tab: &str, is_frozen: bool) -> Result<()> {
        let window = self.ask(Some(tab), "Browser.getWindowForTarget", json!({})).await?["windowId"].take();
        let (size, state) = if is_frozen { ("minimized", "frozen") } else { ("normal", "active") };
        let bounds = json!({ "windowId": window, "bounds": { "windowState": size } });
        self.ask(None, "Browser.setWindowBounds", bounds).await?;
        self.ask(Some(tab), "Page.setWebLifecycleState", json!({ "state": state })).await?;
        Ok(())
    }
}
