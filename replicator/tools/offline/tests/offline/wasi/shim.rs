//! Tests what the functions of WASI do in a linked module.

use replicator_machine::{Limits, Outcome, QueryOutcome, RequestResult, Trap, bare::BareModule, with_apply_stack};

use super::linked;
use crate::memory::{Memory, limits};

const PRINT: &str = "(call $print (i32.const 1) (local.get $request) (local.get $len))";
const PRINT_ERROR: &str = "(call $print (i32.const 2) (local.get $request) (local.get $len))";
const SECOND: u64 = 1_000_000_000;

/// Sends one request to a module with at most 16 pages of memory. Returns the result and the log lines.
fn send(fields: &str, body: &str, request: &[u8]) -> (RequestResult, Vec<String>) {
    let mut log = Memory::new(&[&linked(fields, body)], Limits { memory_pages: 16, ..limits() });
    let mut client = log.open();
    let applied = log.send(&mut client, request);
    let Outcome::Executed { result, .. } = &applied.outcome else { panic!("{applied:?}") };
    (result.clone(), applied.lines())
}

fn trap(fields: &str, body: &str, request: &[u8]) -> Trap {
    match send(fields, body, request).0 {
        RequestResult::Trap(trap) => trap,
        other => panic!("{other:?}"),
    }
}

fn reply(bytes: &[u8]) -> RequestResult {
    RequestResult::Reply(bytes.to_vec().into())
}

/// Makes a call for each export and header, with `number` as the call's body. Returns the numbers.
fn numbers(number: &str, calls: &[(&str, [u64; 8])]) -> Vec<u64> {
    let bytes = calls.iter().flat_map(|(_, header)| header).flat_map(|field| field.to_le_bytes());
    let data: String = bytes.map(|byte| format!("\\{byte:02x}")).collect();
    let module = BareModule::load(&linked(&format!("(data (i32.const 2048) \"{data}\")"), number)).unwrap();
    let calls: Vec<_> = (0..).zip(calls).map(|(i, (export, _))| (*export, vec![2048 + 64 * i, 64])).collect();
    let calls = with_apply_stack(|| module.run(true, &calls, 5, 1_000_000)).unwrap().unwrap();
    calls.into_iter().map(|call| call.result.unwrap()).collect()
}

#[test]
fn clocks_follow_the_log_and_sleeps_and_monotonic_time_never_goes_back() {
    let seconds = [100, 101, 200, 50, 80];
    let calls = seconds.map(|second| ("rsm_apply", [64, 0, 0, 0, second * 1_000_000, 0, 0, 0]));
    let after_sleep = |clock: u32| {
        let times =
            numbers(&format!("(call $sleep (i64.const {})) (call $time (i32.const {clock}))", 5 * SECOND), &calls);
        times.into_iter().map(|time| time / SECOND).collect::<Vec<_>>()
    };
    assert_eq!(after_sleep(0), [105, 106, 205, 55, 85]);
    assert_eq!(after_sleep(1), [106, 111, 206, 211, 236]);
    assert_eq!(trap("", "(call $sleep (i64.const -1)) (i64.const 0)", b"").message, "endless sleep");
}

#[test]
fn poll_reports_only_the_subscriptions_that_are_due_first() {
    // A subscription is: user data, type, clock or file, timeout, precision, flags.
    let poll = |subscriptions: &[[u64; 6]]| {
        let body =
            "(drop (call $poll_oneoff (local.get $request) (i32.const 1040) (i32.div_u (local.get $len) (i32.const 48))
            (i32.const 1024))) (i64.store (i32.const 1032) (call $time (i32.const 0))) (call $reply (i32.const 64))";
        let request: Vec<u8> = subscriptions.iter().flatten().flat_map(|field| field.to_le_bytes()).collect();
        let (RequestResult::Reply(reply), _) = send("", body, &request) else { panic!("no reply") };
        let words: Vec<u64> = reply.chunks(8).map(|word| u64::from_le_bytes(word.try_into().unwrap())).collect();
        // The number of events, the time in seconds, and the user data and the errno and type of two events.
        (words[0], words[1] / SECOND, [words[2], words[3], words[6], words[7]])
    };
    let (in_a_minute, at_second_30) = ([7, 0, 1, 60 * SECOND, 0, 0], [8, 0, 0, 30 * SECOND, 0, 1]);
    assert_eq!(poll(&[in_a_minute, at_second_30]), (1, 30, [8, 0, 0, 0]));
    let (write_to_output, read_unknown_file) = ([9, 2, 1, 0, 0, 0], [10, 1, 5, 0, 0, 0]);
    assert_eq!(poll(&[write_to_output, in_a_minute, read_unknown_file]), (2, 1, [9, 2 << 16, 10, 1 << 16 | 8]));
}

