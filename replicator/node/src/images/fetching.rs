//! Fetches an image from a peer in chunks, and resumes interrupted transfers.

use std::{
    collections::VecDeque,
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};

use futures::future::join_all;
use replicator_replication::{
    Image, ImagesError,
    transport::{ImagePart, ImageStream, TransportError},
};
use replicator_storage::{ImageManifest, ImagePiece, ImageReceiver, StorageError};
use replicator_types::{ClusterId, Lineage, Position, codec};
use tokio::sync::mpsc;

use super::{ImageTransfer, KEPT, NodeImages, catalog::image, distance::measure_round_trips};
use crate::{addresses::KnownPeer, folder::run_low_priority};

fn unsuitable(why: impl Into<String>) -> ImagesError {
    ImagesError::Unsuitable(why.into())
}

/// A peer that may have an image.
struct ImageSource {
    node: String,
    address: String,
    /// True on the first attempt, which postpones this peer if it is the primary, or offers a different image than the
    /// partially received one.
    others_first: bool,
    /// True if this peer may only resume a useful partially received image, and not replace it.
    only_the_rest: bool,
    /// Whether the peer is much farther away than the nearest one, or doesn't answer.
    is_far: bool,
}

/// Requeues `peer` for a second attempt: behind all near peers if it is near, and otherwise last.
fn postpone(sources: &mut VecDeque<ImageSource>, peer: ImageSource) {
    let place = sources.partition_point(|other| peer.is_far || !other.is_far);
    sources.insert(place, ImageSource { others_first: false, ..peer });
}

/// A peer is near if its round-trip time is at most `2 * the nearest peer's + NEAR_MARGIN`.
const NEAR_MARGIN: Duration = Duration::from_millis(10);
/// How many received pieces may be queued for writing.
const PIECES_AHEAD: usize = 4;

/// Base timeout of the RPC that cross-checks an image's digest with another replica.
const CONFIRM_MAX: Duration = Duration::from_secs(1);
/// How long to keep a partially received image while a peer that may have the rest is failing, before starting over
/// with another image.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a peer may need to take an image before the next peer is asked.
const TAKE_MAX: Duration = Duration::from_secs(60);
/// Minimum interval between two rounds of `TakeImage` RPCs. A peer whose disk is full writes a part of an image each
/// time.
pub(super) const TAKE_INTERVAL_MIN: Duration = Duration::from_secs(3);
/// Delay between attempts to fetch an image.
pub(super) const RETRY: Duration = Duration::from_millis(300);

impl NodeImages {
    /// Returns an image at or after `at_least`: a local image if possible, and otherwise a peer's.
    pub(super) async fn fetch(
        self: &Arc<Self>,
        at_least: Position,
        receiver: &mut Option<ImageReceiver>,
    ) -> Result<Image, ImagesError> {
        let here = self.list_readable_images()?.pop();
        if let Some(manifest) = here.filter(|manifest| manifest.position() >= at_least) {
            return Ok(image(manifest));
        }
        match self.fetch_first(at_least, false, receiver).await {
            Ok((_, manifest)) => Ok(image(manifest)),
            Err(why) => {
                let lacking = Some((at_least, why.to_string()));
                if self.lacking.send_replace(lacking.clone()) != lacking {
                    tracing::warn!(%at_least, %why, "no peer has sent the image that this node needs; trying again");
                }
                Err(why)
            }
        }
    }

