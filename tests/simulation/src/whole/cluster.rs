//! A cluster of real nodes, and what goes wrong in it.

use std::{path::Path, time::Duration};

use test_harness::progress::Replication;

use super::{
    clients, disk,
    host::{self, Ending, Settings},
    operator::{self, Order},
    scenario::{Fault, SLOW_FLUSH_MS},
    shortage::{self, Resource},
    threads,
};
use crate::{
    events::{self, count, fail, one_in, pick, random, random_ms, tell},
    faults::Slowness,
    links,
    node::name,
    progress::{self, HostState},
    run::World,
    system::{now_ns, ns},
};

/// How long a supervisor or an operator needs to start a program again.
const RESTART: Duration = Duration::from_secs(1);

/// How wrong a clock may be. Twice this is less than the day for which the service stores idempotency keys.
const CLOCK_ERROR_MAX_S: i64 = 40_000;

/// The size of a write that meets a thin link.
const LARGE_WRITE_BYTES: usize = 250_000;
/// How many flushes a node needs to store a vote or a promise.
const FLUSHES_PER_STORE: u32 = 3;

pub(super) struct Cluster {
    folder: &'static Path,
    settings: Settings,
    /// When the program of each host starts again, if it doesn't run.
    restarts_ns: Vec<Option<u64>>,
    /// The only host whose disk loses data in this run, by flipped bits or because it is replaced. The cluster needn't
    /// survive losses on several disks at once.
    lossy: Option<usize>,
    /// The host whose next start has `--rejoin`.
    rejoining: Option<usize>,
    /// How many primaries have stopped without handing over.
    pub(super) abrupt_stops: u64,
}

impl Cluster {
    /// Starts blank nodes.
    pub(super) fn start(folder: &'static Path, settings: Settings) -> Self {
        host::draw_memory_kinds(settings.hosts());
        for host in 0..settings.hosts() {
            if let Err(error) = host::configure(folder, host, &settings) {
                fail(&format!("can't write into {}: {error}", folder.display()));
            }
            host::start(folder, host, &settings, false);
        }
        Self {
            folder,
            settings,
            restarts_ns: vec![None; settings.hosts()],
            lossy: None,
            rejoining: None,
            abrupt_stops: 0,
        }
    }

    /// Waits until a condition holds. Returns false if it doesn't in this time.
    pub(super) fn wait_until(&mut self, time: Duration, is_reached: impl Fn() -> bool) -> bool {
        let end_ns = now_ns() + ns(time);
        while !is_reached() {
            if now_ns() >= end_ns {
                return false;
            }
            self.run_for(Duration::from_millis(50));
        }
        true
    }

    pub(super) fn crash(&mut self, at: usize, time: Duration, is_power_failure: bool) {
        if self.restarts_ns[at].is_none() {
            host::crash(self.folder, at, is_power_failure);
        }
        self.restarts_ns[at] = Some(now_ns() + ns(time));
    }

    pub(super) fn replace_disk(&mut self, at: usize) {
        tell(format!("{} gets a blank disk", name(at)));
        self.crash(at, RESTART, false);
        host::replace_disk(self.folder, at);
    }

    /// Restarts a node with `--rejoin`.
    pub(super) fn rejoin(&mut self, at: usize) {
        count("Rejoin", 1);
        self.rejoining = Some(at);
        self.crash(at, RESTART, false);
    }

    /// Starts a program again that has ended by itself, as docs/operations/trouble.md says.
    fn on_ended(&mut self, at: usize, ending: Ending) {
        self.abrupt_stops += u64::from(matches!(ending, Ending::StoppedAsPrimary));
        if let Ending::Damaged(why) = ending {
            if self.lossy != Some(at) {
                fail(&format!("{} reports damage of a sound disk: {why}", name(at)));
            }
            tell(format!("{} must rejoin: {why}", name(at)));
            return self.rejoin(at);
        }
        self.crash(at, RESTART, false);
    }

    /// Ends all faults. Disks and links may stay slow.
    pub(super) fn heal(&mut self, slowness: Slowness) {
        links::heal(self.settings.hosts(), slowness);
        shortage::end_all();
        for at in 0..self.settings.hosts() {
            disk::set_flush_ms(at, 0, slowness.flush_ms);
            disk::make_room(at);
            threads::pause_host(at, Duration::ZERO);
        }
        self.restarts_ns.iter_mut().flatten().for_each(|restart_ns| *restart_ns = now_ns());
    }
}

impl World for Cluster {
    fn run_for(&mut self, time: Duration) {
        let end_ns = now_ns() + ns(time);
        while now_ns() < end_ns {
            while events::next_time().is_some_and(|time_ns| time_ns <= now_ns()) {
                if let Some(event) = events::take_next().filter(|event| event.start == events::starts(event.host)) {
                    (event.happen)();
                }
            }
            for (host, restart_ns) in self.restarts_ns.iter_mut().enumerate() {
                if restart_ns.take_if(|restart_ns| *restart_ns <= now_ns()).is_some() {
                    tell(format!("{} starts", name(host)));
                    let rejoins = self.rejoining.take_if(|rejoining| *rejoining == host).is_some();
                    host::start(self.folder, host, &self.settings, rejoins);
                }
            }
            for (host, ending) in host::take_ended() {
                self.on_ended(host, ending);
            }
            if let Some(host) = operator::take_replaced() {
                self.replace_disk(host);
            }
            let next_ns = self.restarts_ns.iter().flatten().copied().min().unwrap_or(end_ns);
            threads::wait(threads::Signal::Event, Some(next_ns.min(end_ns)));
        }
    }

