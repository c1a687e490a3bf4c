//! Tests checkpoints: equal states have equal hashes there, no matter how they came about. The hashes also cover state
//! that no reply shows.

use bytes::Bytes;
use replicator_machine::{CHECKPOINT_ENTRIES, Command, Machine, is_checkpoint};
use replicator_types::{Digest, LogIndex};

use crate::harness::*;

fn checkpoint(machine: &mut Machine) -> Digest {
    machine.checkpoint().expect("it goes on").expect("the history has begun")
}

#[test]
fn log_position_determines_checkpoints() {
    let node = Node::new();
    let (_, tick) = node.entry(Command::Tick);
    let (_, open) = node.entry(Command::OpenSession { ttl_us: 0 });
    assert!(is_checkpoint(LogIndex(7), Some(&tick)));
    assert!(!is_checkpoint(LogIndex(7), Some(&open)) && !is_checkpoint(LogIndex(7), None));
    assert!(is_checkpoint(LogIndex(3 * CHECKPOINT_ENTRIES), Some(&open)));
    assert!(is_checkpoint(LogIndex(CHECKPOINT_ENTRIES), None));
}

/// One machine has made a checkpoint after each entry, and the other one only after the last. The entries include
/// traps, memory growth and expiries.
#[test]
fn equal_states_have_equal_checkpoints() {
    let mut often = Node::new();
    let mut client = often.open();
    for (round, request) in
        [&b"c"[..], b"e123", b"u", b"m", b"c", b"g", b"e", b"l", b"k"].iter().cycle().take(60).enumerate()
    {
        often.send(&mut client, request);
        checkpoint(&mut often.machine);
        if round % 7 == 0 {
            often.time_us += TICK_US;
            often.tick();
            often.apply(Command::CloseSession { session: client.session });
            client = often.open();
        }
        let mut seldom = often.replayed(&hostile());
        assert_eq!(checkpoint(&mut often.machine), checkpoint(&mut seldom.machine), "round {round}");
        assert_eq!(often.machine.state_parts(), seldom.machine.state_parts(), "round {round}");
    }
}

/// The requests have equal replies, but leave different bytes in memory.
#[test]
fn checkpoints_cover_memory_that_no_response_reveals() {
    let (mut a, mut b) = (Node::new(), Node::new());
    let (of_a, of_b) = (a.open(), b.open());
    assert_eq!(checkpoint(&mut a.machine), checkpoint(&mut b.machine));
    let request = |session, request| Command::Request {
        session,
        sequence: replicator_types::Sequence(1),
        acked_below: replicator_types::Sequence(1),
        request: Bytes::from_static(request),
    };
    let (x, y) = (a.apply(request(of_a.session, b"cx")), b.apply(request(of_b.session, b"cy")));
    assert_eq!((x, a.machine.digest()), (y, b.machine.digest()), "the answers are to be equal");
    assert_ne!(checkpoint(&mut a.machine), checkpoint(&mut b.machine));
}

/// The machines differ only in which session was kept alive. All their replies are equal.
#[test]
fn checkpoints_cover_sessions() {
    let (mut a, mut b) = (Node::new(), Node::new());
    let (of_a, of_b) = (a.open(), b.open());
    let other = a.open();
    b.open();
    a.tick();
    b.tick();
    // One machine keeps its first session alive, and the other one its second, with equal outcomes.
    let (x, y) =
        (a.apply(Command::KeepAlive { session: of_a.session }), b.apply(Command::KeepAlive { session: other.session }));
    assert_eq!((x, a.machine.digest()), (y, b.machine.digest()));
    assert_eq!(of_a.session, of_b.session);
    a.time_us += TICK_US;
    b.time_us += TICK_US;
    a.tick();
    b.tick();
    a.apply(Command::KeepAlive { session: of_a.session });
    b.apply(Command::KeepAlive { session: other.session });
    assert_eq!(a.machine.digest(), b.machine.digest());
    assert_ne!(checkpoint(&mut a.machine), checkpoint(&mut b.machine));
}
