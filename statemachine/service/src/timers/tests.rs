use super::*;

/// Runs all due timers, and returns their calls.
fn run(timers: &mut Timers, now_us: i64) -> Vec<String> {
    std::iter::from_fn(|| {
        let timer = timers.next_due(now_us)?;
        timers.take(timer, now_us).map(|timer| timer.call)
    })
    .collect()
}

/// Lets the next due timer fail.
fn fail(timers: &mut Timers, now_us: i64) {
    let timer = timers.next_due(now_us).expect("one is due");
    let timer = timers.take(timer, now_us).expect("it is there");
    timers.failed(timer, "it has panicked", now_us);
}

fn restored(timers: &Timers) -> Timers {
    let mut restored: Timers = rmp_serde::from_slice(&rmp_serde::to_vec_named(timers).unwrap()).unwrap();
    restored.restored(None);
    restored
}

#[test]
fn due_calls_run_in_order_and_once() {
    let mut timers = Timers::default();
    let [late, early, never] =
        [("late", 9), ("early", 5), ("never", 5)].map(|(call, at)| timers.set(at, call.to_owned()));
    assert!(timers.cancel(never));
    assert_eq!(run(&mut timers, 4), [""; 0]);
    assert_eq!(run(&mut timers, 9), ["early", "late"]);
    assert_eq!(run(&mut timers, 10), [""; 0]);
    assert!(!timers.cancel(late) && !timers.cancel(early));
}

#[test]
fn repeated_call_keeps_its_times_and_skips_those_of_a_pause() {
    let mut timers = Timers::default();
    let timer = timers.repeat(0, 10, "clean".to_owned());
    assert_eq!(timers.repeat(5, 10, "clean".to_owned()), timer, "it is repeated already");
    for (now_us, runs) in [(9, 0), (12, 1), (19, 0), (20, 1), (57, 1), (59, 0), (60, 1)] {
        assert_eq!(run(&mut timers, now_us).len(), runs, "at {now_us}");
    }
    timers.repeat(61, 100, "clean".to_owned());
    assert_eq!(run(&mut timers, 160), [""; 0], "it has another period now");
    assert_eq!(run(&mut timers, 161), ["clean"]);
    let timer = timers.repeat(161, 100, "clean".to_owned());
    assert!(timers.cancel(timer) && run(&mut timers, 1_000).is_empty());
}

#[test]
fn repeated_call_can_be_cancelled_by_its_first_id() {
    let mut timers = Timers::default();
    let timer = timers.repeat(0, 10, "clean".to_owned());
    run(&mut timers, 25);
    assert!(timers.cancel(timer) && !timers.cancel(timer));
    assert_eq!(run(&mut timers, 100), [""; 0]);
}

#[test]
fn failed_call_is_retried_more_and_more_rarely() {
    let mut timers = Timers::default();
    let timer = timers.set(1, "panic".to_owned());
    timers.set(1, "other".to_owned());
    let mut now_us = 1;
    for minutes in [1, 2, 4, 8, 16, 32, 64, 64] {
        fail(&mut timers, now_us);
        now_us += minutes * RETRY_US;
        assert_eq!(timers.due(now_us - 1).count(), usize::from(minutes == 1), "only the other one");
        if minutes == 1 {
            assert_eq!(run(&mut timers, now_us - 1), ["other"]);
        }
    }
    assert_eq!(run(&mut timers.clone(), now_us), ["panic"]);
    assert!(timers.cancel(timer));
}

