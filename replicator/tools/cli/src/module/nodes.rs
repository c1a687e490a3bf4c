//! Sends an operator's calls about modules to any replica, and to the next one if it can't answer.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use replicator_client::Client;
pub use replicator_machine::description::word;
use replicator_proto::replicator::v1::{self as pb, admin_service_client::AdminServiceClient};
use replicator_types::ModuleHash;
use tonic::{Code, Request, Status, transport::Channel};

use super::super::{
    output::{self, Format},
    status::{NodeSurvey, Surveyor, answers, find_nodes, warn_if_old},
};

/// The time-out of a call that lists modules, which needs a few round trips and no flush.
const CALL_MAX: Duration = Duration::from_secs(15);
/// The least time for such a call, even if a slow upload has used up the command's time.
const CALL_MIN: Duration = Duration::from_secs(5);
/// Pause between two rounds of attempts.
const RETRY: Duration = Duration::from_millis(200);
/// For this long after its answer, a replica gets the next call without a new survey. It ends no wait.
const REUSE_MAX: Duration = Duration::from_secs(1);
/// How many hexadecimal digits of a module's hash an operator must give at least.
const DIGITS_MIN: usize = 6;

/// The gRPC client for one node's admin service.
pub type Admin = AdminServiceClient<Channel>;

/// Sends calls about modules to one replica after the other, until one of them answers.
pub struct Nodes {
    pub(super) client: Client,
    /// When [`Self::call`] stops retrying.
    deadline: Instant,
    last_answer: Mutex<Option<LastAnswer>>,
}

/// The replica that answered the last call. A survey and a new connection would take five round trips or more.
struct LastAnswer {
    endpoint: String,
    /// The call's connection. None after an upload, whose connection is slow to notice a frozen node.
    admin: Option<Admin>,
    at: Instant,
}

impl Nodes {
    pub fn new(client: Client, within: Duration) -> Self {
        Self { client, deadline: Instant::now() + within, last_answer: Mutex::default() }
    }

    /// Returns a successor whose timeout begins now, and which takes over the connection.
    pub(super) fn renew(&self, within: Duration) -> Self {
        Self { last_answer: Mutex::new(self.replace_last_answer(None)), ..Self::new(self.client.clone(), within) }
    }

    fn replace_last_answer(&self, new: Option<LastAnswer>) -> Option<LastAnswer> {
        std::mem::replace(&mut *self.last_answer.lock().unwrap_or_else(PoisonError::into_inner), new)
    }

    pub async fn survey(&self) -> Vec<NodeSurvey> {
        Surveyor::default().survey(&self.client, &self.client.endpoints()).await
    }

    /// Returns the addresses of the replicas that answer, in the order in which to try them.
    async fn replicas(&self) -> Vec<String> {
        let nodes = find_nodes(&self.client, None).await;
        answers(&nodes).filter(|(_, status)| !status.witness).map(|(endpoint, _)| endpoint.to_owned()).collect()
    }

    /// Says so if the replica that has answered the last call may have an old state.
    pub(super) async fn warn_if_old(&self, format: Format) {
        let Some(LastAnswer { endpoint, .. }) = self.replace_last_answer(None) else { return };
        if let Ok(status) = self.client.status(&endpoint, false).await {
            warn_if_old(&status, format);
        }
    }

    /// Calls one replica after the other, until one gives a definite answer.
    pub async fn call<T>(&self, call: impl AsyncFn(Admin) -> Result<T, Status>) -> anyhow::Result<T> {
        self.call_over(false, call).await
    }

    /// Like [`Self::call`], for a call that sends a module.
    pub(super) async fn upload<T>(&self, call: impl AsyncFn(Admin) -> Result<T, Status>) -> anyhow::Result<T> {
        self.call_over(true, call).await
    }

    async fn call_over<T>(&self, is_upload: bool, call: impl AsyncFn(Admin) -> Result<T, Status>) -> anyhow::Result<T> {
        let mut last = None;
        loop {
            let (endpoints, mut open) = match self.replace_last_answer(None) {
                Some(LastAnswer { endpoint, admin, at }) if at.elapsed() < REUSE_MAX => (vec![endpoint], admin),
                _ => (self.replicas().await, None),
            };
            for endpoint in endpoints {
                let admin = match (is_upload, open.take()) {
                    (true, _) => self.client.admin_for_uploads(&endpoint).await,
                    (false, Some(admin)) => Ok(admin),
                    (false, None) => self.client.admin(&endpoint).await,
                };
                let reusable = if is_upload { None } else { admin.as_ref().ok().cloned() };
                let answered = match admin {
                    Ok(admin) => call(admin).await,
                    Err(error) => Err(Status::unavailable(error.to_string())),
                };
                match answered {
                    Ok(answer) => {
                        self.replace_last_answer(Some(LastAnswer { endpoint, admin: reusable, at: Instant::now() }));
                        return Ok(answer);
                    }
                    Err(status) if !is_transient(&status) => return Err(status.into()),
                    // The client library has given up waiting, and its message doesn't say what to do. An error from a
                    // node would have details.
                    Err(status)
                        if status.details().is_empty()
                            && matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded) =>
                    {
                        let why = format!("{endpoint} did not answer in time, but may still do it; repeat the command");
                        last = Some(anyhow!(why));
                    }
                    Err(status) => last = Some(anyhow::Error::new(status).context(endpoint)),
                }
                if Instant::now() >= self.deadline {
                    break;
                }
            }
            if Instant::now() + RETRY >= self.deadline {
                let nobody = || anyhow!("no replica answers; is the cluster running, and are these client addresses?");
                return Err(last.unwrap_or_else(nobody));
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Creates a request with a deadline of `max`, or earlier if the overall deadline comes first.
    pub fn within<T>(&self, max: Duration, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let left = self.deadline.saturating_duration_since(Instant::now());
        request.set_timeout(left.clamp(Duration::from_secs(1), max));
        request
    }

    /// Lists the modules of all replicas.
    pub async fn list(&self) -> anyhow::Result<Vec<pb::Module>> {
        let ask = async |mut admin: Admin| {
            let mut request = Request::new(pb::ListModulesRequest {});
            request.set_timeout(self.deadline.saturating_duration_since(Instant::now()).clamp(CALL_MIN, CALL_MAX));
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
                bail!("no replica that answers has a module {digits}…; `replicator module list` shows those there are")
            }
            (Some(_), Some(_)) => bail!("several modules begin with {digits}; give more of the digits"),
        }
    }
}

/// Whether to repeat a call after this error, possibly at another replica. This includes errors that leave the outcome
/// unknown, because a repeated activation takes effect only once.
pub(super) fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown)
}

/// Parses a complete hash of 32 bytes.
pub fn whole_hash(digits: &str) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(&digits.parse::<ModuleHash>().ok()?.0))
}

/// Returns the first twelve digits of a hash, for people.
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
