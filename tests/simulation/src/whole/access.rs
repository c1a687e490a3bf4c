//! Checks that no node decides about a caller from an old state (safety rule 24).
//!
//! Version 1 of the service admits everybody. Version 2 shows its events only to users, and refuses logins without a
//! name. It is activated while a replica is cut off. Then nodes restart, are cut off and lose their disks. Each replica
//! has its own callers, who never go elsewhere.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Response, StatusCode,
    header::{COOKIE, ORIGIN, SET_COOKIE},
    http::request::Builder,
};
use replicator_client::proto::{
    self as pb, replicator_service_client::ReplicatorServiceClient, subscribe_response::Item,
};
use replicator_environment::Network as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tonic::{
    Code, Request,
    body::Body,
    transport::{Channel, Endpoint},
};
use tower::ServiceExt as _;

use super::{
    clients::{self, HOST},
    host::client_address,
    ledger, module,
    operator::{self, Result},
    overload, provider,
    scenario::Fault,
    timing::Stage,
};
use crate::{
    events::{count, fail, random_ms, tell},
    links,
    network::SimulatedNetwork,
    node::name,
    run::World as _,
};

/// How long a node may take to notice that it is cut off.
const NOTICE_MAX: Duration = Duration::from_secs(2);
/// How long the callers may take to get their last events.
const DELIVERY_MAX: Duration = Duration::from_secs(30);
/// A duration that is longer than any run.
const FOR_EVER: Duration = Duration::from_hours(1);
/// The replica that restarts from an image with version 1. The others replay their logs from the first feature level.
const IMAGED_REPLICA: usize = 1;
/// The text that only the interface of version 2 contains.
const PRIVATE_TOPICS: &str = r#""topics":"#;

/// The module with version 2 of the rules.
static STRICT: OnceLock<Bytes> = OnceLock::new();
/// The log index of the activation of version 2, and a time at which it and the logout had been acknowledged.
static ACTIVATION: OnceLock<(u64, Instant)> = OnceLock::new();
/// The log index of the last event that a stranger has got.
static OVERHEARD: AtomicU64 = AtomicU64::new(0);
/// The log index of the last acknowledged write, and of the last event that a user has got, for each replica.
static WRITTEN: [AtomicU64; 5] = [const { AtomicU64::new(0) }; 5];
static FOLLOWED: [AtomicU64; 5] = [const { AtomicU64::new(0) }; 5];

/// Makes version 2 from the module `workload`, and compiles it. Call this before the simulation begins.
pub(super) fn prepare(open: &[u8]) -> replicator_machine::SharedModule {
    const MARKER: &[u8] = b"access rules 1";
    let at = open.windows(MARKER.len()).position(|bytes| bytes == MARKER);
    let mut strict = open.to_vec();
    strict[at.unwrap_or_else(|| fail("the module is old; run `make modules`")) + MARKER.len() - 1] = b'2';
    module::compile(STRICT.get_or_init(|| strict.into()))
}

pub(super) fn no_decision_comes_from_an_old_state(stage: &mut Stage) {
    let settings = stage.settings;
    overload::slow_down_for(FOR_EVER); // Otherwise a replay would take no time.
    let cookie = stage.call(async move |client| {
        let answer = Caller::at(0).log_in().await?;
        let cookie = answer.headers().get(SET_COOKIE).ok_or("version 1 refuses a login")?.to_str()?;
        let cookie = cookie.split(';').next().unwrap_or_default().to_owned();
        for at in 0..settings.replicas {
            Caller::at(at).check_first_answers(&cookie).await?;
        }
        operator::take_image(&client, IMAGED_REPLICA).await?;
        Ok(cookie)
    });
    let shown = cookie.clone();
    clients::spawn(async move || drop(join_all((0..settings.replicas).map(|at| Caller::at(at).run(&shown))).await));
    settle(stage);
    assert!(OVERHEARD.load(Relaxed) > 0, "version 1 shows its events to strangers");

    activate_during_cut(stage, cookie);
    restart_all(stage);
    for fault in [Fault::Stop, Fault::Cut] {
        stage.cluster.inject(fault);
        stage.cluster.run_for(NOTICE_MAX);
        settle(stage);
    }
    restore_from_image(stage);
}

