//! Updates the cluster's records of its backup stores: `replicator backup accept` and `forget`, and the result of
//! `verify`.

use std::{collections::BTreeMap, env, path::Path, time::Duration};

use anyhow::{anyhow, ensure};
use clap::Args;
use replicator_backup::{HistoryId, Store};
use replicator_client::Client;
use replicator_node::backup_stores::{BackupStores, Consent, StoreRecord};
use replicator_proto::replicator::v1::{self as pb, change_backup_store_request::Change};
use replicator_types::codec;
use serde_json::json;

use crate::{
    ClusterArgs, Failure,
    output::escape,
    status::{NodeSurvey, answers},
};

/// The error message of a failed verification is truncated to this length before the cluster stores it.
const REASON_CHARS_MAX: usize = 1_000;

#[derive(Debug, Args)]
pub struct TermsArgs {
    /// The store, as `replicator status` names it. Default: that of `follow`'s variables, or else all stores
    #[arg(value_name = "STORE")]
    store: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// A cluster's nodes, and the newest record that any of them has of each backup store.
struct ClusterRecords {
    client: Client,
    nodes: Vec<NodeSurvey>,
    records: BTreeMap<String, StoreRecord>,
}

impl ClusterRecords {
    async fn ask(cluster: &ClusterArgs) -> anyhow::Result<Self> {
        let (client, nodes) = cluster.survey().await?;
        ensure!(answers(&nodes).next().is_some(), "none of the endpoints responds");
        let (mut all, mut failure) = (Vec::new(), None);
        for (endpoint, _) in answers(&nodes).filter(|(_, status)| !status.backup_stores.is_empty()) {
            match client.admin(endpoint).await?.report_backup(pb::ReportBackupRequest::default()).await {
                Ok(answer) => all.extend(codec::decode::<BackupStores>(&answer.get_ref().stores)?.expected().cloned()),
                Err(status) => failure = Some(status),
            }
        }
        failure.filter(|_| all.is_empty()).map_or(Ok(()), Err)?;
        all.sort_by_key(|store| (store.record.terms.clone(), store.complete_us, store.record.faults.len()));
        let records = all.into_iter().map(|store| (store.record.name.clone(), store.record)).collect();
        Ok(Self { client, nodes, records })
    }

    /// Finds a store by its name, or by another spelling of its path.
    fn find(&self, name: &str) -> Result<&StoreRecord, String> {
        let by_path = || self.records.get(&Store::name_of(Path::new(name)).ok()?);
        self.records.get(name).or_else(by_path).ok_or_else(|| {
            format!("the cluster has no backup in a store named {name}; `replicator status` shows the names")
        })
    }

    /// Returns the store named by `given`, or else by `REPLICATOR_BACKUP_NAME` or `REPLICATOR_BACKUP_STORE`. None means
    /// all stores. The variables are ignored if no store has a name: a restored cluster expects a backup in an unnamed
    /// store until a `follow` reports, and a plain `backup forget` must end that.
    fn select(&self, given: Option<&String>) -> Result<Option<&StoreRecord>, Failure> {
        let variables = ["REPLICATOR_BACKUP_NAME", "REPLICATOR_BACKUP_STORE"].into_iter().flat_map(env::var);
        let default = variables.map(|name| name.trim().to_owned()).find(|name| !name.is_empty());
        let name = given.cloned().or(default.filter(|_| self.records.keys().any(|name| !name.is_empty())));
        name.map(|name| self.find(&name).map_err(Failure::Usage)).transpose()
    }

