//! Controls a headless Firefox, by WebDriver BiDi over a WebSocket.

use std::{fs, path::Path, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    process::{Child, Command},
};

use crate::wait_until;

/// The key that masks the frames to Firefox. Any key will do but 0, which Firefox doesn't accept.
const MASK: [u8; 4] = [1, 2, 3, 4];

pub(super) struct Firefox {
    _process: Child,
    /// A proxy that never answers. Firefox uses it for all but loopback addresses, so it can't reach remote servers.
    _nobody: TcpListener,
    socket: BufReader<TcpStream>,
    asked: u64,
}

impl Firefox {
    pub(super) async fn start(program: &Path, profile: &Path) -> Result<Self> {
        fs::create_dir_all(profile)?;
        let nobody = TcpListener::bind("127.0.0.1:0").await?;
        let port = nobody.local_addr()?.port();
        let mut settings = "user_pref(\"network.proxy.type\", 1);\n".to_owned();
        for kind in ["http", "ssl"] {
            settings += &format!("user_pref(\"network.proxy.{kind}\", \"127.0.0.1\");\n");
            settings += &format!("user_pref(\"network.proxy.{kind}_port\", {port});\n");
        }
        fs::write(profile.join("user.js"), settings)?;
        let mut command = Command::new(program);
        command.args(["--headless", "--no-remote", "--remote-debugging-port", "0", "--profile"]).arg(profile);
        command.env("HOME", profile).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.kill_on_drop(true).spawn().context("can't start Firefox")?;
        let address = wait_until("Firefox listens", async || {
            let told: Value = serde_json::from_slice(&fs::read(profile.join("WebDriverBiDiServer.json"))?)?;
            Ok(format!("127.0.0.1:{}", told["ws_port"]))
        })
        .await?;
        let mut socket = BufReader::new(TcpStream::connect(&address).await?);
        let upgrade = "upgrade: websocket\r\nconnection: upgrade\r\nsec-websocket-version: 13";
        let key = "sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==";
        socket
            .write_all(format!("GET /session HTTP/1.1\r\nhost: {address}\r\n{upgrade}\r\n{key}\r\n\r\n").as_bytes())
            .await?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(socket.read_u8().await?);
        }
        let mut browser = Self { _process: process, _nobody: nobody, socket, asked: 0 };
        let capabilities = json!({ "alwaysMatch": { "acceptInsecureCerts": true } });
        browser.ask("session.new", json!({ "capabilities": capabilities })).await?;
        Ok(browser)
    }

    /// Sends a command, and waits for its result.
    async fn ask(&mut self, method: &str, params: Value) -> Result<Value> {
        self.asked += 1;
        let message = json!({ "id": self.asked, "method": method, "params": params }).to_string();
        // A text message in one frame, masked as the protocol demands of clients.
        let mut frame = vec![0x81];
        match message.len() {
            short @ ..126 => frame.push(0x80 | u8::try_from(short)?),
            length @ ..0x1_0000 => frame.extend([&[0x80 | 126][..], &u16::try_from(length)?.to_be_bytes()].concat()),
            length => frame.extend([&[0x80 | 127][..], &(length as u64).to_be_bytes()].concat()),
        }
        frame.extend(MASK);
        frame.extend(message.bytes().zip(MASK.into_iter().cycle()).map(|(byte, mask)| byte ^ mask));
        self.socket.write_all(&frame).await?;
        loop {
            let mut answer: Value = serde_json::from_slice(&self.receive().await?)?;
            if answer["id"] == self.asked {
                ensure!(answer["type"] == "success", "{method}: {}", answer["message"]);
                return Ok(answer["result"].take());
            }
        }
    }

    /// Receives a message, which may consist of several frames.
    async fn receive(&mut self) -> Result<Vec<u8>> {
        let mut message = Vec::new();
        loop {
            let (first, short) = (self.socket.read_u8().await?, self.socket.read_u8().await?);
            let length = match short {
                126 => u64::from(self.socket.read_u16().await?),
                127 => self.socket.read_u64().await?,
                short => u64::from(short),
            };
            let begin = message.len();
            message.resize(begin + usize::try_from(length)?, 0);
            self.socket.read_exact(&mut message[begin..]).await?;
            if first & 0x80 != 0 {
                return Ok(message);
            }
        }
    }

    /// Returns the id of the new tab.
    pub(super) async fn open(&mut self, url: &str, apart: bool) -> Result<String> {
        let mut tab = json!({ "type": "tab", "background": true });
        if apart {
            tab["userContext"] = self.ask("browser.createUserContext", json!({})).await?["userContext"].take();
        }
        let tab = self.ask("browsingContext.create", tab).await?["context"].take();
        self.ask("browsingContext.navigate", json!({ "context": tab, "url": url, "wait": "none" })).await?;
        Ok(tab.as_str().context("no tab")?.to_owned())
    }

    pub(super) async fn close(&mut self, tab: &str) -> Result<()> {
        self.ask("browsingContext.close", json!({ "context": tab })).await?;
        Ok(())
    }

    pub(super) async fn evaluate(&mut self, tab: &str, expression: &str) -> Result<Value> {
        let target = json!({ "context": tab });
        let params = json!({ "expression": expression, "target": target, "awaitPromise": true });
        let told = self.ask("script.evaluate", params).await?;
        ensure!(told["type"] == "success", "{expression}: {}", told["exceptionDetails"]["text"]);
        Ok(plain(&told["result"]))
    }
}

/// Converts a value from the protocol's form, which has the type of each part, to plain JSON.
fn plain(value: &Value) -> Value {
    let content = &value["value"];
    match (value["type"].as_str(), content.as_array()) {
        (Some("array"), Some(items)) => items.iter().map(plain).collect(),
        (Some("object"), Some(fields)) => {
            fields.iter().map(|field| (field[0].as_str().unwrap_or_default().to_owned(), plain(&field[1]))).collect()
        }
        _ => content.clone(),
    }
}
