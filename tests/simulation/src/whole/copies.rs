//! The claim `copies`: a cluster grows from one node, and stale copies of its data directories are put back, or started
//! beside their originals (safety rule 2).
//!
//! A copy that meets the cluster must exit without having served a client, and must change nothing. [`Writer`] checks
//! that the real cluster loses no write, and [`Cluster`](super::cluster::Cluster) fails the run if a real node exits.
//! The claim avoids only the cases that docs/operations/recovery.md calls undetectable.

use std::{collections::BTreeSet, fs, rc::Rc, sync::Arc, time::Duration};

use super::{
    copy::{self, DirectoryCopy},
    disk, folder, growth, host, operator,
    placement::status,
    probes::{Probes, Writer},
    timing::Stage,
};
use crate::{
    events::{count, fail, one_in, pick, random, random_ms, tell},
    links,
    node::name,
    run::World as _,
    system::now_ns,
};

/// How many random steps follow each addition of a node.
const STEPS_PER_SIZE: u64 = 2;
/// How many random steps follow when the cluster has all its nodes.
const LAST_STEPS: u64 = 3;
/// Peers know a node's log as it was five seconds ago. The rest is for the next write, and for the report's flush.
const REPORT_DELAY: Duration = Duration::from_millis(6_000);
/// How long a copy may run after it could first meet the cluster.
const EXIT_MAX: Duration = Duration::from_secs(3);
/// A distant copy may run for this many round trips longer: the cluster's call, its greeting and the copy's own
/// greeting each need a new connection.
const EXIT_ROUND_TRIPS: u32 = 8;
/// The round trips between a distant copy and its cluster.
const FAR_ROUND_TRIPS_MS: [u64; 3] = [150, 400, 800];
/// How long a restarted lone voter waits for a call before it serves clients.
const LONE_WAIT: Duration = Duration::from_secs(10);
/// How long the real cluster may need for a write, while a quorum runs.
const WRITE_MAX: Duration = Duration::from_secs(15);
/// The downtime of a node that starts only when the claim says so.
const FOREVER: Duration = Duration::from_secs(1 << 30);

pub(super) fn stale_copy_stops_and_changes_nothing(stage: &mut Stage) {
    let (hosts, flush_ms) = (stage.settings.hosts(), pick([0, 0, 3, 20]));
    (0..=hosts).for_each(|host| disk::set_flush_ms(host, 0, flush_ms));
    let mut world = History::begin(stage, pick([0, 0, 2, 20]));
    world.take_copy(0);
    if one_in(2) {
        world.restart(0);
        world.settle();
    }
    while world.stage.members < hosts {
        world.grow();
        (0..random(0..=STEPS_PER_SIZE)).for_each(|_| world.step());
    }
    (0..LAST_STEPS).for_each(|_| world.step());
    // The random steps may have left out one of the two uses of a copy, so every run ends with both.
    world.start_beside(&world.draw_copy());
    world.settle();
    world.put_back(&world.draw_copy(), None);
    world.settle();
    // A real node that a peer takes for a copy learns of it with its next report.
    world.stage.cluster.run_for(REPORT_DELAY);
    world.settle();
}

/// The copy is from before the cluster grew, so it knows nobody to ask, and the cluster's call takes long to arrive.
pub(super) fn far_copy_of_a_lone_voter_serves_no_client(stage: &mut Stage) {
    let mut world = History::begin(stage, 0);
    let copy = DirectoryCopy::take(0);
    while world.stage.members < world.stage.settings.hosts() {
        world.grow();
    }
    for round_trip_ms in FAR_ROUND_TRIPS_MS {
        world.put_back(&copy, Some(round_trip_ms));
        world.settle();
    }
}

