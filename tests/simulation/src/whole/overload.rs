//! Times in which each request takes the machines long, and clients send far more than these can execute.

use std::{
    cell::RefCell,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use futures::future::join_all;
use replicator_client::{
    CallChannel, Client, Error, ErrorReason, LogIndex,
    proto::{self as pb, replicator_service_client::ReplicatorServiceClient},
};
use replicator_environment::Faults;
use tokio::time::{Instant, sleep};

use super::{
    clients,
    crowd::{self, RawSession},
    host::{Settings, client_address},
    ledger,
    operator::Result,
    threads,
};
use crate::{
    events::{count, fail, random_ms, tell},
    system::{now_ns, ns},
};

/// How long each request takes during an overload.
const COST: Duration = Duration::from_millis(25);
/// How long the machines are slow.
const DURATION: Duration = Duration::from_secs(4);
/// How many sessions send a single write, and how many writes an import sends in one session.
const SINGLE_WRITES: usize = 60;
const IMPORTED_WRITES: usize = 30;
/// How many sessions call again and again in [`check_service`], and their pause after a refusal. This is about ten
/// times the machine's capacity.
const FLOODING_SESSIONS: usize = 120;
const FLOOD_PAUSE: Duration = Duration::from_millis(200);

/// Until when the machines are slow.
static SLOW_UNTIL_NS: AtomicU64 = AtomicU64::new(0);

/// Lets each request take [`COST`] for a while.
pub(super) fn slow_down_for(time: Duration) {
    SLOW_UNTIL_NS.store(now_ns() + ns(time), Relaxed);
}

/// Lets virtual time pass for each request during an overload.
pub(super) struct SlowModule;

impl Faults for SlowModule {
    fn replace_request(&self, _: &[u8]) -> Option<Vec<u8>> {
        if now_ns() < SLOW_UNTIL_NS.load(Relaxed) {
            threads::sleep(COST);
        }
        None
    }

    fn replace_response(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn replace_image_digest(&self, _: u128) -> Option<u128> {
        None
    }
}

/// Overloads the replica `at` with single writes, beside an import. The ledger checks that no refused write is executed.
pub(super) async fn flood(client: &Client, at: usize) -> Result<()> {
    let writers = join_all((0..SINGLE_WRITES).map(|_| RawSession::open(client, at))).await;
    tell(format!("each request takes {COST:?} for {DURATION:?}"));
    slow_down_for(DURATION);
    let write = async |writer| {
        sleep(random_ms(0..=300)).await;
        crowd::write(writer, at, 0).await;
    };
    tokio::join!(import(client), join_all(writers.into_iter().flatten().map(write))).0
}

/// Sends writes through a pipeline, and checks that they are executed in order.
async fn import(client: &Client) -> Result<()> {
    let session = client.open_session(None).await?;
    let pipeline = session.pipeline(IMPORTED_WRITES).await?;
    let mut submitted = Vec::new();
    for _ in 0..IMPORTED_WRITES {
        let write = ledger::begin_write(None, 0);
        let Ok(outcome) = pipeline.submit(write.request()).await else { break };
        submitted.push((write, outcome));
    }
    let mut last = LogIndex(0);
    for (write, outcome) in submitted {
        match outcome.await {
            Ok(executed) if executed.log_index <= last => fail(&format!("write {} has overtaken another", write.id)),
            Ok(executed) => {
                last = executed.log_index;
                write.on_reply(&executed.response);
                count("imported_writes", 1);
            }
            Err(Error::ModuleTrapped { message, .. }) => write.on_trap(&message),
            Err(_) => {}
        }
    }
    let _ = pipeline.close().await; // Its errors were those of the writes.
    session.close().await?;
    Ok(())
}

/// What the callers of [`check_service`] have seen.
#[derive(Default)]
struct Observations {
    served: u32,
    /// How long each refusal took.
    refusals: Vec<Duration>,
}

/// Floods the first `hosts` replicas, which run the module `counter`. Checks that the machines' capacity is served, that
/// the rest is refused quickly, that another client is served well, and that the overload ends with its cause.
pub(super) async fn check_service(client: &Client, settings: Settings, hosts: usize) -> Result<()> {
    let quiet_client = clients::connect(settings);
    let quiet = RawSession::open(&quiet_client, 0).await?;
    let flooders = join_all((0..FLOODING_SESSIONS).map(|number| RawSession::open(client, number % hosts))).await;
    let flooders = flooders.into_iter().collect::<Result<Vec<_>>>()?;
    // The flooding sessions of a host share one connection.
    let mut nodes = Vec::new();
    for host in 0..hosts {
        nodes.push(client.node(&client_address(host)).await?);
    }
    let value = async || -> Result<u32> {
        let answer = client.query("get x", replicator_client::Consistency::Linearizable, None).await?;
        Ok(str::from_utf8(&answer.response)?.parse()?)
    };
    quiet.execute(0, 1, "add x 1".to_owned()).await?;
    let (value_before, seen, end) = (value().await?, RefCell::<Observations>::default(), Instant::now() + DURATION);
    SLOW_UNTIL_NS.store(u64::MAX, Relaxed);
    let flooding = flooders.iter().zip(nodes.iter().cycle());
    let flooding = flooding.map(|(session, node)| call_until(session, node.clone(), end, &seen));
    let calling_quietly = async {
        let (mut sequence, mut longest) = (2, Duration::ZERO);
        sleep(Duration::from_secs(1)).await;
        while Instant::now() < end {
            let began = Instant::now();
            quiet.execute(0, sequence, "add x 1".to_owned()).await?;
            (sequence, longest) = (sequence + 1, longest.max(began.elapsed()));
            seen.borrow_mut().served += 1;
            sleep(Duration::from_millis(200)).await;
        }
        let status = quiet_client.status(&client_address(0), false).await?;
        assert!(status.overloaded && status.detail.contains("overloaded"), "{}", status.detail);
        Result::Ok(longest)
    };
    let (flooded, longest) = tokio::join!(join_all(flooding), calling_quietly);
    flooded.into_iter().collect::<Result<()>>()?;
    let (longest, took) = (longest?, DURATION + end.elapsed());
    SLOW_UNTIL_NS.store(0, Relaxed);
    let Observations { served, mut refusals } = seen.take();
    refusals.sort();
    let refusal = refusals.get(refusals.len() * 9 / 10).copied().ok_or("no request was refused")?;
    let refused = refusals.len();
    tell(format!(
        "{served} served in {took:?}; {refused} refused, 90 % within {refusal:?}; quiet calls took {longest:?}"
    ));
    assert_eq!(value().await? - value_before, served, "exactly the answered requests were executed");
    assert!(COST * served >= took * 4 / 5, "{served} requests were served in {took:?}");
    assert!(refusal <= Duration::from_millis(100), "a tenth of the refusals took more than {refusal:?}");
    assert!(longest <= Duration::from_millis(300), "a quiet client has waited for {longest:?}");
    assert!(took <= DURATION + Duration::from_secs(1), "the last answer came after {took:?}");
    sleep(Duration::from_secs(4)).await;
    assert!(!client.status(&client_address(0), false).await?.overloaded, "the overload has ended");
    Ok(())
}

/// Checks that the node closes the session of a call that times out. Such calls share sessions like those over HTTP.
pub(super) async fn check_late_call(client: &Client) -> Result<()> {
    let address = client_address(0);
    let sessions = async || client.status(&address, false).await.map(|status| status.sessions);
    let execute = async |timeout| -> Result<()> {
        let message = pb::ExecuteAsRequest { user: "certificate:test#ann".to_owned(), request: "add y 1".into() };
        let mut request = tonic::Request::new(message);
        request.set_timeout(timeout);
        Ok(client.admin(&address).await?.execute_as(request).await.map(drop)?)
    };
    let before = sessions().await?;
    execute(DURATION).await?;
    assert_eq!(sessions().await?, before + 1, "the session is kept for the next call");
    slow_down_for(Duration::from_secs(1));
    assert!(execute(COST).await.is_err());
    sleep(Duration::from_secs(1)).await;
    assert_eq!(sessions().await?, before, "the session is closed");
    Ok(())
}

/// Sends one request after the other, sooner than the refusals ask for.
async fn call_until(
    session: &RawSession<'_>,
    mut node: ReplicatorServiceClient<CallChannel>,
    end: Instant,
    seen: &RefCell<Observations>,
) -> Result<()> {
    let mut sequence = 1;
    sleep(random_ms(0..=200)).await;
    while Instant::now() < end {
        let began = Instant::now();
        let Err(status) = node.execute(session.message(sequence, "add x 1".to_owned())).await else {
            sequence += 1;
            seen.borrow_mut().served += 1;
            continue;
        };
        let refusal = pb::Error::of(&status);
        if !refusal.is_some_and(|refusal| refusal.reason() == ErrorReason::Overloaded && refusal.retry_after_ms > 0) {
            return Err(status.into());
        }
        seen.borrow_mut().refusals.push(began.elapsed());
        sleep(FLOOD_PAUSE).await;
    }
    Ok(())
}
