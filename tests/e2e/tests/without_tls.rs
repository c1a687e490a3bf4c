//! Tests nodes without certificates: the addresses on which they listen, and the secret of their operators.

use std::fs;

use anyhow::ensure;
use replicator_tests::{module, replicator, run, scenario};

#[test]
fn commands_without_the_secret_use_only_the_application_and_name_the_cause() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("counter")).await?;
        let (home, endpoint) = (s.dir().display().to_string(), cluster[0].client_address.as_str());
        let as_other_user = async |command: &str| {
            run(&replicator(), command.split(' '), &[("REPLICATOR_ENDPOINTS", endpoint), ("HOME", &home)]).await
        };
        let save = format!("snapshot save {home}/saved");
        for cause in ["has no secret", "isn't this node's"] {
            for command in ["status", "limits", "module list", "member list", "log requests", "upgrade", &save] {
                as_other_user(command).await?.exits(1)?.complains_of(&[cause])?;
            }
            as_other_user("query list").await?.exits(0)?;
            s.file(".replicator-secret", "a".repeat(32))?;
        }
        let mistyped = [("REPLICATOR_ENDPOINTS", endpoint), ("REPLICATOR_SECRET_FILE", "mistyped")];
        run(&replicator(), ["limits"], &mistyped).await?.exits(1)?.complains_of(&["mistyped: No such file"])?;
        cluster.replicator(&["limits"]).await?.exits(0)?;
        Ok(())
    });
}

#[test]
fn node_rejects_other_addresses_than_loopback_before_it_touches_its_folder() {
    scenario(async |s| {
        let cluster = s.prepare(1).await?;
        let config = cluster[0].config.display().to_string();
        let data_dir = s.dir().join("untouched").display().to_string();
        for (flag, setting) in [
            ("--client-address=192.0.2.1:7101", "client_address = 192.0.2.1:7101"),
            ("--peer-address=192.0.2.1:7201", "peer_address = 192.0.2.1:7201"),
            ("--client-listen-address=0.0.0.0:7101", "client_listen_address = 0.0.0.0:7101"),
            ("--peer-listen-address=[::]:7201", "peer_listen_address = [::]:7201"),
        ] {
            let started = run(&replicator(), ["node", "--config", &config, "--data-dir", &data_dir, flag], &[]).await?;
            started.exits(2)?.complains_of(&[setting, "[tls]", "private_network = true"])?;
            ensure!(!fs::exists(&data_dir)?, "{flag}: the node has made its folder");
        }
        Ok(())
    });
}
