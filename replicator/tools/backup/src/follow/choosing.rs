//! Chooses the backup history (a folder in the store) that the cluster continues, or starts a new history.
//!
//! A history is continued only if its end is known to match this cluster's log. Starting a new history only costs a
//! base snapshot. So a restore, a recovery or a clone leaves the old history untouched.

use std::{cmp::Reverse, collections::BTreeSet};

use replicator_node::backup_stores::{Consent, FaultKind, Terms};
use replicator_types::Lineage;

use super::{
    Job, Offers, check_keys,
    comparing::{Likeness, compare_end},
};
use crate::{BackupError, Catalog, HistoryId, Moment, Store, label::Label};

/// A history of the store, and its label.
type Labelled = (HistoryId, Option<Label>);

/// Returns the history to write to and its label, and records the choice in the store's [`Terms`]. `taken` is a history
/// that a clone of the cluster has written to. Returns `None` if the store has lost its backup, and the operator must
/// decide.
pub(super) async fn choose_history(
    job: &Job,
    offers: &Offers,
    taken: Option<HistoryId>,
) -> anyhow::Result<Option<(HistoryId, Label)>> {
    let (Job { store, ledger, .. }, remembered) = (job, job.ledger.history());
    if let Some(history) = remembered
        && is_empty(store, history).await?
    {
        let message = format!(
            "{store} no longer has the backup {history}, so nothing is written to it. Is its disk mounted? \
             `replicator backup accept` begins a new backup there. A second store with the same path needs its own --name"
        );
        ledger.raise(FaultKind::Loss, &message, Some(Consent::BeginAnew));
        return Ok(None);
    }
    let family = list_family(store, offers).await?;
    let is_same_lineage = ledger.terms().history.is_some_and(|(_, lineage)| lineage == offers.history.lineage);
    let is_candidate = |it: &Labelled| match is_same_lineage {
        true => Some(it.0) == remembered,
        false => it.0.cluster == offers.history.cluster && lineage_of(it) == offers.history.lineage,
    };
    let candidates = Vec::from_iter(family.iter().copied().filter(is_candidate));
    // After `backup accept` or `backup forget`, the cluster has no record of the stored histories' faults, so it
    // continues none. The new history gets a new name even in an empty store, because the old disk may be mounted
    // again.
    let begins_anew = remembered.is_none() && ledger.terms().revision > 0;
    let fresh = if begins_anew { name_anew(offers.history, ledger.terms().revision) } else { offers.history };
    let open = Vec::from_iter(candidates.iter().copied().filter(|(history, _)| !begins_anew || *history == fresh));
    let (own, rivals) = find_own(job, offers, &open, taken).await?;
    let forked = candidates.first().copied().filter(|_| own.is_none());
    let parent = forked.or_else(|| find_source(&family, offers, remembered));
    let history = match own {
        Some((history, _)) => history,
        None if open.is_empty() => fresh,
        None => HistoryId { lineage: Lineage(u64::from_le_bytes(job.environment.random())), ..offers.history },
    };
    // `--keep` needs no confirmation if it was already in force for this data, or if the store has no related history.
    let inherited = own.or(parent).and_then(|(_, label)| label).map(Label::keep);
    let in_force = ledger.terms().keep.filter(|_| !begins_anew);
    let keep = in_force.or(if family.is_empty() { job.settings.keep.time() } else { inherited });
    let label = match own {
        Some((_, Some(label))) => label,
        _ => {
            let (is_disputed, parent) = (!rivals.is_empty(), parent.map(|(parent, _)| parent));
            Label { is_disputed, parent, ..first_label(store, history, offers).await? }.keeping(keep)
        }
    };
    if is_empty(store, history).await? {
        store.create_folder(history).await?;
        store.put(history, label, &[]).await?;
    }
    if let Some((parent, _)) = forked.filter(|_| !begins_anew) {
        let why = if rivals.is_empty() { "can't tell whether it has" } else { "doesn't have" };
        ledger.note(&format!("the cluster {why} the last entries of {parent}, so a new history begins"));
    }
    if Some(history) != remembered {
        let is_store_new = family.is_empty();
        // A new lineage means that the operator ran a restore or recovery, and so knows about the earlier histories.
        let known = if is_same_lineage { candidates } else { family }.into_iter().map(|(other, _)| other);
        let known = known.filter(|other| *other != history && !rivals.contains(other));
        ledger.amend(|terms: &mut Terms| {
            terms.history = Some((history.to_string(), offers.history.lineage));
            (terms.first_index, terms.accepted_holes, terms.keep) = (None, Vec::new(), keep);
            terms.failed_verification.take_if(|_| is_store_new);
            terms.other_histories.extend(known.map(|other| other.to_string()));
        });
        ledger.resolve(FaultKind::Loss);
    }
    Ok(Some((history, label)))
}