#[test]
fn random_bytes_before_the_first_entry_are_the_test_vectors_of_chacha20() {
    let fields = r#"(func (export "_initialize") (drop (call $random_get (i32.const 1024) (i32.const 68))))"#;
    let (RequestResult::Reply(bytes), _) = send(fields, "(call $reply (i32.const 72))", b"") else { panic!() };
    assert_eq!(bytes[..4], [0x76, 0xb8, 0xe0, 0xad]);
    assert_eq!(bytes[60..], [0xb2, 0xee, 0x65, 0x86, 0x9f, 0x07, 0xe7, 0xbe, 0, 0, 0, 0]);
}

#[test]
fn random_bytes_depend_on_the_header_alone_and_differ_between_the_calls_of_an_entry() {
    let header = [64, 1, 2, 3, 4, 5, 6, 7];
    let mut calls = vec![("rsm_apply", header), ("rsm_query", header)];
    // Another kind, index, session, sequence number or seed.
    calls.extend([0, 1, 2, 3, 5, 6, 7].map(|field| {
        let mut other = header;
        other[field] += if field == 0 { 4 << 32 } else { 1 };
        ("rsm_apply", other)
    }));
    calls.push(("rsm_apply", header));
    let mut drawn = numbers("(call $random)", &calls);
    assert_eq!(drawn.pop(), Some(drawn[0]));
    drawn.extend(numbers("(drop (call $random)) (call $random)", &calls[..1]));
    assert_eq!(drawn.iter().collect::<std::collections::BTreeSet<_>>().len(), 10, "{drawn:?}");
}

#[test]
fn printed_text_becomes_log_lines_beside_the_reply() {
    let body =
        format!("{PRINT} {PRINT_ERROR} (i32.store (i32.const 1024) (i32.const 0x6b6f)) (call $reply (i32.const 2))");
    let (result, lines) = send("", &body, b"one\r\n\ntwo \xff");
    assert_eq!((result, lines), (reply(b"ok"), ["one", "two \u{fffd}one", "two \u{fffd}"].map(String::from).into()));
}

#[test]
fn text_of_the_initialisation_is_logged_once_and_not_by_queries() {
    let mut log = Memory::new(&[&linked("", &format!("{PRINT} (i64.const 0)"))], limits());
    let QueryOutcome::Answered { logs, .. } = log.machine.query_as(None, None, b"query").unwrap() else { panic!() };
    assert_eq!(logs, ["query"]);
    let open = || replicator_machine::Command::OpenSession { ttl_us: 0 };
    assert_eq!([log.apply(open()).lines(), log.apply(open()).lines()], [vec!["app=wasi"], vec![]]);
}

#[test]
fn long_output_is_cut_between_characters() {
    let body = format!("{PRINT} {PRINT} (i64.const 0)");
    assert_eq!(send("", &body, "€".repeat(6_000).as_bytes()).1, ["€".repeat(5_461), "[output is cut]".to_owned()]);
    let lines = send("", &body, "a\n".repeat(9_000).as_bytes()).1;
    assert_eq!((lines.len(), lines[255].lines().last()), (256, Some("[output is cut]")));
}

#[test]
fn guest_sees_only_its_own_pages_and_new_ones_are_cleared() {
    // Each call prints, grows the memory by a page, checks that the page is cleared, and overwrites it. Its long reply
    // makes the shim grow too.
    let body = format!(
        "{PRINT} (drop (call $random))
        (i32.store (i32.const 1024) (memory.grow (i32.const 1)))
        (i32.store (i32.const 1028) (memory.size))
        (local.set $header (i32.shl (memory.size) (i32.const 16)))
        (loop $check
          (if (i64.ne (i64.load (local.tee $header (i32.sub (local.get $header) (i32.const 8)))) (i64.const 0))
            (then unreachable))
          (i64.store (local.get $header) (i64.const -1))
          (br_if $check (i32.and (local.get $header) (i32.const 0xffff))))
        (memory.fill (i32.const 1032) (i32.const 7) (i32.const 119992))
        {PRINT} (call $reply (i32.const 120000))"
    );
    let mut log = Memory::new(&[&linked("", &body)], limits());
    let mut client = log.open();
    for pages in 4..9u32 {
        let applied = log.send(&mut client, b"text");
        let expected = reply(&[&pages.to_le_bytes()[..], &(pages + 1).to_le_bytes(), &[7; 119_992]].concat());
        assert!(matches!(&applied.outcome, Outcome::Executed { result, .. } if *result == expected), "{pages} pages");
        assert_eq!(applied.lines(), ["texttext"]);
    }
}

