//! Sends admin RPCs about modules to any replica, and fails over to the next replica after transient errors.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use replicator_client::{CallChannel, Client};
pub use replicator_machine::description::word;
use replicator_proto::replicator::v1::{self as pb, admin_service_client::AdminServiceClient};
use replicator_types::ModuleHash;
use tonic::{Code, Request, Status};

use super::super::{
    failure::{LostResponse, after_lost_response, is_outcome_unknown},
    output::{self, Format},
    status::{NodeSurvey, Surveyor, answers, describe_swap, find_nodes, warn_if_old},
};

/// Maximum timeout of the RPC that lists modules, which needs a few round trips and no fsync.
const LIST_TIMEOUT_MAX: Duration = Duration::from_secs(15);
/// Minimum timeout of the RPC that lists modules, even if a slow upload has used up the command's deadline.
const LIST_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// Backoff after all replicas have been tried.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// How long after a successful RPC the same replica is reused, without querying all nodes' status again.
const REUSE_MAX: Duration = Duration::from_secs(1);
/// How many hexadecimal digits of a module's hash an operator must give at least.
const DIGITS_MIN: usize = 6;

/// The gRPC client for one node's admin service.
pub type Admin = AdminServiceClient<CallChannel>;

/// An admin client that tries each replica in turn until an RPC succeeds or a deadline passes.
pub struct Nodes {
    pub(super) client: Client,
    /// When [`Self::call`] stops retrying.
    deadline: Mutex<Instant>,
    /// The initial time until `deadline`.
    timeout: Duration,
    /// Set if a replica's swap postpones `deadline`. Holds the format of the remark that says so.
    waits_for_swaps: Option<Format>,
    /// True once an RPC has failed with a transient error. That RPC may still have taken effect.
    has_retried: AtomicBool,
    /// True if an RPC has had an unknown outcome since [`Self::change`] was called.
    has_lost_response: AtomicBool,
    last_replica: Mutex<Option<LastReplica>>,
}

/// The replica that handled the last RPC. Reusing it saves a status query and a handshake: five round trips or more.
struct LastReplica {
    endpoint: String,
    /// The open connection. None after an upload, whose connection detects a frozen node only slowly.
    admin: Option<Admin>,
    at: Instant,
}

impl Nodes {
    pub fn new(client: Client, within: Duration) -> Self {
        let deadline = Mutex::new(Instant::now() + within);
        Self {
            client,
            deadline,
            timeout: within,
            waits_for_swaps: None,
            has_retried: AtomicBool::new(false),
            has_lost_response: AtomicBool::new(false),
            last_replica: Mutex::default(),
        }
    }

    /// Makes calls wait as long as their replica is executing or rehearsing a swap. The timeout then starts anew.
    pub(crate) fn waiting_for_swaps(self, format: Format) -> Self {
        Self { waits_for_swaps: Some(format), ..self }
    }

    /// Returns a client with a new deadline, `within` from now, and moves the cached connection to it.
    pub(super) fn renew(&self, within: Duration) -> Self {
        let last_replica = Mutex::new(self.replace_last_replica(None));
        Self { last_replica, waits_for_swaps: self.waits_for_swaps, ..Self::new(self.client.clone(), within) }
    }

    /// Whether an RPC of this client was repeated, so that its response may describe the effect of an earlier attempt.
    pub(super) fn has_retried(&self) -> bool {
        self.has_retried.load(Relaxed)
    }

    fn time_left(&self) -> Duration {
        self.deadline.lock().unwrap_or_else(PoisonError::into_inner).saturating_duration_since(Instant::now())
    }

    fn replace_last_replica(&self, new: Option<LastReplica>) -> Option<LastReplica> {
        std::mem::replace(&mut *self.last_replica.lock().unwrap_or_else(PoisonError::into_inner), new)
    }

    pub async fn survey(&self) -> Vec<NodeSurvey> {
        Surveyor::default().survey(&self.client, &self.client.endpoints()).await
    }

