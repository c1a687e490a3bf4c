//! `replicator backup list` and `verify`: which times a store can restore, by its names or by a replay.

use std::path::PathBuf;

use anyhow::anyhow;
use clap::Args;
use replicator_backup::{Catalog, Span, Verdict};
use serde_json::{Value, json};

use super::store::ReadStoreArgs;
use crate::{Failure, Output, output};

#[derive(Debug, Args)]
pub struct ContentsArgs {
    /// s3://BUCKET/PATH, or a folder
    #[arg(value_name = "STORE", env = "REPLICATOR_BACKUP_STORE")]
    store: PathBuf,
    #[command(flatten)]
    reading: ReadStoreArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn list(args: &ContentsArgs) -> Result<(), Failure> {
    let (store, histories) = args.reading.open(&args.store).await?;
    let (mut json, mut text) = (Vec::new(), String::new());
    for history in histories {
        let catalog = Catalog::read(&store, history).await?;
        let (spans, faults) =
            (catalog.spans(), Vec::from_iter(catalog.missing().into_iter().map(|fault| fault.message)));
        json.push(history_json(&catalog, &spans, &faults));
        text += &history_text(&catalog, &spans, &faults);
    }
    output::print(args.output.output, json!({ "histories": json }), || text)
}

pub(super) async fn verify(args: &ContentsArgs) -> Result<(), Failure> {
    let (store, histories) = args.reading.open(&args.store).await?;
    let (mut json, mut text, mut damage, mut newest) = (Vec::new(), String::new(), None, Vec::new());
    for history in histories {
        let catalog = Catalog::read(&store, history).await?;
        let Verdict { spans, faults, replayed_entries, compared_digests } =
            replicator_backup::verify(&store, &catalog, &output::byte_bar("verifying")).await?;
        let faults = Vec::from_iter(faults.into_iter().map(|fault| fault.message));
        let mut described = history_json(&catalog, &spans, &faults);
        (described["replayed_entries"], described["compared_digests"]) =
            (replayed_entries.into(), compared_digests.into());
        json.push(described);
        text += &history_text(&catalog, &spans, &faults);
        text += &format!("  replayed {replayed_entries} entries; {compared_digests} digests equal the cluster's\n");
        newest.extend(spans.last().copied());
        damage = damage.or(faults.first().map(|fault| match spans.last() {
            Some(span) => anyhow!("{fault}. The last time that can be restored is {}", span.last),
            None => anyhow!("{fault}. Nothing can be restored"),
        }));
    }
    output::print(args.output.output, json!({ "histories": json }), || text)?;
    match (damage, newest.into_iter().max_by_key(|span| span.last.time_us)) {
        (Some(damage), _) => Err(Failure::Damage(damage)),
        (_, None) => Err(anyhow!("{store} has no whole base, so nothing can be restored").into()),
        (_, Some(span)) if span.needs_other_engine => {
            Err(anyhow!("the newest state wasn't replayed: it needs a program with another wasm engine").into())
        }
        _ => Ok(()),
    }
}

fn history_json(catalog: &Catalog, spans: &[Span], faults: &[String]) -> Value {
    json!({
        "cluster_id": catalog.history.cluster.to_string(),
        "lineage": catalog.history.lineage.to_string(),
        "objects": catalog.object_count(),
        "bytes": catalog.bytes(),
        "restorable": spans,
        "faults": faults,
        "other_files": catalog.strangers,
    })
}

fn history_text(catalog: &Catalog, spans: &[Span], faults: &[String]) -> String {
    let (objects, bytes) = (output::count(catalog.object_count(), "object"), output::bytes(catalog.bytes()));
    let mut text = format!("{}: {objects}, {bytes}\n", catalog.history);
    for (number, Span { first, last, needs_other_engine }) in spans.iter().enumerate() {
        let is_gap = |before: &&Span| {
            before.last.log_index + u64::from(before.needs_other_engine != *needs_other_engine) < first.log_index
        };
        if let Some(before) = spans[..number].last().filter(is_gap) {
            text += &format!("  gap         {} to {first}\n", before.last);
        }
        let engine = if *needs_other_engine { ", by a program with the wasm engine of that time" } else { "" };
        text += &format!("  restorable  {first} to {last}{engine}\n");
    }
    if spans.is_empty() {
        text += "  nothing can be restored\n";
    }
    let strangers = catalog
        .strangers
        .iter()
        .map(|path| ("  ignored", format!("{} is no object of a backup", output::escape(path))));
    text + &output::remarks(faults.iter().map(|fault| ("  fault", fault.clone())).chain(strangers))
}
