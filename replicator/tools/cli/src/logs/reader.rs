//! Reads the module's lines from all replicas, and merges them so that each line appears once.
//!
//! Every replica has the lines of a log entry, under the same time, index and ordinal. Only one node has the lines of a
//! query. Each node is polled with its own cursor, so a node that is slow or down delays no other node's lines.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::anyhow;
use futures::{FutureExt as _, StreamExt as _, future::LocalBoxFuture, stream::FuturesUnordered};
use replicator_client::Client;
use replicator_proto::replicator::v1::{ListModuleLinesRequest, ListModuleLinesResponse, ModuleLine};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};

use crate::{
    failure::join_messages,
    status::{self, NodeSurvey},
};

/// How long [`LineReader::read`] waits for slow nodes. A later read returns their lines.
const READ_MAX: Duration = Duration::from_millis(250);
/// Time after which a node counts as unresponsive.
const RESPONSE_MAX: Duration = Duration::from_secs(10);
/// Interval at which the list of nodes is refreshed.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// Number of entries' lines that are remembered for deduplication: several times what a node keeps.
const SEEN_MAX: usize = 100_000;

/// The result of one read.
#[derive(Debug, Default)]
pub struct NewLines {
    /// The lines that no earlier read has returned, in the order of the log.
    pub lines: Vec<NodeLine>,
    /// Says which nodes' lines are missing, and why.
    pub notes: Vec<String>,
}

#[derive(Debug)]
pub struct NodeLine {
    /// The only node that has the line. `None` for a line of a log entry.
    pub node_id: Option<String>,
    pub line: ModuleLine,
}

/// Follows the module's lines on all replicas of a cluster.
pub struct LineReader {
    client: Client,
    /// The client address of each replica, by its name. A node that no other node knows is named by its address.
    endpoints: BTreeMap<String, String>,
    cursors: BTreeMap<String, Cursor>,
    in_flight: FuturesUnordered<LocalBoxFuture<'static, Event>>,
    /// When the next survey is due. `None` while a survey is in flight.
    survey_at: Option<Instant>,
    seen: SeenLines,
}

/// How far one node has been read.
#[derive(Default)]
struct Cursor {
    next: ListModuleLinesRequest,
    is_in_flight: bool,
    /// Why the last request has failed, if it has.
    failure: Option<anyhow::Error>,
}

enum Event {
    Listed(String, anyhow::Result<ListModuleLinesResponse>),
    Surveyed(Vec<NodeSurvey>),
}

impl LineReader {
    /// Finds the replicas, and reads all lines that they have.
    ///
    /// # Errors
    /// If no node returns its lines.
    pub async fn start(client: Client) -> anyhow::Result<(Self, NewLines)> {
        let nodes = status::try_survey(&client).await?;
        let (endpoints, cursors, in_flight, seen) = Default::default();
        let mut reader = Self { client, endpoints, cursors, in_flight, survey_at: None, seen };
        reader.set_nodes(&nodes);
        let new = reader.read_within(2 * RESPONSE_MAX).await;
        if reader.cursors.values().any(|cursor| cursor.failure.is_none()) {
            return Ok((reader, new));
        }
        let failure = reader.cursors.into_values().find_map(|cursor| cursor.failure);
        Err(failure.unwrap_or_else(|| anyhow!("no replica is known")).context(new.notes.join("\n")))
    }

    /// Returns the lines that were recorded since the last read.
    pub async fn read(&mut self) -> NewLines {
        self.read_within(READ_MAX).await
    }

    async fn read_within(&mut self, wait_max: Duration) -> NewLines {
        let (mut new, end) = (NewLines::default(), Instant::now() + wait_max);
        self.send_requests();
        while let Ok(Some(event)) = timeout_at(end, self.in_flight.next()).await {
            match event {
                Event::Listed(name, listed) => self.receive(&name, listed, &mut new),
                Event::Surveyed(nodes) => self.set_nodes(&nodes),
            }
        }
        // A query follows the entry whose state it has read. The sort is stable, which keeps a query's lines in order.
        new.lines.sort_by_key(|NodeLine { line, .. }| (line.log_index, line.ordinal == 0, line.time_us, line.ordinal));
        new
    }

