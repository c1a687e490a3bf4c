//! Compares the session table with a model, for any order of duplicates, gaps and acknowledgements.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;

const WINDOW: u32 = 4;

/// A request as it arrives. Its sequence number may be a duplicate, or too high.
#[derive(Debug, Clone)]
struct Sent {
    sequence: u64,
    acked_below: u64,
    request: u8,
}

fn sent() -> impl Strategy<Value = Sent> {
    (0..12u64, 0..14u64, 0..2u8).prop_map(|(sequence, acked_below, request)| Sent { sequence, acked_below, request })
}

/// A simple model of a session, which executes each sequence number at most once (safety rule 13).
#[derive(Debug, Default)]
struct Model {
    /// All requests that were ever executed: sequence number, request and outcome.
    executed: BTreeMap<u64, (u8, Outcome)>,
    floor: u64,
}

impl Model {
    fn last(&self) -> u64 {
        self.executed.len() as u64
    }

    /// Returns the lowest sequence number whose outcome is still stored after the request is admitted.
    fn floor_after(&self, sent: &Sent) -> u64 {
        sent.acked_below.min(self.last() + 1).max(self.floor).max(1)
    }

    fn expected(&self, sent: &Sent) -> Result<Option<Outcome>, RequestRefusal> {
        let last = Sequence(self.last());
        let floor = self.floor_after(sent);
        match sent.sequence {
            above if above > last.0 + 1 => Err(RequestRefusal::Gap { last }),
            below if below < floor => Err(RequestRefusal::Stale { last }),
            next if next == last.0 + 1 => {
                if next - floor >= u64::from(WINDOW) {
                    Err(RequestRefusal::WindowFull { last })
                } else {
                    Ok(None)
                }
            }
            known => match &self.executed[&known] {
                (request, outcome) if *request == sent.request => Ok(Some(outcome.clone())),
                _ => Err(RequestRefusal::Reused { last }),
            },
        }
    }
}

fn limits() -> Limits {
    Limits { session_window: WINDOW, ..Limits::default() }
}

fn session() -> Sessions {
    let mut sessions = Sessions::default();
    sessions.open(SessionId([1; 16]), 10, 0);
    sessions
}

fn reply(byte: u8) -> RequestResult {
    RequestResult::Reply(Bytes::copy_from_slice(&[byte]))
}

proptest! {
    #[test]
    fn each_sequence_number_executes_once_and_repeats_get_equal_answers(steps in prop::collection::vec(sent(), 1..80)) {
        let (mut sessions, mut model, limits) = (session(), Model::default(), limits());
        for (index, sent) in (1u64..).zip(&steps) {
            let session = sessions.get_mut(&SessionId([1; 16])).unwrap();
            let admission =
                session.admit(Sequence(sent.sequence), Sequence(sent.acked_below), &[sent.request], 0, &limits);
            let (floor, expected) = (model.floor_after(sent), model.expected(sent));
            match (admission, &expected) {
                (Ok(hash), Ok(None)) => {
                    let (result, position, digest) = (reply(sent.request), Position::new(1, index), Digest(index));
                    session.store(hash, result.clone(), position, digest);
                    let outcome = Outcome::Executed { result, position, digest };
                    let before = model.executed.insert(sent.sequence, (sent.request, outcome));
                    prop_assert!(before.is_none(), "sequence {} was executed twice", sent.sequence);
                }
                (Err(outcome), Ok(Some(first))) => prop_assert_eq!(&outcome, first),
                (Err(Outcome::Refused(refusal)), Err(expected)) => prop_assert_eq!(&refusal, expected),
                (admission, expected) => prop_assert!(false, "{admission:?} for {sent:?}, expected {expected:?}"),
            }
            if expected.is_ok() {
                model.floor = floor;
            }
            prop_assert_eq!(session.last(), model.last());
            prop_assert!(session.outcomes.len() <= WINDOW as usize);
            let bytes: u64 = session.outcomes.iter().map(|stored| stored.result.bytes() as u64).sum();
            prop_assert_eq!(session.result_bytes, bytes);
        }
    }

    #[test]
    fn refused_request_leaves_the_table_unchanged(steps in prop::collection::vec(sent(), 1..60)) {
        let (mut sessions, limits) = (session(), limits());
        for sent in &steps {
            let before = sessions.hash();
            let session = sessions.get_mut(&SessionId([1; 16])).unwrap();
            match session.admit(Sequence(sent.sequence), Sequence(sent.acked_below), &[sent.request], 7, &limits) {
                Ok(hash) => session.store(hash, reply(0), Position::default(), Digest(0)),
                Err(Outcome::Refused(_)) => prop_assert_eq!(sessions.hash(), before),
                Err(_) => {}
            }
        }
    }
}

