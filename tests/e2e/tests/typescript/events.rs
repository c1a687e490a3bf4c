//! Tests that a subscriber gets no event after the write that ends its right, however it subscribes.

use anyhow::{Context as _, Result, ensure};
use replicator_proto::replicator::v1::{
    self as pb, replicator_service_client::ReplicatorServiceClient, subscribe_response::Item,
};
use replicator_tests::{Cluster, scenario};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tonic::{Code, Request};

use super::Folder;

/// Only a request that wasn't refused has this in its response.
const OK: &str = r#"{"ok":"#;
/// Bob's login secret.
const BEARER: &str = "Bearer Ym9iYm9iYm9iYm9iYm9iYm9iYm9iYm9iYm9iYm9iYm8";
/// A valid public key, to which nobody has the password.
pub(super) const KEY: &str = "5866666666666666666666666666666666666666666666666666666666666666";

/// `dismiss` sends an event in the very entry that ends the right.
const CLUB: &str = r#"
import { query, request, service, sql, t } from "replicator";
const Said = t.object("Said", { text: t.string });
export default service({
  app: "club",
  accounts: true,
  events: [Said],
  topics: (cx) => cx.user !== null && sql`select value from counter`.one(t.int) === 0,
  methods: {
    tell: request({ text: t.string }, (cx, { text }) => cx.emit("board", Said, { text })),
    whisper: query({ text: t.string }, t.void, (cx, { text }) => cx.emit("board", Said, { text })),
    dismiss: request({}, (cx) => (sql`update counter set value = 1`.run(), cx.emit("board", Said, { text: "secret" }))),
    readmit: request({}, () => void sql`update counter set value = 0`.run()),
  },
});
"#;

/// Sends Bob's request to the second node.
pub(super) async fn send(cluster: &Cluster, request: &str, body: &str) -> Result<TcpStream> {
    let (address, length) = (&cluster[1].client_address, body.len());
    let head = format!("{request} HTTP/1.0\r\nhost: {address}\r\nauthorization: {BEARER}\r\n");
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("{head}content-length: {length}\r\n\r\n{body}").as_bytes()).await?;
    Ok(stream)
}

/// Reads until the text contains `wanted`, or the stream ends.
pub(super) async fn read_until(stream: &mut TcpStream, wanted: Option<&str>) -> Result<String> {
    let mut read = Vec::new();
    let has_wanted = |read: &[u8]| wanted.is_some_and(|wanted| String::from_utf8_lossy(read).contains(wanted));
    while !has_wanted(&read) && stream.read_buf(&mut read).await? > 0 {}
    ensure!(wanted.is_none() || has_wanted(&read), "no {wanted:?} in {}", String::from_utf8_lossy(&read));
    Ok(String::from_utf8(read)?)
}

/// Subscribes as Bob in each way, runs the `commands` that end his right and send `secret`, and checks what he gets.
async fn is_cut_off_by(cluster: &Cluster, commands: &[&[&str]]) -> Result<()> {
    let mut node = ReplicatorServiceClient::new(cluster.channel(1).await?);
    let subscription = |after| {
        let mut request =
            Request::new(pb::SubscribeRequest { topics: vec!["board".into()], after, ..Default::default() });
        request.metadata_mut().insert("authorization", BEARER.parse().expect("it is ASCII"));
        request
    };
    let mut grpc = node.subscribe(subscription(None)).await?.into_inner();
    let mut events = send(cluster, "GET /v1/events/board", "").await?;
    let mut page = send(cluster, "POST /v1/watch", r#"{"topics": ["board"], "positions": {}}"#).await?;
    for stream in [&mut events, &mut page] {
        read_until(stream, Some("id: ")).await?;
    }
    cluster.replicator(&["call", "tell", "hello"]).await?.exits(0)?;
    for stream in [&mut events, &mut page] {
        read_until(stream, Some("hello")).await?;
    }
    let hello = loop {
        if let Some(Item::Push(push)) = grpc.message().await?.context("the subscription has ended")?.item {
            break push.cursor;
        }
    };

    for command in commands {
        cluster.replicator(command).await?.exits(0)?;
    }
    for rest in [read_until(&mut events, None).await?, read_until(&mut page, Some("event: refused")).await?] {
        ensure!(!rest.contains("secret"), "after {commands:?}: {rest}");
    }
    while let Some(message) = grpc.message().await? {
        ensure!(matches!(message.item, Some(Item::Progress(_))), "after {commands:?}: {message:?}");
    }
    let resumed = node.subscribe(subscription(hello)).await.err().map(|status| status.code());
    ensure!(resumed == Some(Code::PermissionDenied), "after {commands:?}: {resumed:?}");
    Ok(())
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn events_stop_with_the_write_that_ends_the_right() {
    scenario(async |s| {
        let app = Folder::new(s, "club").await?;
        let build = async |name: &str, source: &str| {
            app.write("app.ts", source)?;
            app.run(&format!("module build --out {name}")).await
        };
        let without = |option: &str, source: &str| -> String {
            source.lines().filter(|line| !line.trim().starts_with(option)).flat_map(|line| [line, "\n"]).collect()
        };
        let unruled = without("topics:", CLUB);
        build("open.wasm", &unruled).await?.exits(1)?.complains_of(&["topics: () => true", "Private events"])?;
        build("silent.wasm", &without("events:", &unruled)).await?.exits(0)?;
        build("club.wasm", CLUB).await?.exits(0)?;

        let cluster = s.cluster(3, &app.0.join("club.wasm")).await?;
        let sign_up = async |name: &str| {
            let body = json!({ "sign_up": { "name": name, "password": { "salt": "1", "key": KEY }, "device": "" } });
            read_until(&mut send(&cluster, "POST /v1/call/$account", &body.to_string()).await?, Some(OK)).await
        };
        sign_up("bob").await?;
        // The subscriptions also end if no event follows, or only a query's event.
        let remove: &[&str] = &["sql", "--write", "update counter set value = 1"];
        for commands in [&[&["call", "dismiss"][..]][..], &[remove], &[remove, &["query", "whisper", "secret"]]] {
            is_cut_off_by(&cluster, commands).await?;
            cluster.replicator(&["call", "readmit"]).await?.exits(0)?;
        }
        is_cut_off_by(&cluster, &[&["logout", "account:bob"], &["call", "tell", "secret"]]).await?;

        // A version without events doesn't open the retained events of its predecessor.
        sign_up("robert").await?;
        let silent = app.0.join("silent.wasm").display().to_string();
        is_cut_off_by(&cluster, &[&["module", "activate", "--skip-check", "--yes", &silent]]).await
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn password_in_an_argument_fails_the_build_unless_it_is_fit_for_the_log() {
    scenario(async |s| {
        let app = Folder::new(s, "club").await?;
        let nested =
            CLUB.replace("readmit: request({}", "readmit: request({ all: t.list(t.object({ oldPwd: t.string })) }");
        app.write("app.ts", &nested)?;
        app.run("module build").await?.exits(1)?.complains_of(&[r#""readmit.oldPwd""#, "fitForLog"])?;
        app.write("app.ts", nested.replace("accounts: true", r#"fitForLog: ["readmit.oldPwd"]"#))?;
        app.run("module build").await?.exits(0).map(drop)
    });
}
