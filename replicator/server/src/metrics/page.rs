//! The metrics that `/metrics` exports.
//!
//! All values come from memory or the kernel, so a scrape succeeds even while the disk is slow or the state machine is
//! stalled.
//!
//! Every node writes the help text of every metric, even without a value. A test generates the manual's list of metrics
//! from these texts, so each text must make sense alone, and name the metric's labels in backticks.

use replicator_environment::{CertificateUse, ConnectionSlots};
use replicator_node::{
    Activity, MachineLoad, MethodLoad, Node, NodeCondition, NodeStatus, backup_stores::RememberedStore,
};
use replicator_replication::{Images as _, ReplicaRole};

use super::text::MetricsText;
use crate::{Fetches, refusals};

/// Renders all of `node`'s metrics. `started_us` is the start time of the process.
pub(super) fn page(node: &Node, fetches: &Fetches, clients: &ConnectionSlots, started_us: i64) -> String {
    let status = node.status();
    let mut page = MetricsText::default();
    let (cluster, lineage) =
        status.cluster.map(|(id, lineage)| (id.to_string(), lineage.to_string())).unwrap_or_default();
    let mode = node.config().mode.to_string();
    page.head("info", "gauge", "Always 1. The labels name the `node`, its `cluster`, `lineage`, `mode` and `version`.");
    let version = env!("CARGO_PKG_VERSION");
    let labels = [
        ("node", node.config().name.as_str()),
        ("cluster", &cluster),
        ("lineage", &lineage),
        ("mode", &mode),
        ("version", version),
    ];
    page.sample("info", &labels, 1.0);
    let help = "Always 1. The label `version` names the build of replicator.";
    page.by_label(("build_info", "gauge"), help, "version", [(status.build, 1.0)]);
    page.gauge("process_start_time_seconds", "When the process started, in seconds since 1970.", seconds(started_us));
    write_condition(&mut page, node, &status);
    write_log(&mut page, node, &status);
    write_images(&mut page, node);
    write_module(&mut page, &status);
    write_requests(&mut page, node);
    let help = "Responses to requests for the application's routes, by the class of their `status`: 2xx to 5xx.";
    let responses = crate::http::route_responses().map(|(status, count)| (status, count as f64));
    page.by_label(("route_responses_total", "counter"), help, "status", responses);
    write_load(&mut page, &status.load);
    write_fetches(&mut page, fetches, &status);
    write_connections(&mut page, clients);
    write_certificates(&mut page, node);
    page.0
}

/// Converts a time or a duration from microseconds to seconds.
fn seconds(us: i64) -> f64 {
    us as f64 / 1e6
}

fn write_condition(page: &mut MetricsText, node: &Node, status: &NodeStatus) {
    let serves = !node.config().witness && node.is_ready();
    let is_primary = status.condition == NodeCondition::Running(ReplicaRole::Primary);
    page.flag("witness", "Whether this node is a witness, which never serves clients.", node.config().witness);
    page.flag("ready", "Whether this node is ready and serves clients, which a witness never does.", serves);
    let help = "Whether the cluster refuses all writes, as far as this node knows. `replicator status` says why.";
    page.flag("writes_refused", help, status.write_refusal.is_some());
    page.flag("primary", "Whether this node is the primary.", is_primary);
    page.flag("primary_known", "Whether this node knows a primary.", status.primary.is_some());
    let is_halted = status.condition == NodeCondition::Halted;
    page.flag("halted", "Whether the state machine stands still for good.", is_halted);
    let is_quarantined = status.condition == NodeCondition::Quarantined;
    page.flag("quarantined", "Whether this replica differs from the others.", is_quarantined);
    let help = "How often this replica's state was found to differ, since the start. It then gets a new one.";
    page.counter("wrong_states_total", help, node.wrong_states());
    // A node that hasn't joined yet has no epoch. Exporting 0 would look like a change of primary.
    let epoch = (status.epoch.0 > 0).then_some(status.epoch.0 as f64);
    page.optional_gauge("epoch", "The term or epoch: rises with each change of primary.", epoch);
    let voters = status.members.iter().filter(|(member, _)| member.voter).count();
    page.gauge("voters", "Nodes that vote.", voters as f64);
    let copies = status.chain.as_ref().map_or(voters, |chain| chain.members.len());
    page.gauge("copies", "Disks that new entries go to: the members of the chain, or all that vote.", copies as f64);
    let help = "How far this computer's clock is ahead of those of the other nodes.";
    page.gauge("clock_ahead_seconds", help, seconds(status.clock_ahead_us));
    let round_trips = status.round_trips.iter().map(|(node, time)| (node.as_str(), time.as_secs_f64()));
    let help = "The round trip to each `node` that answers, and 0 to this node.";
    page.by_label(
        ("round_trip_seconds", "gauge"),
        help,
        "node",
        round_trips.chain([(node.config().name.as_str(), 0.0)]),
    );
    let voting = status.members.iter().filter(|(member, _)| member.voter);
    let farthest = voting.filter_map(|(member, _)| status.round_trips.get(&member.node)).max();
    let help = "The round trip to the farthest voter that answers.";
    page.gauge("voter_round_trip_seconds", help, farthest.copied().unwrap_or_default().as_secs_f64());
}

