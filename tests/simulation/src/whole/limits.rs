//! An operator who changes the cluster's limits, and checks that they are as the answers say.
//!
//! Most of the time there is little room for stored answers, so that long ones are refused now and accepted a moment
//! later. Sometimes the operator lowers the other limits to exactly what is in use.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use futures::future::join_all;
use replicator_client::{Client, ErrorReason, proto as pb};
use tokio::{sync::Mutex, time::sleep};
use tonic::{Code, Status};

use super::{
    clients,
    crowd::{RawSession, pad_request},
    host::{self, Settings, client_address},
    operator::{Result, take_image, within_time},
};
use crate::events::{count, fail, one_in, pick, random, random_ms, tell};

/// The lowest value of the limit `kept_reply_bytes`.
const KEPT_REPLY_BYTES_MIN: u64 = 64 << 10;
/// Sizes of answers of which one or two fit into [`KEPT_REPLY_BYTES_MIN`].
const LONG_ANSWER_BYTES: RangeInclusive<u64> = 20_000..=40_000;
/// Size of the answer that the operator's own session stores. It is the longest, so it decides the use of `output_bytes`.
const LONGEST_ANSWER_BYTES: u64 = 45_000;

/// Values of the limits that [`tighten`] lowers, which no run reaches.
const WIDE: [(&str, u64); 5] = [
    ("memory_pages", 1_024),
    ("output_bytes", 1 << 20),
    ("sessions", 10_000),
    ("session_window", 100),
    ("kept_reply_bytes", 1 << 24),
];

/// The values that each limit may have, by its name. An operator holds the lock during all changes.
static KNOWN: Mutex<BTreeMap<&str, Known>> = Mutex::const_new(BTreeMap::new());
/// Whether `kept_reply_bytes` is at its lowest.
static IS_ROOM_SCARCE: AtomicBool = AtomicBool::new(false);
static WAS_MEMORY_TIGHT: AtomicBool = AtomicBool::new(false);

#[derive(Debug, Default)]
struct Known {
    /// The value of the last change that was confirmed.
    confirmed: Option<u64>,
    /// The values of all changes with an unknown outcome, which may take effect at any time.
    unsure: BTreeSet<u64>,
}

struct Operator<'a> {
    client: &'a Client,
    settings: Settings,
    known: &'a mut BTreeMap<&'static str, Known>,
}

/// Returns by how many bytes the answer to a write shall be longer. While there is much room, answers are short, so that
/// the limit can be lowered again.
pub(super) fn draw_padding() -> u64 {
    if IS_ROOM_SCARCE.load(Relaxed) { random(LONG_ANSWER_BYTES) } else { 0 }
}

/// Whether a lowered limit may be the cause of a trap with this message.
pub(super) fn explains_trap(message: &str) -> bool {
    WAS_MEMORY_TIGHT.load(Relaxed) && message.contains("memory")
}

/// Whether client.proto says that nothing was executed after a refusal with this reason.
pub(super) fn promises_no_effect(reason: ErrorReason) -> bool {
    use ErrorReason::{DiskFull, NotReady, Overloaded, SessionsFull, WindowFull};
    matches!(reason, WindowFull | SessionsFull | NotReady | Overloaded | DiskFull)
}

/// Leaves little room for stored answers.
pub(super) async fn limit_answers(client: &Client, settings: Settings) {
    Operator { client, settings, known: &mut *KNOWN.lock().await }.limit_answers().await;
}

/// Lowers limits to their use for some seconds. Meanwhile all replicas take an image, and one restarts and reads it.
pub(super) async fn tighten(client: &Client, settings: Settings) -> Result<()> {
    let mut operator = Operator { client, settings, known: &mut *KNOWN.try_lock()? };
    let tightened = operator.tighten().await;
    operator.widen().await;
    // A new instance of the module takes over the state if this limit changes.
    let _ = operator.set(&[("request_bytes", pick([4 << 10, 1 << 20]))]).await;
    operator.limit_answers().await;
    tightened
}

/// Checks the limits for the last time, and raises them for good.
pub(super) async fn check_end(client: &Client, settings: Settings) {
    let mut operator = Operator { client, settings, known: &mut *KNOWN.lock().await };
    while operator.list().await.is_err() {
        sleep(Duration::from_millis(500)).await;
    }
    operator.widen().await;
}

