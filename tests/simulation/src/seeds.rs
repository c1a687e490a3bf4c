//! Runs many seeds on all cores, each in a process of its own: a process has counters that would make a second run
//! differ. When a seed finds a fault, its run is repeated with fewer faults and clients, to get a short timeline.

use std::{
    collections::BTreeMap,
    env,
    ops::Range,
    process::{Command, Output},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use crate::{
    bugs,
    events::{fail, list_counts},
    run::Run,
    system::lock,
};

/// How often a failing run is repeated to reduce it.
const REPETITIONS_MAX: usize = 60;

/// Which seeds to run, and for how long.
#[derive(Debug, Clone)]
pub(crate) struct Search {
    /// The seeds to run. None: new ones from `first` on, until the time is over.
    pub(crate) seeds: Option<Range<u64>>,
    pub(crate) first: u64,
    pub(crate) time: Duration,
}

impl Default for Search {
    fn default() -> Self {
        Self { seeds: None, first: 0, time: Duration::from_secs(60) }
    }
}

/// The output of a failing run.
#[derive(Debug)]
struct Failure {
    what: String,
    /// The numbers of the faults that were injected before.
    faults: Vec<u64>,
    timeline: String,
}

impl Failure {
    /// Returns None if the run had no failure.
    fn of(output: &Output) -> Option<Self> {
        if output.status.success() {
            return None;
        }
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let (before, last) = text.trim_end().rsplit_once('\n').unwrap_or((&text, ""));
        let faults = last.strip_prefix("faults: ").unwrap_or_default();
        let (what, timeline) = before.split_once('\n').unwrap_or((before, ""));
        Some(Self {
            what: what.to_owned(),
            faults: faults.split(',').filter_map(|number| number.parse().ok()).collect(),
            timeline: timeline.to_owned(),
        })
    }

    /// Whether the other run has failed in the same way, apart from numbers.
    fn is_like(&self, other: &Self) -> bool {
        let words = |failure: &Self| failure.what.replace(|letter: char| letter.is_ascii_hexdigit(), "");
        words(self) == words(other)
    }
}

fn start(run: &Run) -> Output {
    let program = env::current_exe().unwrap_or_else(|error| fail(&format!("can't find this program: {error}")));
    let output = Command::new(program).args(run.arguments()).output();
    output.unwrap_or_else(|error| fail(&format!("can't run this program: {error}")))
}

/// Repeats a failing run without its planted fault, if it has one. A failure then shows that the planted fault may not
/// have been the cause, so it doesn't count as found.
fn failure_without_bug(run: &Run) -> Option<Failure> {
    run.bug.as_ref()?;
    Failure::of(&start(&Run { bug: None, ..run.clone() }))
}

/// Prints the result of a run without a failure, and adds the counts in its last line to `sums`.
fn show_result(output: &Output, sums: &mut BTreeMap<String, u64>) {
    let text = String::from_utf8_lossy(&output.stdout);
    let (result, counts) = text.trim_end().rsplit_once('\n').unwrap_or_default();
    println!("{result}");
    for (name, times) in counts.split(' ').filter_map(|count| count.split_once('=')) {
        *sums.entry(name.to_owned()).or_default() += times.parse::<u64>().unwrap_or_default();
    }
}

/// Repeats a failing run with fewer faults, and then with fewer clients, for as long as it fails in the same way.
fn reduce(mut run: Run, first: &Failure) -> (Run, Option<Failure>) {
    let (mut shortest, mut repetitions) = (None, 0);
    let mut fails = |run: &Run| {
        repetitions += 1;
        let failure = if repetitions > REPETITIONS_MAX { None } else { Failure::of(&start(run)) };
        failure.filter(|failure| failure.is_like(first))
    };
    let mut faults = first.faults.clone();
    let mut part = faults.len().div_ceil(2);
    while part > 0 {
        let mut from = 0;
        while from < faults.len() {
            let fewer = [&faults[..from], &faults[faults.len().min(from + part)..]].concat();
            let shorter = Run { faults: Some(fewer), ..run.clone() };
            match fails(&shorter) {
                Some(failure) => {
                    faults.clone_from(&failure.faults);
                    (run, shortest) = (shorter, Some(failure));
                }
                None => from += part,
            }
        }
        part = if part == 1 { 0 } else { part.div_ceil(2) };
    }
    for clients in [1, 2, 4] {
        let shorter = Run { clients: Some(clients), ..run.clone() };
        if let Some(failure) = fails(&shorter) {
            return (shorter, Some(failure));
        }
    }
    (run, shortest)
}

impl Search {
    /// Runs the seeds as `kind` says, until one finds a fault. Prints the result of each, the sums of their counts, and
    /// a short timeline of the fault. Returns whether there was one.
    pub(crate) fn find(&self, kind: &Run) -> bool {
        let began = Instant::now();
        let sums = Mutex::new(BTreeMap::new());
        let (count, found) = self.run(kind, |output| show_result(output, &mut lock(&sums)));
        println!("in all: {}", list_counts(&lock(&sums)));
        let Some((run, failure)) = found else {
            println!("{count} seeds in {} s, without a fault", began.elapsed().as_secs());
            return false;
        };
        println!("{}", failure.what);
        if let Some(other) = failure_without_bug(&run) {
            println!("That doesn't count for the planted fault. Without it, {}", other.what);
            return true;
        }
        let (short, shortest) = reduce(run.clone(), &failure);
        let count_of = |run: &Run| run.faults.as_ref().map_or(failure.faults.len(), Vec::len);
        println!("\nThe same with {} of {} faults:", count_of(&short), failure.faults.len());
        let Failure { what, timeline, .. } = shortest.as_ref().unwrap_or(&failure);
        println!("{what}\n{timeline}\n");
        let nodes = if run.are_real { " NODES=real" } else { "" };
        println!("found with {count} seeds; repeat it: make sim SEED={}{nodes}", run.seed);
        let program = env::args().next().unwrap_or_default();
        println!("repeat only this timeline: {program} {}", short.arguments().join(" "));
        true
    }

    /// Looks for each of these planted bugs, first with the seed that has found it before, and prints how many seeds that
    /// takes. Returns whether all were found.
    pub(crate) fn find_bugs(&self, kind: &Run, names: &[&str]) -> bool {
        let mut are_all_found = true;
        // Many faults are found by the same run, which then needs to pass only once without them.
        let mut controls = BTreeMap::new();
        for &bug in names {
            let mut planted = Run { bug: Some(bug.to_owned()), ..kind.clone() };
            for (name, value) in bugs::options_for(bug) {
                planted.choose(name, value);
            }
            let known = Run { seed: bugs::known_seed(bug), ..planted.clone() };
            let (count, found) = match Failure::of(&start(&known)) {
                Some(failure) => (1, Some((known, failure))),
                None => self.run(&planted, |_| ()),
            };
            let (is_found, what) = match found {
                None => (false, "NOT FOUND".to_owned()),
                Some((run, failure)) => {
                    let control = controls.entry(Run { bug: None, ..run.clone() }.arguments());
                    match control.or_insert_with(|| failure_without_bug(&run)) {
                        None => (true, failure.what),
                        Some(other) => (false, format!("NOT FOUND. Even without it, {}", other.what)),
                    }
                }
            };
            are_all_found &= is_found;
            println!("{bug}: {count} seeds. {what}");
        }
        are_all_found
    }

    /// Runs the seeds, and calls `show` with the output of each one without a fault, in order. Returns how many there
    /// were, and the first one that has found a fault.
    fn run(&self, kind: &Run, show: impl Fn(&Output) + Sync) -> (u64, Option<(Run, Failure)>) {
        let began = Instant::now();
        let Range { start: first, end } = self.seeds.clone().unwrap_or(self.first..u64::MAX);
        // No seed from `end` on is run. The next output to show is that of the seed `shown.0`.
        let (next, end) = (AtomicU64::new(first), AtomicU64::new(end));
        let shown = Mutex::new((first, BTreeMap::<u64, Output>::new()));
        let work = || {
            while self.seeds.is_some() || began.elapsed() < self.time {
                let seed = next.fetch_add(1, Relaxed);
                if seed >= end.load(Relaxed) {
                    return;
                }
                let output = start(&Run { seed, ..kind.clone() });
                if !output.status.success() {
                    end.fetch_min(seed + 1, Relaxed);
                }
                let (next, waiting) = &mut *lock(&shown);
                waiting.insert(seed, output);
                while let Some(output) = waiting.get(next).filter(|output| output.status.success()) {
                    show(output);
                    waiting.remove(next);
                    *next += 1;
                }
            }
        };
        thread::scope(|scope| {
            (0..thread::available_parallelism().map_or(1, usize::from)).for_each(|_| drop(scope.spawn(work)));
        });
        let (seed, mut waiting) = shown.into_inner().unwrap_or_else(|error| error.into_inner());
        let failure = waiting.remove(&seed).and_then(|output| Failure::of(&output));
        let run = Run { seed, ..kind.clone() };
        (seed - first + u64::from(failure.is_some()), failure.map(|failure| (run, failure)))
    }
}
