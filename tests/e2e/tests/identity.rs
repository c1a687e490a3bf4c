//! Tests disk ids: nodes with wiped, copied, swapped or shared folders are added again, fenced or refused, and nodes
//! with a new address are found.

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use replicator_client::{
    Client, Error, ErrorReason, Session,
    proto::{NodeState, QueryRequest, StatusResponse},
};
use replicator_tests::{
    Cluster, Load, MODES, NodeProcess, Scenario, free_ports, module, reason, replicator, run, scenario, until_reached,
    wait_until,
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};

/// A counter cluster with some executed requests.
async fn used_cluster(s: &Scenario) -> Result<Cluster> {
    let cluster = s.cluster(3, &module("counter")).await?;
    let load = Load::start(&cluster, "before", 8).await?;
    load.advance(100).await?;
    load.settle(&cluster).await?;
    Ok(cluster)
}

async fn use_more(cluster: &Cluster, name: &str) -> Result<()> {
    let load = Load::start(cluster, name, 8).await?;
    load.advance(50).await?;
    load.settle(cluster).await?;
    Ok(())
}

/// Disk ids of the voters, as the primary knows them, and whether there are other members.
async fn voters(cluster: &Cluster) -> Result<(Vec<u64>, bool)> {
    let primary = cluster.wait_primary().await?;
    let members = cluster.status(primary).await?.members;
    let learners = members.iter().any(|member| !member.voter);
    Ok((members.iter().filter(|member| member.voter).map(|member| member.disk_id).collect(), learners))
}

fn new_addresses() -> Result<[String; 2]> {
    let ports = free_ports(2)?;
    Ok([ports[0], ports[1]].map(|port| format!("127.0.0.1:{port}")))
}

/// A node with the same name as `of`, but with other ports and another folder.
fn twin(cluster: &Cluster, of: usize, dir: &Path) -> Result<NodeProcess> {
    fs::create_dir_all(dir)?;
    let twin = NodeProcess::new(&replicator(), dir, &cluster[of].name, new_addresses()?);
    twin.configure(cluster.others(of).into_iter().map(|index| &cluster[index]), "")?;
    Ok(twin)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let copied = Command::new("cp").arg("-a").args([from, to]).status().context("can't start cp")?;
    ensure!(copied.success(), "cp ended with {copied}");
    Ok(())
}

