//! Tests the program `laboratory`: the output and exit codes of torture and of the benchmarks.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{CommandOutput, Scenario, laboratory, replicator, run, scenario};
use serde_json::Value;

/// Runs `program` with the nodes' data directories in the test's directory.
pub(crate) async fn run_in_test_dir(s: &Scenario, program: &Path, args: &[&str]) -> Result<CommandOutput> {
    s.turn()?;
    let folder = s.dir().display().to_string();
    let ran = run(program, args.iter().copied().chain(["--data-dir", &folder]), &[]).await?;
    if ran.code == Some(0) {
        let left = std::fs::read_dir(s.dir())?.count();
        ensure!(left == 0, "`{}` succeeded, and left {left} things behind", ran.what);
    }
    Ok(ran)
}

pub(crate) async fn check_refused(program: &Path, args: &[&str], words: &[&str]) -> Result<()> {
    run(program, args, &[]).await?.exits(2)?.complains_of(words)?;
    Ok(())
}

pub(crate) fn above_zero(value: &Value, keys: &[&str]) -> Result<()> {
    for key in keys {
        let number = value[*key].as_f64().with_context(|| format!("no {key} in {value}"))?;
        ensure!(number > 0.0, "{key} is {number} in {value}");
    }
    Ok(())
}

pub(crate) fn assert_fields(value: &Value, expected: &[(&str, Value)]) -> Result<()> {
    for (key, expected) in expected {
        ensure!(value[*key] == *expected, "{key} is {}, not {expected}, in {value}", value[*key]);
    }
    Ok(())
}

