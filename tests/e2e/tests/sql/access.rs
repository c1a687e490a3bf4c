//! Sends SQL by every route of a node, as every kind of caller. Only operators' own calls may run it, and only
//! operators may read the text of a fault that it causes.

use std::{fmt::Debug, fs, sync::Arc};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use prost::Message;
use replicator_proto::replicator::v1::{
    self as pb, admin_service_client::AdminServiceClient, replicator_service_client::ReplicatorServiceClient,
};
use replicator_tests::{Cluster, Provider, module, request, scenario};
use replicator_tls::Tls;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::{Code, Request, Status, metadata::AsciiMetadataValue, transport::Channel};

use super::{rows, sql};
use crate::logs::{LIMITS, talker};

const OPERATOR: &str = "operator:sql";
const READ: &str = "select word from secrets";
const WRITE: &str = "insert into secrets select word from secrets returning word";
const SECRET: &str = "swordfish";
/// The token of signed webhooks.
const SIGNATURE: &str = "whsec_Zq8vK2xWm5Rb7Tn4Yc1Hd9Fg6Js3Lp0A";

fn call(sql: &str) -> Bytes {
    json!({ "$sql": { "sql": sql } }).to_string().into()
}

/// Somebody who connects to the node.
struct Caller {
    address: String,
    tls: Arc<Tls>,
    /// The names and values of the headers with credentials.
    headers: Vec<(&'static str, String)>,
}

impl Caller {
    fn new(cluster: &Cluster, certificate: &str, headers: Vec<(&'static str, String)>) -> Result<Self> {
        let tls = Tls::read(&cluster.dir().join(format!("certificates/{certificate}.pem")))?;
        Ok(Self { address: cluster[0].client_address.clone(), tls: Arc::new(tls), headers })
    }

    async fn channel(&self) -> Result<Channel> {
        Ok(self.tls.clone().channel(format!("http://{}", self.address).parse()?).await?)
    }

    fn message<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        for (name, value) in &self.headers {
            request.metadata_mut().insert(*name, AsciiMetadataValue::try_from(value).expect("it is ASCII"));
        }
        request
    }

    /// Returns the whole answer, or a stream up to its first result.
    async fn http(&self, request: &str, header: &str, body: &[u8]) -> Result<String> {
        let (address, length) = (&self.address, body.len());
        let own: String = self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let head = format!(
            "{request} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\
             content-length: {length}\r\n{own}{header}\r\n\r\n"
        );
        let mut stream = self.tls.connect("127.0.0.1", tokio::net::TcpStream::connect(address).await?).await?;
        stream.write_all(&[head.as_bytes(), body].concat()).await?;
        let mut answer = Vec::new();
        loop {
            // TLS may end without saying so.
            let is_over = !stream.read_buf(&mut answer).await.is_ok_and(|read| read > 0);
            let text = String::from_utf8_lossy(&answer);
            if is_over || text.contains(SECRET) || text.contains("$sql") || text.contains("(fault ") {
                return Ok(text.into_owned());
            }
        }
    }

    async fn grpc_web(&self, method: &str, message: impl Message) -> Result<String> {
        let encoded = message.encode_to_vec();
        let frame = [&[0][..], &u32::try_from(encoded.len())?.to_be_bytes(), &encoded].concat();
        self.http(&format!("POST /replicator.v1.{method}"), "content-type: application/grpc-web+proto", &frame).await
    }

