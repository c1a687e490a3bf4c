use std::panic::{AssertUnwindSafe, catch_unwind};

use replicator_module::{limits::PAGE_BYTES, outcome::QueryOutcome, trap::TrapKind};

use super::*;
use crate::{
    compile::precompile,
    host_memory::tests::Container,
    query::{DetachedQuery, QueryEnd},
};

fn prepared() -> Arc<CompiledModule> {
    let module = wat::parse_str(include_str!("../../../machine/tests/machine/guest.wat")).unwrap();
    precompile(&module).unwrap()
}

fn begun(memory_pages: u32) -> Application {
    let limits = Limits { request_bytes: 100, memory_pages, ..Limits::default() };
    Application::begin(prepared(), &limits, b"", Setup::default()).unwrap()
}

const CONTEXT: Context = Context {
    kind: CallKind::Request,
    position: Position::new(1, 41),
    client: SessionId([0; 16]),
    time_us: 0,
    sequence: Sequence(1),
    seed: Seed([0; 16]),
};

fn call(application: &mut Application, request: &'static [u8]) -> Result<Result<Output, Trap>, Halt> {
    application.call(&CONTEXT, &Bytes::from_static(request), 0)
}

fn query(application: &mut Application, request: &[u8]) -> RequestResult {
    match application.query(&CONTEXT, None, request) {
        QueryOutcome::Answered { result, .. } => result,
        refused @ QueryOutcome::Refused(_) => panic!("{refused:?}"),
    }
}

#[test]
fn query_that_lacks_host_memory_fails_alone() {
    let container = Container::enter(100);
    let mut application = begun(8);
    assert!(matches!(query(&mut application, b"g"), RequestResult::Reply(_)), "it grows the memory");
    query(&mut application, b"c");
    container.fill_for(1);
    assert!(matches!(query(&mut application, b"c"), RequestResult::Reply(_)), "it needs no more memory");
    let RequestResult::Trap(trap) = query(&mut application, b"g") else { panic!("it got memory") };
    assert_eq!(trap.kind, TrapKind::OutOfMemory);
    assert!(trap.message.contains("limited to 512 MiB"), "{trap}");
    assert!(matches!(query(&mut application, b"g"), RequestResult::Reply(_)), "there is memory again");
    assert!(call(&mut application, b"m").expect("the state is intact").is_ok());
}

#[test]
fn queries_between_calls_take_no_rollback_copy() {
    let (mut application, mut copying) = (begun(8), begun(8));
    for _ in 0..10 {
        assert!(call(&mut application, b"c").unwrap().is_ok() && call(&mut copying, b"c").unwrap().is_ok());
        copying.drop_query_instance();
        assert_eq!(query(&mut application, b"c"), query(&mut copying, b"c"));
    }
    assert_eq!((application.journal.calls.len(), copying.journal.calls.len()), (8, 0));
    assert_eq!(application.fingerprint().unwrap(), copying.fingerprint().unwrap());
}

#[test]
fn medium_query_is_brief_unless_the_last_detached_query_was_long() {
    // A bulk write costs one unit of fuel for each byte, so the query "l" needs about 4 million.
    let fill = "(memory.fill (i32.const 0x100000) (i32.const 0) (i32.const 4000000))";
    let text = include_str!("../../../machine/tests/machine/guest.wat");
    let text = text.replace("(loop $ever (br $ever))", &format!("(drop (memory.grow (i32.const 80))) {fill}"));
    let limits = Limits { request_bytes: 100, query_fuel: 20_000_000, ..Limits::default() };
    let begin = |prepared| Application::begin(prepared, &limits, b"", Setup::default()).unwrap();
    let (mut medium, mut endless) = (begin(precompile(&wat::parse_str(text).unwrap()).unwrap()), begin(prepared()));
    let mut is_brief = |fuel| medium.query_runners(1).unwrap()[0].query(&CONTEXT, None, b"l", fuel).is_some();
    assert!(is_brief(endless.brief_fuel()));
    answer(endless.detach_query(&CONTEXT, None, b"l"));
    assert!(!is_brief(endless.brief_fuel()));
    answer(endless.detach_query(&CONTEXT, None, b"c"));
    assert!(is_brief(endless.brief_fuel()));
}