#[test]
#[ignore = "repeats the simulation: make test-all"]
fn wiped_node_joins_with_a_new_disk_that_replaces_the_old_one() {
    scenario(async |s| {
        let mut cluster = used_cluster(s).await?;
        for wiped in [cluster.wait_primary().await?, (cluster.wait_primary().await? + 1) % 3] {
            let old = cluster.status(wiped).await?.disk_id;
            cluster.kill(&[wiped])?;
            fs::remove_dir_all(&cluster[wiped].data_dir)?;
            cluster[wiped].start(&[])?;
            let session = cluster.client()?.open_session(None).await?;
            for _ in 0..50 {
                session.execute("add while-it-joins 1").await?;
            }
            let new = cluster.wait_serves(wiped).await?.disk_id;
            ensure!(new != old, "the wiped node came back as the same disk {old:016x}");
            let told = "tells of its peers' clocks, and that it has caught up";
            let by_the_log = |status: &StatusResponse| {
                status.restart.as_ref().is_some_and(|restart| {
                    let known = restart.peers.iter().any(|peer| peer.log_index > 0);
                    restart.caught_up && known && restart.own_log_index == 0 && restart.whole_state.is_none()
                })
            };
            cluster.wait_status(wiped, told, by_the_log).await?;
            wait_until("the new disk is a voter and the old one is gone", async || {
                let (disks, learners) = voters(&cluster).await?;
                ensure!(disks.len() == 3 && disks.contains(&new) && !disks.contains(&old) && !learners, "{disks:x?}");
                Ok(())
            })
            .await?;
            use_more(&cluster, &format!("with{wiped}")).await?;
            cluster.verify().await?;
        }
        // The new voter counts: the cluster continues without the primary.
        let primary = cluster.wait_primary().await?;
        cluster.kill(&[primary])?;
        cluster.wait_primary_among(&cluster.others(primary)).await?;
        cluster.restart(primary).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn second_node_of_a_name_joins_only_after_the_first_has_stopped() {
    scenario(async |s| {
        let mut cluster = used_cluster(s).await?;
        let primary = cluster.wait_primary().await?;
        let of = cluster.others(primary)[0];
        let (before, _) = voters(&cluster).await?;
        let mut twin = twin(&cluster, of, &s.dir().join("twin"))?;
        twin.start(&[])?;
        let client = cluster.client()?;
        wait_until("the twin is told why it isn't let in", async || {
            let status = client.status(&twin.client_address, false).await?;
            ensure!(status.state() == NodeState::Blank, "{status:?}");
            ensure!(status.detail.contains("has just answered. Give the new node another name"), "{}", status.detail);
            Ok(())
        })
        .await?;
        use_more(&cluster, "meanwhile").await?;
        ensure!(voters(&cluster).await? == (before.clone(), false), "the twin got in");

        cluster.kill(&[of])?;
        let joined = wait_until("the twin takes the place", async || {
            let status = client.status(&twin.client_address, false).await?;
            ensure!(status.state() == NodeState::Follower, "{:?} {}", status.state(), status.detail);
            Ok(status)
        })
        .await?;
        ensure!(!before.contains(&joined.disk_id), "{:016x} was there before", joined.disk_id);
        let since = cluster[of].log_bytes();
        cluster[of].start(&[])?;
        cluster[of].wait_for_exit_code(1, since, &["no longer a member", "--rejoin"]).await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn only_node_is_neither_replaced_nor_set_aside() {
    scenario(async |s| {
        for mode in MODES {
            let mut cluster = s.prepare_with(1, 0, &format!("mode = \"{mode}\"\n")).await?;
            cluster.start_all().await?;
            cluster.init(&module("counter"), &[]).await?;
            cluster.client()?.open_session(None).await?.execute("add x 1").await?;
            let mut twin = twin(&cluster, 0, &s.dir().join(format!("twin-{mode}")))?;
            twin.start(&["--mode", mode, "--join", &cluster[0].peer_address])?;
            let client = cluster.client()?;
            wait_until("the twin is told why it isn't let in", async || {
                let detail = client.status(&twin.client_address, false).await?.detail;
                ensure!(detail.contains("give the new node another name"), "{detail}");
                Ok(())
            })
            .await?;

            cluster[0].shut_down().await?;
            let since = cluster[0].log_bytes();
            cluster[0].start(&["--rejoin"])?;
            wait_until("it keeps the only copy of the data", async || {
                let log = cluster[0].log_since(since)?;
                ensure!(log.contains("isn't set aside yet") && log.contains("without --rejoin"), "{log}");
                Ok(())
            })
            .await?;
            cluster[0].shut_down().await?;
            cluster.restart(0).await?;
            cluster.expect_counter("x", 1).await?;
            ensure!(voters(&cluster).await?.0.len() == 1, "the twin got in");
        }
        Ok(())
    });
}

/// The copy's log becomes longer than the original's, and the copy restarts, before it has contact with the cluster.
#[test]
#[ignore = "a further case: make test-all"]
fn copy_of_the_first_node_stops_although_it_has_run_alone() {
    for mode in ["majority", "chain"] {
        scenario(async |s| {
            let mut cluster = s.prepare_with(1, 0, &format!("mode = \"{mode}\"\n")).await?;
            cluster.start_all().await?;
            cluster.init(&module("counter"), &[]).await?;
            let (folder, old, real) = (cluster[0].data_dir.clone(), s.dir().join("old"), s.dir().join("real"));
            cluster[0].shut_down().await?;
            copy(&folder, &old)?;
            cluster.restart(0).await?;
            for name in ["n2", "n3"] {
                let index = cluster.add_node(name, true)?;
                cluster.restart(index).await?;
            }
            // No client writes here, so that only the growth outdates the copy.
            // At its start, the original tells both peers how long its log is.
            cluster[0].shut_down().await?;
            cluster.restart(0).await?;
            let real_end = cluster.status(0).await?.last_log_index;
            cluster.kill(&[0, 1, 2])?;
            fs::rename(&folder, &real)?;
            fs::rename(&old, &folder)?;
            for _ in 0..4 {
                cluster.restart(0).await?;
                let session = cluster.client_of(0)?.open_session(None).await?;
                while cluster.status(0).await?.last_log_index <= real_end {
                    session.execute("add lost 1").await?;
                }
                cluster.kill(&[0])?;
            }
            cluster.restart(0).await?;
            let since = cluster[0].log_bytes();
            cluster[1].start(&[])?;
            cluster[2].start(&[])?;
            cluster[0].wait_for_exit_code(3, since, &["old copy"]).await?;

            fs::remove_dir_all(&folder)?;
            fs::rename(&real, &folder)?;
            cluster.restart(0).await?;
            use_more(&cluster, "after").await?;
            cluster.verify().await?;
            Ok(())
        });
    }
}

#[test]
#[ignore = "a further case: make test-all"]
fn node_that_reaches_itself_is_no_copy() {
    scenario(async |s| {
        let mut cluster = s.prepare(1).await?;
        let own = cluster[0].peer_address.clone();
        for _ in 0..2 {
            cluster[0].start(&["--join", &own])?;
            cluster.wait_status(0, "has asked itself", |status| status.detail.contains("takes no part")).await?;
            cluster.kill(&[0])?;
        }
        Ok(())
    });
}

#[test]
fn old_copy_of_a_folder_is_refused_until_started_with_rejoin() {
    scenario(async |s| {
        let mut cluster = used_cluster(s).await?;
        let node = (cluster.wait_primary().await? + 1) % 3;
        let folder = cluster[node].data_dir.clone();
        let saved = s.dir().join("saved");
        cluster[node].shut_down().await?;
        copy(&folder, &saved)?;
        cluster.restart(node).await?;
        let disk = cluster.status(node).await?.disk_id;
        use_more(&cluster, "after-the-copy").await?;
        cluster[node].shut_down().await?;
        fs::remove_dir_all(&folder)?;
        copy(&saved, &folder)?;

        let since = cluster[node].log_bytes();
        cluster[node].start(&[])?;
        cluster[node].wait_for_exit_code(3, since, &["old copy", &folder.display().to_string(), "--rejoin"]).await?;
        cluster.client()?.open_session(None).await?.execute("add meanwhile 1").await?;
        cluster.verify_some(2).await?;
        // The node refuses again at the next start.
        let since = cluster[node].log_bytes();
        cluster[node].start(&[])?;
        cluster[node].wait_for_exit_code(3, since, &["old copy"]).await?;

        cluster[node].start(&["--rejoin"])?;
        let status = cluster.wait_serves(node).await?;
        ensure!(status.disk_id != disk, "it rejoined as the same disk");
        let aside = folder.join("set-aside-1");
        ensure!(aside.join("meta").is_file() && aside.join("log").is_dir(), "{} is not whole", aside.display());
        use_more(&cluster, "after-the-rejoin").await?;
        cluster.verify().await?;
        Ok(())
    });
}

/// Waits until the primary knows the current addresses of all members.
async fn wait_recorded(cluster: &Cluster) -> Result<()> {
    wait_until("the cluster has its members' new addresses", async || {
        let members = cluster.status(cluster.wait_primary().await?).await?.members;
        for node in cluster.iter() {
            let member = members.iter().find(|member| member.node_id == node.name).context("no member")?;
            let (known, now) =
                ((&member.client_address, &member.peer_address), (&node.client_address, &node.peer_address));
            ensure!(known == now, "{} is at {now:?}, and known at {known:?}", node.name);
        }
        Ok(())
    })
    .await
}

#[test]
#[ignore = "a further case: make test-all"]
fn moved_nodes_are_found_at_their_new_addresses() {
    scenario(async |s| {
        for mode in MODES {
            let mut cluster = s.cluster_by(mode, "", &module("counter"), &[]).await?;
            use_more(&cluster, "before").await?;
            // A node that lacks entries, and whose new address is in no other configuration. It listens on all
            // interfaces, and is configured with a host name.
            cluster[2].shut_down().await?;
            cluster.client()?.open_session(None).await?.execute("add meanwhile 1").await?;
            let [client_address, peer_address] = new_addresses()?;
            let listening = format!(
                "mode = \"{mode}\"\nprivate_network = true\nclient_listen_address = \"{}\"\npeer_listen_address = \"{}\"\n",
                client_address.replace("127.0.0.1", "0.0.0.0"),
                peer_address.replace("127.0.0.1", "0.0.0.0")
            );
            cluster[2].client_address = client_address;
            cluster[2].peer_address = peer_address.replace("127.0.0.1", "localhost");
            let others = cluster.others(2);
            cluster[2].configure(others.iter().map(|&index| &cluster[index]), &listening)?;
            cluster.restart(2).await?;
            wait_recorded(&cluster).await?;
            cluster.verify().await?;
            // The moved node counts as a voter, so another one may be down.
            cluster[1].shut_down().await?;
            cluster.client()?.open_session(None).await?.execute("add meanwhile 1").await?;

            // All nodes move at the same time, with updated configurations.
            for index in 0..cluster.len() {
                if cluster[index].pid().is_some() {
                    cluster.kill(&[index])?;
                }
                [cluster[index].client_address, cluster[index].peer_address] = new_addresses()?;
            }
            for index in 0..cluster.len() {
                let others = cluster.others(index);
                let settings = format!("mode = \"{mode}\"\n");
                cluster[index].configure(others.iter().map(|&other| &cluster[other]), &settings)?;
            }
            cluster.start_all().await?;
            cluster.wait_all_serve().await?;
            wait_recorded(&cluster).await?;
            cluster.expect_counter("meanwhile", 2).await?;
            use_more(&cluster, "elsewhere").await?;
            cluster.verify().await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn two_processes_cannot_share_a_folder() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("counter")).await?;
        let mut second = twin(&cluster, 0, &s.dir().join("second"))?;
        let config = fs::read_to_string(&second.config)?;
        let folder = cluster[0].data_dir.display().to_string();
        fs::write(&second.config, config.replace(&second.data_dir.display().to_string(), &folder))?;
        second.start(&[])?;
        let pid = cluster[0].pid().context("no pid")?.to_string();
        second.wait_for_exit_code(1, 0, &[&folder, &pid, "can't share a data directory"]).await?;
        cluster.counter_at(0, "x").await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn folder_of_another_node_is_refused() {
    scenario(async |s| {
        let mut cluster = s.cluster(1, &module("counter")).await?;
        cluster[0].shut_down().await?;
        let since = cluster[0].log_bytes();
        cluster[0].start(&["--name", "n9"])?;
        cluster[0].wait_for_exit_code(1, since, &["\"n1\"", "\"n9\"", "belongs to the node"]).await?;
        cluster.restart(0).await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn init_of_an_existing_cluster_is_refused() {
    scenario(async |s| {
        let cluster = used_cluster(s).await?;
        let before = cluster.status(0).await?;
        cluster.try_init(&module("echo"), &[]).await?.exits(1)?.complains_of(&["belongs to cluster", "already"])?;
        // A node of one cluster can't be used to create another one.
        let blank = s.blank(3).await?;
        let three = [&blank[0], &blank[1], &cluster[2]].map(|node| node.client_address.as_str());
        let endpoints = three.join(",");
        let module = module("echo").display().to_string();
        let init = ["init", "--endpoints", &endpoints, "--module", &module];
        let refused = run(&replicator_tests::replicator(), init, &[]).await?;
        refused.exits(1)?.complains_of(&["n3", "belongs to cluster"])?;
        let after = cluster.status(0).await?;
        ensure!((after.cluster_id, after.module_sha256) == (before.cluster_id, before.module_sha256), "it changed");
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn node_with_peers_of_another_cluster_does_not_join_and_says_why() {
    scenario(async |s| {
        let mut ours = s.cluster(3, &module("counter")).await?;
        let theirs = s.cluster(3, &module("counter")).await?;
        ours.kill(&[0, 1, 2])?;
        let before = voters(&theirs).await?;
        // Configures n3 of our cluster with n1 and n2 of the other one as its peers.
        ours[2].configure([&theirs[0], &theirs[1]].into_iter(), "")?;
        ours[2].start(&[])?;
        let status =
            ours.wait_status(2, "hears the refusal", |status| status.detail.contains("belongs to cluster")).await?;
        ensure!(status.state() == NodeState::Checking, "{status:?}");
        let refused = ours.node(2).await?.query(QueryRequest::default()).await.expect_err("it answered a query");
        ensure!(reason(&refused) == Some(ErrorReason::NotReady), "{refused:?}");
        ensure!(voters(&theirs).await? == before, "it got into the other cluster");
        theirs.verify().await?;
        // With its own peers the node serves again.
        ours[2].shut_down().await?;
        ours[2].configure([&ours[0], &ours[1]].into_iter(), "")?;
        ours.start_all().await?;
        ours.wait_all_serve().await?;
        ours.verify().await?;
        // A client with addresses of both clusters refuses to start, and a session stays with its own cluster.
        let addresses = [&ours[0], &theirs[0], &ours[1]].map(|node| node.client_address.clone());
        let both = until_reached("both clusters answer a new client in time", async || {
            let both = Client::builder().endpoints(addresses.clone()).build()?;
            let refused = both.open_session(None).await;
            Ok(match refused {
                Err(Error::SeveralClusters { .. }) => Ok(both),
                Err(error) => Err(error.to_string()),
                Ok(_) => Err("a session was opened".to_owned()),
            })
        })
        .await?;
        let session = Session::resume(&both, ours.client()?.open_session(None).await?.saved());
        session.execute("add x 1").await?;
        let endpoints = addresses.join(",");
        let told = run(&replicator(), ["status", "--endpoints", &endpoints], &[]).await?.exits(1)?;
        told.complains_of(&["2 clusters: ", "n1, n2, n3 to cluster"])?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn new_node_without_peers_waits_and_refuses_calls() {
    scenario(async |s| {
        let mut cluster = s.prepare(3).await?;
        cluster[0].start(&[])?;
        let status = cluster.wait_answers(0).await?;
        ensure!(status.state() == NodeState::Blank && status.cluster_id.is_empty(), "{status:?}");
        let program = run(&replicator(), ["--version"], &[]).await?.exits(0)?.stdout;
        ensure!(program.trim() == format!("replicator {}", status.build), "{program} serves as {:?}", status.build);
        ensure!(cluster[0].log_since(0)?.contains(&status.build), "the log doesn't name the build");
        wait_until("it says what it waits for", async || {
            let detail = cluster.status(0).await?.detail;
            ensure!(detail.contains("replicator init"), "{detail}");
            Ok(())
        })
        .await?;
        let refused = cluster.node(0).await?.query(QueryRequest::default()).await.expect_err("it answered a query");
        ensure!(reason(&refused) == Some(ErrorReason::NotReady), "{refused:?}");
        // A cluster can be created only when all of its nodes answer.
        cluster.try_init(&module("counter"), &[]).await?.exits(1)?.complains_of(&["doesn't respond"])?;
        cluster[1].start(&[])?;
        cluster[2].start(&[])?;
        cluster.wait_answers(1).await?;
        cluster.wait_answers(2).await?;
        // It also can't be created if two nodes can't reach each other. All of them stay blank.
        cluster[1].shut_down().await?;
        let (good, nobody) = (fs::read_to_string(&cluster[1].config)?, new_addresses()?[0].clone());
        fs::write(&cluster[1].config, good.replace(&cluster[2].peer_address, &nobody))?;
        cluster.start(1).await?;
        let told = cluster.try_init(&module("counter"), &[]).await?.exits(1)?;
        told.complains_of(&[&format!("n2 can't reach n3 at {nobody}"), "Nothing was done"])?;
        cluster[1].shut_down().await?;
        fs::write(&cluster[1].config, good)?;
        for node in cluster.iter().filter(|node| node.pid().is_some()) {
            let status = cluster.observer().status(&node.client_address, false).await?;
            ensure!(status.state() == NodeState::Blank && status.cluster_id.is_empty(), "{status:?}");
        }
        cluster.start(1).await?;
        cluster.init(&module("counter"), &[]).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn init_succeeds_although_one_hello_gets_no_answer() {
    scenario(async |s| {
        let mut cluster = s.blank_by("majority", "").await?;
        // n1 reaches n3 through a relay.
        let (relay, target) = (TcpListener::bind("127.0.0.1:0").await?, cluster[2].peer_address.clone());
        let config = fs::read_to_string(&cluster[0].config)?;
        fs::write(&cluster[0].config, config.replace(&target, &relay.local_addr()?.to_string()))?;
        for index in [2, 1, 0] {
            cluster.start(index).await?;
        }
        let forward = move |mut caller: TcpStream| {
            let target = target.clone();
            tokio::spawn(async move {
                let mut node = TcpStream::connect(target).await?;
                caller.set_nodelay(true)?;
                node.set_nodelay(true)?;
                copy_bidirectional(&mut caller, &mut node).await
            });
        };
        // The blank node asks to join over its first connection. The check of `init` opens the second one.
        forward(relay.accept().await?.0);
        tokio::spawn(async move {
            let _unanswered = relay.accept().await;
            while let Ok((caller, _)) = relay.accept().await {
                forward(caller);
            }
        });
        cluster.init(&module("counter"), &[]).await
    });
}
