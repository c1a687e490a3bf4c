use replicator_runtime::CallKind;
use replicator_types::{Position, Sequence, SessionId};

use super::*;

fn begin(fetches: &mut PendingFetches, index: u64, seed: u8, ordinal: usize) -> FetchId {
    let context = Context {
        kind: CallKind::Request,
        position: Position::new(1, index),
        client: SessionId::default(),
        time_us: 5_000,
        sequence: Sequence(1),
        seed: Seed([seed; 16]),
    };
    fetches.begin(&context, ordinal, NewFetch { token: [7; 16], request: Bytes::from_static(b"request") })
}

fn assert_consistent(fetches: &PendingFetches) {
    assert_eq!(fetches.fingerprint(), fetches.hash());
    assert_eq!(fetches.iter().count(), fetches.len());
    assert_eq!(fetches.iter().map(|(_, fetch)| fetch.cost()).sum::<u64>(), fetches.bytes());
}

#[test]
fn ids_depend_on_seed_index_and_ordinal() {
    let mut fetches = PendingFetches::default();
    let ids = [(1, 1, 0), (1, 1, 1), (1, 2, 0), (2, 1, 0)].map(|(index, seed, ordinal)| {
        let id = begin(&mut fetches, index, seed, ordinal);
        assert_eq!(fetches.get(&id).map(|fetch| (fetch.index.0, fetch.ordinal as usize)), Some((index, ordinal)));
        id
    });
    assert_eq!(fetches.len(), ids.len());
    assert_consistent(&fetches);
}

#[test]
fn fetch_ends_once() {
    let mut fetches = PendingFetches::default();
    let (one, other) = (begin(&mut fetches, 1, 1, 0), begin(&mut fetches, 1, 1, 1));
    let snapshot = fetches.clone();
    assert_eq!(fetches.end(&one).map(|fetch| fetch.token), Some([7; 16]));
    assert_eq!(fetches.end(&one), None);
    assert_consistent(&fetches);
    assert!(fetches != snapshot && snapshot.get(&one).is_some(), "a snapshot doesn't change");
    fetches.end(&other);
    assert_eq!((fetches == PendingFetches::default(), fetches.bytes(), fetches.fingerprint()), (true, 0, None));
}

#[test]
fn deadlines_stay_when_log_time_is_set_back() {
    let mut fetches = PendingFetches::default();
    let id = begin(&mut fetches, 1, 1, 0);
    fetches.set_back(1_000);
    assert_eq!(fetches.get(&id).map(|fetch| fetch.began_us), Some(4_000));
    assert_consistent(&fetches);
}