#[test]
fn helpers_get_only_spare_memory() {
    let container = Container::enter(100);
    let mut application = begun(8);
    let long = application.detach_query(&CONTEXT, None, b"c");
    container.fill_for(1);
    assert_eq!(application.query_runners(32).unwrap().len(), 1);
    assert_eq!(application.query_runners(32).unwrap().len(), 8, "each thread may take over 8 MiB, and 32 stay free");
    container.fill_for(1);
    assert_eq!(application.query_runners(32).unwrap().len(), 1, "helpers that exist need room too");
    let mut large = begun(400);
    assert!(call(&mut large, b"m").unwrap().is_ok());
    assert_eq!(large.query_runners(32).unwrap().len(), 2, "each may also write all 25 MiB of the memory");
    assert!(matches!(answer(long), RequestResult::Reply(_)));
    assert_eq!(with_one_copy().query_runners(32).unwrap().len(), 1);
}

#[test]
fn helper_leaves_a_query_that_needs_much_stack_or_memory() {
    let answered = |work: &str| {
        stack::with_apply_stack(|| {
            let text = include_str!("../../../machine/tests/machine/guest.wat");
            let text = text.replace("(loop $ever (br $ever))", work);
            let prepared = precompile(&wat::parse_str(text).unwrap()).unwrap();
            let limits = Limits { request_bytes: 100, ..Limits::default() };
            let mut application = Application::begin(prepared, &limits, b"", Setup::default()).unwrap();
            let answers = |mut runner: QueryRunner<'_>| {
                [b"l", b"c"].map(|request| runner.query(&CONTEXT, None, request, u64::MAX).is_some())
            };
            Vec::from_iter(application.query_runners(2).unwrap().into_iter().map(answers))
        })
    };
    for work in ["(drop (call $recurse (i32.const 0)))", "(drop (memory.grow (i32.const 65)))"] {
        assert_eq!(answered(work).unwrap(), [[true, true], [false, true]], "{work}");
    }
    assert_eq!(answered("(drop (memory.grow (i32.const 64)))").unwrap(), [[true; 2]; 2]);
}

/// Returns an application that keeps its memory once, and has calls since its last rollback copy.
fn with_one_copy() -> Application {
    let mut application = crate::imitation::ImitatedHost::SecondCopyUpTo(0).runs(|| begun(8));
    assert!(call(&mut application, b"c").unwrap().is_ok());
    application
}

#[test]
fn state_is_right_after_a_query_has_panicked_during_a_copy() {
    for (step, traps_next) in [("finding pages", false), ("finding pages", true), ("moving pages", true)] {
        let (mut interrupted, mut whole) = (with_one_copy(), with_one_copy());
        crate::rollback::PANICS_AFTER.set(Some(step));
        assert!(catch_unwind(AssertUnwindSafe(|| query(&mut interrupted, b"c"))).is_err());
        crate::rollback::PANICS_AFTER.set(None);
        interrupted.drop_query_instance();
        if traps_next {
            assert!(call(&mut interrupted, b"u").unwrap().is_err());
        }
        assert_eq!(query(&mut interrupted, b"c"), query(&mut whole, b"c"), "{step}");
        assert!(interrupted.memory() == whole.memory(), "{step}");
        assert_eq!(interrupted.fingerprint().unwrap(), whole.fingerprint().unwrap(), "{step}");
    }
}

#[test]
fn short_lack_of_memory_fails_a_query_and_only_delays_entries() {
    let container = Container::enter(100);
    let mut application = with_one_copy();
    container.fill_for(1);
    assert!(matches!(query(&mut application, b"c"), RequestResult::Trap(trap) if trap.kind == TrapKind::OutOfMemory));
    assert!(call(&mut application, b"c").unwrap().is_ok());
    container.fill_for(1);
    application.freeze().expect("the rollback copy waits for memory");
    assert!(container.full_readings.load(std::sync::atomic::Ordering::Relaxed) < 0, "it has asked again");
}

fn marked(application: &mut Application) -> Vec<std::ops::Range<usize>> {
    let size = application.memory().len();
    application.live.marks().ranges(size)
}

