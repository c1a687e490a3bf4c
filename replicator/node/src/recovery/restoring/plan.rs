//! Plans the writes that restore a saved snapshot, and executes them step by step.

use bytes::Bytes;
use replicator_environment::Environment;
use replicator_replication::{Member, Placement, majority::offline};
use replicator_storage::{
    ImageInfo, ImageManifest, ImageStore, ImageStoreOptions, NodeDir, NodeKind, SavedSnapshot, StorageError,
};
use replicator_types::{ClusterId, DiskId, Epoch, Incarnation, Lineage};
use serde::{Deserialize, Serialize};

use super::{
    super::plan::{self as recovery, LineageStart, Plan},
    Restore, commands,
};
use crate::{config::NodeConfig, folder::IMAGES};

/// Chunk size for copying the image.
const PIECE_BYTES: usize = 1 << 20;

/// The steps of a restore, in order. Before the first step, the data directory already exists, with the plan in `meta`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Copies the snapshot's modules into the node's module store.
    Modules,
    /// Copies the snapshot's image into the node's image store.
    Image,
    /// Executes a step of the recovery plan, which writes the logs and finally lets a node start.
    Recovery(recovery::Step),
}

impl Step {
    pub(super) const ALL: [Self; 6] = [
        Self::Modules,
        Self::Image,
        Self::Recovery(recovery::Step::Log),
        Self::Recovery(recovery::Step::ClearGroup),
        Self::Recovery(recovery::Step::Group),
        Self::Recovery(recovery::Step::Finish),
    ];
}

/// The operator's settings for the restored node and its cluster. An interrupted restore resumes only with identical
/// settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RestoreChoices {
    name: String,
    client_address: String,
    peer_address: String,
    /// For each peer: its name, its peer address, and whether it is a witness.
    peers: Vec<(String, String, bool)>,
    mode: NodeKind,
    least_chain: u32,
}

impl RestoreChoices {
    pub(super) fn of(config: &NodeConfig, witnesses: &[String]) -> Self {
        let peers = config.peers.iter().map(|peer| {
            let is_witness = witnesses.iter().any(|name| *name == peer.name.as_str());
            (peer.name.to_string(), peer.peer_address.to_string(), is_witness)
        });
        Self {
            name: config.name.to_string(),
            client_address: config.client_address.advertised().to_owned(),
            peer_address: config.peer_address.advertised().to_owned(),
            peers: peers.collect(),
            mode: config.node_kind(),
            least_chain: config.chain.least_length,
        }
    }
}

/// Everything that the restore will write, except for the contents of the saved snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestorePlan {
    /// Checksum of the snapshot's header, which ensures that an interrupted restore resumes with the same file.
    pub(super) seal: [u8; 32],
    pub(super) asked: RestoreChoices,
    /// The new cluster's id, which `plan` also holds.
    cluster: ClusterId,
    /// The manifest of the image in the new cluster.
    pub(super) manifest: ImageManifest,
    pub(super) plan: Plan,
}

impl RestorePlan {
    pub(super) fn make(restore: &Restore, asked: RestoreChoices, old_disk: DiskId, environment: &Environment) -> Self {
        let Restore { saved, lineages, limits, requests, .. } = restore;
        let old = &saved.head().manifest;
        let base = old.position();
        let cluster = ClusterId(environment.random());
        let disk = || DiskId(u64::from_le_bytes(environment.random()));
        let own = Member {
            node: asked.name.clone(),
            disk: old_disk,
            client_address: asked.client_address.clone(),
            peer_address: asked.peer_address.clone(),
            voter: true,
            witness: false,
            placement: Placement::Ordinary,
        };
        // The peers have no data directories yet. Their disk ids are placeholders until each joins with its real id.
        let place = |(node, peer_address, witness): &(String, String, bool)| Member {
            node: node.clone(),
            disk: disk(),
            client_address: String::new(),
            peer_address: peer_address.clone(),
            voter: false,
            witness: *witness,
            placement: Placement::Ordinary,
        };
        let places: Vec<Member> = asked.peers.iter().map(place).collect();
        let chain = asked.mode.is_of_chain();
        let known: Vec<Lineage> = lineages.iter().copied().chain([old.info.lineage]).collect();
        let beginning = LineageStart {
            founds: Some((cluster, asked.mode)),
            incarnation: Incarnation(1),
            own: own.clone(),
            places: &places,
            known: &known,
            replaces: *lineages.last().expect("a machine's history has a lineage"),
            base,
            term: Epoch(0),
            chain: chain.then_some((Epoch(0), asked.least_chain)),
            commands: commands(limits),
            requests,
        };
        let plan = Plan::begin(beginning, environment);
        let own = Member { disk: plan.disk, ..own };
        let extra = if chain { Vec::new() } else { offline::image_members(&own, &places, base) };
        let info = ImageInfo { cluster, lineage: plan.lineage, extra, ..old.info.clone() };
        let manifest = ImageManifest { info, ..old.clone() };
        Self { seal: saved.seal(), asked, cluster, manifest, plan }
    }

    /// Executes `step` durably. Repeating a step is harmless.
    pub(super) fn carry_out(
        &self,
        step: Step,
        dir: &NodeDir,
        saved: &SavedSnapshot,
        modules: &[Bytes],
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<(), StorageError> {
        match step {
            Step::Modules => {
                let store = dir.modules()?;
                modules.iter().try_for_each(|module| store.put(module).map(drop))
            }
            Step::Image => {
                let store = dir.snapshots(IMAGES, ImageStoreOptions::default())?;
                self.copy_image(&store, saved, progress)
            }
            Step::Recovery(step) => self.plan.carry_out(step, dir),
        }
    }

    /// Copies the image, resuming where an interrupted attempt stopped.
    fn copy_image(
        &self,
        store: &ImageStore,
        saved: &SavedSnapshot,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<(), StorageError> {
        let total = self.manifest.data_bytes;
        let there = store.latest().ok().flatten().is_some_and(|found| found == self.manifest);
        if there && store.verify(self.manifest.position()).is_ok() {
            progress(total, total);
            return Ok(());
        }
        let data = saved.data_file()?;
        let mut receiver = store.receive(self.manifest.clone())?;
        while receiver.resume_at() < total {
            receiver.take(&data.read_at(receiver.resume_at(), PIECE_BYTES)?)?;
            progress(receiver.resume_at(), total);
        }
        receiver.finish().map(drop)
    }
}