fn write_log(page: &mut MetricsText, node: &Node, status: &NodeStatus) {
    let stages = [
        ("last", status.last),
        ("durable", status.durable),
        ("committed", status.committed),
        ("applied", status.applied.index().unwrap_or_default()),
        ("purged", status.purged.unwrap_or_default()),
    ];
    let stages = stages.map(|(stage, index)| (stage, index.0 as f64));
    let help = "The newest log index at each `stage`: last, durable, committed, applied and purged.";
    page.by_label(("log_index", "gauge"), help, "stage", stages);
    let is_primary = status.condition == NodeCondition::Running(ReplicaRole::Primary);
    let followers = status.members.iter().filter(|(member, _)| is_primary && member.disk != node.identity.disk);
    let followers = followers.map(|(member, matched)| (member.node.as_str(), matched.0 as f64));
    let help = "The newest log index that each other `node` is known to hold durably. Only on the primary.";
    page.by_label(("follower_log_index", "gauge"), help, "node", followers);
    page.gauge("disk_free_bytes", "Free bytes on the disk of the data folder.", status.room.free_bytes as f64);
    page.flag("disk_full", "Whether the disk has too little free space to take writes.", !status.room.open);
    let help = "How long the disk took to make writes durable. The label `part` names the log.";
    page.histogram("fsync_duration_seconds", help, &node.logs.flush_latencies());
    let help = "How long the disk takes now to make a write durable. It grows while the disk hangs.";
    page.gauge("fsync_current_seconds", help, status.flush_time.as_secs_f64());
}

fn write_images(page: &mut MetricsText, node: &Node) {
    let newest = node.images.newest().map(|image| image.position.index).unwrap_or_default();
    page.gauge("image_index", "The last entry in the newest image.", newest.0 as f64);
    let history = node.images.history();
    page.counter("images_total", "Images taken since the start.", history.taken);
    page.counter("image_failures_total", "Images that couldn't be stored since the start.", history.failed);
    let help = "Whether the last image couldn't be stored, so that the log grows.";
    page.flag("image_failing", help, history.is_failing);
    let last = history.last.as_ref();
    let help = "When the last image was taken, since 1970.";
    page.optional_gauge("image_timestamp_seconds", help, last.map(|image| seconds(image.created_us)));
    page.optional_gauge("image_bytes", "Size of the last image on disk.", last.map(|image| image.file_bytes as f64));
    let help = "How long it took to store the last image.";
    page.optional_gauge("image_duration_seconds", help, last.map(|image| image.took.as_secs_f64()));
    let help = "For how long the last image held up requests.";
    page.optional_gauge("image_pause_seconds", help, last.map(|image| image.paused.as_secs_f64()));
    let saved_us = node.images.last_backup_us().unwrap_or_default();
    let help = "When this node's state was last saved to a file, since 1970. 0: never.";
    page.gauge("saved_snapshot_timestamp_seconds", help, seconds(saved_us));
    write_backups(page, node);
    let received = node.restarting.start_report().fetched.map_or(0, |fetched| fetched.bytes.0);
    let help = "What this node has received of the last image that it needed from another node.";
    page.gauge("image_received_bytes", help, received as f64);
}

fn write_backups(page: &mut MetricsText, node: &Node) {
    let stores = node.images.backup_stores();
    let newest_us = stores.expected().map(|store| store.complete_us.unwrap_or(0)).max();
    let help = "When any continuous backup last had all acknowledged writes, since 1970. 0: never. -1: there is none.";
    page.gauge("backup_timestamp_seconds", help, newest_us.map_or(-1.0, seconds));
    let mut by_store = |name, help, value: &dyn Fn(&RememberedStore) -> Option<f64>| {
        let values = stores.expected().filter_map(|store| Some((store.record.name.as_str(), value(store)?)));
        page.by_label((name, "gauge"), help, "store", values);
    };
    let help = "When each `store` last had all acknowledged writes, since 1970. 0: never.";
    by_store("backup_store_timestamp_seconds", help, &|store| Some(seconds(store.complete_us.unwrap_or(0))));
    let help = "The oldest time of this cluster's history that each `store` can restore, since 1970.";
    by_store("backup_store_first_timestamp_seconds", help, &|store| Some(seconds(store.record.span?.first_us)));
    let help = "The time between two uploads to each `store`.";
    by_store("backup_store_interval_seconds", help, &|store| Some(store.record.interval.as_secs_f64()));
    let help = "When each `store` last passed `backup verify`, since 1970. 0: never.";
    by_store("backup_store_verified_timestamp_seconds", help, &|store| {
        Some(seconds(store.verification.as_ref()?.passed_us.unwrap_or(0)))
    });
    let help = "When the next `backup verify` of each `store` is overdue, since 1970.";
    by_store("backup_store_verify_due_timestamp_seconds", help, &|store| {
        Some(seconds(store.verification.as_ref()?.due_us()?))
    });
    page.head("backup_store_fault", "gauge", "1 for each `kind` of fault that a `store` has. `status` explains it.");
    for store in stores.expected() {
        for kind in store.faults(node.environment.clock.now_us()).into_keys() {
            page.sample("backup_store_fault", &[("store", &store.record.name), ("kind", kind.name())], 1.0);
        }
    }
}