fn answer(query: DetachedQuery) -> RequestResult {
    match query.run() {
        QueryEnd::Answered(QueryOutcome::Answered { result, .. })
        | QueryEnd::TooLarge(QueryOutcome::Answered { result, .. }) => result,
        end => panic!("{end:?}"),
    }
}

#[test]
fn detached_query_fails_alone_if_the_host_has_no_room_for_its_pages() {
    let container = Container::enter(100);
    let mut application = begun(8);
    let [lost, kept] = [(); 2].map(|()| application.detach_query(&CONTEXT, None, b"c"));
    let before = query(&mut application, b"c");
    assert!(call(&mut application, b"c").unwrap().is_ok());
    container.fill_for(1);
    assert_ne!(query(&mut application, b"c"), before, "the state goes on");
    let RequestResult::Trap(trap) = answer(lost) else { panic!("it has a reply") };
    assert!(trap.kind == TrapKind::OutOfMemory && trap.message.contains("limited to 512 MiB"), "{trap}");
    assert_eq!(answer(kept), before);
    assert_eq!(application.live.file().pinned_views(), 0);
}

#[test]
fn running_query_ends_when_it_is_dropped_or_a_request_needs_its_memory() {
    let container = Container::enter(100);
    let mut application = begun(8);
    let mut endless = [(); 2].map(|()| application.detach_query(&CONTEXT, None, b"l"));
    assert!(endless.iter_mut().all(|query| query.step().1.is_none()));
    let [dropped, revoked] = endless;
    drop(dropped);
    assert_eq!(application.live.file().pinned_views(), 1);
    container.fill_for(1);
    assert!(call(&mut application, b"m").unwrap().is_ok());
    assert_eq!(revoked.run(), QueryEnd::GaveWay);
    assert_eq!(application.live.file().pinned_views(), 0);
}

#[test]
fn next_query_gets_the_same_view_without_its_changes() {
    let mut application = begun(8);
    let grows = application.detach_query(&CONTEXT, None, b"g");
    for request in [b"c", b"m"] {
        assert!(call(&mut application, request).unwrap().is_ok());
    }
    application.take_copy(Rank::Log).unwrap();
    assert!(matches!(answer(grows), RequestResult::Reply(_)));
    assert_eq!(application.live.file().spare_views(), 1);
    let next = query::fork(&mut application.live, true).unwrap();
    assert_eq!(application.live.file().spare_views(), 0);
    assert!(next.memory() == application.memory());
}

#[test]
fn large_write_of_a_query_is_refused_before_it_happens() {
    let _container = Container::enter(10);
    let text = include_str!("../../../machine/tests/machine/guest.wat").replace("(export \"rsm_query\")", "");
    let filling = r#"(func (export "rsm_query") (param i32 i32) (result i64) (drop (memory.grow (i32.const 512)))
        (memory.fill (i32.const 0) (i32.const 1) (i32.const 0x2000000)) unreachable))"#;
    let module = wat::parse_str(text.trim_end().strip_suffix(')').unwrap().to_owned() + filling).unwrap();
    let limits = Limits { request_bytes: 100, ..Limits::default() };
    let prepared = precompile(&module).unwrap();
    let mut application = Application::begin(prepared, &limits, b"", Setup::default()).unwrap();
    let result = answer(application.detach_query(&CONTEXT, None, b""));
    assert!(matches!(&result, RequestResult::Trap(trap) if trap.kind == TrapKind::OutOfMemory), "{result:?}");
}

fn pages(application: &Application) -> usize {
    let file = application.live.file();
    let ranges = file.pages(0..file.capacity).unwrap();
    ranges.iter().map(|range| range.len() / rustix::param::page_size()).sum()
}

#[test]
fn diverging_replay_halts() {
    let mut application = begun(8);
    // The module echoes the header, so another header produces another output.
    assert!(call(&mut application, b"h").unwrap().is_ok());
    assert!(call(&mut application, b"u").unwrap().is_err());
    assert!(call(&mut application, b"h").unwrap().is_ok());
    application.journal.corrupt_first_call();
    assert!(call(&mut application, b"u").expect("a frequent trap repeats no call").is_err());
    // This trap has grown the memory, so it can't be undone alone.
    assert!(matches!(call(&mut application, b"g"), Err(Halt::RollbackDiffers { index: 41 })));
}

