//! `replicator backup list` and `verify`: show which times a backup store can restore. `list` goes by the object names,
//! and `verify` replays the log.

use std::{path::PathBuf, time::Duration};

use anyhow::anyhow;
use clap::Args;
use replicator_backup::{Catalog, HistoryId, Outline, Span, Store, Verdict, before};
use replicator_environment::Environment;
use serde_json::{Value, json};

use super::{
    SettingsArgs,
    store::ReadStoreArgs,
    terms::{promised_keep, report_verification},
};
use crate::{ClusterArgs, Failure, Output, output};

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

#[derive(Debug, Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    contents: ContentsArgs,
    /// Client addresses of nodes that get the result, so that `status` and the alerts show it
    #[arg(long, env = "REPLICATOR_ENDPOINTS", value_name = "HOST:PORT,…", value_delimiter = ',')]
    endpoints: Vec<String>,
    /// Your certificate, if these nodes require one
    #[arg(long, env = "REPLICATOR_TLS", value_name = "PATH")]
    tls: Option<PathBuf>,
    #[command(flatten)]
    settings: SettingsArgs,
}

pub(super) async fn list(args: &ContentsArgs) -> Result<(), Failure> {
    let (store, histories) = args.reading.open(&args.store, false, args.output.output).await?;
    let (mut json, mut text) = (Vec::new(), String::new());
    for (outline, catalog) in read_oldest_first(&store, &histories).await? {
        let listed =
            Verdict { spans: catalog.spans(), faults: catalog.missing().into_iter().collect(), ..Verdict::default() };
        json.push(describe(&store, &outline, &catalog, &listed, &mut text).await);
    }
    output::print(args.output.output, json!({ "histories": json }), || text)
}

pub(super) async fn verify(VerifyArgs { contents, endpoints, tls, settings }: VerifyArgs) -> Result<(), Failure> {
    let (cluster, name) = (ClusterArgs { endpoints, tls, output: contents.output }, settings.name.of(&contents.store)?);
    let has_cluster = cluster.endpoints().next().is_some();
    let keep = match settings.keep.and_then(|keep| keep.time()) {
        None if has_cluster => promised_keep(&cluster, &name).await.unwrap_or(Duration::MAX),
        given => given.unwrap_or(Duration::MAX),
    };
    let verified = verify_histories(&contents, keep).await;
    let passed = match &verified {
        // With `--lineage`, one intact history doesn't mean that all are.
        Ok(histories) => (!contents.reading.is_partial()).then_some(Ok(&histories[..])),
        Err(Failure::Damage(error)) => Some(Err(format!("{error:#}"))),
        // Other errors, such as a missing key, say nothing about the store. If they last, the last pass grows old.
        Err(_) => None,
    };
    if let Some(passed) = passed.filter(|_| has_cluster)
        && let Err(error) = report_verification(&cluster, &name, keep, passed).await
    {
        output::print_remark(cluster.format(), &format!("the result wasn't reported to the cluster: {error:#}"));
    }
    verified.map(drop)
}

/// Verifies the states of the last `keep` in the selected histories, and returns the histories if they pass.
async fn verify_histories(args: &ContentsArgs, keep: Duration) -> Result<Vec<HistoryId>, Failure> {
    let since_us = before(Environment::real().clock.now_us(), keep);
    let (store, histories) = args.reading.open(&args.store, true, args.output.output).await?;
    let (mut json, mut text, mut damage, mut newest) = (Vec::new(), String::new(), None, None);
    let all = read_oldest_first(&store, &histories).await?;
    let last_begun = all.last().map(|(outline, _)| outline.history);
    for (outline, catalog) in all {
        // An idle cluster may have run for up to a day after its last label.
        if Some(outline.history) != last_begun
            && outline.is_expired(before(since_us, (keep / 4).min(Duration::from_hours(24))))
        {
            let note = format!("{} is older than --keep, and is skipped", outline.history);
            output::print_remark(args.output.output, &note);
            continue;
        }
        let mut verdict = replicator_backup::verify(&store, &catalog, since_us, &output::byte_bar("verifying")).await?;
        // Without --keep, a lifecycle rule may take any base.
        verdict.faults.extend(catalog.missing_beginning(since_us).filter(|_| keep < Duration::MAX));
        let mut described = describe(&store, &outline, &catalog, &verdict, &mut text).await;
        let Verdict { spans, faults, replayed_entries, compared_digests } = verdict;
        (described["replayed_entries"], described["compared_digests"]) =
            (replayed_entries.into(), compared_digests.into());
        json.push(described);
        text += &format!("  replayed {replayed_entries} entries; {compared_digests} digests equal the cluster's\n");
        newest = Some((outline, spans.last().copied()));
        if let Some(fault) = faults.first() {
            let last = spans.last().map(|span| format!("The last time that can be restored is {}", span.last));
            damage =
                Some((outline.history, fault.message.clone(), last.unwrap_or("Nothing can be restored".to_owned())));
        }
    }
    output::print(args.output.output, json!({ "histories": json }), || text)?;
    match (damage, newest) {
        (Some((damaged, fault, _)), Some((newest, Some(_)))) if damaged != newest.history => {
            let advice = format!("Put the object back, or give up all its times by deleting the folder {damaged}");
            Err(Failure::Damage(anyhow!("{fault}. That is an earlier history, and the newest one is intact. {advice}")))
        }
        (Some((_, fault, rest)), _) => Err(Failure::Damage(anyhow!("{fault}. {rest}"))),
        (_, Some((Outline { history, .. }, None))) => {
            Err(anyhow!("{store} has no whole base of its newest history {history}, so that can't be restored").into())
        }
        (_, Some((_, Some(span)))) if span.needs_other_engine => {
            Err(anyhow!("the newest state wasn't replayed: it needs a program with another wasm engine").into())
        }
        _ => Ok(histories),
    }
}

async fn read_oldest_first(store: &Store, histories: &[HistoryId]) -> Result<Vec<(Outline, Catalog)>, Failure> {
    let mut all = Vec::new();
    for &history in histories {
        let catalog = Catalog::read(store, history).await?;
        all.push((Outline::of(store, &catalog).await?, catalog));
    }
    all.sort_by_key(|(outline, _)| outline.began_us());
    Ok(all)
}

/// Returns the JSON of a history, and appends its lines to `text`.
async fn describe(store: &Store, outline: &Outline, catalog: &Catalog, verdict: &Verdict, text: &mut String) -> Value {
    let faults = Vec::from_iter(verdict.faults.iter().map(|fault| fault.message.clone()));
    let has_archived = catalog.has_archived(store).await;
    *text += &history_text(catalog, outline.parent(), &verdict.spans, &faults);
    text.extend(
        has_archived.then_some("  archived    the oldest times need objects that the provider must thaw first\n"),
    );
    json!({
        "cluster_id": catalog.history.cluster.to_string(),
        "lineage": catalog.history.lineage.to_string(),
        "parent": outline.parent().map(|parent| parent.to_string()),
        "has_archived_objects": has_archived,
        "objects": catalog.object_count(),
        "bytes": catalog.bytes(),
        "restorable": verdict.spans,
        "faults": faults,
        "other_files": catalog.strangers,
    })
}

fn history_text(catalog: &Catalog, parent: Option<HistoryId>, spans: &[Span], faults: &[String]) -> String {
    let (objects, bytes) = (output::count(catalog.object_count(), "object"), output::bytes(catalog.bytes()));
    let mut text = format!("{}: {objects}, {bytes}\n", catalog.history);
    text.extend(parent.map(|parent| format!("  parent      {parent}\n")));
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