#[test]
fn three_rounds_of_torture_find_no_defect() {
    scenario(async |s| {
        let ran = run_in_test_dir(s, &laboratory(), &["torture", "--rounds", "3", "--seed", "3454", "-o", "json"])
            .await?
            .exits(0)?;
        let value = ran.json()?;
        above_zero(&value, &["acknowledged", "pushes", "reads", "seconds"])?;
        let none = ["lost", "doubled", "stale", "missing", "phantom", "disordered", "expired"]
            .map(|key| (key, Value::from(0)));
        assert_fields(&value, &none)?;
        assert_fields(
            &value,
            &[("digests", "equal".into()), ("seed", 3454.into()), ("rounds", 3.into()), ("nodes", 3.into())],
        )?;
        ensure!(
            ran.stderr.contains("laboratory torture --mode majority --nodes 3 --rounds 3 --seed 3454"),
            "it didn't say how to run it again: {}",
            ran.stderr
        );
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn torture_finds_no_defect_in_a_chain() {
    scenario(async |s| {
        for order in s.one_of(["backups-first", "parallel"]) {
            let args =
                ["torture", "--mode", "chain", "--persist-order", order, "--rounds", "3", "--seed", "13", "-o", "json"];
            let value = run_in_test_dir(s, &laboratory(), &args).await?.exits(0)?.json()?;
            let none = ["lost", "doubled", "stale", "missing", "phantom"].map(|key| (key, Value::from(0)));
            assert_fields(&value, &none)?;
            assert_fields(
                &value,
                &[("digests", "equal".into()), ("nodes", 5.into()), ("mode", format!("chain ({order})").into())],
            )?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn torture_of_five_nodes_injects_the_chosen_faults() {
    scenario(async |s| {
        let args = ["torture", "--rounds", "2", "--nodes", "5", "--faults", "stop-primary,all", "--writers", "5"];
        let ran = run_in_test_dir(s, &laboratory(), &args).await?.exits(0)?;
        ensure!(ran.stdout.starts_with("seed "), "the seed comes first: {}", ran.stdout);
        for words in
            ["acknowledged=", " lost=0 ", " doubled=0 ", " stale=0 ", " missing=0 ", " expired=0 ", " digests=equal "]
        {
            ensure!(ran.stdout.contains(words), "no {words:?} in {}", ran.stdout);
        }
        let last = ran.stderr.lines().find(|line| line.starts_with("round 2 of 2:")).context("no line of progress")?;
        let faults = ["stop n", "kill n1, kill n2, kill n3, kill n4, kill n5"];
        ensure!(faults.iter().any(|fault| last.contains(fault)), "another fault than those asked for: {last}");
        Ok(())
    });
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn torture_with_local_reads_reports_stale_reads_and_keeps_the_logs() {
    scenario(async |s| {
        let args = ["torture", "--rounds", "2", "--seed", "130", "--consistency", "local", "-o", "json"];
        let ran = run_in_test_dir(s, &laboratory(), &args).await?.exits(3)?.complains_of(&[
            "kept in",
            "--seed 130",
            "--consistency local",
        ])?;
        let value = ran.json()?;
        above_zero(&value, &["stale", "acknowledged"])?;
        assert_fields(
            &value,
            &[("lost", 0.into()), ("doubled", 0.into()), ("missing", 0.into()), ("digests", "equal".into())],
        )?;
        let kept = std::fs::read_dir(s.dir())?.next().context("no folder is kept")??.path();
        ensure!(kept.join("n1.log").is_file(), "no log in {}", kept.display());
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn torture_reports_how_wiped_nodes_caught_up() {
    scenario(async |s| {
        let args = ["torture", "--mode", "chain", "--faults", "wipe", "--rounds", "2", "--seed", "2", "-o", "json"];
        let value = run_in_test_dir(s, &laboratory(), &args).await?.exits(0)?.json()?;
        assert_fields(
            &value,
            &[("wiped", 2.into()), ("lost", 0.into()), ("doubled", 0.into()), ("digests", "equal".into())],
        )?;
        above_zero(&value, &["images", "folder_bytes_max"])?;
        let caught_up = &value["catch_ups"];
        assert_fields(caught_up, &[("untold", 0.into())])?;
        ensure!(caught_up["log"].as_u64() > Some(0) || caught_up["whole_state"].as_u64() > Some(0), "{caught_up}");
        check_refused(
            &laboratory(),
            &["torture", "--mode", "chain", "--nodes", "1", "--witnesses", "2", "--wipe"],
            &["only replica"],
        )
        .await
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn torture_slows_down_disks_and_links_and_names_the_fault_of_the_longest_pause() {
    scenario(async |s| {
        for (fault, words) in [("slow-disk", "slow down the disk of n"), ("slow-link", "slow down the link to ")] {
            let args = ["torture", "--faults", fault, "--rounds", "2", "--seed", "3", "-o", "json"];
            let value = run_in_test_dir(s, &laboratory(), &args).await?.exits(0)?.json()?;
            assert_fields(&value, &[("lost", 0.into()), ("doubled", 0.into()), ("digests", "equal".into())])?;
            above_zero(&value, &["acknowledged", "longest_pause_ms"])?;
            let faults = value["longest_pause_faults"].as_str().context("no faults")?;
            ensure!(faults.contains(words), "{value}");
        }
        Ok(())
    });
}

#[test]
#[ignore = "needs root: make test-all"]
fn torture_demands_progress_of_slow_clusters_and_none_without_a_majority() {
    scenario(async |s| {
        for (flags, first, second) in [
            ("--seed 95 --faults slow-link,primary", "n3 to a round trip of 437 ms", "kill n"),
            ("--seed 1442 --faults slow-link,stop-primary --mode chain", "n2 to a round trip of 578 ms", "stop n"),
            ("--seed 1 --faults thin-link,transfer", "n3 to 727 kB/s", "answered after"),
            ("--seed 14 --faults full-disk,slow-disk,slow-link", "fill n3", "link to each node"),
            ("--seed 15 --faults full-disk,slow-disk,slow-link", "fill n3", "disk of n"),
        ] {
            let args: Vec<&str> = ["torture", "--rounds", "1"].into_iter().chain(flags.split(' ')).collect();
            let faults = run_in_test_dir(s, &laboratory(), &args).await?.exits(0)?.stderr;
            ensure!(faults.contains(first) && faults.contains(second), "the seed has chosen other faults: {faults}");
        }
        Ok(())
    });
}

#[test]
#[ignore = "needs root: make test-all"]
fn torture_fills_disks() {
    scenario(async |s| {
        let args = ["torture", "--full-disk", "--faults", "full-disk", "--rounds", "2", "--seed", "1", "-o", "json"];
        let ran = run_in_test_dir(s, &laboratory(), &args).await?;
        let value = ran.exits(0)?.json()?;
        above_zero(&value, &["disks_filled", "full_disks_noticed", "refused"])?;
        assert_fields(&value, &[("lost", 0.into()), ("doubled", 0.into()), ("digests", "equal".into())])?;
        let mounts = std::fs::read_to_string("/proc/self/mounts")?;
        ensure!(!mounts.contains(&s.dir().display().to_string()), "disks are still mounted: {mounts}");
        Ok(())
    });
}

#[test]
#[ignore = "needs PostgreSQL: make test-all"]
fn both_banks_are_compared_with_postgres() {
    scenario(async |s| {
        // The warm-up of each bank makes even transfers, and look-ups before a load of queries.
        for (mode, load) in [
            ("majority", "TypeScript bank, pages beside a writer, 64 clients"),
            ("chain", "Rust bank, hot transfers, 64 clients"),
        ] {
            let compare = ["compare", "--against", "postgres", "--seconds", "1", "--rounds", "1", "-o", "json"];
            let file = tempfile::NamedTempFile::new()?;
            let chart = file.path().display().to_string();
            let args = [&compare[..], &["--mode", mode, "--only", load, "--chart", &chart]].concat();
            let report = run_in_test_dir(s, &laboratory(), &args).await?.exits(0)?.json()?;
            let chart = std::fs::read_to_string(chart)?;
            ensure!(chart.contains(load) && chart.matches("<rect x=").count() == 2, "{chart}");
            let figures = report["figures"].as_array().context("no figures")?;
            for what in ["", ": p50", ": CPU of the nodes"].map(|end| format!("{load}{end}")) {
                let figure = figures.iter().find(|figure| figure["what"] == what);
                let figure = figure.with_context(|| format!("no {what} in {report}"))?;
                assert_fields(figure, &[("compared_with", "postgres".into())])?;
                above_zero(figure, &["median", "ratio"])?;
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn distance_measures_through_the_relay() {
    scenario(async |s| {
        let args = "distance --systems majority --round-trips-ms 100 --seconds 1 --rounds 1 --watch-seconds 1 \
                    --parts speed,failover,elections -o json";
        let value = run_in_test_dir(s, &laboratory(), &args.split(' ').collect::<Vec<_>>()).await?.exits(0)?.json()?;
        let figures = value["figures"].as_array().context("no figures")?;
        let median = |what: &str| figures.iter().find(|figure| figure["what"] == what)?["median"].as_f64();
        for what in ["write, p50", "linearizable read, p50", "pause after kill -9"] {
            ensure!(median(what) >= Some(100.0), "{what} is less than a round trip: {value}");
        }
        ensure!(median("writes of 256 clients").is_some_and(|rate| rate > 0.0 && rate <= 2_560.0), "{value}");
        ensure!(median("elections in 1 s") == Some(0.0), "{value}");
        Ok(())
    });
}

/// The loads and the figures of an experiment.
fn loads_and_figures(value: &Value) -> Result<(Vec<&Value>, Vec<&Value>)> {
    let list = |key: &str| value[key].as_array().with_context(|| format!("no {key} in {value}"));
    Ok((list("loads")?.iter().collect(), list("figures")?.iter().collect()))
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn experiments_compare_loads_and_report_results() {
    scenario(async |s| {
        let small = ["--state-mib", "8", "--clients", "4", "--seconds", "1", "--rounds", "1", "-o", "json"];
        for (experiment, loads_expected, figures_expected) in [
            (&["images"][..], 4, 11),
            (&["lag"], 4, 3),
            (&["traps", "--trapping", "1,2", "--mode", "chain", "--nodes", "2"], 3, 4),
        ] {
            let args = [experiment, &small].concat();
            let value = run_in_test_dir(s, &laboratory(), &args).await?.exits(0)?.json()?;
            let (loads, figures) = loads_and_figures(&value)?;
            ensure!((loads.len(), figures.len()) == (loads_expected, figures_expected), "{experiment:?}: {value}");
            assert_fields(loads[0], &[("p99_ratio", 1.0.into())])?;
            for load in loads {
                above_zero(load, &["requests_per_sec", "p50_us", "p99_us", "p99_ratio"])?;
                assert_fields(load, &[("errors", 0.into())])?;
            }
            for figure in figures {
                above_zero(figure, &["median"])?;
                let compared = !figure["compared_with"].is_null();
                ensure!(figure["ratio"].is_number() == compared, "{figure}");
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn applications_runs_each_load_and_compares_with_a_baseline() {
    scenario(async |s| {
        let small = "applications --nodes 1 --seconds 1 --rounds 1 -o json --state-mib 8 --keys 100 --listeners 30 \
                     --live-queries 100";
        let small: Vec<&str> = small.split(' ').collect();
        let program = replicator().display().to_string();
        for (flags, figures_expected) in [
            (&["--loads", "overload"][..], 6),
            (&["--loads", "long-query,memory,calls"], 17),
            (&["--loads", "events,writes"], 6),
            (&["--loads", "live", "--baseline", &program], 3),
        ] {
            let value = run_in_test_dir(s, &laboratory(), &[&small, flags].concat()).await?.exits(0)?.json()?;
            let (_, figures) = loads_and_figures(&value)?;
            ensure!(figures.len() == figures_expected, "{value}");
            for figure in figures {
                above_zero(figure, &["median"])?;
                ensure!(figure["ratio"].is_number() == flags.contains(&"--baseline"), "{figure}");
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn tables_runs_each_load_and_compares_with_a_baseline() {
    scenario(async |s| {
        s.may_take(3); // Builds and starts eight services.
        let small = ["tables", "--rounds", "1", "--watchers", "100", "-o", "json"];
        let program = replicator().display().to_string();
        for (flags, figures_expected) in [(&[][..], 20), (&["--loads", "live", "--baseline", &program], 2)] {
            let value = run_in_test_dir(s, &laboratory(), &[&small, flags].concat()).await?.exits(0)?.json()?;
            let (_, figures) = loads_and_figures(&value)?;
            ensure!(figures.len() == figures_expected, "{value}");
            for figure in figures {
                above_zero(figure, &["median"])?;
                ensure!(figure["ratio"].is_number() == flags.contains(&"--baseline"), "{figure}");
            }
        }
        Ok(())
    });
}

#[test]
fn chat_delivers_each_message_of_a_few_pairs_once() {
    scenario(async |s| {
        let chat = ["chat", "--loads", "pairs", "--pairs", "2", "--rounds", "2", "--duration-ms", "50", "-o", "json"];
        let value = run_in_test_dir(s, &laboratory(), &chat).await?.exits(0)?.json()?;
        assert_fields(&value["figures"][0], &[("what", "chat, delivered and marked, 2 pairs".into())])?;
        above_zero(&value["figures"][0], &["median"])
    });
}

#[test]
#[ignore = "keeps all cores busy: make test-all"]
fn mixed_load_refuses_no_call_of_the_quiet_caller() {
    scenario(async |s| {
        let mixed = "applications --loads mixed --orders 2000 --nodes 1 --seconds 2 --rounds 1 -o json";
        let mixed: Vec<&str> = mixed.split(' ').collect();
        let value = run_in_test_dir(s, &laboratory(), &mixed).await?.exits(0)?.json()?;
        let (_, figures) = loads_and_figures(&value)?;
        ensure!(figures.len() == 12, "{value}");
        for figure in figures {
            match figure["unit"].as_str() {
                Some("calls") => ensure!(figure["median"].as_f64() == Some(0.0), "{figure}"),
                _ if figure.to_string().contains("failed reports") => {}
                _ => above_zero(figure, &["median"])?,
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn replay_applies_the_whole_log_and_soak_limits_disk_usage() {
    scenario(async |s| {
        let replay = ["replay", "--entries", "20000", "--rounds", "1", "-o", "json"];
        let value = run_in_test_dir(s, &laboratory(), &replay).await?.exits(0)?.json()?;
        let (_, figures) = loads_and_figures(&value)?;
        assert_fields(figures[0], &[("what", "entries applied".into())])?;
        above_zero(figures[0], &["median"])?;

        let soak = ["soak", "--requests", "20000", "--clients", "64", "--state-mib", "2", "--log-bytes", "65536"];
        for flags in [&["--nodes", "3"][..], &["--nodes", "2", "--mode", "chain"]] {
            let value = run_in_test_dir(s, &laboratory(), &[&soak[..], flags, &["-o", "json"]].concat())
                .await?
                .exits(0)?
                .json()?;
            assert_fields(&value, &[("state_equal", true.into()), ("errors", 0.into())])?;
            ensure!(value["requests"].as_u64().is_some_and(|requests| requests > 0), "nothing was measured: {value}");
            let bound = value["bound_bytes"].as_u64().context("no bound")?;
            let nodes = value["nodes"].as_array().context("no nodes")?;
            ensure!(nodes.len() == flags[1].parse::<usize>()?, "{value}");
            for node in nodes {
                above_zero(node, &["log_bytes_max", "images_bytes_max", "last_image_log_index"])?;
                ensure!(node["bytes_max"].as_u64().is_some_and(|bytes| bytes <= bound), "over the bound: {value}");
            }
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn impossible_arguments_are_refused_with_a_reason() {
    scenario(async |_| {
        check_refused(&laboratory(), &["torture", "--mode", "ring"], &["ring", "majority", "chain"]).await?;
        check_refused(&laboratory(), &["torture", "--nodes", "4"], &["1, 3 or 5"]).await?;
        check_refused(&laboratory(), &["torture", "--nodes", "1"], &["at least 3 nodes"]).await?;
        check_refused(&laboratory(), &["torture", "--faults", "flood"], &["flood", "stop-primary"]).await?;
        check_refused(&laboratory(), &["soak", "--nodes", "2"], &["1, 3 or 5"]).await?;
        check_refused(&laboratory(), &["images", "--state-mib", "5000"], &["--state-mib"]).await?;
        Ok(())
    });
}