    /// Returns the answers of all routes of the application, each with the route's name.
    async fn try_application(&self) -> Result<Vec<(&'static str, String)>> {
        fn text(answer: Result<impl Debug, Status>) -> String {
            format!("{answer:?}")
        }
        let mut node = ReplicatorServiceClient::new(self.channel().await?);
        let session = node.open_session(self.message(pb::OpenSessionRequest::default())).await?.into_inner().session_id;
        let query = pb::QueryRequest { request: call(READ), ..Default::default() };
        let executed = node.execute(self.message(request(&session, 1, call(WRITE)))).await;
        let queried = node.query(self.message(query.clone())).await;
        let requests = pb::ExecuteStreamRequest { requests: vec![request(&session, 2, call(WRITE))] };
        let queries =
            pb::QueryStreamRequest { queries: vec![pb::NumberedQuery { number: 1, query: Some(query.clone()) }] };
        let watched =
            pb::WatchRequest { queries: vec![pb::WatchedQuery { request: call(READ), ..Default::default() }] };
        let (requests, queries) = (tokio_stream::once(requests), tokio_stream::once(queries));
        let streamed = async { node.execute_stream(self.message(requests)).await?.into_inner().message().await }.await;
        let asked = async { node.query_stream(self.message(queries)).await?.into_inner().message().await }.await;
        let live = async { node.watch(self.message(watched)).await?.into_inner().message().await }.await;

        let (read, write) = (json!({ "sql": READ }).to_string(), json!({ "sql": WRITE }).to_string());
        let page = json!({ "queries": [{ "request": str::from_utf8(&call(READ))? }] }).to_string();
        let (json, events) = ("content-type: application/json", "accept: text/event-stream");
        let get = format!("GET /v1/query/$sql?sql={}", READ.replace(' ', "+"));
        Ok(vec![
            ("Execute", text(executed)),
            ("Query", text(queried)),
            ("ExecuteStream", text(streamed)),
            ("QueryStream", text(asked)),
            ("Watch", text(live)),
            ("gRPC-web Query", self.grpc_web("ReplicatorService/Query", query).await?),
            ("gRPC-web Execute", self.grpc_web("ReplicatorService/Execute", request(&session, 3, call(WRITE))).await?),
            ("POST call", self.http("POST /v1/call/%24sql", json, write.as_bytes()).await?),
            ("POST query", self.http("POST /v1/query/$sql", json, read.as_bytes()).await?),
            ("GET query", self.http(&get, json, b"").await?),
            ("live query", self.http("POST /v1/query/$sql", events, read.as_bytes()).await?),
            ("page", self.http("POST /v1/watch", events, page.as_bytes()).await?),
            ("webhook", self.http("POST /v1/webhook/$sql", json, write.as_bytes()).await?),
        ])
    }

