//! `replicator logout`: ends all logins of a user.

use clap::Args;
use replicator_proto::replicator::v1 as pb;
use serde_json::json;

use super::{ClusterArgs, Failure};

#[derive(Debug, Args)]
#[command(after_help = "\
Ends the logins that began with an OpenID Connect provider. The user can log in again, unless the provider refuses it. Tokens \
that the provider has given to programs stay valid until they expire.")]
pub struct LogoutArgs {
    /// The user as the application sees it, such as openid:https://id.example#7
    #[arg(value_name = "USER")]
    user: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(LogoutArgs { user, cluster }: LogoutArgs) -> Result<(), Failure> {
    let request = pb::EndLoginsRequest { user: user.clone() };
    let ended = cluster.call_any_replica(async |mut admin| admin.end_logins(request.clone()).await).await?.ended;
    cluster.print(json!({ "user": user, "ended": ended }), || match ended {
        0 => format!("{user} wasn't logged in"),
        1 => format!("{user} is logged out of 1 browser"),
        _ => format!("{user} is logged out of {ended} browsers"),
    })
}