    /// Fetches an image at or after `at_least`, and returns the peer's name and the manifest. Tries near peers first,
    /// and the primary last among them, to spare it the load. With `enter`, also loads the image into the state
    /// machine. After an error, `receiver` keeps the partial image, so that the next call resumes it.
    pub(super) async fn fetch_first(
        self: &Arc<Self>,
        at_least: Position,
        enter: bool,
        receiver: &mut Option<ImageReceiver>,
    ) -> Result<(String, ImageManifest), ImagesError> {
        let mut why = "no peer is known".to_owned();
        let mut sources = self.sources_by_distance().await;
        let mut all_answer = true;
        while let Some(mut peer) = sources.pop_front() {
            if receiver.is_none() {
                *receiver = self.receiver(None).await?;
            }
            let received = self.store.received_bytes();
            let received_at = *self.received_at.lock().unwrap_or_else(PoisonError::into_inner);
            peer.only_the_rest = peer.others_first || !all_answer && received_at.elapsed() < RESUME_TIMEOUT;
            match self.fetch_from(&peer, at_least, receiver).await {
                Ok(None) if peer.others_first => postpone(&mut sources, peer),
                Ok(None) => why.push_str("; a part of its image is here, so no other one is fetched yet"),
                Ok(Some(manifest)) if enter => match self.load_into_machine(manifest.position()).await {
                    Ok(()) => return Ok((peer.node, manifest)),
                    Err(error) => why = format!("{}: its image can't be used: {error}", peer.node),
                },
                Ok(Some(manifest)) => return Ok((peer.node, manifest)),
                Err(error) => {
                    why = format!("{} at {}: {error}", peer.node, peer.address);
                    if self.store.received_bytes() > received {
                        break; // Resume this image next time. Another peer would restart the transfer.
                    }
                    if peer.others_first && self.store.receiving().is_some() {
                        all_answer = false;
                        // The failure may be just a broken connection, so give this peer a second attempt.
                        postpone(&mut sources, peer);
                    }
                }
            }
        }
        Err(unsuitable(why))
    }

    /// Asks the peers to take an image at or after `at_least`, in the order of [`Self::fetch_first`], until one has
    /// such an image. Otherwise returns each peer's reason. Without this request, the next image may be days away.
    pub(super) async fn request_image(&self, at_least: Position) -> Result<(), ImagesError> {
        let history =
            self.folder.dir.meta().cluster.ok_or_else(|| unsuitable("this node belongs to no cluster yet"))?;
        let (mut sources, mut reasons) = (self.sources_by_distance().await, Vec::new());
        while let Some(peer) = sources.pop_front() {
            let taken = async {
                self.addresses.channel(&peer.address)?.take_image(history, at_least, peer.others_first, TAKE_MAX).await
            };
            match taken.await {
                Ok(()) => {
                    tracing::info!(peer = peer.node, %at_least, "a peer has provided an image on request");
                    return Ok(());
                }
                Err(TransportError::Refused(_)) if peer.others_first => postpone(&mut sources, peer),
                Err(TransportError::Refused(why)) => reasons.push(format!(
                    "{} refuses to take one: {why}. Check that it runs the same program as this node",
                    peer.node
                )),
                Err(error) => reasons.push(format!("{} at {}: {error}", peer.node, peer.address)),
            }
        }
        Err(unsuitable(if reasons.is_empty() { "no peer is known".to_owned() } else { reasons.join("; ") }))
    }

    /// Cross-checks the image's digest with the replicas other than `from`. Fails if a replica that isn't quarantined
    /// had a different digest at that index (safety rule 20). If no replica reports a digest there, the image is
    /// accepted, and later comparisons decide.
    async fn confirm(
        &self,
        manifest: &ImageManifest,
        from: &ImageSource,
        cluster: (ClusterId, Lineage),
    ) -> Result<(), ImagesError> {
        let ImageManifest { info, .. } = manifest;
        let index = info.position.index;
        let asked = self.sources().into_iter().filter(|peer| peer.node != from.node).map(|peer| async move {
            let channel = self.addresses.channel(&peer.address).ok()?;
            let answer = channel.digests(cluster, &[index], &[], CONFIRM_MAX).await.ok()?;
            let at = answer.digests.into_iter().find(|at| at.index == index && !answer.quarantined)?;
            Some((peer.node, u128::from(at.digest.0) == info.digest))
        });
        let answers: Vec<(String, bool)> = join_all(asked).await.into_iter().flatten().collect();
        if let Some((node, _)) = answers.iter().find(|(_, same)| !same) {
            return Err(unsuitable(format!(
                "its image of {} isn't what {node} had there; it is not taken",
                info.position
            )));
        }
        let mut by: Vec<&str> = answers.iter().map(|(node, _)| node.as_str()).collect();
        by.dedup(); // A peer answers at each of its addresses.
        tracing::info!(position = %info.position, from = from.node, confirmed_by = by.join(", "), "chose an image");
        Ok(())
    }