    /// Returns the addresses of the replicas that answer, in the order in which to try them.
    async fn replicas(&self) -> replicator_client::Result<Vec<String>> {
        let nodes = find_nodes(&self.client, None).await?;
        Ok(answers(&nodes).filter(|(_, status)| !status.witness).map(|(endpoint, _)| endpoint.to_owned()).collect())
    }

    /// Warns if the replica that handled the last RPC may have stale state.
    pub(super) async fn warn_if_old(&self, format: Format) {
        let Some(LastReplica { endpoint, .. }) = self.replace_last_replica(None) else { return };
        if let Ok(status) = self.client.status(&endpoint, false).await {
            warn_if_old(&status, format);
        }
    }

    /// Tries `call` on each replica in turn until it succeeds, fails permanently, or the deadline passes.
    pub async fn call<T>(&self, call: impl AsyncFn(Admin) -> Result<T, Status>) -> anyhow::Result<T> {
        self.call_over(false, call).await
    }

    /// Like [`Self::call`], for an idempotent change. After a lost response, the outcome stays unknown until a replica
    /// confirms or permanently rejects the change.
    pub(crate) async fn change<T>(&self, call: impl AsyncFn(Admin) -> Result<T, Status>) -> anyhow::Result<T> {
        self.has_lost_response.store(false, Relaxed);
        self.call(call).await.map_err(|error| {
            let is_undecided = !error.is::<LostResponse>() && error.downcast_ref().is_none_or(is_transient);
            if is_undecided && self.has_lost_response.load(Relaxed) { after_lost_response(error) } else { error }
        })
    }

    /// Like [`Self::call`], for a call that sends a module.
    pub(super) async fn upload<T>(&self, call: impl AsyncFn(Admin) -> Result<T, Status>) -> anyhow::Result<T> {
        self.call_over(true, call).await
    }

