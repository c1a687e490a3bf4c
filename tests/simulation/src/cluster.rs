//! The hosts of a simulated cluster. Each has a runtime of its own, which runs when something happens to the host. So a
//! host can stand still while the others go on, and its program can end at any moment.

use std::{sync::Arc, time::Duration};

use replicator_replication::{Member, Strategy};
use replicator_types::DiskId;
use test_harness::progress::Replication;
use tokio::runtime::{Builder, Runtime};

use crate::{
    bugs::is_planted,
    disk::{Disk, DiskSpeed},
    events::{self, fail, tell},
    faults, network,
    node::{Mode, Node, Settings, name},
    operators::Mistakes,
    progress::{HostState, Knowledge, prolong},
    run::World,
    system::{HostClock, advance_to, now_ns, ns, run_until_idle},
};

/// A node's program and the disk of its host.
pub(crate) struct Host {
    pub(crate) disk: Arc<Disk>,
    /// The program, or None while it doesn't run.
    pub(crate) program: Option<Program>,
    /// When the program starts again.
    restart_at_ns: Option<u64>,
    /// Until when the program stands still.
    paused_until_ns: u64,
    pub(crate) clock: HostClock,
    /// How many disks the host has had.
    disks: u64,
}

pub(crate) struct Program {
    pub(crate) node: Arc<Node>,
    runtime: Runtime,
    /// When the runtime's next timer ends.
    timer_ns: Option<u64>,
}

pub(crate) struct Cluster {
    pub(crate) settings: Settings,
    pub(crate) hosts: Vec<Host>,
    pub(crate) mistakes: Mistakes,
}

fn disk_id(host: usize, disks: u64) -> DiskId {
    DiskId(((host as u64 + 1) << 8) + disks)
}

impl Cluster {
    /// Founds a cluster with blank disks.
    pub(crate) fn found(settings: Settings) -> Self {
        let hosts = (0..settings.hosts()).map(|host| {
            let speed = Arc::<DiskSpeed>::default();
            speed.set_flush_ms(0, 0);
            let disk = Disk::new(host, disk_id(host, 1), speed);
            Host { disk, program: None, restart_at_ns: None, paused_until_ns: 0, clock: HostClock::RIGHT, disks: 1 }
        });
        let mut cluster = Self { settings, hosts: hosts.collect(), mistakes: Mistakes::default() };
        let members: Vec<_> = cluster.hosts.iter().map(|host| settings.member(&host.disk)).collect();
        for host in (1..settings.hosts()).chain([0]) {
            cluster.start(host, true, (host == 0).then(|| members.clone()));
        }
        cluster
    }

    fn start(&mut self, at: usize, is_new_cluster: bool, founders: Option<Vec<Member>>) {
        events::count_start(at);
        let host = &mut self.hosts[at];
        host.clock.show();
        let node = Node::new(host.disk.clone(), self.settings);
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.unwrap_or_else(|error| fail(&format!("no runtime: {error}")));
        runtime.spawn(node.clone().run(is_new_cluster, founders));
        host.restart_at_ns = None;
        host.program = Some(Program { node, runtime, timer_ns: Some(now_ns()) });
    }

    /// Ends the host's program without warning, and starts it again after this time. If the power fails, peers don't
    /// notice that the connections have ended.
    pub(crate) fn crash(&mut self, at: usize, restart_after: Duration, is_power_failure: bool) {
        let host = &mut self.hosts[at];
        host.restart_at_ns = Some(now_ns() + ns(restart_after));
        host.paused_until_ns = 0;
        if let Some(program) = host.program.take() {
            host.clock.show();
            network::stop_host(is_power_failure, || drop(program));
            events::count_start(at); // What was on its way to the program is lost.
            host.disk.crash();
        }
    }

    /// Replaces the disk of a host whose program doesn't run.
    pub(crate) fn wipe(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.disks += u64::from(!is_planted("wiped-voter"));
        host.disk = Disk::new(at, disk_id(at, host.disks), host.disk.speed.clone());
    }

    /// Lets the host's program stand still.
    pub(crate) fn pause(&mut self, at: usize, time: Duration) {
        self.hosts[at].paused_until_ns = now_ns() + ns(time);
    }

    /// Returns the node's part in its group, if it has one.
    pub(crate) fn strategy(&self, at: usize) -> Option<Arc<dyn Strategy>> {
        self.hosts[at].program.as_ref()?.node.strategy.get().cloned()
    }