    /// Returns the results of the two calls with which operators send SQL, and their answers by gRPC-web.
    async fn try_administration(&self) -> Result<([Result<Bytes, Code>; 2], String)> {
        let mut admin = AdminServiceClient::new(self.channel().await?);
        let query = pb::QueryAsRequest { user: OPERATOR.into(), request: call(READ) };
        let request = pb::ExecuteAsRequest { user: OPERATOR.into(), request: call(WRITE) };
        let queried = admin.query_as(self.message(query.clone())).await.map(|answer| answer.into_inner().response);
        let executed = admin.execute_as(self.message(request.clone())).await.map(|answer| answer.into_inner().response);
        let by_web = self.grpc_web("AdminService/QueryAs", query).await?
            + &self.grpc_web("AdminService/ExecuteAs", request).await?;
        Ok(([queried, executed].map(|result| result.map_err(|status| status.code())), by_web))
    }
}

/// Returns all kinds of callers that aren't operators, with names that imitate the operators' user.
async fn other_callers(cluster: &Cluster, provider: &Provider) -> Result<Vec<(&'static str, Caller)>> {
    let folder = cluster.dir().join("certificates");
    for kind in ["client", "token"] {
        cluster
            .replicator(&["certificates", kind, OPERATOR, "--dir", &folder.display().to_string()])
            .await?
            .exits(0)?;
    }
    let with = |headers| Caller::new(cluster, "authority", headers);
    let origin = ("origin", format!("https://{}", cluster[0].client_address));
    let bearer = |token: &str| with(vec![("authorization", format!("Bearer {}", token.trim()))]);
    let openid = provider.token(OPERATOR, "bank", 600);
    let login = json!({ "token": openid }).to_string();
    let login =
        with(vec![origin.clone()])?.http("POST /v1/login", "content-type: application/json", login.as_bytes()).await?;
    let cookie = login.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    Ok(vec![
        ("stranger", with(Vec::new())?),
        ("client", Caller::new(cluster, OPERATOR, Vec::new())?),
        ("client's token", bearer(&fs::read_to_string(folder.join(format!("{OPERATOR}.token")))?)?),
        ("provider's token", bearer(&openid)?),
        ("login secret", bearer(&"A".repeat(43))?),
        ("browser", with(vec![origin, ("cookie", cookie.context(login.clone())?.to_owned())])?),
    ])
}

#[test]
#[ignore = "compiles SQLite: make test-all"]
fn only_operators_reach_sql() {
    scenario(async |s| {
        let (provider, secret_file) = (Provider::start().await?, s.file("secret", SIGNATURE)?);
        let settings = format!(
            "public = true\npublic_calls_per_sec = 1000\n[[login]]\nissuer = {:?}\naudience = \"bank\"\n\
             allowed_domains = \"*\"\n\
             [[webhook]]\nmethod = \"sql\"\nsignature = \"token\"\nsecret_file = {secret_file:?}\n",
            provider.issuer
        );
        let mut cluster = s.prepare_with(1, 0, &settings).await?;
        cluster.certify()?;
        cluster.start_all().await?;
        cluster.init(&module("bank"), &[]).await?;
        sql(&cluster, &["--write", &format!("create table secrets as select '{SECRET}' as word")]).await?.exits(0)?;

        let mut answers = Vec::new();
        for (who, caller) in other_callers(&cluster, &provider).await? {
            let (results, by_web) = caller.try_administration().await?;
            let is_refused = |result: &_| matches!(result, Err(Code::PermissionDenied | Code::Unauthenticated));
            ensure!(results.iter().all(is_refused) && !by_web.contains(SECRET), "{who}: {results:?} {by_web}");
            answers.extend(caller.try_application().await?.into_iter().map(|(route, answer)| (who, route, answer)));
        }
        let signer = Caller::new(&cluster, "authority", vec![("authorization", format!("Bearer {SIGNATURE}"))])?;
        let signed = signer.http("POST /v1/webhook/sql", "content-type: application/json", &call(WRITE)).await?;
        answers.push(("signer", "signed webhook", signed));
        for (who, route, answer) in &answers {
            ensure!(!answer.contains(SECRET), "{who} has read by {route}: {answer}");
            // Some caller must get as far as the search for the method, or the route isn't tested at all.
            let mut same_route = answers.iter().filter(|(_, other, _)| other == route);
            let unknown = if route.ends_with("webhook") { "no webhook" } else { "no method" };
            ensure!(same_route.any(|(.., answer)| answer.contains(unknown)), "{route} is broken: {answer}");
        }
        ensure!(rows(&cluster, &["select count(*) from secrets"]).await? == json!([[1]]), "somebody has written");

        let (results, _) = Caller::new(&cluster, "operator", Vec::new())?.try_administration().await?;
        ensure!(results.iter().all(|result| format!("{result:?}").contains(SECRET)), "{results:?}");
        Ok(())
    });
}

#[test]
fn only_operators_get_the_text_of_a_fault() {
    scenario(async |s| {
        let provider = Provider::start().await?;
        let settings = format!(
            "public = true\npublic_calls_per_sec = 1000\n[[login]]\nissuer = {:?}\naudience = \"bank\"\n\
             allowed_domains = \"*\"\n",
            provider.issuer
        );
        let mut cluster = s.prepare_with(1, 0, &settings).await?;
        cluster.certify()?;
        cluster.start_all().await?;
        cluster.init(&talker(s)?, &LIMITS).await?;
        let operator = ("operator", Caller::new(&cluster, "operator", Vec::new())?);
        let mut ids = Vec::new();
        for (who, caller) in [operator].into_iter().chain(other_callers(&cluster, &provider).await?) {
            let mut answers = caller.try_application().await?;
            for route in ["GET /api/a", "POST /api/a"] {
                answers.push((route, caller.http(route, "accept: */*", b"").await?));
            }
            // These need a method of the interface, so they don't reach the module.
            answers.retain(|(route, _)| !["GET query", "webhook"].contains(route));
            for (route, answer) in answers {
                let id =
                    answer.replace("%20", " ").split_once("(fault ").and_then(|(_, id)| Some(id.get(..16)?.to_owned()));
                // An anonymous caller may not use streams, so its session also skips a sequence number.
                let is_denied = ["stranger", "login secret"].contains(&who)
                    && (route.ends_with("Stream") || route == "gRPC-web Execute");
                ensure!(answer.contains(SECRET) == (who == "operator"), "{who}, by {route}: {answer}");
                ensure!(id.is_some() || is_denied || who == "operator", "{who} has no id by {route}: {answer}");
                ids.extend(id);
            }
        }
        let faults = cluster.replicator(&["logs", "--level", "fault"]).await?.exits(0)?.stdout;
        let unknown = ids.iter().find(|id| !faults.contains(&format!("{SECRET} (fault {id})")));
        ensure!(unknown.is_none(), "{unknown:?} is missing in {faults}");
        Ok(())
    });
}
