//! Implements `ListChanges`, which returns the node's audit records. Each record's text also states its outcome,
//! with the details that the field `outcome` lacks.

use replicator_node::Node;
use replicator_proto::replicator::v1::{self as pb, ChangeOutcome};
use replicator_storage::{ChangeList, KeptChanges, RecordedChange, StorageError};

pub(super) async fn list(node: &Node) -> Result<pb::ListChangesResponse, StorageError> {
    let mut listed = pb::ListChangesResponse::default();
    for list in ChangeList::ALL {
        let KeptChanges { records, is_cut } = node.changes.list(list).await?;
        if let Some(oldest) = records.first().filter(|_| is_cut) {
            listed.dropped.push(pb::DroppedChanges { kind: kind(list).to_owned(), before_us: oldest.time_us });
        }
        listed.changes.extend(records.into_iter().map(message));
    }
    listed.changes.sort_by_key(|change| change.time_us);
    Ok(listed)
}

const fn kind(list: ChangeList) -> &'static str {
    match list {
        ChangeList::Cluster => "changes of the cluster",
        ChangeList::Elections => "elections",
        ChangeList::Snapshots => "snapshots",
        ChangeList::Tools => "requests of operators' tools",
        ChangeList::Requests => "requests as users",
        ChangeList::Queries => "queries as users",
    }
}

fn message(record: RecordedChange) -> pb::Change {
    let outcome = outcome(&record);
    let remark = remark(&record, outcome).map(|remark| format!(" ({remark})")).unwrap_or_default();
    let RecordedChange { time_us, epoch, node, user, import_id, what, data, .. } = record;
    let what = if data.is_empty() { what.trim_end_matches(": ") } else { &what };
    let change = format!("{what}{data}{remark}");
    pb::Change { time_us, node_id: node, user, change, epoch, outcome: outcome.into(), import_id }
}

fn outcome(record: &RecordedChange) -> ChangeOutcome {
    match (record.done, record.refused, record.unknown) {
        (1.., _, _) if record.bulk_s.is_none() => ChangeOutcome::Done,
        (_, _, 1..) => ChangeOutcome::Unknown,
        (1.., 0, 0) => ChangeOutcome::Done,
        (1.., 1.., 0) => ChangeOutcome::Partial,
        (0, 1.., 0) => ChangeOutcome::Refused,
        (0, 0, 0) if record.import_id.is_empty() => ChangeOutcome::Unspecified,
        (0, 0, 0) => ChangeOutcome::Unfinished,
    }
}

fn remark(record: &RecordedChange, outcome: ChangeOutcome) -> Option<String> {
    let RecordedChange { done, refused, unknown, error, .. } = record;
    let why = if error.is_empty() { String::new() } else { format!(": {error}") };
    match (record.bulk_s, outcome) {
        (Some(seconds), _) => {
            let mut parts = vec![format!("{} requests in {seconds} s", done + refused + unknown)];
            parts.extend((*unknown > 0).then(|| format!("it isn't known whether {unknown} of them happened")));
            parts.extend((*refused > 0).then(|| format!("{refused} refused{why}")));
            Some(parts.join("; "))
        }
        (None, ChangeOutcome::Refused) => Some(format!("refused{why}")),
        (None, ChangeOutcome::Unknown) => Some("it isn't known whether this happened".to_owned()),
        (None, ChangeOutcome::Unfinished) => Some("unfinished: data was only uploaded".to_owned()),
        (None, _) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{
        ChangeOutcome::{Done, Partial, Refused, Unfinished, Unknown},
        *,
    };

    #[test]
    fn only_a_change_that_was_made_looks_like_one() {
        for ([done, refused, unknown], bulk_s, expected) in [
            ([1, 2, 1], None, (Done, "do")),
            ([0, 1, 0], None, (Refused, "do (refused: no)")),
            ([0, 1, 1], None, (Unknown, "do (it isn't known whether this happened)")),
            ([0, 0, 0], None, (Unfinished, "do (unfinished: data was only uploaded)")),
            ([9, 0, 0], Some(2), (Done, "do (9 requests in 2 s)")),
            ([8, 1, 0], Some(2), (Partial, "do (9 requests in 2 s; 1 refused: no)")),
            ([7, 0, 2], Some(2), (Unknown, "do (9 requests in 2 s; it isn't known whether 2 of them happened)")),
        ] {
            let [what, error, import_id] = ["do: ", "no", "7"].map(str::to_owned);
            let blank = RecordedChange::default();
            let listed = message(RecordedChange { done, refused, unknown, bulk_s, what, error, import_id, ..blank });
            assert_eq!((listed.outcome(), &*listed.change), expected);
        }
    }
}
