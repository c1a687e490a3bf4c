//! `replicator logout`: ends all logins of a user.

use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use replicator_offline::ACCOUNT_QUERY;
use replicator_proto::replicator::v1 as pb;
use serde_json::{Value, json};

use super::{ClusterArgs, Failure};

/// The reserved user whose calls can end the logins of a service's own accounts.
const OPERATOR: &str = "operator:accounts";

#[derive(Debug, Args)]
#[command(after_help = "\
Ends the logins to one of the service's accounts, or with an OpenID Connect provider. The user can log in again. Tokens that the \
provider has given to programs stay valid until they expire.")]
pub struct LogoutArgs {
    /// The user as the application sees it, such as account:#17 or openid:https://id.example#7. Or `account:` and an account's name
    #[arg(value_name = "USER")]
    user: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(LogoutArgs { user, cluster }: LogoutArgs) -> Result<(), Failure> {
    let ended = if user.starts_with("account:") {
        end_account_logins(&cluster, &user).await?
    } else {
        let request = pb::EndLoginsRequest { user: user.clone() };
        cluster.call_any_replica(async |mut admin| admin.end_logins(request.clone()).await).await?.ended.into()
    };
    cluster.print(json!({ "user": user, "ended": ended }), || match ended {
        0 => format!("{user} wasn't logged in"),
        1 => format!("{user} is logged out of 1 browser"),
        _ => format!("{user} is logged out of {ended} browsers"),
    })
}

/// Asks the module, which stores the logins of its accounts, to end those of `user`. Returns their number.
async fn end_account_logins(cluster: &ClusterArgs, user: &str) -> Result<u64, Failure> {
    // Another module could mistake the request for one of its own, so send a query first.
    let query = pb::QueryAsRequest { user: OPERATOR.to_owned(), request: Bytes::from_static(ACCOUNT_QUERY) };
    let answer = cluster.call_any_replica(async |mut admin| admin.query_as(query.clone()).await).await?.response;
    if !answer.starts_with(br#"{"ok""#) {
        return Err(anyhow!("the module has none of the accounts that docs/guide/users.md describes").into());
    }
    let request = json!({ "$account": { "end_logins": { "user": user } } }).to_string().into();
    let request = pb::ExecuteAsRequest { user: OPERATOR.to_owned(), request };
    let answer = cluster.call_any_replica(async |mut admin| admin.execute_as(request.clone()).await).await?.response;
    let answer: Value = serde_json::from_slice(&answer).unwrap_or_default();
    let too_old = "the module's SDK is too old to end logins; rebuild the module, and activate it";
    answer["ok"].as_u64().ok_or_else(|| anyhow!("{}", answer["error"].as_str().unwrap_or(too_old)).into())
}