impl Operator<'_> {
    async fn widen(&mut self) {
        while self.set(&WIDE).await.is_err() {
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Lowers `kept_reply_bytes`, which may have to wait until sessions with long answers have expired.
    async fn limit_answers(&mut self) {
        while !clients::is_over() {
            if self.set(&[("kept_reply_bytes", KEPT_REPLY_BYTES_MIN)]).await.is_ok() {
                return IS_ROOM_SCARCE.store(true, Relaxed);
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    async fn tighten(&mut self) -> Result<()> {
        IS_ROOM_SCARCE.store(false, Relaxed);
        self.set(&WIDE).await?;
        let at = self.settings.draw_replica();
        let session = RawSession::open(self.client, at).await?;
        // The empty answer is stored although the one before it fills `output_bytes`.
        session.execute(at, 1, pad_request(LONGEST_ANSWER_BYTES)).await?;
        session.execute(at, 2, String::new()).await?;
        let tightened = self.lower_to_use().await;
        if tightened.is_ok() {
            join_all((0..self.settings.replicas).map(|at| within_time(take_image(self.client, at)))).await;
            host::terminate(self.settings.draw_replica());
            sleep(random_ms(0..=5_000)).await;
        }
        session.close().await.and(tightened)
    }

    async fn lower_to_use(&mut self) -> Result<()> {
        let uses = self.list().await?;
        let lowered = WIDE.iter().filter_map(|&(name, _)| match (name, *uses.get(name)?) {
            ("output_bytes", used) => Some((name, used.max(LONGEST_ANSWER_BYTES))),
            ("kept_reply_bytes", _) => None, // Its use changes with each request.
            (_, used) => one_in(2).then_some((name, used.max(1))),
        });
        let lowered: Vec<_> = lowered.collect();
        WAS_MEMORY_TIGHT.fetch_or(lowered.iter().any(|(name, _)| *name == "memory_pages"), Relaxed);
        self.set(&lowered).await?;
        tell(format!("the limits are {lowered:?}"));
        count("tight_limits", 1);
        self.list().await.map(drop)
    }

    async fn set(&mut self, changes: &[(&'static str, u64)]) -> Result<()> {
        let limits = changes.iter().map(|&(name, value)| pb::LimitValue { name: name.to_owned(), value }).collect();
        let mut admin = self.client.admin(&client_address(self.settings.draw_replica())).await?;
        let result = within_time(async { Ok(admin.set_limits(pb::SetLimitsRequest { limits }).await?) }).await;
        let is_refusal = |status: &Status| {
            matches!(status.code(), Code::FailedPrecondition | Code::InvalidArgument)
                || pb::Error::of(status).is_some_and(|error| promises_no_effect(error.reason()))
        };
        for &(name, value) in changes {
            let known = self.known.entry(name).or_default();
            match &result {
                Ok(_) => known.confirmed = Some(value),
                Err(error) if error.downcast_ref().is_some_and(is_refusal) => {}
                Err(_) => drop(known.unsure.insert(value)),
            }
        }
        result.map(drop)
    }

    /// Checks the limits at any replica. Returns their use, by their names.
    async fn list(&self) -> Result<BTreeMap<String, u64>> {
        let mut admin = self.client.admin(&client_address(self.settings.draw_replica())).await?;
        let listed = within_time(async { Ok(admin.list_limits(pb::ListLimitsRequest {}).await?) }).await?;
        let mut uses = BTreeMap::new();
        for pb::LimitUse { name, value, used } in listed.into_inner().limits {
            if let Some(known) = self.known.get(name.as_str())
                && known.confirmed.is_some_and(|confirmed| confirmed != value)
                && !known.unsure.contains(&value)
            {
                fail(&format!("the limit {name} is {value}, and the operator knows {known:?}"));
            }
            // The other limits of `WIDE` may be exceeded by one answer.
            if matches!(name.as_str(), "memory_pages" | "sessions" | "session_window") && used > Some(value) {
                fail(&format!("the limit {name} is {value}, and {used:?} are in use"));
            }
            uses.extend(used.map(|used| (name, used)));
        }
        Ok(uses)
    }
}
