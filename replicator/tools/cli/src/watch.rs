//! `replicator status --watch`: shows the state of all nodes, and updates it periodically.

use std::{
    io::{self, IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

use replicator_client::Client;
use replicator_proto::replicator::v1::{NodeState, StatusResponse};
use serde_json::{Value, json};

use super::{
    ClusterArgs, Failure,
    backup::health,
    output::{self, Format},
    run_until_signal,
    status::{self, ModuleNotes, NodeSurvey, Roster},
};

/// Shows the nodes every `period` until it is interrupted.
pub(super) async fn run(cluster: &ClusterArgs, period: Duration) -> Result<(), Failure> {
    let client = cluster.client()?;
    run_until_signal(watch(&client, period, cluster)).await.unwrap_or(Ok(()))
}

async fn watch(client: &Client, period: Duration, cluster: &ClusterArgs) -> Result<(), Failure> {
    let began = Instant::now();
    let mut roster = Roster::new(cluster)?;
    let mut before: Option<Sample> = None;
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let nodes = roster.survey().await;
        let notes = ModuleNotes::ask(cluster, client, &nodes).await;
        let sample = Sample { notes, ..Sample::after(before.as_ref(), nodes, began) };
        match cluster.output.output {
            Format::Json => output::print_json_line(&sample.json())?,
            Format::Table => draw(&sample.text(), before.is_none())?,
        }
        before = Some(sample);
    }
}

fn draw(text: &str, first: bool) -> anyhow::Result<()> {
    let (text, mut out) = (output::escape_output(text), anstream::stdout().lock());
    if io::stdout().is_terminal() {
        // Write directly to the terminal: anstream would remove the escape codes for positioning together with those
        // for colours.
        let mut screen = io::stdout().lock();
        // Clear everything only once. After that, clear only the rest of each line and of the screen, which avoids
        // flicker.
        write!(screen, "{}\x1b[H", if first { "\x1b[2J" } else { "" })?;
        for line in text.lines() {
            write!(out, "{line}")?;
            writeln!(screen, "\x1b[K")?;
        }
        write!(screen, "\x1b[J")?;
        screen.flush()?;
    } else {
        writeln!(out, "{text}")?;
        out.flush()?;
    }
    Ok(())
}

/// One node's row in the `status --watch` table.
struct Row {
    node: NodeSurvey,
    /// The node's name, if known.
    name: Option<String>,
    /// The applied index in the node's last answer, and when that answer arrived.
    applied: Option<(u64, Instant)>,
    /// Entries applied per second since the previous answer.
    rate: Option<f64>,
}

impl Row {
    fn status(&self) -> Option<&StatusResponse> {
        self.node.status.as_ref().ok()
    }
}

/// The state of all nodes at one time.
struct Sample {
    rows: Vec<Row>,
    /// Why the cluster takes no writes. None if it takes them.
    write_refusal: Option<String>,
    /// The error message if an epoch has several primaries.
    two_primaries: Option<String>,
    notes: ModuleNotes,
    /// The time since the command started.
    since: Duration,
}

impl Sample {
    /// Combines the nodes' current answers with the previous sample.
    fn after(before: Option<&Self>, nodes: Vec<NodeSurvey>, began: Instant) -> Self {
        let at = Instant::now();
        // A dead node's name is known from an earlier answer or from other members.
        let names = status::names(&nodes);
        let write_refusal = status::why_no_writes(&nodes);
        let two_primaries = status::describe_two_primaries(status::answers(&nodes));
        let row = |node: NodeSurvey| {
            let earlier = before.and_then(|before| before.rows.iter().find(|row| row.node.endpoint == node.endpoint));
            let last = earlier.and_then(|row| row.applied);
            let Ok(status) = &node.status else {
                let name = earlier.and_then(|row| row.name.clone()).or_else(|| names.get(&node.endpoint).cloned());
                return Row { node, name, applied: last, rate: None };
            };
            let (name, index) = (Some(status.node_id.clone()), status.applied_log_index);
            let rate = last.map(|(last, when)| {
                // Saturate, because the index drops if the node has rejoined with an empty data directory.
                index.saturating_sub(last) as f64 / at.duration_since(when).as_secs_f64().max(0.001)
            });
            Row { node, name, applied: Some((index, at)), rate }
        };
        let mut rows: Vec<Row> = nodes.into_iter().map(row).collect();
        // Sort by name, so that an unreachable node keeps its position in the table.
        rows.sort_by(|a, b| (a.name.is_none(), &a.name).cmp(&(b.name.is_none(), &b.name)));
        Self { rows, write_refusal, two_primaries, notes: ModuleNotes::default(), since: at.duration_since(began) }
    }

    fn answers(&self) -> impl Iterator<Item = &StatusResponse> {
        self.rows.iter().filter_map(Row::status)
    }

    /// Returns the primary of the latest epoch, since an isolated old primary may not know of its successor.
    fn primary(&self) -> Option<&str> {
        let primaries = self.answers().filter(|status| status.state() == NodeState::Primary);
        primaries.max_by_key(|status| status.epoch).map(|status| status.node_id.as_str())
    }

    /// Returns the highest index that any node knows to be committed.
    fn committed(&self) -> u64 {
        self.answers().map(|status| status.committed_log_index.max(status.applied_log_index)).max().unwrap_or_default()
    }

    /// Returns how many committed entries a node hasn't applied yet.
    fn behind(&self, status: &StatusResponse) -> u64 {
        self.committed().saturating_sub(status.applied_log_index)
    }

    fn json(&self) -> Value {
        let nodes = self.rows.iter().map(|row| {
            let mut json = status::node_json(&row.node);
            json["node_id"] = row.name.clone().into();
            if let Some(status) = row.status() {
                json["behind"] = self.behind(status).into();
                json["applied_per_sec"] = row.rate.map(|rate| (rate * 10.0).round() / 10.0).into();
            }
            json
        });
        let nodes: Vec<Value> = nodes.collect();
        let mut json = json!({
            "elapsed_ms": u64::try_from(self.since.as_millis()).unwrap_or(u64::MAX),
            "primary_node_id": self.primary(),
            "write_refusal": self.write_refusal,
            "two_primaries": self.two_primaries,
            "backup_stores": health::stores(self.answers()),
            "advice": status::advice_json(self.answers()),
            "nodes": nodes,
        });
        self.notes.add_to(&mut json);
        json
    }

    fn text(&self) -> String {
        let (bold, yellow) = (anstyle::Style::new().bold(), output::paint(anstyle::AnsiColor::Yellow));
        let primary = match self.primary() {
            Some(name) => format!("{bold}{name}{bold:#} is the primary"),
            None => format!("{yellow}no primary{yellow:#}"),
        };
        let up = self.answers().count();
        let of = output::count(self.rows.len(), "node");
        let head = format!(
            "{primary}; {up} of {of} respond; committed {}; +{:.1} s",
            self.committed(),
            self.since.as_secs_f64()
        );
        let columns = ["node", "state", "epoch", "applied", "behind", "entries/s", "sessions", "memory", "address"];
        let mut table = output::table(&columns);
        let mut remarks = Vec::new();
        for Row { node: NodeSurvey { endpoint, status }, name, rate, .. } in &self.rows {
            let name = name.as_deref().unwrap_or("-");
            match status {
                Ok(status) => {
                    table.add_row([
                        name.to_owned(),
                        status::state_word(status),
                        status.epoch.to_string(),
                        status.applied_log_index.to_string(),
                        self.behind(status).to_string(),
                        rate.map_or_else(|| "-".to_owned(), |rate| format!("{rate:.0}")),
                        status.sessions.to_string(),
                        output::bytes(status.memory_bytes),
                        endpoint.clone(),
                    ]);
                    remarks.extend(status::problem_lines(status).map(|line| (name, line)));
                }
                Err(error) => {
                    table.add_row(status::unreachable_row(name, endpoint, columns.len()));
                    remarks.push((name, error.clone()));
                }
            }
        }
        let backups = health::lines(self.answers());
        let work: String = self.answers().flat_map(status::work_lines).chain(backups).map(|line| line + "\n").collect();
        let work = work + &self.notes.text();
        let placement: String = status::placement_lines(self.answers()).into_iter().map(|line| line + "\n").collect();
        let refusal = self.write_refusal.iter().map(|why| format!("{yellow}no writes:{yellow:#} {why}\n"));
        let split = self.two_primaries.iter().map(|fault| format!("{yellow}{fault}{yellow:#}\n"));
        let refusal = split.chain(refusal).collect::<String>();
        format!("{head}\n{refusal}{}{placement}{work}{}", output::table_text(&mut table), output::remarks(remarks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, epoch: u64, state: NodeState, applied: u64) -> NodeSurvey {
        let status = StatusResponse {
            node_id: name.to_owned(),
            epoch,
            state: state.into(),
            applied_log_index: applied,
            ..StatusResponse::default()
        };
        NodeSurvey { endpoint: format!("{name}:1"), status: Ok(status) }
    }

    fn gone(name: &str) -> NodeSurvey {
        NodeSurvey { endpoint: format!("{name}:1"), status: Err("no response in time".to_owned()) }
    }

    #[test]
    fn rates_and_lag_are_computed_from_two_samples() {
        let nodes = vec![node("a", 2, NodeState::Primary, 100), node("b", 2, NodeState::Follower, 90)];
        let mut first = Sample::after(None, nodes, Instant::now());
        assert!(first.rows.iter().all(|row| row.rate.is_none()));
        assert_eq!(first.json()["nodes"][1]["behind"], 10);
        first.rows.iter_mut().filter_map(|row| row.applied.as_mut()).for_each(|(_, at)| *at -= Duration::from_secs(10));
        let second =
            Sample::after(Some(&first), vec![node("a", 2, NodeState::Primary, 200), gone("b")], Instant::now());
        let rate = second.rows[0].rate.unwrap();
        let between = second.rows[0].applied.unwrap().1 - first.rows[0].applied.unwrap().1;
        assert!((rate * between.as_secs_f64() - 100.0).abs() < 0.001, "{rate} in {between:?}");
        let text = second.text();
        assert!(text.contains("1 of 2 nodes respond") && text.contains("b     unreachable"), "{text}");
        assert_eq!(second.json()["nodes"][1]["error"], "no response in time");
    }

    #[test]
    fn backfills_are_shown() {
        let mut sample = Sample::after(None, vec![], Instant::now());
        sample.notes.backfills.push("2.sql:3".into());
        assert!(sample.text().contains("backfill: 2.sql:3\n"));
        assert_eq!(sample.json()["backfills"][0], "2.sql:3");
    }

    #[test]
    fn refused_writes_are_shown_above_the_table() {
        let mut cut_off = node("a", 2, NodeState::Primary, 1);
        cut_off.status.as_mut().unwrap().refusal = "no majority answers".to_owned();
        let text = Sample::after(None, vec![cut_off, gone("b")], Instant::now()).text();
        assert!(text.lines().nth(1).is_some_and(|line| line.contains("a: no majority answers")), "{text}");
    }

    #[test]
    fn primary_of_the_latest_epoch_is_shown() {
        let both = Sample::after(
            None,
            vec![node("a", 2, NodeState::Primary, 1), node("b", 3, NodeState::Primary, 1)],
            Instant::now(),
        );
        assert_eq!(both.primary(), Some("b"));
        assert_eq!(Sample::after(Some(&both), vec![gone("a")], Instant::now()).primary(), None);
    }
}
