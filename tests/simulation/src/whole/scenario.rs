//! The kinds of clusters and faults. The seed chooses among them, unless the command line does.

use std::time::Duration;

use super::{
    cluster::Cluster,
    host::Settings,
    operator,
    timing::{CLAIMS, Claim},
};
use crate::{
    events::{self, fail, one_in, pick, tell},
    faults::Slowness,
    progress,
    run::World as _,
};

/// The time between two faults of a script.
const STEP: Duration = Duration::from_secs(2);
/// How often a script tries an operator's order that fails.
const ORDER_ATTEMPTS_MAX: u32 = 30;
/// How long an operator's order may take in a script.
const ORDER_MAX: Duration = Duration::from_secs(120);

/// The longest flush after [`Fault::SlowDisks`].
pub(super) const SLOW_FLUSH_MS: u64 = 2_000;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    SlowDisk,
    SlowDisks,
    FastDisks,
    FullDisk,
    SlowLinks,
    FarLinks,
    ThinLinks,
    Cut,
    Division,
    Pause,
    SlowMachine,
    CrowdedMachine,
    Overload,
    Crash,
    FlippedBit,
    PowerLossOfAll,
    Shortage,
    WrongClock,
    Stop,
    Transfer,
    Image,
    Activation,
    BlankDisk,
    TightLimits,
    FinishedUpgrade,
}

impl Fault {
    /// The kinds that are drawn. A kind that is listed twice is twice as likely.
    #[rustfmt::skip]
    const ALL: [Self; 24] = {
        use Fault::*;
        [
            SlowDisk, SlowDisk, SlowDisks, FastDisks, FullDisk, SlowLinks, Cut, Division, Pause, SlowMachine,
            CrowdedMachine, Crash, Crash, FlippedBit, PowerLossOfAll, Shortage, WrongClock, Stop, Transfer, Image,
            Activation, BlankDisk, TightLimits, FinishedUpgrade,
        ]
    };

    /// The kinds that come on top of a drawn one.
    const ADDED: [Self; 3] = [Self::Overload, Self::FarLinks, Self::ThinLinks];

    pub(super) fn draw() -> Self {
        pick(Self::ALL)
    }
}

/// A kind of cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Majority,
    Chain,
    /// A chain with two witnesses.
    Witnesses,
}

impl Mode {
    /// All kinds. A kind that is listed twice is twice as likely.
    const ALL: [Self; 4] = [Self::Majority, Self::Majority, Self::Chain, Self::Witnesses];

    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// What the command line has chosen instead of the seed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Scenario {
    mode: Option<Mode>,
    script: Option<Vec<Fault>>,
    /// A claim with its name, which is checked instead of running the usual clients.
    pub(super) claim: Option<(&'static str, Claim)>,
}

impl Scenario {
    /// Takes the flag `--mode`, `--claim` or `--script`. Returns None if the value is wrong.
    pub(crate) fn choose(&mut self, flag: &str, value: &str) -> Option<()> {
        if flag == "--mode" {
            self.mode = Some(Mode::ALL.into_iter().find(|mode| mode.name() == value)?);
        } else if flag == "--claim" {
            self.claim = Some(CLAIMS.into_iter().find(|(name, _)| *name == value)?);
        } else {
            let find = |name| Fault::ALL.into_iter().chain(Fault::ADDED).find(|fault| format!("{fault:?}") == name);
            self.script = Some(value.split(',').map(find).collect::<Option<_>>()?);
        }
        Some(())
    }

    /// Returns the flags that choose this scenario, with their values.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = [String; 2]> {
        let names = |script: &Vec<Fault>| script.iter().map(|fault| format!("{fault:?}")).collect::<Vec<_>>().join(",");
        let claim = self.claim.map(|(name, _)| name.to_owned());
        let flags =
            [("--mode", self.mode.map(Mode::name)), ("--claim", claim), ("--script", self.script.as_ref().map(names))];
        flags.into_iter().filter_map(|(flag, value)| Some([flag.to_owned(), value?]))
    }

    /// Draws the settings. With a script, the upgrade is held if the script finishes it.
    pub(super) fn draw_settings(&self) -> Settings {
        let (mode, has_five, is_held) = (pick(Mode::ALL), one_in(4), one_in(4) && self.claim.is_none());
        let is_held = self.script.as_ref().map_or(is_held, |script| script.contains(&Fault::FinishedUpgrade));
        let (is_chain, replicas, witnesses) = match self.mode.unwrap_or(mode) {
            Mode::Majority => (false, if has_five { 5 } else { 3 }, 0),
            Mode::Chain => (true, 3, 0),
            Mode::Witnesses => (true, 3, 2),
        };
        let grows = self.claim.is_some_and(|(name, _)| name.starts_with("copies"));
        Settings { is_chain, replicas, witnesses, is_held, grows }
    }

    /// Draws how slow things stay after the faults. After a script, only slow disks of all hosts stay.
    pub(super) fn draw_slowness(&self) -> Slowness {
        let Some(script) = &self.script else {
            // The slowness depends only on the seed, so a seed keeps it when the code of the nodes changes.
            return events::with_numbers_of(u64::MAX - 1, Slowness::draw);
        };
        tell("the script has ended");
        Slowness { flush_ms: if script.contains(&Fault::SlowDisks) { SLOW_FLUSH_MS } else { 0 }, ..Slowness::default() }
    }

    /// Injects the faults of the script, or only the `chosen` ones. An operator's order is repeated until it succeeds.
    /// Returns the number of faults, or None if there is no script.
    pub(super) fn play(&self, cluster: &mut Cluster, chosen: Option<&[u64]>) -> Option<usize> {
        let steps = (0..).zip(self.script.as_ref()?);
        let steps: Vec<_> = steps.filter(|(number, _)| chosen.is_none_or(|chosen| chosen.contains(number))).collect();
        for &(number, &fault) in &steps {
            events::note_fault(number);
            let mut attempt = || {
                cluster.run_for(STEP);
                let failed = operator::failed_orders();
                cluster.inject(fault);
                cluster.wait_until(ORDER_MAX, operator::is_idle) && operator::failed_orders() == failed
            };
            if !(0..ORDER_ATTEMPTS_MAX).any(|_| attempt()) {
                fail(&format!("the operator's order for {fault:?} keeps failing"));
            }
        }
        progress::demand(cluster);
        cluster.run_for(STEP);
        Some(steps.len())
    }
}
