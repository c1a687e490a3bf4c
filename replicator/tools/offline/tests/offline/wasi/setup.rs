//! Tests the time and the random bytes that a linked module gets while it is initialised.

use replicator_machine::{Command, Outcome, QueryOutcome, RequestResult};
use replicator_offline::wasi::link;
use replicator_types::LogIndex;

use crate::memory::{Memory, limits};

/// The guest takes the page that was hidden. It traps unless the page stays cleared, also in a snapshot.
const FIELDS: &str = r#"
    (func $check_page (if (i32.load (i32.const 0x40000)) (then unreachable)))
    (func (export "_initialize") (drop (memory.grow (i32.const 1))) (call $check_page))
    (func (export "rsm_snapshot") (param i32) (result i64) (call $check_page) (i64.const 0))"#;

/// Returns the result of `number` in `rsm_init`: at the genesis with index 1, and at the swap with index 5.
fn numbers_of_init(number: &str, more_fields: &str) -> [u64; 2] {
    let text = include_str!("guest.wat")
        .replace(r#"(export "rsm_snapshot")"#, "")
        .replace("(call $print (i32.const 1) (i32.const 16) (i32.const 8))", "(i64.store (i32.const 1024) {number})")
        .replace("{number}", number)
        .replace("{fields}", &format!("{FIELDS} {more_fields}"))
        .replace("{body}", "(call $reply (i32.const 8))");
    let mut log = Memory::new(&[&link(&wat::parse_str(text).unwrap()).unwrap().unwrap()], limits());
    [5, 6].map(|level| {
        log.apply(Command::RaiseLevel { level });
        let outcome = log.apply(Command::Erase { before: LogIndex(0) }).outcome;
        assert_eq!(matches!(outcome, Outcome::ActivationRefused(_)), level == 5, "{outcome:?}");
        assert_eq!(format!("{outcome:?}").contains("time and randomness need feature level 6"), level == 5);
        let answer = log.machine.query(None, b"").unwrap();
        let QueryOutcome::Answered { result: RequestResult::Reply(reply), .. } = answer else { panic!("{answer:?}") };
        u64::from_le_bytes(reply[..].try_into().unwrap())
    })
}

#[test]
fn init_has_the_time_and_the_seed_of_its_entry() {
    const WITH_ZERO_KEY: u64 = 0x903d_f1a0_ade0_b876;
    for fields in ["", r#"(global (export "rsm_setup") i32 (i32.const 512))"#] {
        assert_eq!(numbers_of_init("(call $time (i32.const 0))", fields), [1_000_001_000, 1_000_005_000]);
        let drawn = numbers_of_init("(call $random)", fields);
        assert!(drawn[0] != drawn[1] && !drawn.contains(&WITH_ZERO_KEY), "{drawn:x?}");
    }
}
