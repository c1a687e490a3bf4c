//! `replicator replay FIXTURE`: repeats a run, and compares each entry with its recorded outcome.

use std::time::Instant;

use anyhow::anyhow;
use bytes::Bytes;
use replicator_offline::{Fixture, Verified};
use replicator_types::LogIndex;
use serde_json::json;

use super::{
    ReplayArgs,
    examples::{entry_text, outcome_json, outcome_text},
    source::on_machine_thread,
    state,
};
use crate::{Failure, init, output};

pub(super) fn verify(args: &ReplayArgs, fixture: &Fixture) -> Result<(), Failure> {
    let last = fixture.tail().last.index;
    let module = args.module.as_deref().map(|file| init::read_module(file, args.cluster.format()));
    let module: Option<Bytes> = module.transpose()?.map(Bytes::from);
    let (verified, took) = on_machine_thread(|| {
        let bar = output::bar("replaying", last.0 + 1, output::ENTRIES);
        let began = Instant::now();
        let progress = &mut |at: LogIndex| bar.set_position(at.0);
        let verified = match module {
            None => fixture.verify(progress)?,
            Some(module) => fixture.verify_by(module, progress)?,
        };
        Ok((verified, began.elapsed()))
    })?;
    let Verified { tally, differing, first, first_shown, digest, state_hash, .. } = &verified;
    let json = json!({
        "cluster_id": fixture.tail().cluster.to_string(),
        "module_then": fixture.tail().description,
        "module_sha256_then": fixture.tail().module.to_string(),
        "equal": verified.is_equal(),
        "differing": differing,
        "first": first.as_ref().map(|(position, entry, applied)| json!({
            "log_index": position.index.0,
            "epoch": position.epoch.0,
            "entry": entry_text(entry, entry),
            "now": outcome_json(applied),
        })),
        "log_index": last.0,
        "state_digest": digest.0.to_string(),
        "state_digest_then": digest.1.to_string(),
        "state_hash": state_hash.map(|(now, _)| now.to_string()),
        "state_hash_then": fixture.tail().state_hash.to_string(),
        "applied": state::tally_json(tally),
        "requests_per_second": state::rate(tally.requests(), took).round(),
    });
    output::print(args.cluster.output.output, json, || {
        let found = match first.as_ref().zip(first_shown.as_ref()) {
            Some(((position, entry, _), shown)) => {
                let (entry, now) = (entry_text(entry, &shown.entry), outcome_text(&shown.applied));
                format!("first difference at entry {position}: {entry}\n  now: {now}")
            }
            None if verified.is_equal() => {
                format!("all outcomes and the state are equal to the recorded ones: digest {}", digest.0)
            }
            None => String::new(),
        };
        format!(
            "{} entries and {} up to entry {last}, {:.0} requests/s\n{found}",
            tally.entries(),
            output::count(tally.requests() as usize, "request"),
            state::rate(tally.requests(), took)
        )
    })?;
    if let Some((position, ..)) = first {
        return Err(Failure::Damage(anyhow!(
            "{differing} of {} entries have another result than in the recorded run; the first is {position}",
            tally.entries()
        )));
    }
    if !verified.is_equal() {
        let what = "all outcomes are equal to the recorded ones, but the final state isn't: this program or its wasm engine gives the module another memory";
        return Err(Failure::Damage(anyhow!("{what}")));
    }
    Ok(())
}