#[test]
fn sessions_expire_in_the_order_of_their_ids() {
    let mut sessions = Sessions::default();
    for id in [9, 3, 7, 1, 200] {
        sessions.open(SessionId([id; 16]), u64::from(id), 0);
    }
    assert_eq!(sessions.expired(8), [1, 3, 7].map(|id| SessionId([id; 16])));
}

#[test]
fn least_recently_used_idle_sessions_are_evicted_first() {
    const MINUTE_US: u64 = 60_000_000;
    let mut sessions = Sessions::default();
    let id = |id: u8| SessionId([id; 16]);
    for (number, ttl_minutes, used_minutes) in
        [(1, 60, 69), (2, 10_000, 40), (3, 10_000, 20), (4, 10, 94), (5, 60, 80), (6, 10, 92)]
    {
        sessions.open(id(number), ttl_minutes * MINUTE_US, used_minutes * MINUTE_US);
    }
    // At 100 minutes, sessions 3, 2 and 1 have been idle for more than half an hour, and session 6 for most of its ten
    // minutes.
    let now_us = 100 * MINUTE_US;
    assert_eq!(sessions.find_abandoned(now_us, 9), [id(3), id(2), id(1), id(6)]);
    assert_eq!(sessions.find_abandoned(now_us, 1), [id(3)]);
    sessions.get_mut(&id(3)).unwrap().extend_deadline(now_us);
    assert_eq!(sessions.find_abandoned(now_us, 1), [id(2)]);
}

#[test]
fn hash_does_not_depend_on_the_order_of_opening() {
    let hash = |ids: &[u8]| {
        let mut sessions = Sessions::default();
        ids.iter().for_each(|&id| sessions.open(SessionId([id; 16]), 5, 0));
        sessions.hash()
    };
    assert_eq!(hash(&[1, 2, 3, 4, 5]), hash(&[5, 3, 1, 2, 4]));
    assert_ne!(hash(&[1, 2]), hash(&[1, 3]));
}

proptest! {
    /// Also checks that the session table isn't affected by its snapshots.
    #[test]
    fn snapshot_is_unaffected_by_later_changes(
        steps in prop::collection::vec((0..5u8, 0..200u8, any::<bool>()), 1..400)
    ) {
        let (mut sessions, mut plain, mut snapshot) = (Sessions::default(), BTreeMap::new(), None);
        for (now, (what, id, drop)) in (1u64..).zip(steps) {
            let key = SessionId([id; 16]);
            match what {
                0 => prop_assert_eq!(sessions.close(&key).is_some(), plain.remove(&id).is_some()),
                1 if snapshot.is_none() || drop => {
                    snapshot = (id % 4 > 0).then(|| (sessions.clone(), plain.clone()));
                }
                2 if drop => snapshot = None,
                _ => match sessions.get_mut(&key) {
                    Some(session) => {
                        prop_assert_eq!(plain.insert(id, now + 7), Some(session.deadline_us));
                        session.ttl_us = 7;
                        session.extend_deadline(now);
                    }
                    None => {
                        prop_assert_eq!(plain.insert(id, now + 7), None);
                        sessions.open(key, 7, now);
                    }
                },
            }
            prop_assert_eq!((sessions.len(), sessions.contains(&key)), (plain.len(), plain.contains_key(&id)));
            let all: BTreeMap<_, _> = sessions.iter().map(|(id, session)| (id.0[0], session.deadline_us)).collect();
            prop_assert_eq!(&all, &plain);
            if let Some((table, then)) = &snapshot {
                let all: BTreeMap<_, _> = table.iter().map(|(id, session)| (id.0[0], session.deadline_us)).collect();
                prop_assert_eq!(&all, then);
            }
        }
    }
}