/// Restarts all nodes, and counts whether [`IMAGED_REPLICA`] has begun with an image of version 1. After many writes,
/// that replica may have taken a newer image by itself.
fn restart_all(stage: &mut Stage) {
    (0..stage.settings.hosts()).for_each(|host| stage.cluster.crash(host, random_ms(10..=500), false));
    settle(stage);
    let status = stage.call(async |client| Ok(client.status(&client_address(IMAGED_REPLICA), false).await?));
    let image = status.restart.map_or(0, |restart| restart.snapshot_log_index);
    assert!(image > 0, "{} has started without its image", name(IMAGED_REPLICA));
    count("images_with_old_rules", (image < activation_index()).into());
}

/// Gives a replica a blank disk when no log begins early enough, so that it must take the rules from an image.
fn restore_from_image(stage: &mut Stage) {
    let (replicas, blank) = (stage.settings.replicas, stage.settings.draw_replica());
    stage.call(async move |client| {
        for at in 0..replicas {
            while client.status(&client_address(at), false).await?.purged_log_index < activation_index() {
                operator::take_image(&client, at).await?;
                sleep(Duration::from_secs(1)).await;
            }
        }
        Ok(())
    });
    stage.cluster.replace_disk(blank);
    settle(stage);
    let status = stage.call(async move |client| Ok(client.status(&client_address(blank), false).await?));
    let image = status.restart.and_then(|restart| restart.whole_state).map(|image| image.log_index);
    assert!(image > Some(activation_index()), "the blank node has loaded the image {image:?}");
}

fn activation_index() -> u64 {
    ACTIVATION.get().expect("version 2 is active").0
}

/// Activates version 2 and ends the login in `cookie`, while a replica is cut off. After a short cut, that replica
/// still has its subscribers.
fn activate_during_cut(stage: &mut Stage, cookie: String) {
    let (settings, primary) = (stage.settings, stage.primary().0);
    let away = (primary + 1) % settings.replicas;
    let time = random_ms(2_000..=7_000);
    tell(format!("{} is cut off for {time:?}, and version 2 is activated", name(away)));
    links::isolate(away, settings.hosts(), time);
    stage.call(async move |client| {
        let (caller, node) = (Caller::at(primary), client_address(primary));
        let log_out = || hyper::Request::post("/v1/logout").header(COOKIE, &cookie);
        while caller.send(log_out(), String::new()).await?.status() != StatusCode::OK {
            pause().await;
        }
        let sha256 = operator::upload(&client, &node, STRICT.get().ok_or("it isn't prepared")?.clone()).await?;
        let request = pb::ActivateModuleRequest { sha256, expected_sha256: Bytes::new() };
        let activated = client.admin(&node).await?.activate_module(request).await?.into_inner();
        ACTIVATION.get_or_init(|| (activated.log_index, Instant::now()));
        Ok(())
    });
    settle(stage);
}

/// Waits until each replica has acknowledged a new write and delivered its event, and checks what strangers have got.
fn settle(stage: &mut Stage) {
    stage.wait_ready();
    let replicas = stage.settings.replicas;
    for reached in [&WRITTEN, &FOLLOWED] {
        let last = WRITTEN.iter().map(|index| index.load(Relaxed)).max().unwrap_or(0);
        if !stage.cluster.wait_until(DELIVERY_MAX, || reached[..replicas].iter().all(|at| at.load(Relaxed) > last)) {
            fail(&format!("users aren't served: they have written {WRITTEN:?}, and followed {FOLLOWED:?}"));
        }
    }
    if ACTIVATION.get().is_some_and(|(index, _)| OVERHEARD.load(Relaxed) > *index) {
        fail("a stranger has got an event of a private topic");
    }
}

