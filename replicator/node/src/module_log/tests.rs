use replicator_environment::Environment;
use replicator_machine::{Trap, TrapKind};

use super::{ring::LINES_MAX, *};

fn new_log() -> ModuleLog {
    ModuleLog::new(Environment::real().clock)
}

fn call(lines: &[&str], fault: Option<&str>) -> CallLog {
    let fault = fault.map(|text| Trap::with_message(TrapKind::Unreachable, text));
    CallLog { lines: lines.iter().map(|line| (*line).to_owned()).collect(), fault, timer: Vec::new() }
}

fn apply(log: &ModuleLog, index: u64, call: CallLog) {
    log.record_entry(Position::new(1, index), 0, None, &[call], true);
}

fn texts(log: &ModuleLog) -> Vec<String> {
    log.lines_after(0).lines.iter().map(|line| line.text.replace("the module panicked: ", "")).collect()
}

#[test]
fn flood_of_lines_is_bounded_and_reported_and_evicts_no_fault() {
    for (text, count) in [(String::new(), 2 * LINES_MAX.0), ("é".repeat(TEXT_BYTES_MAX), 1_000)] {
        let log = new_log();
        apply(&log, 1, call(&[], Some("oops")));
        apply(&log, 2, call(&vec![text.as_str(); count], None));
        let kept = log.lines_after(0);
        let (fault, lines) = kept.lines.split_first().expect("there are lines");
        assert_eq!((fault.level, kept.has_evicted), (LineLevel::Fault, true));
        assert!(lines.len() <= LINES_MAX.0 && lines.iter().map(|line| line.text.len()).sum::<usize>() <= LINES_MAX.1);
        let last = log.lines_after(kept.count - 1);
        assert_eq!((last.lines.len(), last.lines[0].ordinal as usize, last.has_evicted), (1, count, false));
    }
}

#[test]
fn erasure_deletes_older_lines_also_of_a_query_that_ends_later() {
    let log = new_log();
    apply(&log, 1, call(&["old"], Some("old")));
    apply(&log, 3, call(&["new"], None));
    log.erase_before(LogIndex(2));
    log.record_query(LogIndex(1), (None, b""), None, &call(&["old"], None), false);
    assert_eq!(texts(&log), ["new"]);
}

#[test]
fn only_a_live_query_omits_a_repeated_fault() {
    let log = new_log();
    for (text, is_live) in [("a", true), ("a", true), ("b", true), ("b", false)] {
        log.record_query(LogIndex(1), (None, b"list"), None, &call(&[], Some(text)), is_live);
    }
    assert_eq!(texts(&log), ["a", "b", "b"]);
}
