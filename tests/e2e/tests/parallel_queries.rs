//! Tests brief queries, which a node answers in reused instances and on several threads.

use std::{cell::Cell, collections::BTreeSet};

use anyhow::{Context as _, ensure};
use replicator_client::Consistency;
use replicator_tests::{module, scenario};

/// The node must discard a wasm instance whose memory a query has grown. So the SDK keeps 1 MiB of the heap free.
#[test]
fn growing_service_always_has_free_memory_for_queries() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("shop")).await?;
        let session = cluster.builder_of(0).build()?.open_session(None).await?;
        let mut sizes = BTreeSet::new();
        for _ in 0..12 {
            session.execute(r#"{"fill":{"count":1000}}"#).await?;
            let listed = cluster.replicator(&["limits", "-o", "json"]).await?.exits(0)?.json()?;
            let limit = listed["limits"].as_array().into_iter().flatten().find(|it| it["name"] == "memory_pages");
            let used = limit.and_then(|limit| limit["used"].as_u64()).context("no use of memory")? << 16;
            let size = cluster.status(0).await?.memory_bytes;
            ensure!(size >= used + (1 << 20), "{used} of {size} bytes are used");
            sizes.insert(size);
        }
        ensure!(sizes.len() > 2, "the memory has hardly grown: {sizes:?}");
        Ok(())
    });
}

#[test]
#[ignore = "compiles a module with SQLite: make test-all"]
fn flood_of_pages_uses_several_threads_and_sees_whole_acknowledged_transfers() {
    scenario(async |s| {
        const FIRST_BALANCE: u64 = 1_000_000_000;
        let cluster = s.cluster(1, &module("bank")).await?;
        let (client, transfers) = (cluster.builder_of(0).build()?, Cell::new(0));
        let write = async {
            let session = client.open_session(None).await?;
            for count in 1..=100 {
                session.execute(r#"{"transfer":{"from":0,"to":49,"amount":1}}"#).await?;
                transfers.set(count);
                if count > 80 {
                    session.execute(r#"{"transfer":{"from":0,"to":-1,"amount":1}}"#).await?; // Refused half-way.
                }
            }
            anyhow::Ok(())
        };
        let read = async |_| {
            while let acknowledged @ ..100 = transfers.get() {
                let page = client.query(r#"{"page":{"first":0}}"#, Consistency::Linearizable, None);
                let page: serde_json::Value = serde_json::from_slice(&page.await?.response)?;
                let [payer, payee] = [0, 49].map(|row| page["ok"][row]["balance"].as_u64().unwrap_or_default());
                ensure!(payer + payee == 2 * FIRST_BALANCE && payee >= FIRST_BALANCE + acknowledged, "{page}");
            }
            Ok(())
        };
        tokio::try_join!(write, futures::future::try_join_all((0..256).map(read)))?;
        let threads = std::fs::read_dir(format!("/proc/{}/task", cluster.pids()[0]))?.flatten();
        let names: String = threads.flat_map(|thread| std::fs::read_to_string(thread.path().join("comm"))).collect();
        ensure!(names.contains("brief-query") == (std::thread::available_parallelism()?.get() > 1), "{names}");
        Ok(())
    });
}
