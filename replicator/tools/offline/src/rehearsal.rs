//! Dry-runs a module swap locally, to find the data that it would lose.

use std::{
    sync::Arc,
    time::{Duration, Instant, UNIX_EPOCH},
};

use bytes::Bytes;
use replicator_machine::{Machine, ModuleSource};
use replicator_types::{LogIndex, ModuleHash, Position};

use crate::{
    History, Losses, ModuleState, Modules, OfflineError, Progress, Replay, StrandedRuns, state::find_unknown_timers,
    workflows::WaitingRuns,
};

/// The result of [`rehearse`].
#[derive(Debug)]
pub struct Rehearsal {
    /// The last entry applied before the simulated swap.
    pub position: Position,
    /// Hash and description of the active module.
    pub old: (ModuleHash, String),
    /// Hash and description of the new module.
    pub new: (ModuleHash, String),
    pub losses: Losses,
    pub stranded: StrandedRuns,
    /// Duration of the simulated swap.
    pub pause: Duration,
    /// `MIGRATION:LINE` of each backfill that is part of `pause`, because a later migration had to wait for its end.
    pub forced_backfills: Vec<String>,
}

/// Replays `history` up to `until`, and simulates a swap to `module` there.
///
/// # Errors
/// If the history can't be replayed, or the cluster would reject the module.
pub fn rehearse(
    history: &dyn History,
    module: Bytes,
    until: LogIndex,
    progress: Progress<'_>,
) -> Result<Rehearsal, OfflineError> {
    let mut modules = Modules::with_fallback(history.modules());
    let compiled = replicator_machine::precompile(&module); // Nodes compile before the pause, too.
    let hash = modules.add(module.clone());
    let modules = Arc::new(modules);
    let mut replay = Replay::begin(history, until, modules.clone())?;
    replay.run_to(until, progress)?;
    let mut machine = replay.machine;
    let position = machine.applied().unwrap_or_default();
    let old = (machine.active_module().ok_or(OfflineError::Empty)?, machine.stats().module_description);
    if old.0 == hash {
        return Err(OfflineError::SameModule(hash));
    }
    let written = ModuleState::of(&mut machine, &*modules, &mut |_| {})?;
    let waiting = WaitingRuns::list(&mut machine)?;
    let variables = crate::check::find_lost_variables(&mut machine)?;
    // Advance the clock: in a real swap, migrations see the current time, not the last entry's.
    machine.skip_time(UNIX_EPOCH.elapsed().map_or(0, |now| now.as_micros() as i64));
    let began = Instant::now();
    machine.replace_module(hash).map_err(OfflineError::at(position))?;
    let pause = began.elapsed();
    let interface = compiled.and_then(|compiled| compiled.interface()).unwrap_or_default();
    crate::check::finish_backfills(&interface, &mut machine)?;
    let kept = ModuleState::of(&mut machine, &*modules, &mut |_| {})?;
    let forced_backfills = crate::check::find_forced_backfills(&kept, &mut machine)?;
    let new = (hash, machine.stats().module_description);
    let (mut losses, stranded) = assess_takeover(machine, &written, waiting, &kept)?;
    losses.list.extend(variables);
    losses.list.extend(crate::visitors::find_lockout(history, until, &written, (&module, &interface))?);
    losses.list.extend(crate::visitors::find_new_token_logins(&written.interface(), &interface));
    Ok(Rehearsal { position, old, new, pause, forced_backfills, stranded, losses })
}

/// Replays `history` up to `until`, and simulates a change of the configuration to `config` there. Returns the
/// variables that would be lost, and the workflow runs whose past depends on the old configuration. Finds no runs if
/// the module rejects `config`.
///
/// # Errors
/// If the history can't be replayed.
pub fn rehearse_app_config(
    history: &dyn History,
    config: &Bytes,
    until: LogIndex,
    progress: Progress<'_>,
) -> Result<(Losses, StrandedRuns), OfflineError> {
    let mut replay = Replay::begin(history, until, history.modules())?;
    replay.run_to(until, progress)?;
    let mut machine = replay.machine;
    let mut losses = Losses { migrates: false, list: crate::check::find_lost_variables(&mut machine)? };
    let waiting = WaitingRuns::list(&mut machine)?;
    let (stranded, dropped) =
        match waiting.all.count > 0 && machine.try_app_config(config).map_err(OfflineError::Query)? {
            true => waiting.check(&mut machine)?,
            false => Default::default(),
        };
    losses.list.extend(dropped);
    Ok((losses, stranded))
}

/// Finds the data that a swap loses or endangers, and the workflow runs that can't resume. `written` and `waiting` come
/// from the old module. `kept` is the snapshot of the new module, which `machine` now runs.
pub(crate) fn assess_takeover(
    mut machine: Machine,
    written: &ModuleState,
    waiting: WaitingRuns,
    kept: &ModuleState,
) -> Result<(Losses, StrandedRuns), OfflineError> {
    let mut risks = Vec::from_iter(waiting.find_risk(&machine));
    let (stranded, dropped) = waiting.check(&mut machine)?;
    risks.extend(dropped);
    risks.extend(crate::check::find_risks(kept, &mut machine)?);
    risks.extend(find_unknown_timers(kept, &mut machine)?);
    drop(machine); // Frees its memory for the comparison.
    let mut losses = Losses::between(written, kept)?;
    losses.list.extend(risks);
    Ok((losses, stranded))
}

/// Swaps `machine` to `module`. Returns the new module's snapshot, and the duration of the swap.
pub(crate) fn take_over(
    machine: &mut Machine,
    module: ModuleHash,
    modules: &dyn ModuleSource,
) -> Result<(ModuleState, Duration), OfflineError> {
    let (position, began) = (machine.applied().unwrap_or_default(), Instant::now());
    machine.replace_module(module).map_err(OfflineError::at(position))?;
    let took = began.elapsed();
    Ok((ModuleState::of(machine, modules, &mut |_| {})?, took))
}
