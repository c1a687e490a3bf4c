//! The course of one run: a new cluster, a minute of faults, its recovery, and the loss of one more node.

use std::{env, panic, thread, time::Duration};

use replicator_chain::PersistOrder;
use test_harness::progress::Replication;

use crate::{
    bugs, calm, clients,
    cluster::Cluster,
    events::{self, fail, one_in, pick, random, random_ms, tell},
    faults::{self, Slowness},
    history,
    node::{Mode, Settings},
    operators,
    progress::{self, HostState},
    stories, system, whole,
};

/// How long the nodes may need for the first write.
const FOUND_MAX: Duration = Duration::from_secs(20);
/// How long faults are injected.
const FAULTS: Duration = Duration::from_secs(60);
/// How long faults come and go between two demands for progress.
const DEMAND_PERIOD: Duration = Duration::from_secs(10);
/// How long a run goes on after its last fault, if it has only some of the seed's faults.
const AFTER_LAST_FAULT: Duration = Duration::from_secs(5);
/// How long the nodes may need to become full members again. A member that has often failed must wait for a minute before
/// it may join its chain again.
const MEMBERS_MAX: Duration = Duration::from_secs(120);

/// How much longer the others may need to continue after the loss of a node.
const LOSS_MAX: Duration = Duration::from_secs(20);

/// What distinguishes a run from others.
#[derive(Debug, Clone, Default)]
pub(crate) struct Run {
    pub(crate) seed: u64,
    /// The planted fault, if there is one.
    pub(crate) bug: Option<String>,
    /// The numbers of the seed's faults that are injected. None: all.
    pub(crate) faults: Option<Vec<u64>>,
    /// How many clients each node has, if it isn't the usual number.
    pub(crate) clients: Option<u64>,
    /// Whether the nodes are real ones, with all their threads.
    pub(crate) are_real: bool,
    /// What the command line has chosen for real nodes.
    pub(crate) scenario: whole::Scenario,
    /// The name of the story that is played instead of random faults.
    pub(crate) story: Option<String>,
}

impl Run {
    /// Takes the flag `--story`, or one of the scenario. Returns None if the value is wrong.
    pub(crate) fn choose(&mut self, flag: &str, value: &str) -> Option<()> {
        if flag != "--story" {
            return self.scenario.choose(flag, value);
        }
        self.story = Some(value.to_owned());
        Some(())
    }

    /// Returns the arguments with which this program makes this run.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let faults = self.faults.iter().map(|faults| match faults.is_empty() {
            true => "none".to_owned(),
            false => faults.iter().map(u64::to_string).collect::<Vec<_>>().join(","),
        });
        let optional = [
            ("--bug", self.bug.clone()),
            ("--story", self.story.clone()),
            ("--clients", self.clients.map(|clients| clients.to_string())),
        ];
        let optional = optional.into_iter().filter_map(|(name, value)| Some([name.to_owned(), value?]));
        let kind = self.are_real.then(|| ["--nodes".to_owned(), "real".to_owned()]);
        [["--seed".to_owned(), self.seed.to_string()]]
            .into_iter()
            .chain(faults.map(|faults| ["--faults".to_owned(), faults]))
            .chain(optional)
            .chain(kind)
            .chain(self.scenario.arguments())
            .flatten()
            .collect()
    }
}

