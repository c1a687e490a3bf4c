//! Tests what an operator learns before and during a long swap.

use std::path::Path;

use anyhow::{Result, ensure};
use replicator_tests::{scenario, wait_until_within};

use super::{Folder, STEP_MAX};

/// A statement that runs for some seconds.
const SLOW: &str =
    "with recursive n(i) as (select 1 union all select i + 1 from n where i < 8000000) select max(i) from n";

/// Builds the service with these further migrations, and returns the module's path.
async fn build(app: &Folder, name: &str, migrations: &[(&str, &str)]) -> Result<String> {
    migrations.iter().try_for_each(|(file, sql)| app.write(&format!("migrations/{file}"), sql))?;
    app.run(&format!("module build --out {name}.wasm")).await?.exits(0)?;
    Ok(app.0.join(format!("{name}.wasm")).display().to_string())
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn long_swap_is_named_and_outlasts_the_timeout_of_activate() {
    scenario(async |s| {
        let app = Folder::new(s, "slow").await?;
        let first = build(&app, "first", &[]).await?;
        // The condition spares the build, which migrates a new database.
        let slow = format!("update counter set value = value + ({SLOW}) where value > 0");
        let second = build(&app, "second", &[("002_slow.sql", &slow)]).await?;
        let cluster = s.cluster(1, Path::new(&first)).await?;
        cluster.replicator(&["call", "add", "1"]).await?.exits(0)?;
        cluster.replicator(&["limits", "--restore-fuel", "100000000000"]).await?.exits(0)?;
        cluster.replicator(&["module", "upload", &second]).await?.exits(0)?;

        let activate = ["module", "activate", "--skip-check", "--yes", "--timeout", "1", &second];
        let observe = async {
            wait_until_within(STEP_MAX, "the node reports its swap", async || {
                let swap = cluster.status(0).await?.swap;
                ensure!(swap.contains("swapping in the module"), "it reports {swap:?}");
                Ok(())
            })
            .await?;
            let query = ["query", "value", "--deadline", "0.5"];
            let (status, query) = tokio::try_join!(cluster.replicator(&["status"]), cluster.replicator(&query))?;
            ensure!(status.stdout.contains("has been swapping in the module"), "{status:?}");
            ensure!(query.stderr.contains("has been swapping"), "{query:?}");
            Ok(())
        };
        let (activated, ()) = tokio::try_join!(cluster.replicator(&activate), observe)?;
        ensure!(activated.stdout.contains("runs from log index"), "{activated:?}");
        activated.exits(0)?.complains_of(&["waiting"])?;
        ensure!(cluster.replicator(&["query", "value"]).await?.exits(0)?.stdout == "8000001\n");
        ensure!(cluster.status(0).await?.swap.is_empty(), "the swap has ended");
        ensure!(cluster[0].log_since(0)?.contains("swapping in another module"), "the log lacks the swap");
        Ok(())
    });
}

#[test]
#[ignore = "compiles the engine for TypeScript: make test-all"]
fn pause_names_the_backfill_that_a_later_file_forces() {
    scenario(async |s| {
        let app = Folder::new(s, "filling").await?;
        let cluster = s.cluster(1, Path::new(&build(&app, "first", &[]).await?)).await?;
        let backfill = "-- replicator: in steps\nupdate counter set value = 7 where value < 7";
        let last = build(&app, "last", &[("002_fill.sql", backfill)]).await?;
        let forced = build(&app, "forced", &[("003_later.sql", "create table later (id)")]).await?;
        for (module, is_forced) in [(last, false), (forced, true)] {
            let tried = cluster.replicator(&["module", "activate", &module, "--dry-run", "--max-pause", "100"]).await?;
            let remarks = tried.exits(0)?.stderr;
            ensure!(remarks.contains("includes the backfill at 002_fill.sql:2") == is_forced, "{remarks}");
        }
        Ok(())
    });
}