    /// Sends `change` to each reachable replica that tracks a backup store. `backup follow` updates the others later.
    /// `passed` marks the change as a passed verification.
    async fn send(&self, change: Change, passed: bool) -> anyhow::Result<()> {
        for (endpoint, _) in answers(&self.nodes).filter(|(_, status)| !status.backup_stores.is_empty()) {
            let request = pb::ChangeBackupStoreRequest { change: Some(change.clone()), passed };
            self.client.admin(endpoint).await?.change_backup_store(request).await?;
        }
        Ok(())
    }
}

pub(super) async fn accept(TermsArgs { store, cluster }: &TermsArgs) -> Result<(), Failure> {
    let known = ClusterRecords::ask(cluster).await?;
    let records = match known.select(store.as_ref())? {
        Some(record) => vec![record.clone()],
        None => known.records.values().cloned().collect(),
    };
    let (mut json, mut text) = (Vec::new(), String::new());
    for mut record in records {
        let consents = record.accept();
        if !consents.is_empty() {
            known.send(Change::Accepted(codec::encode(&record).into()), false).await?;
        }
        for what in consents.into_iter().map(describe) {
            text += &format!("{}: {what}\n", escape(&record.name));
            json.push(json!({ "store": record.name, "change": what }));
        }
    }
    if json.is_empty() {
        return Err(anyhow!("there is no fault that can be accepted; `replicator status` shows what is wrong").into());
    }
    cluster.print(json!({ "accepted": json }), || text)
}

fn describe(consent: Consent) -> String {
    match consent {
        Consent::BeginAnew => "a new backup begins".to_owned(),
        Consent::BeginAt(index) => format!("the lost times before entry {index} are given up"),
        Consent::Holes(_) => "the lost times are given up, and become a gap".to_owned(),
        Consent::Histories(histories) => format!("{} may be in the store", Vec::from_iter(histories).join(", ")),
        Consent::Keep(_) => "the shorter --keep is in force".to_owned(),
    }
}

pub(super) async fn forget(TermsArgs { store, cluster }: &TermsArgs) -> Result<(), Failure> {
    let known = ClusterRecords::ask(cluster).await?;
    let ClusterRecords { client, nodes, .. } = &known;
    let place = if let Some(StoreRecord { name, .. }) = known.select(store.as_ref())? {
        known.send(Change::Forgotten(name.clone()), false).await?;
        format!(" in {}", if name.is_empty() { "an unnamed store".to_owned() } else { escape(name) })
    } else {
        for (endpoint, _) in answers(nodes).filter(|(_, status)| status.backup.is_some()) {
            client.admin(endpoint).await?.forget_backup(pb::ForgetBackupRequest {}).await?;
        }
        String::new()
    };
    if let Some(silent) = nodes.iter().find(|node| node.status.is_err()) {
        return Err(anyhow!("{} doesn't respond; repeat the command when it is back", silent.endpoint).into());
    }
    let told = answers(nodes).filter(|(_, status)| status.backup.is_some()).map(|(_, status)| &status.node_id);
    let json = json!({ "node_ids": Vec::from_iter(told) });
    cluster.print(json, || format!("no node expects a continuous backup{place} now"))
}

/// Returns the `--keep` that is in force for the backup store `name`, if the cluster answers and knows it.
pub(super) async fn promised_keep(cluster: &ClusterArgs, name: &str) -> Option<Duration> {
    ClusterRecords::ask(cluster).await.ok()?.find(name).ok()?.terms.keep
}

/// Reports a verification of the last `keep` of the backup store `name` to the cluster. `passed` is the verified
/// histories, or the error. Refuses a result that says nothing about the `--keep` in force.
pub(super) async fn report_verification(
    cluster: &ClusterArgs,
    name: &str,
    keep: Duration,
    passed: Result<&[HistoryId], String>,
) -> anyhow::Result<()> {
    let known = ClusterRecords::ask(cluster).await?;
    let mut record = known.find(name).map_err(anyhow::Error::msg)?.clone();
    let (promised, advice) = (record.terms.keep.unwrap_or(keep), "Run `verify` without --keep");
    ensure!(passed.is_err() || keep >= promised, "`follow` keeps more times than were verified. {advice}");
    ensure!(passed.is_ok() || keep <= promised, "the corruption may be older than the --keep of `follow`. {advice}");
    if let (Ok(verified), Some((own, _))) = (&passed, &record.terms.history) {
        ensure!(verified.iter().any(|history| history.to_string() == *own), "its history {own} wasn't verified");
    }
    let reason: Option<String> = passed.err().map(|why| why.chars().take(REASON_CHARS_MAX).collect());
    let has_passed = reason.is_none();
    // The greatest revision wins, and `follow` may be making a few changes meanwhile. They must not hide a failure.
    record.terms.revision += if has_passed { 0 } else { 100 };
    record.terms.record_verification(reason);
    known.send(Change::Verified(codec::encode(&record).into()), has_passed).await
}