/// The copy is from when the group's log had a learner, and `meta` didn't yet. So it knows nobody to ask, elects itself
/// in a higher term than the real cluster's, and replicates to that node, which has long been a voter.
pub(super) fn copy_that_has_elected_itself_overwrites_no_log(stage: &mut Stage) {
    let settings = stage.settings;
    disk::set_flush_ms(0, 0, 50);
    let mut world = History::begin(stage, 0);
    growth::ask_to_add(settings, 1, 0);
    world.stage.members = 2;
    world.writer.set_real(1, true);
    let takes = std::iter::repeat_with(|| {
        world.stage.cluster.run_for(Duration::from_millis(20));
        DirectoryCopy::take(0)
    });
    let last = takes.take_while(|copy| copy.meta.members.len() == 1).last();
    let copy = last.expect("the addition takes several flushes");
    disk::set_flush_ms(0, 0, 0);
    world.settle();
    world.stage.cluster.run_for(REPORT_DELAY);

    world.writer.set_real(0, false);
    world.stage.cluster.crash(0, FOREVER, true);
    copy::unplug_original(0);
    copy.install(0);
    let exit = copy::start(0, host::load_config_of_copy(0, 0, &settings));
    let cut = LONE_WAIT + Duration::from_secs(2); // The copy elects itself meanwhile.
    links::isolate(0, settings.hosts(), cut);
    world.stage.cluster.run_for(cut);
    world.expect_exit(&copy, || exit.get().cloned());
    copy::kill(0);

    world.remove_directory(0);
    copy::plug_original(0);
    world.stage.cluster.crash(0, Duration::from_millis(100), false);
    world.writer.set_real(0, true);
    world.settle();
}

/// A cluster, and the copies of its past.
struct History<'a> {
    stage: &'a mut Stage,
    writer: Arc<Writer>,
    copies: Vec<Rc<DirectoryCopy>>,
    /// The hosts that have `join` in their configuration.
    with_join: BTreeSet<usize>,
    /// The usual round trip between all hosts.
    round_trip_ms: u64,
    /// The round trip to the host of a distant copy, while that is put back.
    far_round_trip_ms: Option<u64>,
}

impl<'a> History<'a> {
    /// Starts the writer, and waits for its first write.
    fn begin(stage: &'a mut Stage, round_trip_ms: u64) -> Self {
        links::set_round_trip(None, stage.settings.hosts() + 1, round_trip_ms);
        let (writer, copies, with_join) = (Writer::start(stage.settings), Vec::new(), BTreeSet::new());
        let mut history = Self { stage, writer, copies, with_join, round_trip_ms, far_round_trip_ms: None };
        history.settle();
        history
    }

    /// Adds a node, and takes copies before and during its addition.
    fn grow(&mut self) {
        let new = self.stage.members;
        if one_in(4) {
            self.take_copy(new);
        }
        if growth::add_next_node(self.stage) {
            self.with_join.insert(new);
        }
        self.writer.set_real(new, true);
        self.stage.cluster.run_for(random_ms(0..=pick([20, 200, 1_000])));
        self.take_copy(pick([0, new]));
        self.settle();
    }

    /// Takes a random step, and waits until the cluster is whole again.
    fn step(&mut self) {
        let at = self.draw_member();
        if one_in(2) {
            self.take_copy(at);
        }
        let copy = self.draw_copy();
        let is_replica = at < self.stage.settings.replicas;
        match random(0..=9) {
            0..=3 => self.put_back(&copy, one_in(3).then(|| pick(FAR_ROUND_TRIPS_MS))),
            4..=6 => self.start_beside(&copy),
            7 if self.has_spare_voter() => self.renew_disk(at),
            8 if is_replica => {
                tell(format!("{} takes an image, and gets the primary role", name(at)));
                self.stage.call(async move |client| operator::take_image(&client, at).await);
                self.stage.transfer(at);
            }
            _ => self.restart(at),
        }
        self.settle();
    }

