//! Tests `replicator bench`: its output and exit codes.

use anyhow::ensure;
use replicator_tests::{free_ports, module, replicator, run, scenario};
use serde_json::Value;

use crate::laboratory::{above_zero, assert_fields, check_refused, run_in_test_dir};

#[test]
fn bench_reports_its_load_and_whether_it_is_optimised() {
    scenario(async |s| {
        let table =
            run_in_test_dir(s, &replicator(), &["bench", "--clients", "2", "--seconds", "1"]).await?.exits(0)?.stdout;
        let is_unoptimised = replicator().parent().is_some_and(|profile| profile.ends_with("debug"));
        ensure!(table.contains("app=echo") && table.contains("unoptimised") == is_unoptimised, "{table}");
        ensure!(table.contains("the primary's threads take") && table.contains("the busiest allows"), "{table}");
        Ok(())
    });
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn bench_measures_its_own_cluster() {
    scenario(async |s| {
        for (flags, transport) in [
            (&["--clients", "8"][..], "ExecuteStream"),
            (&["--clients", "8", "--unary"], "Execute"),
            (&["--clients", "8", "--query"], "QueryStream"),
            (&["--clients", "8", "--query", "--unary", "--consistency", "local"], "Query"),
        ] {
            let args = [&["bench", "--seconds", "1", "--bytes", "100", "-o", "json"], flags].concat();
            let value = run_in_test_dir(s, &replicator(), &args).await?.exits(0)?.json()?;
            above_zero(
                &value,
                &["requests_per_sec", "p50_us", "p99_us", "max_us", "server_cpu_seconds", "client_threads"],
            )?;
            assert_fields(
                &value,
                &[
                    ("transport", transport.into()),
                    ("clients", 8.into()),
                    ("bytes", 100.into()),
                    ("errors", 0.into()),
                    ("mode", "majority".into()),
                    ("nodes", 3.into()),
                ],
            )?;
            ensure!(value["machine"]["cores"].as_u64() > Some(0), "no machine in {value}");
        }
        Ok(())
    });
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn bench_runs_several_loads_on_an_existing_cluster() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("tally")).await?;
        let endpoints = cluster.endpoints().join(",");
        let add = r#"{"add":{"name":"n{random:1000}","amount":1}}"#;
        let args = ["bench", "--endpoints", &endpoints, "--clients", "1,16", "--seconds", "1", "--request", add];
        let without_request = run(&replicator(), &args[..args.len() - 2], &[]).await?;
        without_request.exits(1)?.complains_of(&["rejects random bytes", "--request"])?;
        let table = run(&replicator(), args, &[]).await?.exits(0)?.stdout;
        ensure!(table.contains("app=tally"), "another module: {table}");
        ensure!(table.contains("; the load has "), "not how many threads make the load: {table}");
        let clients: Vec<&str> = table.lines().filter_map(|line| line.split_whitespace().next()).collect();
        ensure!(clients.contains(&"1") && clients.contains(&"16"), "not two rows: {table}");
        // All requests of the writers were valid, so none got an error.
        let json = [&args[..], &["-o", "json"]].concat();
        let value = run(&replicator(), json, &[]).await?.exits(0)?.json()?;
        ensure!(value["runs"].as_array().is_some_and(|runs| runs.len() == 2), "not two runs: {value}");
        above_zero(&value["runs"][1], &["requests_per_sec", "p99_us"])?;
        assert_fields(&value["runs"][0], &[("server_cpu_seconds", Value::Null), ("errors", 0.into())])?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn impossible_arguments_are_refused_with_a_reason() {
    scenario(async |s| {
        let settings = s.file("more.toml", b"\xff\xfex\0=\x001\0")?.display().to_string();
        let told = run(&replicator(), ["demo", "--node-config", &settings], &[]).await?;
        told.exits(1)?.complains_of(&["more.toml", "line 1", "unknown field `x`"])?;
        check_refused(&replicator(), &["bench", "--witnesses", "1"], &["only a chain", "--mode chain"]).await?;
        check_refused(&replicator(), &["demo", "--mode", "chain", "--nodes", "9"], &["at most 9 nodes"]).await?;
        check_refused(&replicator(), &["bench", "--consistency", "local"], &["--query"]).await?;
        check_refused(&replicator(), &["bench", "--clients", "0"], &["--clients"]).await?;
        check_refused(&replicator(), &["bench", "--clients", "4", "images"], &["images"]).await?;
        let unused = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let nobody = run(&replicator(), ["bench", "--endpoints", &unused, "--seconds", "1"], &[]).await?;
        nobody.exits(1)?.complains_of(&["no primary is known"])?;
        Ok(())
    });
}