#[test]
fn timers_of_a_failing_method_run_after_all_others() {
    let mut timers = Timers::default();
    let calls = [r#"{"count":{"lot":1}}"#, r#"{"count":{"lot":2}}"#, r#""clean""#];
    for call in calls {
        timers.set(1, call.to_owned());
    }
    fail(&mut timers, 1);
    assert_eq!(run(&mut timers, 1), [calls[2], calls[1]]);
    timers.succeeded(2, calls[1]);
    timers.set(2, calls[1].to_owned());
    timers.set(2, calls[2].to_owned());
    assert_eq!(run(&mut timers, 2), calls[1..]);
}

#[test]
fn next_version_runs_failed_calls_at_once() {
    let mut timers = Timers::default();
    timers.set(1, "panic".to_owned());
    timers.set(50, "later".to_owned());
    fail(&mut timers, 5);
    let mut next = restored(&timers);
    assert_eq!(run(&mut next, 6), ["panic"]);
    assert_eq!(run(&mut next, 50), ["later"]);
}

#[test]
fn answer_makes_the_call_of_its_fetch_due() {
    let mut timers = Timers::default();
    let [sent, cancelled] = ["sent", "cancelled"].map(|call| timers.await_answer(call.to_owned()));
    assert!(timers.cancel(cancelled));
    let mut timers = restored(&timers);
    assert_eq!(run(&mut timers, i64::MAX - 1), [""; 0]);
    for number in [cancelled.number, sent.number, sent.number] {
        timers.answer(number, b"200", 7);
    }
    fail(&mut timers, 7);
    let timer = timers.due(7 + RETRY_US).next().expect("it is retried");
    let timer = timers.take(timer, 7 + RETRY_US).expect("it is there");
    assert_eq!((timer.call.as_str(), timer.answer.as_deref()), ("sent", Some(&b"200"[..])));
    assert_eq!(timers.due(i64::MAX).count(), 0);
}

#[test]
fn timers_of_released_modules_go_on() {
    #[derive(Serialize, Deserialize)]
    struct Released {
        set: u64,
        calls: BTreeMap<TimerId, String>,
        ticked_us: i64,
        #[serde(default)]
        ticked_index: u64,
    }
    let calls = [(TimerId { due_us: 5, number: 2 }, "open".to_owned())].into();
    let released = Released { set: 2, calls, ticked_us: 4, ticked_index: 7 };
    let mut timers: Timers = rmp_serde::from_slice(&rmp_serde::to_vec_named(&released).unwrap()).unwrap();
    timers.repeat(0, 10, "clean".to_owned());
    let back: Released = rmp_serde::from_slice(&rmp_serde::to_vec_named(&timers).unwrap()).unwrap();
    assert_eq!((back.set, back.calls.len()), (3, 2));
    assert_eq!(run(&mut timers, 5), ["open"]);
}

#[test]
fn origin_outlasts_a_failure_and_ends_with_its_timer() {
    let origin: Origin = serde_json::from_str("[1, 2]").unwrap();
    let mut timers = Timers::default();
    let set = [timers.set(1, "fails".into()), timers.set(2, "cancelled".into()), timers.repeat(0, 9, "gone".into())];
    for timer in set {
        timers.ensure_origin(timer, |_| origin);
    }
    fail(&mut timers, 1);
    timers.cancel(set[1]);
    timers.restored(Some(&[]));
    let retried = timers.take(timers.next_due(1).unwrap(), 1).unwrap();
    assert_eq!((retried.origin, timers.origins.len()), (Some(origin), 0));
}

#[test]
fn only_missing_fields_with_a_value_and_rounded_numbers_count_as_dropped() {
    for (stored, converted, expected) in [
        (r#"{"a":1,"b":2}"#, r#"{"b":2,"c":null,"a":1}"#, &[][..]),
        (r#"{"a":null,"b":[{"c":null}]}"#, r#"{"b":[{}]}"#, &[]),
        (r#"{"a":0,"b":false,"c":"","d":[],"e":{}}"#, "{}", &[".a", ".b", ".c", ".d", ".e"]),
        (
            r#"{"to":[{"phone":"1"},{},{"phone":"2"}]}"#,
            r#"{"to":[{"mobile":null},{},{}]}"#,
            &[".to[0].phone", ".to[2].phone"],
        ),
        (r#"{"a":9007199254740993,"b":1,"c":0.5}"#, r#"{"a":9007199254740992.0,"b":1.0,"c":0.5}"#, &[".a (rounded)"]),
    ] {
        let [old, new] = [stored, converted].map(|json| serde_json::from_str(json).unwrap());
        let spell = |step: &dropped::PathStep<'_>| match step {
            dropped::PathStep::Field(name) => format!(".{name}"),
            dropped::PathStep::Index(index) => format!("[{index}]"),
            dropped::PathStep::Rounded => " (rounded)".to_owned(),
        };
        let paths = dropped::dropped_fields(&old, &new, |_, _| false);
        let paths: Vec<String> = paths.iter().map(|path| path.iter().map(spell).collect()).collect();
        assert_eq!(paths, expected, "{stored} as {converted}");
    }
}

#[test]
fn timer_fits_a_version_that_drops_only_its_null_argument() {
    let mut timers = Timers::default();
    timers.set(1, r#"{"remind":{"note":null}}"#.to_owned());
    timers.set(2, r#"{"remind":{"note":"call Ann"}}"#.to_owned());
    let checked = timers.query(br#"{"$check_timers":{"skip":0}}"#, None, |_| Some(r#"{"remind":{}}"#.to_owned()));
    assert_eq!(checked, r#"{"ok":{"unknown":{"remind":1},"next":null}}"#);
}