    /// Returns the peers' addresses: first the near ones, and then the others by increasing round-trip time.
    async fn sources_by_distance(&self) -> VecDeque<ImageSource> {
        let mut sources = Vec::from(self.sources());
        let round_trips =
            measure_round_trips(&self.addresses, sources.iter().map(|peer| peer.address.clone()).collect()).await;
        let near_max = round_trips.values().min().map(|nearest| 2 * *nearest + NEAR_MARGIN);
        let round_trip = |peer: &ImageSource| round_trips.get(&peer.address).copied().unwrap_or(Duration::MAX);
        sources.iter_mut().for_each(|peer| peer.is_far = near_max.is_some_and(|near_max| round_trip(peer) > near_max));
        sources.sort_by_key(|peer| peer.is_far.then(|| round_trip(peer)));
        sources.into()
    }

    fn sources(&self) -> VecDeque<ImageSource> {
        let sources = |(node, known): (String, KnownPeer)| {
            let source = |address| ImageSource {
                node: node.clone(),
                address,
                others_first: true,
                only_the_rest: true,
                is_far: false,
            };
            known.addresses.into_iter().map(source).collect::<Vec<_>>()
        };
        self.addresses.others().into_iter().flat_map(sources).collect()
    }

    /// Fetches an image from `peer`. Returns `None` if other peers should be tried first: with `others_first`, if
    /// `peer` rejects the request, as the primary does; with `only_the_rest`, if `peer` offers a different image than a
    /// useful partially received image.
    async fn fetch_from(
        self: &Arc<Self>,
        peer: &ImageSource,
        at_least: Position,
        receiver: &mut Option<ImageReceiver>,
    ) -> Result<Option<ImageManifest>, ImagesError> {
        let began = Instant::now();
        let channel = self.addresses.channel(&peer.address)?;
        let known = receiver.as_ref().map(|receiver| codec::encode(receiver.manifest()).into());
        let offset = receiver.as_ref().map_or(0, ImageReceiver::resume_at);
        let cluster =
            self.folder.dir.meta().cluster.ok_or_else(|| unsuitable("this node belongs to no cluster yet"))?;
        let mut parts = match channel.fetch_image(cluster, at_least, known, offset, peer.others_first).await {
            Err(TransportError::Refused(_)) if peer.others_first => return Ok(None),
            asked => asked?,
        };
        match parts.next().await? {
            Some(ImagePart::Manifest(bytes)) => {
                let manifest: ImageManifest = codec::decode(&bytes).map_err(TransportError::from)?;
                if manifest.position() < at_least {
                    let position = manifest.position();
                    return Err(unsuitable(format!("its image is of {position}, and {at_least} is needed")));
                }
                let begun = receiver.as_ref().filter(|begun| begun.resume_at() > 0);
                let begun = begun.filter(|begun| begun.manifest().position() >= at_least);
                if peer.only_the_rest && begun.is_some_and(|receiver| *receiver.manifest() != manifest) {
                    return Ok(None);
                }
                self.confirm(&manifest, peer, cluster).await?;
                if receiver.as_ref().is_none_or(|receiver| *receiver.manifest() != manifest) {
                    *receiver = None; // Only one image is received at a time.
                    *receiver = self.receiver(Some(manifest)).await?;
                }
            }
            Some(ImagePart::Piece(_)) => return Err(unsuitable("a piece came before its manifest")),
            None => {}
        }
        let begun = receiver.take().ok_or_else(|| unsuitable("it sent nothing"))?;
        let (position, resumed_at) = (begun.manifest().position(), begun.resume_at());
        tracing::info!(peer = peer.node, %at_least, %position, resumed_at, "fetching an image");
        let (taken, broke_off) = self.take_pieces(begun, parts, began, &peer.node).await?;
        if taken.resume_at() < taken.manifest().data_bytes {
            *receiver = Some(taken);
            return Err(broke_off.unwrap_or_else(|| unsuitable("it sent only a part")));
        }
        let images = self.clone();
        let finish = move || {
            let manifest = taken.finish()?;
            // A rebuild fetches an image although the log is intact, so `history` still applies. Reservations needn't
            // be checked: `purge_log` respects them, and a transfer keeps its image's file open.
            images.retain(images.count_for_history()?.max(KEPT), &[])?;
            Ok::<_, StorageError>(manifest)
        };
        let finished = self.runtime.spawn_blocking(finish).await?;
        let manifest = finished.map_err(|error| self.folder.stop_on_failed_fsync(error))?;
        self.catch_up.send_modify(|catch_up| {
            if let Some(catch_up) = catch_up {
                catch_up.took = began.elapsed();
            }
        });
        tracing::info!(
            peer = peer.node,
            position = %manifest.position(),
            bytes = manifest.data_bytes,
            took_ms = began.elapsed().as_millis(),
            "fetched an image"
        );
        Ok(Some(manifest))
    }

