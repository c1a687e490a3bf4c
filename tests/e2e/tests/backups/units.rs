//! Runs the commands of the packaged units through 60 simulated days, and then breaks each of them.
//!
//! Day 0 is a Monday. The node and the commands read their clock's offset from one file. On workdays they are
//! restarted, because the log's time only follows such a jump at a start. At weekends they keep running, and nothing is
//! written.

use std::{collections::BTreeMap, fs, path::PathBuf, process::Stdio, time::SystemTime};

use anyhow::{Context as _, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use replicator_tests::{Cluster, DEFAULT_TIMEOUT, Scenario, module, run_command, scenario, source, wait_until};
use tokio::process::{Child, Command};

use super::{Kind, TestStore, add, wait_backed_up};

/// A little over a day, so that a day's base is due at once, however late the last base was stored.
const DAY_S: i64 = 86_400 + 60;
const DAYS: i64 = 60;
const RESTORE_DAY: i64 = 18;
/// The bucket's lifecycle rule.
const RULE_DAYS: i64 = 30;

struct Office {
    store_flags: &'static str,
    store: TestStore,
    cluster: Cluster,
    clock: PathBuf,
    follow_log: PathBuf,
    follow: Option<Child>,
    day: i64,
    /// The day on which each version of an object was uploaded.
    uploaded: BTreeMap<(PathBuf, SystemTime), i64>,
    /// For each day: a time after its write, and the log index then.
    states: Vec<(Timestamp, u64)>,
}

#[test]
#[ignore = "takes minutes, and needs libfaketime: make test-all"]
fn sixty_days_raise_no_alarm_but_a_stopped_job_or_a_damaged_object_does() {
    // The manual's settings for the lifecycle rule.
    scenario(async |s| pass_sixty_days(s, "--keep 28d --no-prune", 28).await);
}

#[test]
#[ignore = "takes minutes, and needs libfaketime: make test-all"]
fn sixty_days_with_the_default_pruning_do_the_same() {
    scenario(async |s| pass_sixty_days(s, "", 14).await);
}

async fn pass_sixty_days(s: &Scenario, store_flags: &'static str, keep_days: i64) -> Result<()> {
    s.may_take(10);
    let (mut office, drill) = (Office::open(s, store_flags).await?, s.prepare(1).await?);
    for day in 0..DAYS {
        office.pass_day(day).await.with_context(|| format!("on day {day}"))?;
        if day % 7 == 6 {
            office.verify(0).await?;
            office.expect_restorable(&drill, (day - keep_days).max(0)).await?;
        }
        office.expect_alarms(&[]).await.with_context(|| format!("on day {day}"))?;
    }
    add(&office.cluster).await?;
    wait_backed_up(&office.cluster).await?;
    for day in DAYS - 1 - keep_days..DAYS {
        office.expect_restorable(&drill, day).await?;
    }
    let notes = fs::read_to_string(&office.follow_log)?;
    ensure!(!notes.contains("no longer") && !notes.contains("has lost"), "{notes}");

    // The last verification was on day 55.
    for day in DAYS..=63 {
        office.pass_day(day).await?;
    }
    office.expect_alarms(&[("unverified", "`replicator backup verify` with --endpoints has passed")]).await?;
    office.verify(0).await?;
    office.expect_alarms(&[]).await?;

    office.stop_follow().await?;
    office.set_day(64)?;
    office.expect_alarms(&[("behind", "the backup has stopped")]).await?;
    office.pass_day(64).await?;
    office.expect_alarms(&[]).await?;

    let is_piece = |path: &PathBuf| path.parent().is_some_and(|kind| kind.ends_with("log"));
    let piece = office.uploaded.iter().find(|((path, _), day)| **day == 57 && is_piece(path));
    fs::write(&piece.context("no piece")?.0.0, "damage")?;
    office.verify(3).await?;
    office.expect_alarms(&[("verify", "the last `replicator backup verify` has failed")]).await
}

impl Office {
    async fn open(s: &Scenario, store_flags: &'static str) -> Result<Self> {
        let (store, clock) = (TestStore::new(s, Kind::Folder).await?, s.file("clock", "+0")?);
        let mut cluster = s.prepare(1).await?;
        cluster[0].environment.push(("REPLICATOR_CLOCK_AHEAD".to_owned(), clock.display().to_string()));
        cluster.start_all().await?;
        cluster.init(&module("counter"), &[]).await?;
        let (follow_log, (uploaded, states)) = (s.file("follow.log", "")?, Default::default());
        Ok(Self { store_flags, store, cluster, clock, follow_log, follow: None, day: 0, uploaded, states })
    }

    /// Returns the command of a packaged unit, with the unit's variables and those of a `backup.env`.
    fn unit(&self, name: &str) -> Result<Command> {
        let unit = fs::read_to_string(source().join(format!("replicator/package/replicator-backup-{name}.service")))?;
        let value = |key| unit.lines().find_map(|line| line.strip_prefix(key)).context("the unit lacks a line");
        let line = value("ExecStart=/usr/bin/replicator ")?.replace("$STORE_FLAGS", self.store_flags);
        let mut command = self.store.command(&Vec::from_iter(line.split_whitespace()));
        command.envs(value("Environment=")?.split(' ').filter_map(|pair| pair.split_once('=')));
        command.env("REPLICATOR_BACKUP_STORE", &self.store.location);
        command.env("REPLICATOR_ENDPOINTS", &self.cluster.endpoints()[0]);
        let mut libraries = fs::read_dir("/usr/lib")?.flatten().map(|it| it.path().join("faketime/libfaketimeMT.so.1"));
        command.env("LD_PRELOAD", libraries.find(|path| path.exists()).context("libfaketime isn't installed")?);
        command.env("FAKETIME_TIMESTAMP_FILE", &self.clock);
        command.envs([("FAKETIME_CACHE_DURATION", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
        Ok(command)
    }

    fn set_day(&mut self, day: i64) -> Result<()> {
        self.day = day;
        let new = self.clock.with_extension("new");
        fs::write(&new, format!("+{}", day * DAY_S))?;
        Ok(fs::rename(new, &self.clock)?)
    }

    async fn stop_follow(&mut self) -> Result<()> {
        if let Some(mut follow) = self.follow.take() {
            follow.kill().await?;
        }
        Ok(())
    }

    fn count_bases(&self) -> Result<usize> {
        Ok(fs::read_to_string(&self.follow_log)?.matches("stored a base").count())
    }

    async fn pass_day(&mut self, day: i64) -> Result<()> {
        let (bases, is_workday) = (self.count_bases()?, day % 7 < 5);
        if is_workday {
            self.stop_follow().await?;
            self.cluster[0].kill()?;
        }
        self.set_day(day)?;
        if is_workday {
            if day == RESTORE_DAY {
                self.cluster.wipe(0)?;
                self.store.restore(&mut self.cluster, &[]).await?;
            } else {
                self.cluster.restart(0).await?;
            }
            add(&self.cluster).await?;
            let log = fs::File::options().append(true).open(&self.follow_log)?;
            self.follow = Some(self.unit("follow")?.stderr(Stdio::from(log)).spawn()?);
        }
        wait_until("the day's base is stored", async || {
            ensure!(self.count_bases()? > bases, "{}", fs::read_to_string(&self.follow_log)?);
            Ok(())
        })
        .await?;
        let index = self.cluster.status(0).await?.applied_log_index;
        self.states.push((Timestamp::now() + SignedDuration::from_secs(day * DAY_S), index));
        self.apply_lifecycle_rule()
    }

    fn apply_lifecycle_rule(&mut self) -> Result<()> {
        let list = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
        for path in list(self.store.location.clone().into()).flat_map(list).flat_map(list) {
            // The temporary file of a running upload may be gone already.
            let Ok(modified) = fs::metadata(&path).and_then(|file| file.modified()) else { continue };
            if *self.uploaded.entry((path.clone(), modified)).or_insert(self.day) + RULE_DAYS <= self.day {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    async fn verify(&self, code: i32) -> Result<()> {
        run_command(self.unit("verify")?, 4 * DEFAULT_TIMEOUT).await?.exits(code).map(drop)
    }

    /// Checks that the recorded time of `day` restores the state of that day.
    async fn expect_restorable(&self, drill: &Cluster, day: i64) -> Result<()> {
        let ((time, index), config) = (self.states[day as usize], drill[0].config.display().to_string());
        let restored = self.store.run("restore", &["--config", &config, "--until", &time.to_string()]).await?;
        let found = restored.exits(0).with_context(|| format!("day {day}"))?.json()?["saved"]["log_index"].take();
        // The next primary's first entry has no time, and changes no state.
        ensure!(found == index || found == index + 1, "day {day} is restored to entry {found}, not {index}");
        Ok(fs::remove_dir_all(&drill[0].data_dir)?)
    }

    /// Waits until `status` and the metrics have exactly the `expected` faults of the backup, each a kind and a text.
    async fn expect_alarms(&self, expected: &[(&str, &str)]) -> Result<()> {
        wait_until("the alarms of the backup", async || {
            let status = self.cluster.replicator(&["status", "-o", "json"]).await?.json()?;
            let faults = status["faults"].as_array().context("no faults")?.iter();
            let messages = faults.filter_map(|fault| fault["message"].as_str());
            let found = Vec::from_iter(messages.filter(|message| message.contains("backup")));
            let is_expected = found.iter().zip(expected).all(|(found, (_, text))| found.contains(text));
            ensure!(found.len() == expected.len() && is_expected, "{found:?}, not {expected:?}");
            if self.day < DAYS - 1 {
                return Ok(()); // `metrics` takes seconds, so it is read only from the last ordinary day on.
            }
            let metrics = self.cluster.replicator(&["metrics"]).await?.stdout;
            let is_raised = |line: &&str| line.starts_with("replicator_backup_store_fault") && line.ends_with(" 1");
            let found = Vec::from_iter(metrics.lines().filter(is_raised));
            let is_expected =
                found.iter().zip(expected).all(|(found, (kind, _))| found.contains(&format!("\"{kind}\"")));
            ensure!(found.len() == expected.len() && is_expected, "{found:?}, not {expected:?}");
            Ok(())
        })
        .await
    }
}