    async fn call_over<T>(&self, is_upload: bool, call: impl AsyncFn(Admin) -> Result<T, Status>) -> anyhow::Result<T> {
        let mut last = None;
        loop {
            let (endpoints, mut open) = match self.replace_last_replica(None) {
                Some(LastReplica { endpoint, admin, at }) if at.elapsed() < REUSE_MAX => (vec![endpoint], admin),
                _ => (self.replicas().await?, None),
            };
            for endpoint in endpoints {
                let admin = match (is_upload, open.take()) {
                    (true, _) => self.client.admin_for_uploads(&endpoint).await,
                    (false, Some(admin)) => Ok(admin),
                    (false, None) => self.client.admin(&endpoint).await,
                };
                let reusable = if is_upload { None } else { admin.as_ref().ok().cloned() };
                let answered = match admin {
                    Ok(admin) => self.call_past_swap(&endpoint, admin, &call).await,
                    Err(error) => Err(Status::unavailable(error.to_string())),
                };
                match answered {
                    Ok(answer) => {
                        self.replace_last_replica(Some(LastReplica { endpoint, admin: reusable, at: Instant::now() }));
                        return Ok(answer);
                    }
                    Err(status) if !is_transient(&status) => return Err(status.into()),
                    // A status without details is a client-side timeout, whose message gives no advice.
                    Err(status)
                        if status.details().is_empty()
                            && matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded) =>
                    {
                        let why =
                            format!("{endpoint} did not respond in time, but may still do it; repeat the command");
                        last = Some(LostResponse(why).into());
                    }
                    Err(status) => last = Some(anyhow::Error::new(status).context(endpoint)),
                }
                if self.time_left().is_zero() {
                    break;
                }
            }
            if self.time_left() <= RETRY_BACKOFF {
                let nobody = || anyhow!("no replica responds; is the cluster running, and are these client addresses?");
                return Err(last.unwrap_or_else(nobody));
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Tries `call` on one replica. With `waits_for_swaps`, repeats it while the replica reports a swap. Failing over
    /// wouldn't help: the other replicas swap too, and each would begin a rehearsal of its own.
    async fn call_past_swap<T>(
        &self,
        endpoint: &str,
        admin: Admin,
        call: &impl AsyncFn(Admin) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let mut last_swap = None;
        loop {
            let answered = call(admin.clone()).await;
            self.has_retried.fetch_or(answered.as_ref().is_err_and(is_transient), Relaxed);
            self.has_lost_response.fetch_or(answered.as_ref().is_err_and(is_outcome_unknown), Relaxed);
            // An error without details is a transport failure, so a status request would only time out too.
            let may_be_swapping = answered.as_ref().is_err_and(|it| is_transient(it) && !it.details().is_empty());
            let Some(format) = self.waits_for_swaps.filter(|_| may_be_swapping) else { return answered };
            let swap = self.client.status(endpoint, false).await.ok().as_ref().and_then(describe_swap);
            match (&last_swap, &swap) {
                (None, None) => return answered,
                (None, Some(swap)) => output::print_remark(format, &format!("waiting, as {swap}")),
                // Also retry if the swap has ended, as that may have happened after the error.
                (Some(_), _) => tokio::time::sleep(RETRY_BACKOFF).await,
            }
            last_swap = swap;
            *self.deadline.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now() + self.timeout;
        }
    }

    /// Wraps `message` in a request whose timeout is the time until the overall deadline, clamped to `1 s..=max`.
    pub fn within<T>(&self, max: Duration, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.time_left().clamp(Duration::from_secs(1), max));
        request
    }

    /// Lists the modules of all replicas.
    pub async fn list(&self) -> anyhow::Result<Vec<pb::Module>> {
        let ask = async |mut admin: Admin| {
            let mut request = Request::new(pb::ListModulesRequest {});
            request.set_timeout(self.time_left().clamp(LIST_TIMEOUT_MIN, LIST_TIMEOUT_MAX));
            admin.list_modules(request).await
        };
        Ok(self.call(ask).await?.into_inner().modules)
    }

    /// Returns the active module's hash.
    pub async fn active(&self) -> anyhow::Result<Bytes> {
        let active = self.list().await?.into_iter().find(|module| module.active);
        Ok(active.context("the cluster runs no module yet")?.sha256)
    }

    /// Returns the complete hash of the module whose hash begins with `digits`.
    pub async fn find_hash(&self, digits: &str) -> anyhow::Result<Bytes> {
        if let Some(hash) = whole_hash(digits) {
            return Ok(hash);
        }
        if digits.len() < DIGITS_MIN || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            bail!(
                "{digits:?} is neither a file nor a hash: give at least {DIGITS_MIN} of its hexadecimal digits, as `replicator module list` shows them"
            );
        }
        let modules = self.list().await?;
        let begins = |module: &&pb::Module| output::hex(&module.sha256).starts_with(&digits.to_lowercase());
        let mut found = modules.iter().filter(begins);
        match (found.next(), found.next()) {
            (Some(module), None) => Ok(module.sha256.clone()),
            (None, _) => {
                bail!("no replica that responds has a module {digits}…; `replicator module list` shows those there are")
            }
            (Some(_), Some(_)) => bail!("several modules begin with {digits}; give more of the digits"),
        }
    }
}

/// Whether an RPC can be retried, possibly at another replica. Includes unknown outcomes, because activation is
/// idempotent.
pub(super) fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown)
}

/// Parses a complete hash of 32 bytes.
pub fn whole_hash(digits: &str) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(&digits.parse::<ModuleHash>().ok()?.0))
}

/// Abbreviates a hash to twelve hexadecimal digits.
pub fn short(hash: &[u8]) -> String {
    output::hex(hash).chars().take(12).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complete_hash_has_64_hexadecimal_digits() {
        let digits = "0123456789abcdefABCDEF000000000000000000000000000000000000000001";
        assert_eq!(whole_hash(digits).map(|hash| (hash.len(), hash[31])), Some((32, 1)));
        assert_eq!(whole_hash(&digits[1..]), None);
        assert_eq!(whole_hash(&digits.replace('0', "g")), None);
        assert_eq!(whole_hash(&"é".repeat(32)), None);
    }
}