/// The callers at one replica.
struct Caller {
    at: usize,
    channel: Channel,
    /// The bearer token for [`Self::as_user`]. It has the claim `name`, which version 2 of the service demands.
    token: String,
}

impl Caller {
    fn at(at: usize) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://{}", client_address(at))).expect("it is a URL");
        let (token, _) = provider::issue_token_with_name(&name(at), Some("Ann"));
        Self { at, channel: SimulatedNetwork(HOST).channel(endpoint), token }
    }

    async fn run(self, cookie: &str) {
        tokio::join!(
            self.write(),
            self.follow(),
            self.overhear(),
            self.read_locally(),
            self.try_logins(),
            self.browse(cookie)
        );
    }

    /// Writes in one session, which outlasts restarts. The id of each write is the replica's number.
    async fn write(&self) {
        let opened = self.node().open_session(pb::OpenSessionRequest::default()).await;
        let session_id = opened.expect("no fault has begun").into_inner().session_id;
        let add = json!({ "add": { "id": self.at, "counter": 0, "ending": "Success", "padding": 0 } });
        let mut write = pb::ExecuteRequest { session_id, sequence: 1, acked_below: 0, request: add.to_string().into() };
        loop {
            match self.node().execute(self.as_user(write.clone())).await {
                Ok(answer) => {
                    WRITTEN[self.at].store(answer.into_inner().log_index, Relaxed);
                    write.sequence += 1;
                    write.acked_below = write.sequence;
                    sleep(random_ms(200..=600)).await;
                }
                Err(_) => sleep(random_ms(5..=40)).await,
            }
        }
    }

    /// Follows the topic as a user, who must get each event once. The event of a write must name its user.
    async fn follow(&self) {
        let (mut after, mut last_number) = (None, None);
        loop {
            let mut messages = match self.node().subscribe(self.as_user(subscription(after))).await {
                Ok(messages) => messages.into_inner(),
                Err(status) if status.code() == Code::PermissionDenied => self.fail("refuses a user's subscription"),
                Err(_) => {
                    pause().await;
                    continue;
                }
            };
            while let Ok(Some(message)) = messages.message().await {
                let Some(Item::Push(push)) = message.item else { continue };
                let event = &ledger::parse::<Value>(&push.payload)["Happened"];
                let [number, id] = ["number", "id"].map(|field| event[field].as_u64().expect("it is a number"));
                if last_number.replace(number).is_some_and(|last| number != last + 1) {
                    self.fail("skips or repeats an event");
                }
                if event["effect"]["Added"]["user"] != provider::issue_token(&name(id as usize)).1 {
                    fail(&format!("a write has lost its user: {event}"));
                }
                after = push.cursor;
                FOLLOWED[self.at].store(after.unwrap_or_default().log_index, Relaxed);
                count("writes_of_users", 1);
            }
        }
    }

    /// Follows the topic as a stranger, whenever the node allows it.
    async fn overhear(&self) {
        loop {
            let is_private = ACTIVATION.get().is_some();
            match self.node().subscribe(subscription(None)).await {
                Ok(_) if is_private => self.fail("lets a stranger subscribe to a private topic"),
                Ok(mut messages) => {
                    while let Ok(Some(message)) = messages.get_mut().message().await {
                        if let Some(Item::Push(push)) = message.item {
                            OVERHEARD.fetch_max(push.cursor.unwrap_or_default().log_index, Relaxed);
                        }
                    }
                }
                Err(status) => count("refused_topics", (status.code() == Code::PermissionDenied).into()),
            }
            pause().await;
        }
    }

    /// Asks for a stranger's rights by local reads. These may be old, but must not return to version 1.
    async fn read_locally(&self) {
        let (request, consistency) = (r#"{"may_follow":["effects"]}"#.into(), pb::Consistency::Local.into());
        let (query, mut was_refused) = (pb::QueryRequest { request, consistency, ..Default::default() }, false);
        loop {
            if let Ok(answer) = self.node().query(query.clone()).await {
                let is_refused = answer.get_ref().response == r#"{"ok":false}"#;
                if was_refused && !is_refused {
                    self.fail("answers a local read by the old rules");
                }
                was_refused = is_refused;
                count("refused_reads", is_refused.into());
            }
            pause().await;
        }
    }

    async fn try_logins(&self) {
        loop {
            if ACTIVATION.get().is_some()
                && let Ok(answer) = self.log_in().await
            {
                match answer.status() {
                    StatusCode::OK => self.fail("admits a login that the module refuses"),
                    StatusCode::FORBIDDEN => {
                        count("refused_logins", 1);
                        sleep(random_ms(500..=1_500)).await; // Each attempt is a write.
                    }
                    _ => {}
                }
            }
            pause().await;
        }
    }

    /// Checks that the answers before the logout and the activation differ from those that [`Self::browse`] expects.
    async fn check_first_answers(&self, cookie: &str) -> Result<()> {
        let user = self.get("/v1/user", cookie).await?;
        if !user.contains(&provider::issue_token(&name(0)).1) {
            self.fail(&format!("answers a valid cookie with {user}"));
        }
        if self.get("/v1/interface", "").await?.contains(PRIVATE_TOPICS) {
            self.fail("has private topics in version 1");
        }
        Ok(())
    }

    /// Asks for the user of the login that has ended, and for the interface.
    async fn browse(&self, cookie: &str) {
        let checks = [
            ("/v1/user", cookie, r#"{"ok":null}"#, "ended_logins"),
            ("/v1/interface", "", PRIVATE_TOPICS, "new_interfaces"),
        ];
        for (path, cookie, expected, counter) in checks.into_iter().cycle() {
            if ACTIVATION.get().is_some_and(|(_, at)| at.elapsed() >= NOTICE_MAX)
                && let Ok(answer) = self.get(path, cookie).await
            {
                if !answer.contains(expected) {
                    self.fail(&format!("answers {path} from an old state"));
                }
                count(counter, 1);
            }
            pause().await;
        }
    }

    /// Returns the body of the answer, or an error if its status isn't 200.
    async fn get(&self, path: &str, cookie: &str) -> Result<String> {
        let answer = self.send(hyper::Request::get(path).header(COOKIE, cookie), String::new()).await?;
        match answer.status() {
            StatusCode::OK => Ok(String::from_utf8_lossy(answer.body()).into_owned()),
            status => Err(format!("{} answers {path} with {status}", name(self.at)).into()),
        }
    }

    async fn log_in(&self) -> Result<Response<Bytes>> {
        let (nameless, _) = provider::issue_token(&name(self.at));
        self.send(hyper::Request::post("/v1/login"), json!({ "token": nameless }).to_string()).await
    }

    async fn send(&self, request: Builder, body: String) -> Result<Response<Bytes>> {
        let request = request.header(ORIGIN, format!("http://{}", client_address(self.at)));
        let request = request.body(Body::new(Full::<Bytes>::from(body)))?;
        let (head, body) = self.channel.clone().oneshot(request).await?.into_parts();
        Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
    }

    fn node(&self) -> ReplicatorServiceClient<Channel> {
        ReplicatorServiceClient::new(self.channel.clone())
    }

    fn as_user<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("authorization", format!("Bearer {}", self.token).parse().expect("it is ASCII"));
        request
    }

    fn fail(&self, what: &str) -> ! {
        fail(&format!("{} {what}", name(self.at)))
    }
}

fn subscription(after: Option<pb::Cursor>) -> pb::SubscribeRequest {
    pb::SubscribeRequest { session_id: Bytes::new(), topics: vec!["effects".to_owned()], after }
}

async fn pause() {
    sleep(random_ms(20..=300)).await;
}