#[test]
fn memory_grown_by_a_trapped_call_is_released() {
    let mut application = begun(8);
    assert!(call(&mut application, b"c").unwrap().is_ok());
    let (size, before) = (application.memory().len(), pages(&application));
    for _ in 0..20 {
        assert!(call(&mut application, b"g").unwrap().is_err());
        assert_eq!((application.memory().len(), pages(&application)), (size, before));
    }
    assert!(call(&mut application, b"m").unwrap().is_ok(), "and can be had again, all zeros");
    assert!(application.memory()[size..application.memory().len() - 4].iter().all(|&byte| byte == 0));
}

#[test]
fn frequent_traps_do_not_undo_the_growth_of_successful_calls() {
    for requests in [[b"u", b"m"], [b"m", b"u"]] {
        let mut application = begun(8);
        for request in requests {
            call(&mut application, request).unwrap().ok();
        }
        assert_eq!(application.journal.memory_bytes, 8 * PAGE_BYTES, "the next trap needs a new instance");
    }
}

#[test]
fn rollback_leaves_few_written_pages() {
    let mut application = begun(8);
    for _ in 0..3 {
        assert!(call(&mut application, b"u").unwrap().is_err());
    }
    application.journal.restore_copy(&mut application.live).unwrap();
    assert_eq!(marked(&mut application), [], "pages are to be copied after a rollback");
}

#[test]
fn host_with_little_memory_keeps_it_once() {
    let run = || {
        let mut application = begun(8);
        for request in [b"c", b"m", b"u", b"g", b"c"] {
            call(&mut application, request).unwrap().ok();
        }
        application.take_copy(Rank::Log).unwrap();
        application
    };
    let (twice, mut once) = (run(), crate::imitation::ImitatedHost::SecondCopyUpTo(0).runs(run));
    assert!(once.memory() == twice.memory());
    assert_eq!(once.journal.page_sum(), twice.journal.page_sum());
    assert_eq!(once.journal.second_copy_bytes(), 0);
    // Otherwise each further copy would take these pages again.
    assert_eq!(marked(&mut once), [], "pages are to be copied after a copy");
    assert!(twice.journal.second_copy_bytes() > 0);
}

#[test]
fn restored_memory_has_only_the_pages_of_its_image() {
    let (prepared, mut live) = (prepared(), begun(300).live);
    let globals: Vec<_> = live.globals().collect();
    let saved =
        SavedInstance { limits: &live.limits, memory_bytes: 300 << 16, globals: &globals, input: live.input as u64 };
    let restored = Application::restore::<RestoreError>(prepared, saved, |memory| {
        memory[7 << 16] = 1;
        Ok(())
    });
    let mut restored = restored.unwrap();
    assert_eq!((restored.memory().len(), pages(&restored)), (300 << 16, 1));
    assert!(call(&mut restored, b"u").unwrap().is_err());
    assert!(restored.live.file().pages(0..1).is_ok() && pages(&restored) < 8, "nor does a rollback add any");
}

#[test]
fn memory_of_a_replaced_module_counts_for_the_queries_that_still_read_it() {
    let _container = Container::enter(100);
    let mut application = begun(8);
    let (_query, bytes) = (application.detach_query(&CONTEXT, None, b"l"), application.memory().len() as u64);
    let limits = application.live.limits.clone();
    application.activate(Swap::new(prepared(), limits, Bytes::new(), Rules::FIRST, Setup::default())).unwrap();
    assert_eq!(crate::free_host_memory(), (100 << 20) + bytes);
}

#[test]
fn queries_give_up_the_memory_of_a_replaced_module_if_the_next_swap_needs_it() {
    let _container = Container::enter(1);
    let mut application = begun(8);
    assert!(call(&mut application, b"m").unwrap().is_ok());
    let (query, limits) = (application.detach_query(&CONTEXT, None, b"c"), application.live.limits.clone());
    application.activate(Swap::new(prepared(), limits, Bytes::new(), Rules::FIRST, Setup::default())).unwrap();
    assert_eq!(query.run(), QueryEnd::GaveWay);
}