/// Runs one cluster, and ends the process: with 1 if the cluster breaks a promise.
pub(crate) fn simulate(run: &Run) -> ! {
    if let Ok(filter) = env::var("LOG") {
        // On another thread, as each hash map that a thread creates changes the order in its next ones.
        let show = move || tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).init();
        let _ = thread::spawn(show).join(); // Without logs if the filter is malformed.
    }
    system::start_simulation(run.seed);
    events::set_seed(run.seed);
    if let Some(bug) = &run.bug {
        bugs::plant(bug);
    }
    if let Some(clients) = run.clients {
        clients::set_count(clients);
    }
    panic::set_hook(Box::new(|panicked| {
        fail(&panicked.to_string().replace('\n', " "));
    }));
    if run.are_real {
        whole::run(run);
    }
    if let Some(story) = &run.story {
        stories::play(story);
    }
    let settings = draw_settings();
    let mut cluster = Cluster::found(settings);
    if !cluster.wait_until(FOUND_MAX, |_| history::answered() != (0, 0)) {
        fail("the new cluster accepts no writes");
    }
    let faults = inject_faults(&mut cluster, run.faults.as_deref());
    let (slowness, is_calm) = events::with_numbers_of(u64::MAX - 1, || (Slowness::draw(), one_in(2)));
    faults::heal(&mut cluster, slowness);
    let patience = progress::patience(&cluster.host_states());
    let was_waiting = operators::awaits_answer(&cluster);
    let resumed = wait_for_write(&mut cluster, patience, "after all faults had ended");
    // The checks below choose the primary themselves, and would race with an earlier command.
    if was_waiting {
        if !cluster.wait_until(MEMBERS_MAX + patience, |cluster| !operators::awaits_answer(cluster)) {
            fail("a command has no answer two minutes after all faults had ended");
        }
        wait_for_write(&mut cluster, patience, "after the last command");
    }
    let end_ns = system::now_ns() + system::ns(MEMBERS_MAX + patience);
    while !cluster.wait_until(Duration::from_secs(10), faults::is_complete) {
        operators::tidy_up(&mut cluster);
        if system::now_ns() > end_ns {
            let members = faults::describe_members(&cluster);
            fail(&format!("not all nodes are full members again two minutes after all faults had ended: {members}"));
        }
    }
    if cluster.hosts.len() > 1 {
        if settings.mode == Mode::Majority && is_calm {
            calm::check(&mut cluster);
            faults::heal(&mut cluster, slowness);
        } else if one_in(2) {
            operators::check_transfer(&mut cluster, patience);
        }
        faults::lose_node(&mut cluster);
        let pause = wait_for_write(&mut cluster, patience + LOSS_MAX, "after a node was lost for good");
        events::count("losses", 1);
        events::count("loss_ms", pause.as_millis() as u64);
    }
    tell("the end");
    let (writes, reads) = history::answered();
    events::count("answers", writes + reads);
    events::succeed(&format!(
        "{:?}, {} replicas, {} witnesses: {faults} faults, {}, writes again after {} ms, with {slowness:?}",
        settings.mode,
        settings.replicas,
        settings.witnesses,
        history::summary(),
        resumed.as_millis(),
    ))
}

/// A cluster in which things go wrong.
pub(crate) trait World {
    /// Lets time pass.
    fn run_for(&mut self, time: Duration);

    /// Lets one thing go wrong.
    fn inject_fault(&mut self);

    /// Lets the current crashes, pauses and full disks last for at least this long.
    fn prolong_faults(&mut self, time: Duration);

    fn replication(&self) -> Replication;

    fn host_states(&self) -> Vec<HostState>;
}

/// Injects the seed's faults for a while, or only `chosen` ones, and demands progress meanwhile. Returns how many.
pub(crate) fn inject_faults(cluster: &mut impl World, chosen: Option<&[u64]>) -> usize {
    // Many faults keep the logs short and the members few, so other runs have few faults. That depends on the seed alone,
    // so that a run begins alike with and without a planted fault. Demands for progress count towards `FAULTS`.
    let pause_ms = events::with_numbers_of(u64::MAX, || pick([300, 2_000, 6_000, 20_000]));
    let (end_ns, mut count) = (system::now_ns() + system::ns(FAULTS), 0);
    let mut undemanded = Duration::ZERO;
    for number in 0.. {
        // Each fault has its own random numbers, so that it stays the same without the others.
        let pause = events::with_numbers_of(2 * number, || random_ms(1..=pause_ms));
        if system::now_ns() + system::ns(pause) > end_ns {
            break;
        }
        if chosen.is_some_and(|chosen| chosen.iter().all(|other| *other < number)) {
            cluster.run_for(AFTER_LAST_FAULT);
            break;
        }
        cluster.run_for(pause);
        if chosen.is_none_or(|chosen| chosen.contains(&number)) {
            events::note_fault(number);
            events::with_numbers_of(2 * number + 1, || cluster.inject_fault());
            count += 1;
        }
        undemanded += pause;
        if undemanded >= DEMAND_PERIOD && progress::demand(cluster) {
            undemanded = Duration::ZERO;
        }
    }
    count
}

/// Waits until a write is answered that a client sends from now on, and returns how long that took.
pub(crate) fn wait_for_write(cluster: &mut Cluster, patience: Duration, when: &str) -> Duration {
    let (before, began_ns) = (history::last_asked(), system::now_ns());
    if !cluster.wait_until(patience, |_| history::last_written() > before) {
        fail(&format!("no write was accepted for {:.1} s {when}", patience.as_secs_f64()));
    }
    Duration::from_nanos(system::now_ns() - began_ns)
}

fn draw_settings() -> Settings {
    let order = if one_in(2) { PersistOrder::BackupsFirst } else { PersistOrder::Parallel };
    let replicas = pick([2, 3, 3, 4]);
    let least_chain = if replicas > 2 { pick([1, 2, 2]) } else { 1 };
    match random(0..=3) {
        0 | 1 => Settings { mode: Mode::Majority, replicas: pick([1, 3, 3, 3, 3, 5, 5]), witnesses: 0, least_chain: 1 },
        2 => Settings { mode: Mode::Chain(order), replicas, witnesses: 2, least_chain },
        _ => Settings { mode: Mode::Chain(order), replicas: 3, witnesses: 0, least_chain },
    }
}