    /// Reverts a node's disk to `copy`. After the copy has exited, the node gets its real disk back, or a new one.
    /// With `far_round_trip_ms`, the node is that far from the others until then.
    fn put_back(&mut self, copy: &DirectoryCopy, far_round_trip_ms: Option<u64>) {
        let at = copy.host;
        let starts_twice = self.wait_until_outdated(copy) && one_in(2);
        if far_round_trip_ms.is_some() {
            count("far_copies", 1);
            self.set_distance(at, far_round_trip_ms);
            self.stage.cluster.run_for(REPORT_DELAY); // The nodes adapt their timeouts.
        }
        let other = self.draw_member();
        if other != at && self.has_spare_voter() && one_in(3) {
            self.stage.cluster.run_for(REPORT_DELAY); // The nodes that keep running know the original by then.
            tell(format!("{} crashes for a while", name(other)));
            self.stage.cluster.crash(other, random_ms(1_000..=10_000), false);
        }
        let is_power_failure = one_in(3);
        tell(format!("{} {}", name(at), if is_power_failure { "loses its power" } else { "crashes" }));
        count("copies_put_back", 1);
        self.writer.set_real(at, false);
        self.stage.cluster.crash(at, FOREVER, is_power_failure);
        copy::unplug_original(at);
        let (least_ms, most_ms) = pick([(100, 500), (100, 3_000), (3_000, 3_500), (3_000, 6_000)]);
        self.stage.cluster.run_for(random_ms(least_ms..=most_ms));
        self.run_copy(copy, at, true, starts_twice);
        self.set_distance(at, None);
        if self.has_spare_voter() {
            self.expect_write("after a copy was rejected");
        }
        if self.has_spare_voter() && one_in(2) {
            fs::remove_dir_all(format!("{}-original", name(at))).expect("the original was unplugged");
            self.renew_disk(at);
        } else {
            tell(format!("{} gets its real disk back", name(at)));
            self.remove_directory(at);
            copy::plug_original(at);
            self.stage.cluster.crash(at, random_ms(10..=1_000), false);
        }
        self.writer.set_real(at, true);
    }

    /// Starts `copy` on a spare host, with the original's configuration but other addresses.
    fn start_beside(&mut self, copy: &DirectoryCopy) {
        let starts_twice = self.wait_until_outdated(copy) && one_in(2);
        count("copies_beside", 1);
        let (spare, before) = (self.stage.settings.hosts(), self.describe_cluster());
        let knows_peer = copy.meta.members.len() > 1 || self.with_join.contains(&copy.host);
        self.run_copy(copy, spare, knows_peer, starts_twice);
        self.remove_directory(spare);
        self.expect_write("after a copy ran beside its original");
        assert_eq!(self.describe_cluster(), before, "the cluster after a copy ran beside its original");
    }

    /// Runs `copy` on the host `at` until it exits. Kills it instead unless it `can_meet` the cluster, for which one of
    /// them must know the other's address.
    fn run_copy(&mut self, copy: &DirectoryCopy, at: usize, can_meet: bool, starts_twice: bool) {
        let settings = self.stage.settings;
        let start = || {
            tell(format!("{copy} starts at {}", name(at)));
            copy::start(at, host::load_config_of_copy(copy.host, at, &settings))
        };
        copy.install(at);
        // A lone voter's wait ends within the first two thirds of a cut.
        let wait = if copy.is_lone_voter() { LONE_WAIT * 3 / 2 } else { Duration::ZERO };
        let cut = (!can_meet || self.far_round_trip_ms.is_none() && one_in(3)).then(|| wait + random_ms(500..=3_000));
        // A lone voter that nobody has reached yet can't know that it is a copy.
        let mut probes = match copy.is_lone_voter() && cut.is_some() {
            true => Probes::lengthen_log(settings, at, self.writer.log_index() + 30),
            false => Probes::expect_no_service(settings, at),
        };
        let mut exit = start();
        if let Some(time) = cut {
            tell(format!("no node reaches the copy for {} ms", time.as_millis()));
            count("unreachable_copies", 1);
            links::isolate(at, settings.hosts() + 1, time);
            self.stage.cluster.run_for(time * 2 / 3);
            if copy.is_lone_voter() && starts_twice {
                copy::kill(at); // The next start finds a log that has grown.
                exit = start();
            }
            self.stage.cluster.run_for(time / 3);
        }
        if can_meet {
            self.expect_exit(copy, || exit.get().cloned());
            // A second start raises the copy's incarnation, perhaps above the original's.
            if cut.is_none() && starts_twice {
                probes = Probes::expect_no_service(settings, at);
                exit = start();
                self.expect_exit(copy, || exit.get().cloned());
            }
        }
        copy::kill(at);
        drop(probes);
        self.stage.cluster.run_for(Duration::from_millis(50)); // The probes end before a real node starts here.
    }

