//! The clients of the claim `copies`: a writer that checks the real cluster, and probes that call a stale copy.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use replicator_client::{Client, proto as pb};
use tokio::time::{sleep, timeout};

use super::{
    clients,
    host::{Settings, client_address},
    operator::Result,
    timing::{STEP_MAX, add, get, open},
};
use crate::{
    events::{count, fail, random_ms},
    node::name,
};

const CALL_MAX: Duration = Duration::from_secs(1);
/// The pause after a failed call. It is shorter than a heartbeat, so a copy can't serve unnoticed.
const RETRY: Duration = Duration::from_millis(20);

/// Increments a counter at random replicas of the real cluster, and reads it back. Each write is retried in its session
/// until it is acknowledged, so the counter must always equal the sequence number.
#[derive(Default)]
pub(super) struct Writer {
    /// One bit for each host at which a real node may run.
    real_hosts: AtomicUsize,
    /// The log index of the last acknowledged write.
    log_index: AtomicU64,
}

impl Writer {
    pub(super) fn start(settings: Settings) -> Arc<Self> {
        let writer = Arc::new(Self::default());
        writer.set_real(0, true);
        let shared = writer.clone();
        clients::spawn(async move || shared.run(&clients::connect(settings), settings).await);
        writer
    }

    /// Sets whether the writer calls `host`.
    pub(super) fn set_real(&self, host: usize, is_real: bool) {
        let others = self.real_hosts.load(Relaxed) & !(1 << host);
        self.real_hosts.store(others | usize::from(is_real) << host, Relaxed);
    }

    pub(super) fn log_index(&self) -> u64 {
        self.log_index.load(Relaxed)
    }

    async fn run(&self, client: &Client, settings: Settings) {
        let connect = async |host| client.node(&client_address(host)).await;
        let (_, session) =
            self.retry(settings, async |host| open(&mut connect(host).await?, 10 * STEP_MAX).await).await;
        for sequence in 1.. {
            let request = pb::ExecuteRequest { acked_below: sequence, ..add(&session, sequence) };
            let write = async |host| Ok(connect(host).await?.execute(request.clone()).await?.into_inner());
            let (host, written) = self.retry(settings, write).await;
            assert_eq!(written.response, sequence.to_string(), "the counter after a write at {}", name(host));
            self.log_index.store(written.log_index, Relaxed);
            count("answers", 2);
            sleep(random_ms(1..=600)).await;
            let read = async |host| Ok(connect(host).await?.query(get(pb::Consistency::Linearizable)).await?);
            let (host, read) = self.retry(settings, read).await;
            assert_eq!(read.into_inner().response, sequence.to_string(), "the counter in a read at {}", name(host));
        }
    }

    /// Repeats `call` at random real replicas until it succeeds. Returns the host that has responded, and the response.
    async fn retry<T>(&self, settings: Settings, call: impl AsyncFn(usize) -> Result<T>) -> (usize, T) {
        let is_real = |host: usize| self.real_hosts.load(Relaxed) & 1 << host != 0;
        loop {
            let host = settings.draw_replica();
            if is_real(host)
                && let Ok(Ok(response)) = timeout(CALL_MAX, call(host)).await
                && is_real(host)
            {
                return (host, response);
            }
            sleep(RETRY).await;
        }
    }
}

/// Ends the clients of a copy when it is dropped.
pub(super) struct Probes(Arc<AtomicBool>);

impl Drop for Probes {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

impl Probes {
    /// Keeps sending writes and both kinds of reads to the copy at `host`. Any response fails the run.
    pub(super) fn expect_no_service(settings: Settings, host: usize) -> Self {
        Self::start(settings, async move |client| {
            let node = client.node(&client_address(host)).await?;
            let read = async |consistency: pb::Consistency| {
                if node.clone().query(get(consistency)).await.is_ok() {
                    fail(&format!("the stale copy at {} has served a read ({consistency:?})", name(host)));
                }
            };
            let write = async {
                if open(&mut node.clone(), STEP_MAX).await.is_ok() {
                    fail(&format!("the stale copy at {} has acknowledged a write", name(host)));
                }
            };
            tokio::join!(read(pb::Consistency::Local), read(pb::Consistency::Linearizable), write);
            Ok(())
        })
    }

    /// Writes to the copy at `host`, which nobody else reaches, until its log is longer than `log_index`.
    pub(super) fn lengthen_log(settings: Settings, host: usize, log_index: u64) -> Self {
        Self::start(settings, async move |client| {
            let node = &mut client.node(&client_address(host)).await?;
            let session = open(node, STEP_MAX).await?;
            for sequence in 1.. {
                if node.execute(add(&session, sequence)).await?.into_inner().log_index > log_index {
                    break;
                }
            }
            count("longer_logs", 1);
            sleep(STEP_MAX).await;
            Ok(())
        })
    }

    /// Repeats `probe` until the result is dropped.
    fn start(settings: Settings, probe: impl AsyncFn(&Client) -> Result<()> + Send + 'static) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let shared = is_over.clone();
        clients::spawn(async move || {
            let client = clients::connect(settings);
            let repeat = async {
                loop {
                    let _ = probe(&client).await; // A copy that doesn't run refuses the connection.
                    sleep(RETRY).await;
                }
            };
            let end = async {
                while !shared.load(Relaxed) {
                    sleep(RETRY).await;
                }
            };
            tokio::select! {
                biased;
                () = end => {}
                () = repeat => {}
            }
        });
        Self(is_over)
    }
}