fn write_module(page: &mut MetricsText, status: &NodeStatus) {
    page.gauge("sessions", "Open sessions.", status.applied.sessions as f64);
    page.gauge("module_memory_bytes", "The module's linear memory.", status.applied.memory_bytes as f64);
    let used =
        status.applied.fullness.iter().map(|full| (full.limit.name(), full.used as f64 / full.max.max(1) as f64));
    let help = "How much of each `limit` the application's data uses: 1 is all.";
    page.by_label(("limit_used_ratio", "gauge"), help, "limit", used);
    page.counter("traps_total", "Requests that trapped.", status.applied.traps);
    page.gauge("timers_failing", "The module's timers that keep failing.", status.applied.failing_timers as f64);
    page.counter("fuel_total", "Fuel that the module has burned, by replayed requests too.", status.applied.fuel);
}

fn write_requests(page: &mut MetricsText, node: &Node) {
    let answers = node.requests.answers();
    let outcomes =
        [("done", answers.done), ("trapped", answers.trapped), ("refused", answers.refused), ("late", answers.late)];
    let outcomes = outcomes.map(|(outcome, count)| (outcome, count as f64));
    let help = "Log entries that clients of this node have waited for, by `outcome`: done, trapped, refused or late.";
    page.by_label(("requests_total", "counter"), help, "outcome", outcomes);
    let help = "How long the requests of this node's clients took, by `part`: queued until they were given to the \
                primary, then replicated until they were applied here.";
    let parts = [("queued", answers.queued), ("replicated", answers.replicated)];
    page.histogram("request_duration_seconds", help, &parts);
    let help = "How long the module took, by `part`: for each request of the log, whoever sent it, and for each \
                query until it ended or moved to another thread.";
    page.histogram("execution_duration_seconds", help, &[("request", answers.executed), ("query", answers.queried)]);
    let help =
        "How many cores brief queries may use. It falls if many queries wait, and the node lacks memory for more.";
    page.gauge("query_cores", help, answers.query_cores as f64);
    let help =
        "Errors that clients of this node got, by `reason`: docs/operations/trouble.md says what to do about each.";
    let refusals = refusals::counts().into_iter().map(|(reason, count)| (reason, count as f64));
    page.by_label(("refused_requests_total", "counter"), help, "reason", refusals);
}

fn write_load(page: &mut MetricsText, load: &MachineLoad) {
    let help =
        "Whether requests were refused, or have waited for long, in the last seconds because the module is busy.";
    page.flag("overloaded", help, load.is_overloaded);
    page.gauge("requests_held", "Requests that wait outside of the log until the module has time.", load.held as f64);
    let times = load.methods.iter().map(|method| (method_label(method), method.requests.total_seconds));
    let help = "How long each `method` took for the requests of this node's clients, since the module became active.";
    page.by_label(("method_seconds_total", "counter"), help, "method", times);
    let times = load.methods.iter().map(|method| (method_label(method), method.queries.total_seconds));
    let help = "How long each `method` took for queries, including live ones, since the module became active.";
    page.by_label(("method_query_seconds_total", "counter"), help, "method", times);
    let help = "Requests of this node's clients, by `method` and `state`: waiting until they enter the log, then \
                running until they are applied.";
    write_activity(page, "method_requests", help, load, |method| method.requests);
    let help = "Queries under way, including live ones, by `method` and `state`: running if they are long and \
                have started, or else waiting.";
    write_activity(page, "method_queries", help, load, |method| method.queries);
}

/// Writes a gauge of the running and waiting calls of each method. `select` chooses requests or queries.
fn write_activity(
    page: &mut MetricsText,
    name: &str,
    help: &str,
    load: &MachineLoad,
    select: fn(&MethodLoad) -> Activity,
) {
    page.head(name, "gauge", help);
    for method in &load.methods {
        let activity = select(method);
        // Omit zeros: most methods get only requests or only queries, and the history keeps an hour of each series.
        if method.name.is_some() && activity == Activity::default() {
            continue;
        }
        for (state, count) in [("running", activity.running), ("waiting", activity.waiting)] {
            page.sample(name, &[("method", method_label(method)), ("state", state)], count as f64);
        }
    }
}