#[test]
fn standard_error_becomes_the_message_of_a_trap() {
    let exit = "(call $proc_exit (i32.const 120)) (i64.const 0)";
    assert_eq!(trap("", &format!("{PRINT} {exit}"), b"private").message, "exit status 120");
    assert_eq!(trap("", &format!("{PRINT_ERROR} {exit}"), b"no luck\n").message, "stderr: no luck; exit status 120");
    assert_eq!(trap("", &format!("{PRINT_ERROR} unreachable"), b"refused: no\n").message, "stderr: refused: no");
    let (long, first_bytes) = ("x".repeat(5_000), "(call $print (i32.const 2) (local.get $request) (i32.const 7))");
    let message = |body: String| trap("", &format!("{body} unreachable"), format!("panic: {long}").as_bytes()).message;
    assert_eq!(
        message(format!("{PRINT_ERROR} (call $print (i32.const 2) (i32.const 16) (i32.const 3))")),
        "stderr: app"
    );
    let report =
        message(format!("(call $print (i32.const 2) (i32.const 16) (i32.const 3)) {first_bytes} {PRINT_ERROR}"));
    assert!(report.starts_with("stderr: panic: panic: xxx") && report.len() == 4_000, "{report}");
}

#[test]
fn own_panic_buffer_and_lack_of_memory_come_before_standard_error() {
    let own = r#"(func (export "rsm_panic_buf") (result i32) (i32.const 512)) (data (i32.const 516) "own")"#;
    let body =
        format!("{PRINT_ERROR} (i32.store (i32.const 512) (i32.sub (local.get $len) (i32.const 1))) unreachable");
    assert_eq!([trap(own, &body, b"text").message, trap(own, &body, b"x").message], ["own", "stderr: x"]);
    let body = format!("(drop (memory.grow (i32.const 100))) {PRINT_ERROR} unreachable");
    assert_eq!(trap("", &body, b"allocation failed").message, "out of memory");
}

#[test]
fn there_are_no_files_sockets_or_arguments() {
    // Name, parameters, first argument, and errno. The other arguments are 2048.
    let calls = [
        ("args_sizes_get", "i32 i32", 2048, 0),
        ("environ_sizes_get", "i32 i32", 2048, 0),
        ("fd_prestat_get", "i32 i32", 3, 8),
        ("fd_read", "i32 i32 i32 i32", 0, 0),
        ("fd_read", "i32 i32 i32 i32", 1, 8),
        ("fd_write", "i32 i32 i32 i32", 0, 8),
        ("fd_write", "i32 i32 i32 i32", 3, 8),
        ("fd_fdstat_get", "i32 i32", 1, 0),
        ("fd_seek", "i32 i64 i32 i32", 1, 70),
        ("fd_close", "i32", 3, 8),
        ("path_open", "i32 i32 i32 i32 i32 i64 i64 i32 i32", 1, 54),
        ("path_open", "i32 i32 i32 i32 i32 i64 i64 i32 i32", 3, 8),
        ("sock_accept", "i32 i32 i32", 0, 57),
        ("clock_time_get", "i32 i64 i32", 2, 28),
    ];
    let (mut imports, mut body) = (String::new(), String::new());
    for (i, (name, types, first, _)) in calls.iter().enumerate() {
        imports += &format!(r#"(import "wasi_snapshot_preview1" "{name}" (func $f{i} (param {types}) (result i32)))"#);
        let others: String = types.split(' ').skip(1).map(|kind| format!("({kind}.const 2048)")).collect();
        body += &format!("(i32.store8 (i32.const {}) (call $f{i} (i32.const {first}) {others}))", 1024 + i);
    }
    body += &format!("(call $reply (i32.const {}))", calls.len());
    assert_eq!(send(&imports, &body, b"").0, reply(&calls.map(|(.., errno)| errno)));
}
