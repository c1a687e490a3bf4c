//! Formats the nodes' placement for `status`: round-trip times, preferred primaries and non-voting replicas.

use replicator_proto::replicator::v1::{Member, RoundTrip, StatusResponse};

/// Returns lines for the preferred primaries, the non-voting replicas, and each node's round-trip times.
pub(crate) fn placement_lines<'a>(statuses: impl Iterator<Item = &'a StatusResponse>) -> Vec<String> {
    let statuses: Vec<&StatusResponse> = statuses.filter(|status| !status.excluded).collect();
    let newest = statuses.iter().max_by_key(|status| (status.epoch, status.committed_log_index));
    let list = |title: &str, is_listed: fn(&Member) -> bool| {
        let listed = newest?.members.iter().filter(|member| is_listed(member));
        let mut names: Vec<&str> = listed.map(|member| member.node_id.as_str()).collect();
        names.sort_unstable();
        (!names.is_empty()).then(|| format!("{title}: {}", names.join(", ")))
    };
    let preferred = list("preferred as primary", |member| member.prefer_primary);
    let roles = preferred.into_iter().chain(list("replicas without a vote", |member| member.never_votes));
    roles.chain(statuses.iter().copied().filter_map(describe_round_trips)).collect()
}

fn describe_round_trips(status: &StatusResponse) -> Option<String> {
    let describe = |RoundTrip { node_id, round_trip_us }: &RoundTrip| {
        let digits = usize::from(*round_trip_us < 10_000);
        format!("{node_id} {:.digits$} ms", *round_trip_us as f64 / 1_000.0)
    };
    let trips: Vec<String> = status.round_trips.iter().map(describe).collect();
    (!trips.is_empty()).then(|| format!("round trips from {} to {}", status.node_id, trips.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_are_those_of_the_newest_membership() {
        let node = |committed_log_index, never_votes| {
            let near = Member { node_id: "n1".into(), prefer_primary: true, ..Default::default() };
            let far = Member { node_id: "n4".into(), never_votes, ..Default::default() };
            StatusResponse { committed_log_index, members: vec![near, far], ..Default::default() }
        };
        let (before, promoted) = (node(7, true), node(9, false));
        assert_eq!(
            placement_lines(std::iter::once(&before)),
            ["preferred as primary: n1", "replicas without a vote: n4"]
        );
        assert_eq!(placement_lines([&promoted, &before].into_iter()), ["preferred as primary: n1"]);
    }

    #[test]
    fn each_node_with_peers_has_a_line_of_round_trips() {
        let trip = |name: &str, round_trip_us| RoundTrip { node_id: name.into(), round_trip_us };
        let round_trips = vec![trip("n2", 320), trip("n3", 800_400)];
        let nodes =
            [StatusResponse { node_id: "n1".into(), round_trips, ..Default::default() }, StatusResponse::default()];
        assert_eq!(placement_lines(nodes.iter()), ["round trips from n1 to n2 0.3 ms, n3 800 ms"]);
    }
}