    fn inject_fault(&mut self) {
        self.inject(Fault::draw());
        // An overload comes on top of another fault, because it is most dangerous together with one.
        if one_in(40) {
            self.inject(Fault::Overload);
        }
        if one_in(8) {
            self.inject(pick([Fault::FarLinks, Fault::ThinLinks]));
        }
    }

    fn prolong_faults(&mut self, time: Duration) {
        self.restarts_ns.iter_mut().flatten().for_each(|restart_ns| progress::prolong(restart_ns, time));
        let ends_sooner = |at: &usize| threads::paused_for(*at).is_some_and(|left| left < time);
        (0..self.settings.hosts()).filter(ends_sooner).for_each(|at| threads::pause_host(at, time));
        disk::keep_full(time);
    }

    fn replication(&self) -> Replication {
        if self.settings.is_chain { Replication::Chain { least_length: 1 } } else { Replication::Majority }
    }

    fn host_states(&self) -> Vec<HostState> {
        let state = |at: usize| HostState {
            is_running: self.restarts_ns[at].is_none() && threads::paused_for(at).is_none(),
            can_write: !disk::was_full(at, now_ns()),
            is_witness: at >= self.settings.replicas,
            store_time: FLUSHES_PER_STORE * disk::longest_flush(at),
            clock_percent: 100,
            knowledge: host::knowledge(at),
        };
        (0..self.settings.hosts()).map(state).collect()
    }
}

impl Cluster {
    /// Injects a fault, at a random host.
    pub(super) fn inject(&mut self, fault: Fault) {
        let (nodes, settings) = (self.restarts_ns.len(), self.settings);
        let at = usize::try_from(random(0..=nodes as u64 - 1)).unwrap_or(0);
        let (host, replica) = (name(at), at % self.settings.replicas);
        count(format!("{fault:?}"), 1);
        match fault {
            Fault::SlowDisk => {
                let longest = pick([5, 100, 1_000, 3_000]);
                let shortest = if one_in(2) { longest } else { 0 };
                tell(format!("{host}'s disk takes {shortest} to {longest} ms for each flush"));
                disk::set_flush_ms(at, shortest, longest);
            }
            Fault::SlowDisks => {
                tell(format!("all disks take up to {SLOW_FLUSH_MS} ms for each flush"));
                (0..nodes).for_each(|host| disk::set_flush_ms(host, 0, SLOW_FLUSH_MS));
            }
            Fault::FastDisks => {
                tell("all disks are fast again");
                (0..nodes).for_each(|host| disk::set_flush_ms(host, 0, 0));
            }
            Fault::Pause => {
                let time = random_ms(50..=6_000);
                tell(format!("{host} stands still for {} ms", time.as_millis()));
                threads::pause_host(at, time);
            }
            Fault::SlowMachine => host::occupy_machine(replica),
            Fault::CrowdedMachine => operator::give(Order::Crowd(replica), settings),
            Fault::Overload => operator::give(Order::Flood(replica), settings),
            Fault::Crash => {
                let (time, is_power_failure) = (random_ms(10..=8_000), one_in(2));
                let what = if is_power_failure { "loses its power" } else { "crashes" };
                tell(format!("{host} {what}, for {} ms", time.as_millis()));
                self.crash(at, time, is_power_failure);
            }
            Fault::FlippedBit => {
                let at = *self.lossy.get_or_insert(at);
                self.crash(at, random_ms(10..=8_000), one_in(2));
                // Some kinds of files may not exist yet.
                if let Some(file) = (0..20).find_map(|_| host::flip_bit(self.folder, at)) {
                    tell(format!("{} crashes, and a bit of its {} flips", name(at), file.display()));
                }
            }
            Fault::PowerLossOfAll => {
                tell("all nodes lose their power");
                (0..nodes).for_each(|host| self.crash(host, random_ms(10..=2_000), true));
            }
            Fault::FullDisk => {
                let (time, copies_on_write) = (random_ms(50..=3_000), one_in(2));
                let kind = if copies_on_write { ", which copies on write," } else { "" };
                tell(format!("{host}'s disk{kind} is full for {} ms", time.as_millis()));
                disk::fill_for(at, time, copies_on_write);
            }
            Fault::Shortage => {
                let (time, resource) = (random_ms(50..=6_000), pick([Resource::Threads, Resource::Files]));
                tell(format!("{host} gets no more {resource:?} for {} ms", time.as_millis()));
                shortage::begin(at, resource, time);
            }
            Fault::Stop => {
                tell(format!("{host} is told to stop"));
                host::terminate(at);
            }
            Fault::Transfer => operator::give(Order::Transfer(replica), settings),
            Fault::Image => operator::give(Order::TakeImage(replica), settings),
            Fault::Activation => {
                operator::give(Order::Activate([replica, (replica + 1) % self.settings.replicas]), settings)
            }
            Fault::BlankDisk => operator::give(Order::ReplaceDisk(*self.lossy.get_or_insert(at)), settings),
            Fault::TightLimits => operator::give(Order::TightenLimits, settings),
            Fault::FinishedUpgrade => operator::give(Order::FinishUpgrade, settings),
            Fault::WrongClock => {
                let ahead_s = pick([0, 1, 60, -60, CLOCK_ERROR_MAX_S, -CLOCK_ERROR_MAX_S]);
                tell(format!("{host}'s clock is {ahead_s} s ahead"));
                host::set_clock(at, ahead_s);
            }
            Fault::SlowLinks => links::slow_down(at, nodes),
            Fault::FarLinks => links::lengthen(at, nodes),
            Fault::ThinLinks => {
                links::narrow(at, nodes);
                if progress::admit_large_write(LARGE_WRITE_BYTES) {
                    clients::write_large(settings, LARGE_WRITE_BYTES);
                }
            }
            Fault::Cut => links::cut_off(at, nodes),
            Fault::Division => links::divide(at, nodes),
        }
    }
}