    /// Lets a task run in the host's program, if there is one.
    pub(crate) fn spawn(&mut self, at: usize, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(program) = &mut self.hosts[at].program {
            program.runtime.spawn(task);
            program.timer_ns = Some(now_ns());
        }
    }

    /// Ends all pauses, corrects all clocks, and starts all programs.
    pub(crate) fn resume_all(&mut self) {
        for at in 0..self.hosts.len() {
            self.hosts[at].clock.set_speed(100);
            self.hosts[at].paused_until_ns = 0;
            if self.hosts[at].program.is_none() {
                self.hosts[at].restart_at_ns = Some(now_ns());
            }
        }
    }

    /// Lets time pass.
    pub(crate) fn run_for(&mut self, time: Duration) {
        let end_ns = now_ns() + ns(time);
        while self.run_next(end_ns) {}
        advance_to(end_ns);
    }

    /// Waits until a condition holds. Returns false if it doesn't in this time.
    pub(crate) fn wait_until(&mut self, time: Duration, is_reached: impl Fn(&Self) -> bool) -> bool {
        let end_ns = now_ns() + ns(time);
        while !is_reached(self) {
            if now_ns() >= end_ns {
                return false;
            }
            self.run_for(Duration::from_millis(50));
        }
        true
    }

    /// Lets the next thing happen, unless that is after `end_ns`.
    fn run_next(&mut self, end_ns: u64) -> bool {
        let timer = |(at, host): (usize, &Host)| match &host.program {
            Some(program) => Some((program.timer_ns?.max(host.paused_until_ns), at)),
            None => Some((host.restart_at_ns?, at)),
        };
        let timer = self.hosts.iter().enumerate().filter_map(timer).min();
        let event_ns = events::next_time();
        let next_ns = event_ns.into_iter().chain(timer.map(|(time_ns, _)| time_ns)).min();
        let Some(next_ns) = next_ns.filter(|next_ns| *next_ns <= end_ns) else { return false };
        advance_to(next_ns);
        let at = match (event_ns, timer) {
            (Some(event_ns), timer) if timer.is_none_or(|(timer_ns, _)| event_ns <= timer_ns) => {
                let Some(event) = events::take_next() else { return true };
                let at = event.host;
                if event.start != events::starts(at) || self.hosts[at].program.is_none() {
                    return true; // The program to which this happens has ended.
                }
                let paused_until_ns = self.hosts[at].paused_until_ns;
                if paused_until_ns > next_ns {
                    events::put(paused_until_ns, event);
                    return true;
                }
                events::trace(next_ns ^ at as u64);
                self.hosts[at].clock.show();
                (event.happen)();
                at
            }
            (_, Some((_, at))) => at,
            (_, None) => return false,
        };
        let clock = self.hosts[at].clock;
        match &mut self.hosts[at].program {
            Some(program) => {
                clock.show();
                program.timer_ns = run_until_idle(&program.runtime).map(|time| clock.time_after(time));
            }
            None => {
                tell(format!("{} starts", name(at)));
                self.start(at, false, None);
            }
        }
        true
    }
}

impl World for Cluster {
    fn run_for(&mut self, time: Duration) {
        self.run_for(time);
    }

    fn inject_fault(&mut self) {
        faults::inject(self);
    }

    fn prolong_faults(&mut self, time: Duration) {
        for host in &mut self.hosts {
            host.restart_at_ns.iter_mut().chain([&mut host.paused_until_ns]).for_each(|end_ns| prolong(end_ns, time));
            host.disk.speed.keep_full(time);
        }
    }

    fn replication(&self) -> Replication {
        match self.settings.mode {
            Mode::Majority => Replication::Majority,
            Mode::Chain(_) => Replication::Chain { least_length: self.settings.least_chain as usize },
        }
    }

    fn host_states(&self) -> Vec<HostState> {
        let state = |(at, host): (usize, &Host)| HostState {
            is_running: host.program.is_some()
                && host.paused_until_ns <= now_ns()
                && !self.mistakes.removed.contains(&host.disk.id),
            can_write: !host.disk.speed.is_full(),
            is_witness: at >= self.settings.replicas,
            store_time: host.disk.speed.typical_flush_time(),
            clock_percent: host.clock.percent,
            knowledge: self.strategy(at).map(|strategy| Knowledge {
                disk: host.disk.id,
                members: strategy.group().view().borrow().members.to_vec(),
                chain: strategy.chain(),
            }),
        };
        self.hosts.iter().enumerate().map(state).collect()
    }
}