fn method_label(method: &MethodLoad) -> &str {
    method.name.as_deref().unwrap_or("(other)")
}

fn write_fetches(page: &mut MetricsText, fetches: &Fetches, status: &NodeStatus) {
    let help = "The module's requests to other servers that have no answer yet.";
    page.gauge("fetches_pending", help, status.applied.fetches.len() as f64);
    let help = "Requests to other servers that wait for `replicator fetches --release`, since a restore or recovery.";
    page.gauge("fetches_held", help, fetches.held_count() as f64);
    let age = fetches.oldest_age().unwrap_or_default();
    let help = "How long the oldest request to another server has been without an answer.";
    page.gauge("fetch_oldest_seconds", help, age.as_secs_f64());
    let hosts: Vec<_> = fetches.host_metrics().collect();
    let help = "The primary's attempts to send requests to other servers, by the `host` in the configuration, and by \
                `result`: answered or failed.";
    page.head("fetch_attempts_total", "counter", help);
    for (host, metrics) in &hosts {
        for (result, count) in [("answered", metrics.answered), ("failed", metrics.failed)] {
            page.sample("fetch_attempts_total", &[("host", host), ("result", result)], count as f64);
        }
    }
    let took: Vec<_> = hosts.iter().map(|(host, metrics)| (host.as_str(), metrics.took)).collect();
    let help = "How long attempts to send requests to other servers took. The label `part` names the host.";
    page.histogram("fetch_duration_seconds", help, &took);
}

fn write_connections(page: &mut MetricsText, clients: &ConnectionSlots) {
    let counts = clients.counts();
    let states = [("busy", counts.busy), ("idle", counts.open.saturating_sub(counts.busy))];
    let states = states.map(|(state, count)| (state, count as f64));
    page.by_label(
        ("connections", "gauge"),
        "Connections of clients, by `state`: busy with calls in progress, or idle.",
        "state",
        states,
    );
    page.gauge("connections_max", "How many connections of clients there can be.", clients.max() as f64);
    let refused = [
        ("busy", counts.refused_calls),
        ("idle", counts.evicted),
        ("handshake", counts.failed_handshakes),
        ("open_files", counts.not_accepted),
    ];
    let help = "Connections by the `reason` of their refusal: too many others were busy (busy), closed to make room \
                (idle), ended before the first call (handshake), or not accepted for lack of files (open_files).";
    let refused = refused.map(|(reason, count)| (reason, count as f64));
    page.by_label(("refused_connections_total", "counter"), help, "reason", refused);
}

fn write_certificates(page: &mut MetricsText, node: &Node) {
    let name = |used_as| match used_as {
        CertificateUse::Own => "node",
        CertificateUse::Authority => "authority",
        CertificateUse::Public => "public",
    };
    let expiries = node.environment.network.certificate_expiries().into_iter();
    let expiries = expiries.map(|expiry| (name(expiry.used_as), expiry.until_s as f64));
    let help = "When each `certificate` of this node expires, in seconds since 1970: node, authority or public.";
    page.by_label(("certificate_expiry_timestamp_seconds", "gauge"), help, "certificate", expiries);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_queries_have_separate_series_by_method() {
        let (unused, busy) = (Activity::default(), Activity { running: 2, waiting: 5, total_seconds: 1.5 });
        let finished = Activity { total_seconds: 0.5, ..unused };
        let methods = [(None, unused, unused), (Some("add"), finished, unused), (Some("report"), unused, busy)];
        let methods = methods.map(|(name, requests, queries)| MethodLoad {
            name: name.map(str::to_owned),
            share: 0.0,
            requests,
            queries,
        });
        let mut page = MetricsText::default();
        write_load(
            &mut page,
            &MachineLoad { is_overloaded: false, held: 0, methods: methods.into(), query_share: 0.0 },
        );
        for expected in [
            r#"replicator_method_seconds_total{method="add"} 0.5"#,
            r#"replicator_method_seconds_total{method="report"} 0"#,
            r#"replicator_method_query_seconds_total{method="report"} 1.5"#,
            r#"replicator_method_requests{method="add",state="running"} 0"#,
            r#"replicator_method_queries{method="report",state="running"} 2"#,
            r#"replicator_method_queries{method="report",state="waiting"} 5"#,
            r#"replicator_method_queries{method="(other)",state="waiting"} 0"#,
        ] {
            assert!(page.0.lines().any(|line| line == expected), "{expected} is not in {}", page.0);
        }
        assert!(!page.0.contains(r#"replicator_method_queries{method="add""#), "{}", page.0);
    }
}