    /// Receives an image's chunks, and writes them on another thread while further chunks arrive. Returns `receiver`,
    /// which may be incomplete, and the error that interrupted the transfer, if any.
    async fn take_pieces(
        &self,
        mut receiver: ImageReceiver,
        mut parts: ImageStream,
        began: Instant,
        from: &str,
    ) -> Result<(ImageReceiver, Option<ImagesError>), ImagesError> {
        let (pieces, mut coming) = mpsc::channel::<ImagePiece>(PIECES_AHEAD);
        let (progress, from) = (self.catch_up.clone(), from.to_owned());
        let (position, resumed_at) = (receiver.manifest().position(), receiver.resume_at());
        let report = move |receiver: &ImageReceiver| {
            let (bytes, took) = ((receiver.resume_at(), receiver.manifest().data_bytes), began.elapsed());
            progress.send_replace(Some(ImageTransfer { from: from.clone(), position, bytes, took, is_loaded: false }));
        };
        report(&receiver); // Report now: a resumed transfer may already be complete.
        let taking = run_low_priority(&*self.environment.threads, "image-receive", move || {
            while let Some(piece) = coming.blocking_recv() {
                receiver.take(&piece)?;
                report(&receiver);
            }
            Ok::<_, StorageError>(receiver)
        });
        let taking = taking.map_err(|error| unsuitable(format!("can't start a thread: {error}")))?;
        let mut wanted = self.wanted.subscribe();
        let broke_off = loop {
            let part = tokio::select! {
                part = parts.next() => part,
                Ok(wanted) = wanted.wait_for(|wanted| *wanted > position) => {
                    let why = format!("the log begins after {} by now, so this image is of no use", *wanted);
                    break Some(unsuitable(why));
                }
            };
            match part {
                Ok(None) => break None,
                Ok(Some(ImagePart::Manifest(_))) => break Some(unsuitable("a second manifest came")),
                Ok(Some(ImagePart::Piece(piece))) => {
                    if pieces.send(piece).await.is_err() {
                        break None; // The writing thread has failed, and its result contains the error.
                    }
                }
                Err(error) => break Some(error.into()),
            }
        };
        drop(pieces);
        let taken = taking
            .await
            .map_err(|_| unsuitable("receiving it panicked"))?
            .map_err(|error| self.folder.stop_on_failed_fsync(error))?;
        if taken.resume_at() > resumed_at {
            *self.received_at.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
        }
        Ok((taken, broke_off))
    }

    /// Opens a receiver for the image that `manifest` describes or, if it is `None`, for the partial image on disk, if
    /// any.
    async fn receiver(self: &Arc<Self>, manifest: Option<ImageManifest>) -> Result<Option<ImageReceiver>, ImagesError> {
        let images = self.clone();
        let opened = self.runtime.spawn_blocking(move || {
            let manifest = manifest.or_else(|| images.store.receiving());
            manifest.map(|manifest| images.store.receive(manifest)).transpose()
        });
        Ok(opened.await?.map_err(|error| self.folder.stop_on_failed_fsync(error))?)
    }
}
