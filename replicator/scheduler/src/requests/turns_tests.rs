use super::*;

const CHEAP: MethodId = MethodId(1);
const EXPENSIVE: MethodId = MethodId(2);

fn costs(method: MethodId) -> f64 {
    if method == EXPENSIVE { 0.01 } else { 0.001 }
}

/// A request: its caller, its connection, its session and its number.
type Name = (&'static str, u8, u8, u32);

fn push(turns: &mut Turns<Name>, name: Name, method: MethodId) {
    turns.push(CallerId::new(name.0, name.1), SessionId([name.2; 16]), (method, name), costs);
}

fn pop(turns: &mut Turns<Name>, count: usize) -> Vec<Name> {
    (0..count).filter_map(|_| turns.pop(costs)).collect()
}

#[test]
fn single_request_overtakes_an_import_that_keeps_its_order() {
    let mut turns = Turns::default();
    (0..800).for_each(|number| push(&mut turns, ("ann", 0, 0, number), [EXPENSIVE, CHEAP][number as usize % 2]));
    let mut served = pop(&mut turns, 100);
    push(&mut turns, ("bob", 0, 1, 0), EXPENSIVE);
    served.extend(pop(&mut turns, 1_000));
    let bob = served.iter().position(|name| name.0 == "bob").expect("bob is served");
    assert!(bob <= 102, "{bob}");
    served.remove(bob);
    assert!(served.iter().map(|name| name.3).eq(0..800));
    assert_eq!((turns.len(), turns.lanes(), turns.round_cost(costs)), (0, 0, 0.0));
}

#[test]
fn callers_get_equal_time_however_many_sessions_and_connections_they_have() {
    let mut turns = Turns::default();
    for number in 0..500 {
        (0..10).for_each(|session| push(&mut turns, ("ann", 0, session, number), EXPENSIVE));
        (10..20).for_each(|session| push(&mut turns, ("bob", session, session, number), EXPENSIVE));
        push(&mut turns, ("cy", 0, 20, number), EXPENSIVE);
        (0..10).for_each(|_| push(&mut turns, ("di", 0, 21, number), CHEAP));
    }
    let served = pop(&mut turns, 1_300);
    let count = |caller| served.iter().filter(|name| name.0 == caller).count();
    for time in [count("ann"), count("bob"), count("cy"), count("di") / 10] {
        assert!((90..=110).contains(&time), "{:?}", ["ann", "bob", "cy", "di"].map(count));
    }
}

#[test]
fn busiest_connection_has_the_last_turn() {
    let mut turns = Turns::default();
    (0..50).for_each(|session| push(&mut turns, ("ann", 0, session, 0), EXPENSIVE));
    push(&mut turns, ("ann", 0, 49, 1), EXPENSIVE);
    push(&mut turns, ("ann", 1, 50, 0), EXPENSIVE);
    let removed: Vec<Name> = turns.remove_last_lane().into_iter().map(|(_, name)| name).collect();
    assert_eq!(removed, [("ann", 0, 49, 0), ("ann", 0, 49, 1)]);
    assert!(pop(&mut turns, 3).contains(&("ann", 1, 50, 0)));
}

#[test]
fn removed_requests_cost_nothing() {
    let mut turns = Turns::default();
    push(&mut turns, ("ann", 0, 0, 0), EXPENSIVE);
    push(&mut turns, ("ann", 0, 0, 1), CHEAP);
    push(&mut turns, ("bob", 0, 1, 0), EXPENSIVE);
    turns.retain(|name| name.3 == 1);
    assert_eq!((turns.len(), turns.lanes(), turns.round_cost(costs)), (1, 1, costs(CHEAP)));
    assert_eq!(pop(&mut turns, 2), [("ann", 0, 0, 1)]);
}
