//! Tests clusters with mutual TLS.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use replicator_proto::replicator::v1::{self as pb, admin_service_client::AdminServiceClient};
use replicator_tests::{Cluster, CommandOutput, MODES, Scenario, chat, module, replicator, run, scenario, wait_until};
use replicator_tls::Tls;
use tonic::{
    Code, Request,
    metadata::{Ascii, MetadataValue},
};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

/// A counter cluster with certificates.
async fn certified(s: &Scenario, mode: &str) -> Result<Cluster> {
    let mut cluster = s.blank_by(mode, "").await?;
    cluster.certify()?;
    cluster.start_all().await?;
    cluster.init(&module("counter"), &[]).await?;
    Ok(cluster)
}

/// Runs `replicator certificates` with the authority in this folder.
async fn certificates(cluster: &Cluster, dir: &str, args: &[&str]) -> Result<CommandOutput> {
    let dir = cluster.dir().join(dir).display().to_string();
    run(&replicator(), [&["certificates"], args, &["--dir", &dir]].concat(), &[]).await
}

/// Runs `replicator` with this certificate.
async fn as_holder_of(cluster: &Cluster, certificate: Option<&str>, args: &[&str]) -> Result<CommandOutput> {
    let path = certificate.map(|file| cluster.dir().join(file).display().to_string());
    let mut environment = vec![("REPLICATOR_ENDPOINTS", cluster[0].client_address.as_str())];
    environment.extend(path.as_deref().map(|path| ("REPLICATOR_TLS", path)));
    run(&replicator(), args, &environment).await
}