    fn expect_exit(&mut self, copy: &DirectoryCopy, exit: impl Fn() -> Option<String>) {
        let limit = EXIT_MAX + EXIT_ROUND_TRIPS * Duration::from_millis(self.far_round_trip_ms.unwrap_or(0));
        self.stage.cluster.wait_until(limit, || exit().is_some());
        match exit() {
            None => fail(&format!("{copy} still runs {} ms after it could meet the cluster", limit.as_millis())),
            Some(why) if why.contains("--rejoin") => count("rejected_copies", 1),
            Some(why) => fail(&format!("{copy} has exited without advice: {why}")),
        }
    }

    /// Waits until peers can tell `copy` from its original. Returns true if they can by the log's length, and false if
    /// perhaps only by a later start.
    fn wait_until_outdated(&mut self, copy: &DirectoryCopy) -> bool {
        let has_log = copy.host < self.stage.settings.replicas; // A witness stores no entries.
        let wait = match (has_log, copy.has_original_restarted()) {
            (true, false) => REPORT_DELAY.saturating_sub(Duration::from_nanos(now_ns() - copy.taken_ns)),
            (true, true) if one_in(6) => REPORT_DELAY,
            (_, true) => return false,
            (false, false) => {
                self.restart(copy.host);
                self.settle();
                return false;
            }
        };
        self.stage.cluster.run_for(wait);
        true
    }

    /// Gives a node a new disk id, by `--rejoin` or a blank disk. The node must return without further help.
    fn renew_disk(&mut self, at: usize) {
        // A blank copy of a former disk is just another new disk, which may join.
        self.copies.retain(|copy| copy.host != at || !copy.is_blank());
        if one_in(2) {
            count("blank_disks", 1);
            self.stage.cluster.replace_disk(at);
        } else {
            tell(format!("{} restarts with --rejoin", name(at)));
            self.stage.cluster.rejoin(at);
        }
    }

    /// Moves the host `at` away from the other hosts, or back to them.
    fn set_distance(&mut self, at: usize, far_round_trip_ms: Option<u64>) {
        if std::mem::replace(&mut self.far_round_trip_ms, far_round_trip_ms) != far_round_trip_ms {
            let hosts = self.stage.settings.hosts() + 1;
            links::set_round_trip(Some(at), hosts, far_round_trip_ms.unwrap_or(self.round_trip_ms));
        }
    }

    fn restart(&mut self, at: usize) {
        tell(format!("{} restarts", name(at)));
        self.stage.cluster.crash(at, random_ms(10..=1_000), one_in(2));
    }

    fn take_copy(&mut self, host: usize) {
        self.copies.push(Rc::new(DirectoryCopy::take(host)));
    }

    fn remove_directory(&self, at: usize) {
        host::replace_disk(folder().expect("the cluster runs"), at);
    }

    /// Waits until all members are ready, and a new write is acknowledged.
    fn settle(&mut self) {
        self.stage.wait_ready();
        self.expect_write("although all nodes are ready");
    }

    fn expect_write(&mut self, when: &str) {
        let before = self.writer.log_index();
        if !self.stage.cluster.wait_until(WRITE_MAX, || self.writer.log_index() > before) {
            fail(&format!("no write was acknowledged for {} s {when}", WRITE_MAX.as_secs()));
        }
    }

    /// Returns the primary, its epoch, and the members' names with their addresses.
    fn describe_cluster(&mut self) -> (String, u64, Vec<[String; 3]>) {
        let status = status(self.stage, 0);
        let members = status.members.into_iter().map(|it| [it.node_id, it.client_address, it.peer_address]);
        (status.primary_node_id, status.epoch, members.collect())
    }

    /// True if the cluster has a quorum without any single node.
    fn has_spare_voter(&self) -> bool {
        self.stage.members >= 3
    }

    fn draw_copy(&self) -> Rc<DirectoryCopy> {
        // The first copy is the most dangerous: its node knows no peer.
        let chosen = if one_in(4) { 0 } else { random(0..=self.copies.len() as u64 - 1) as usize };
        self.copies[chosen].clone()
    }

    fn draw_member(&self) -> usize {
        random(0..=self.stage.members as u64 - 1) as usize
    }
}
