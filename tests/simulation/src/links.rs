//! Faults of the links between hosts, for both kinds of nodes. Each function gets the number of hosts in the cluster.

use std::time::Duration;

use crate::{
    events::{one_in, pick, random_ms, tell},
    faults::Slowness,
    node::name,
    ways::{self, Way},
};

/// The lowest bandwidth between nodes that the manual calls supported.
pub(crate) const THINNEST_KB_PER_S: u64 = 262;

/// Returns the two hosts of each way.
pub(crate) fn all(hosts: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..hosts).flat_map(move |from| (0..hosts).map(move |to| (from, to))).filter(|(from, to)| from != to)
}

/// Returns the ways from and to the host `at`, or all ways.
fn around(at: Option<usize>, hosts: usize) -> impl Iterator<Item = (usize, usize)> {
    all(hosts).filter(move |&(from, to)| at.is_none_or(|at| at == from || at == to))
}

/// Changes the ways from and to the host `at`, or all ways, and tells `what` they do from now on.
fn change(at: Option<usize>, hosts: usize, what: &str, change: impl Fn(&mut Way)) {
    tell(format!("{} links {what}", at.map_or_else(|| "all".to_owned(), |at| format!("{}'s", name(at)))));
    around(at, hosts).for_each(|(from, to)| ways::change(from, to, &change));
}

/// Sets the round trip between the host `at` and the others, or between all hosts.
pub(crate) fn set_round_trip(at: Option<usize>, hosts: usize, ms: u64) {
    change(at, hosts, &format!("have a round trip of {ms} ms"), |way| way.distance = Duration::from_millis(ms) / 2);
}

/// Limits the bandwidth between the host `at` and the others, or between all hosts.
pub(crate) fn set_bandwidth(at: Option<usize>, hosts: usize, kb_per_s: u64) {
    change(at, hosts, &format!("carry {kb_per_s} kB/s"), |way| way.kb_per_s = Some(kb_per_s));
}

/// Moves a host, or all hosts, to another distance.
pub(crate) fn lengthen(at: usize, hosts: usize) {
    set_round_trip(one_in(2).then_some(at), hosts, pick([0, 80, 200, 400, 800]));
}

/// Makes the links of a host thin, or all links.
pub(crate) fn narrow(at: usize, hosts: usize) {
    set_bandwidth(one_in(2).then_some(at), hosts, pick([THINNEST_KB_PER_S, 1_000]));
}

/// Lets nothing pass from or to a host for a while.
pub(crate) fn isolate(at: usize, hosts: usize, time: Duration) {
    around(Some(at), hosts).for_each(|(from, to)| ways::cut(from, to, time));
}

/// Lets the current cuts last for at least this long.
pub(crate) fn prolong_cuts(hosts: usize, time: Duration) {
    let ends_sooner = |&(from, to): &(usize, usize)| ways::get(from, to).cut_for().is_some_and(|left| left < time);
    all(hosts).filter(ends_sooner).for_each(|(from, to)| ways::cut(from, to, time));
}

/// Delays everything from and to a host, and perhaps loses packets.
pub(crate) fn slow_down(at: usize, hosts: usize) {
    let longest = pick([2, 30, 200]);
    let lost_one_in = pick([0, 0, 50, 5]);
    let loss = if lost_one_in > 0 { format!(", and lose one packet in {lost_one_in}") } else { String::new() };
    let what = format!("take up to {longest} ms more{loss}");
    change(Some(at), hosts, &what, |way| (way.jitter_ms, way.lost_one_in) = (longest, lost_one_in));
}

/// Cuts a host off from all others for a while, perhaps in one direction only.
pub(crate) fn cut_off(at: usize, hosts: usize) {
    let (time, from) = (random_ms(50..=10_000), one_in(2));
    let to = !from || one_in(2);
    let what = match (from, to) {
        (true, true) => "nothing passes from or to",
        (true, false) => "nothing passes from",
        _ => "nothing passes to",
    };
    tell(format!("{what} {} for {} ms", name(at), time.as_millis()));
    for other in (0..hosts).filter(|other| *other != at) {
        if from {
            ways::cut(at, other, time);
        }
        if to {
            ways::cut(other, at, time);
        }
    }
}

/// Divides the cluster into two parts that don't reach each other. Only the host `bridge` reaches both.
pub(crate) fn divide(bridge: usize, hosts: usize) {
    let time = random_ms(50..=10_000);
    let others = (0..hosts).filter(|host| *host != bridge);
    let (first, second): (Vec<_>, Vec<_>) = others.partition(|_| one_in(2));
    if first.is_empty() || second.is_empty() {
        return;
    }
    let names = |hosts: &[usize]| hosts.iter().copied().map(name).collect::<Vec<_>>().join(", ");
    let (left, right) = (names(&first), names(&second));
    tell(format!("nothing passes between {left} and {right} for {} ms", time.as_millis()));
    for a in first {
        for b in &second {
            ways::cut(a, *b, time);
            ways::cut(*b, a, time);
        }
    }
}

/// Ends all cuts and losses. The links stay as slow as `slowness` says.
pub(crate) fn heal(hosts: usize, slowness: Slowness) {
    let mut healed = Way::default();
    healed.distance = Duration::from_millis(slowness.round_trip_ms) / 2;
    (healed.jitter_ms, healed.kb_per_s) = (slowness.jitter_ms, slowness.kb_per_s);
    all(hosts).for_each(|(from, to)| ways::change(from, to, |way| *way = healed));
}