#[test]
fn certificate_role_limits_the_callable_methods() {
    scenario(async |s| {
        let cluster = certified(s, "majority").await?;
        certificates(&cluster, "certificates", &["client", "ann"]).await?.exits(0)?;
        certificates(&cluster, "others", &["operator", "eve"]).await?.exits(0)?;
        let call = ["call", "add x 1"];
        let ann = Some("certificates/ann.pem");
        as_holder_of(&cluster, ann, &call).await?.exits(0)?;
        as_holder_of(&cluster, ann, &["status"]).await?.exits(0)?;
        let operators = as_holder_of(&cluster, ann, &["module", "list"]).await?;
        operators.exits(1)?.complains_of(&["client \"ann\"", "ListModules", "for operators"])?;
        as_holder_of(&cluster, None, &call).await?.exits(1)?.complains_of(&["speaks TLS", "--tls"])?;
        // Eve's certificate is from another cluster, so her client refuses the node.
        as_holder_of(&cluster, Some("others/eve.pem"), &call)
            .await?
            .exits(1)?
            .complains_of(&["for the cluster \"demo\", and not for \"replicator\""])?;

        std::fs::copy(cluster.dir().join("certificates/ann.pem"), cluster.dir().join("others/ann.pem"))?;
        certificates(&cluster, "certificates", &["revoke", "authority"])
            .await?
            .exits(1)?
            .complains_of(&["is the authority's own"])?;
        certificates(&cluster, "certificates", &["revoke", "ann"]).await?.exits(0)?;
        wait_until("the nodes have read that she was revoked", async || {
            let refused = as_holder_of(&cluster, Some("others/ann.pem"), &call).await?;
            refused.exits(1)?.complains_of(&["client \"ann\" was revoked"])
        })
        .await?;
        // The kubelet has no certificate and doesn't use TLS, so health checks must work without it.
        let mut health = HealthClient::new(cluster.channel(0).await?);
        health.check(HealthCheckRequest::default()).await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn token_has_the_rights_of_its_certificate() {
    scenario(async |s| {
        let cluster = certified(s, "majority").await?;
        for command in [&["client", "ann"][..], &["token", "ann"]] {
            certificates(&cluster, "certificates", command).await?.exits(0)?;
        }
        // A program with a token needs only the authority's certificate besides it.
        let dir = cluster.dir().join("certificates");
        let tls = Arc::new(Tls::read(&dir.join("authority.pem"))?);
        let token = format!("Bearer {}", std::fs::read_to_string(dir.join("ann.token"))?);
        let bearer = token.parse::<MetadataValue<Ascii>>()?;
        let channel = tls.channel(format!("http://{}", cluster[0].client_address).parse()?).await?;
        let mut admin = AdminServiceClient::with_interceptor(channel.clone(), |mut request: Request<()>| {
            request.metadata_mut().insert("authorization", bearer.clone());
            Ok(request)
        });
        admin.status(pb::StatusRequest::default()).await?;
        let refused = admin.list_connections(pb::ListConnectionsRequest {}).await.expect_err("she is no operator");
        ensure!(
            refused.code() == Code::PermissionDenied && refused.message().contains("client \"ann\""),
            "{refused:?}"
        );
        let without = AdminServiceClient::new(channel).status(pb::StatusRequest::default()).await;
        ensure!(without.is_err_and(|refused| refused.code() == Code::Unauthenticated), "nobody was asked for anything");

        let listed = as_holder_of(&cluster, Some("certificates/operator.pem"), &["status", "--connections"]).await?;
        let listed = listed.exits(0)?.stdout;
        let is_ann = |line: &str| line.starts_with("n1") && line.contains("ann") && line.contains("client");
        ensure!(listed.lines().any(is_ann), "she is connected, and isn't listed: {listed}");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn chat_login_remembers_its_certificate() {
    scenario(async |s| {
        let mut cluster = s.prepare(1).await?;
        cluster.certify()?;
        cluster.start_all().await?;
        cluster.init(&module("chat"), &[]).await?;
        certificates(&cluster, "certificates", &["client", "ann"]).await?.exits(0)?;
        let certificate = cluster.dir().join("certificates/ann.pem").display().to_string();
        let state = s.dir().join("logins").display().to_string();
        let kept = [("CHAT_STATE_DIR", state.as_str()), ("CHAT_PASSWORD", "a password of ann's")];
        let given = [("CHAT_ENDPOINTS", cluster[0].client_address.as_str()), ("CHAT_TLS", &certificate)];
        for command in ["register", "login"] {
            run(&chat(), [command, "ann"], &[&kept[..], &given].concat()).await?.exits(0)?;
        }
        let whoami = run(&chat(), ["whoami"], &kept).await?.exits(0)?;
        ensure!(whoami.stdout.contains("ann"), "{whoami:?}");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn nodes_accept_only_nodes_of_their_cluster() {
    scenario(async |s| {
        for mode in MODES {
            let mut cluster = certified(s, mode).await?;
            cluster.client()?.open_session(None).await?.execute("add x 1").await?;
            // A node with another node's certificate doesn't start.
            let (name, own) = (cluster[2].name.clone(), cluster[2].tls.clone().context("it has one")?);
            cluster[2].shut_down().await?;
            let since = cluster[2].log_bytes();
            std::fs::copy(own.with_file_name("n1.pem"), &own)?;
            cluster[2].start(&[])?;
            cluster[2].wait_for_exit_code(2, since, &["the certificate is of node \"n1\"", &name]).await?;
            // The other nodes refuse a certificate of another authority, until an operator replaces it while the node
            // runs.
            certificates(&cluster, "others", &["node", &name, "--cluster", "demo"]).await?.exits(0)?;
            let other = std::fs::read_to_string(cluster.dir().join("others").join(format!("{name}.pem")))?;
            std::fs::write(&own, other + &std::fs::read_to_string(own.with_file_name("authority.pem"))?)?;
            cluster[2].start(&[])?;
            wait_until("the node is refused", async || {
                ensure!(cluster[0].log_since(0)?.contains("is of another authority"), "{mode}: node 2 was let in");
                Ok(())
            })
            .await?;
            std::fs::remove_file(&own)?;
            certificates(&cluster, "certificates", &["node", &name]).await?.exits(0)?;
            cluster.wait_serves(2).await?;
            // A node without a certificate can't reach the others.
            cluster[1].shut_down().await?;
            let config = std::fs::read_to_string(&cluster[1].config)?;
            let (open, _) = config.split_once("[tls]").context("there is no [tls]")?;
            std::fs::write(&cluster[1].config, open)?;
            cluster[1].start(&[])?;
            let refused = format!("{mode}: node 1 was let in");
            wait_until("a node says who was refused", async || {
                let told = cluster[0].log_since(0)? + &cluster[2].log_since(0)?;
                ensure!(told.contains("refused: this node speaks TLS"), "{refused}");
                Ok(())
            })
            .await?;
            cluster[1].kill()?;
            std::fs::write(&cluster[1].config, config)?;
            cluster.restart(1).await?;
            cluster.expect_counter("x", 1).await?;
            cluster.verify().await?;
        }
        Ok(())
    });
}
