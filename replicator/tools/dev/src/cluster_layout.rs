//! The number and kind of a cluster's nodes, and its replication mode: flags of `demo`, `bench` and the laboratory.

use std::fmt;

use clap::{Args, ValueEnum as _};
use replicator_cli::Failure;
use replicator_node::config::{Mode, NODES_MAX, PersistOrder};

/// Flags for the replication mode of a cluster on this machine.
#[derive(Debug, Clone, Copy, Args)]
pub struct ModeFlags {
    /// The replication mode
    #[arg(long, value_enum, value_name = "MODE", default_value_t)]
    mode: Mode,
    /// Chain mode: when the primary writes its own log
    #[arg(long, value_enum, value_name = "ORDER", default_value_t)]
    persist_order: PersistOrder,
    /// Chain mode: voters without application data. Default: one fewer than there are replicas
    #[arg(long, value_name = "N")]
    witnesses: Option<usize>,
}

/// The nodes of a cluster, and the settings that they have in common.
#[derive(Debug, Clone, Copy)]
pub struct ClusterLayout {
    pub replicas: usize,
    pub witnesses: usize,
    mode: Mode,
    persist_order: PersistOrder,
    /// Whether nodes and clients use TLS with certificates.
    pub tls: bool,
}

impl ModeFlags {
    /// The layout of a cluster with this number of replicas.
    pub fn layout(&self, replicas: usize) -> Result<ClusterLayout, Failure> {
        let Self { mode, persist_order, witnesses } = *self;
        let witnesses = witnesses.unwrap_or(match mode {
            Mode::Majority => 0,
            Mode::Chain => replicas.saturating_sub(1),
        });
        Err(Failure::Usage(match mode {
            Mode::Majority if witnesses > 0 => "only a chain has witnesses; add --mode chain".into(),
            Mode::Majority if !matches!(replicas, 1 | 3 | 5) => "a majority cluster has 1, 3 or 5 nodes".into(),
            Mode::Chain if replicas == 0 || replicas + witnesses > NODES_MAX => {
                format!("a chain has at least 1 replica, and at most {NODES_MAX} nodes, witnesses counted")
            }
            _ => return Ok(ClusterLayout { replicas, witnesses, mode, persist_order, tls: false }),
        }))
    }
}

impl ClusterLayout {
    /// A majority cluster without TLS.
    pub fn majority(replicas: usize) -> Self {
        Self { replicas, witnesses: 0, mode: Mode::Majority, persist_order: PersistOrder::default(), tls: false }
    }

    /// A chain without witnesses and without TLS.
    pub fn chain(replicas: usize) -> Self {
        Self { mode: Mode::Chain, ..Self::majority(replicas) }
    }

    /// The same layout, with or without TLS.
    pub const fn with_tls(self, tls: bool) -> Self {
        Self { tls, ..self }
    }

    pub fn is_chain(&self) -> bool {
        self.mode == Mode::Chain
    }

    /// The number of replicas and witnesses.
    pub const fn nodes(&self) -> usize {
        self.replicas + self.witnesses
    }

    /// The number of simultaneous node failures that still leaves a quorum.
    pub const fn deaths_survived(&self) -> usize {
        self.nodes().saturating_sub(1) / 2
    }

    /// The settings of the replication mode, which are appended to every node's configuration. A chain goes on with
    /// its last replica: all nodes share one computer, so a second copy would protect nothing.
    pub fn settings(&self) -> String {
        match self.mode {
            Mode::Majority => String::new(),
            Mode::Chain => {
                format!("mode = \"chain\"\n\n[chain]\nleast_length = 1\npersist_order = \"{}\"\n", self.order())
            }
        }
    }

    /// The flags that select this layout.
    pub fn flags(&self) -> String {
        let Self { replicas, witnesses, mode, tls, .. } = self;
        let tls = if *tls { " --tls" } else { "" };
        match mode {
            Mode::Majority => format!("--mode majority --nodes {replicas}{tls}"),
            Mode::Chain => {
                format!("--mode chain --persist-order {} --nodes {replicas} --witnesses {witnesses}{tls}", self.order())
            }
        }
    }

    fn order(&self) -> String {
        self.persist_order.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// Formats the replication mode. For a chain, also says when the primary writes its own log.
impl fmt::Display for ClusterLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.mode {
            Mode::Majority => self.mode.fmt(f),
            Mode::Chain => write!(f, "{} ({})", self.mode, self.order()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(mode: Mode, replicas: usize, witnesses: Option<usize>) -> Result<ClusterLayout, Failure> {
        ModeFlags { mode, persist_order: PersistOrder::Parallel, witnesses }.layout(replicas)
    }

    #[test]
    fn chain_has_enough_witnesses_to_survive_with_one_replica() {
        let chain = layout(Mode::Chain, 3, None).unwrap();
        assert_eq!((chain.witnesses, chain.deaths_survived()), (2, 2));
        assert!(chain.settings().contains("persist_order = \"parallel\""), "{}", chain.settings());
        assert_eq!(layout(Mode::Chain, 1, None).unwrap().witnesses, 0);
        assert_eq!(layout(Mode::Majority, 5, None).unwrap().deaths_survived(), 2);
    }

    #[test]
    fn invalid_shapes_are_refused() {
        for (mode, replicas, witnesses) in [
            (Mode::Majority, 3, Some(1)),
            (Mode::Majority, 2, None),
            (Mode::Majority, 0, None),
            (Mode::Chain, 0, None),
            (Mode::Chain, 6, None),
            (Mode::Chain, 3, Some(7)),
        ] {
            assert!(layout(mode, replicas, witnesses).is_err(), "{mode} {replicas} {witnesses:?}");
        }
    }
}