/// Derives a new history's id from the `revision` of the store's [`Terms`], so that two backup processes choose the
/// same id.
fn name_anew(cluster: HistoryId, revision: u64) -> HistoryId {
    HistoryId { lineage: Lineage(cluster.lineage.0.wrapping_add(revision)), ..cluster }
}

/// Returns the first of `candidates` that the cluster can continue, and the earlier candidates that have diverged from
/// its log.
async fn find_own(
    job: &Job,
    offers: &Offers,
    candidates: &[Labelled],
    taken: Option<HistoryId>,
) -> anyhow::Result<(Option<Labelled>, BTreeSet<HistoryId>)> {
    let mut rivals = BTreeSet::new();
    for &(history, label) in candidates {
        match if Some(history) == taken { Likeness::Other } else { judge(job, history, offers).await? } {
            Likeness::Same => return Ok((Some((history, label)), rivals)),
            Likeness::Other => drop(rivals.insert(history)),
            _ => {}
        }
    }
    Ok((None, rivals))
}

/// Builds the first label of a history. A history from release 0.6 has no label, and is dated by its oldest base.
async fn first_label(store: &Store, history: HistoryId, offers: &Offers) -> Result<Label, BackupError> {
    let (oldest, now_us) = (Catalog::without_log(store, history).await?.bases.into_keys().next(), offers.now_us());
    Ok(Label {
        written_us: now_us,
        began_us: oldest.map_or(now_us, |base| base.time_us),
        lineage: offers.history.lineage,
        root: offers.root(),
        keep_ms: None,
        is_disputed: false,
        parent: None,
    })
}

/// Whether a history has neither a label nor any part of a base snapshot. Log pieces alone can't be restored.
pub(super) async fn is_empty(store: &Store, history: HistoryId) -> Result<bool, BackupError> {
    Ok(Label::read(store, history).await?.is_none() && Catalog::without_log(store, history).await?.bases.is_empty())
}

/// Lists the histories that descend from the same original cluster as this cluster, newest first.
async fn list_family(store: &Store, offers: &Offers) -> Result<Vec<Labelled>, BackupError> {
    let mut family = Vec::new();
    for history in check_keys(store).await? {
        let label = Label::read(store, history).await?;
        family.extend(offers.is_related_to(history, label).then_some((history, label)));
    }
    family.sort_by_key(|(_, label)| Reverse(label.map(|label| label.began_us)));
    Ok(family)
}

fn lineage_of((history, label): &Labelled) -> Lineage {
    label.map_or(history.lineage, |label| label.lineage)
}

/// Finds the history from which the cluster was restored or recovered. If several forks share that lineage, the
/// cluster's own records must identify the source.
fn find_source(family: &[Labelled], offers: &Offers, remembered: Option<HistoryId>) -> Option<Labelled> {
    let of_lineage = |lineage: &u64| Vec::from_iter(family.iter().copied().filter(|it| lineage_of(it).0 == *lineage));
    let earlier = offers.best().lineages.iter().rev().filter(|lineage| **lineage != offers.history.lineage.0);
    let sources = earlier.map(of_lineage).find(|sources| !sources.is_empty())?;
    let restored = offers.all.iter().find_map(|offer| HistoryId::parse(offer.stores.source.as_ref()?));
    let named = |name| sources.iter().find(|(history, _)| Some(*history) == name);
    named(restored).or(named(remembered)).or(sources.first().filter(|_| sources.len() == 1)).copied()
}

/// Compares the end of a stored history with the cluster's log or, if that is inconclusive, with the cluster's record
/// of the store.
async fn judge(job: &Job, history: HistoryId, offers: &Offers) -> anyhow::Result<Likeness> {
    let Some((end, likeness)) = compare_end(&job.store, history, offers).await? else { return Ok(Likeness::Same) };
    let is_own = if job.ledger.last_stored().is_some() && job.ledger.history() == Some(history) {
        let includes_end = |last: Moment| end == last || end.log_index < last.log_index && end.time_us <= last.time_us;
        job.ledger.last_vouched().is_some_and(includes_end)
    } else {
        likeness == Likeness::SameDigest // The cluster has no record of the end of this history.
    };
    Ok(if is_own && likeness != Likeness::Other { Likeness::Same } else { likeness })
}