    fn send_requests(&mut self) {
        for (name, endpoint) in &self.endpoints {
            let cursor = self.cursors.entry(name.clone()).or_default();
            if !std::mem::replace(&mut cursor.is_in_flight, true) {
                let (name, listed) = (name.clone(), list(self.client.clone(), endpoint.clone(), cursor.next));
                self.in_flight.push(listed.map(|listed| Event::Listed(name, listed)).boxed_local());
            }
        }
        if self.survey_at.take_if(|due| *due <= Instant::now()).is_some() {
            // The given endpoints may all be down, so also ask the nodes that were discovered, if they respond.
            let responsive = self.endpoints.iter().filter(|(name, _)| self.cursors[*name].failure.is_none());
            let mut endpoints = self.client.endpoints();
            endpoints.extend(responsive.map(|(_, endpoint)| endpoint.clone()));
            let client = self.client.clone();
            self.in_flight
                .push(async move { Event::Surveyed(status::survey(&client, &endpoints).await) }.boxed_local());
        }
    }

    /// Replaces the list of replicas by the surveyed `nodes`, unless none of them has responded.
    fn set_nodes(&mut self, nodes: &[NodeSurvey]) {
        self.survey_at = Some(Instant::now() + SURVEY_INTERVAL);
        if status::answers(nodes).next().is_none() && !self.endpoints.is_empty() {
            return;
        }
        let members = || status::answers(nodes).flat_map(|(_, status)| &status.members);
        self.endpoints.clear();
        // A survey lists the responsive nodes first, so their addresses take precedence.
        for NodeSurvey { endpoint, status } in nodes {
            let member = members().find(|member| member.client_address == *endpoint);
            let (name, is_witness) = match (status, member) {
                (Ok(status), _) => (&status.node_id, status.witness),
                (Err(_), Some(member)) => (&member.node_id, member.witness),
                (Err(_), None) => (endpoint, false),
            };
            if !is_witness {
                self.endpoints.entry(name.clone()).or_insert_with(|| endpoint.clone());
            }
        }
    }

    /// Adds a node's response to `new`. A failure is noted once for each outage.
    fn receive(&mut self, name: &str, listed: anyhow::Result<ListModuleLinesResponse>, new: &mut NewLines) {
        let cursor = self.cursors.get_mut(name).expect("each request has a cursor");
        cursor.is_in_flight = false;
        let ListModuleLinesResponse { lines, start_id, count, has_dropped } = match listed {
            Ok(listed) => listed,
            Err(error) => {
                if cursor.failure.is_none() {
                    new.notes.push(format!("{name}: the lines of its queries are missing: {}", join_messages(&error)));
                }
                cursor.failure = Some(error);
                return;
            }
        };
        if cursor.failure.take().is_some() {
            new.notes.push(format!("{name}: it responds again"));
        }
        if has_dropped {
            new.notes.push(format!("{name}: it has dropped older lines to make room for newer ones"));
        }
        cursor.next = ListModuleLinesRequest { start_id, count };
        for line in lines.into_iter().filter(|line| line.ordinal == 0 || self.seen.insert(line)) {
            new.lines.push(NodeLine { node_id: (line.ordinal == 0).then(|| name.to_owned()), line });
        }
    }
}

async fn list(
    client: Client,
    endpoint: String,
    request: ListModuleLinesRequest,
) -> anyhow::Result<ListModuleLinesResponse> {
    let listing = async {
        match client.admin(&endpoint).await?.list_module_lines(request).await {
            Err(status) if status.code() == Code::Unimplemented => {
                Err(anyhow!("its program is older than 0.9, and writes them only to its log messages"))
            }
            listed => Ok(listed?.into_inner()),
        }
    };
    timeout(RESPONSE_MAX, listing).await.map_err(|_| Status::deadline_exceeded("no response in time"))?
}

/// The `(time, log index, ordinal)` of the latest lines of log entries. The time tells apart the entries that a
/// recovered cluster logs under the same index.
#[derive(Default)]
struct SeenLines(BTreeSet<(i64, u64, u32)>);

impl SeenLines {
    /// Returns true if `line` is new. A line that is older than all [`SEEN_MAX`] remembered lines counts as seen.
    fn insert(&mut self, line: &ModuleLine) -> bool {
        let key = (line.time_us, line.log_index, line.ordinal);
        self.0.insert(key) && (self.0.len() <= SEEN_MAX || self.0.pop_first() != Some(key))
    }
}
