//! What all nodes together have done, and the checks of it. Any contradiction ends the simulation.
//!
//! Each write appends an entry with its own number to the log, and each read returns how many entries it has seen. So
//! the log itself is the order in which everything must have happened, and each answer can be checked when it arrives:
//! it must include all that was answered before the question was asked.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use bytes::Bytes;
use replicator_types::{DiskId, Epoch, LogIndex, Position};

use crate::{
    events::{fail, trace},
    node::name,
    progress,
    system::now_ns,
};

/// The nodes that must hold an entry before its write is answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Holders {
    /// More than half of these voters.
    Majority(BTreeSet<DiskId>),
    /// Every member of the chain in this epoch.
    Chain(Epoch, BTreeSet<DiskId>),
}

#[derive(Default)]
struct History {
    /// The applied entries, by index. The payload is None for entries of the strategy.
    entries: Vec<(Position, Option<Bytes>)>,
    /// The index of each applied write, by the number of the write.
    places: BTreeMap<u64, u64>,
    /// Writes that a primary has refused for good.
    refused: BTreeSet<u64>,
    /// The index up to which answers have shown the log. Later answers must include it.
    shown: Option<u64>,
    /// The primary of each epoch.
    primaries: BTreeMap<Epoch, DiskId>,
    /// The last epoch that each disk has promised to end.
    promises: BTreeMap<DiskId, Epoch>,
    /// The disks that have stored each entry. A disk with an image stores all entries up to it.
    stored: BTreeMap<Position, BTreeSet<DiskId>>,
    images: BTreeMap<DiskId, LogIndex>,
    /// Writes without an answer, which clients send again because of a planted bug.
    interrupted: Vec<Question>,
    next_write: u64,
    /// The highest number of a write that was answered as executed.
    last_written: u64,
    writes: u64,
    reads: u64,
    /// How many images of other nodes machines have loaded.
    images_entered: u64,
    /// How many entries that weren't committed were removed from logs.
    truncated: u64,
}

thread_local! {
    static HISTORY: RefCell<History> = RefCell::default();
}

fn with<T>(work: impl FnOnce(&mut History) -> T) -> T {
    HISTORY.with_borrow_mut(work)
}

/// A question of a client, and what its answer must include.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Question {
    /// The number of the write. Reads have one too.
    pub(crate) number: u64,
    must_show: Option<u64>,
    /// The host that was asked, and when.
    host: usize,
    asked_ns: u64,
}

impl Question {
    /// Says where and when the question was asked, for the description of a fault.
    fn origin(&self) -> String {
        format!("sent to {} at {:.3} s", name(self.host), self.asked_ns as f64 / 1e9 - 1.0)
    }
}

pub(crate) fn ask(host: usize) -> Question {
    with(|history| {
        history.next_write += 1;
        Question { number: history.next_write, must_show: history.shown, host, asked_ns: now_ns() }
    })
}

/// A write got no answer, and may still be executed.
pub(crate) fn on_interrupted(question: Question) {
    with(|history| history.interrupted.push(question));
}

/// Returns a write without an answer, so that a client can repeat it.
pub(crate) fn take_interrupted() -> Option<Question> {
    with(|history| history.interrupted.pop())
}

/// Returns how many writes and reads were answered.
pub(crate) fn answered() -> (u64, u64) {
    with(|history| (history.writes, history.reads))
}

/// Returns the number of the last question.
pub(crate) fn last_asked() -> u64 {
    with(|history| history.next_write)
}

/// Returns the highest number of a write that was answered as executed.
pub(crate) fn last_written() -> u64 {
    with(|history| history.last_written)
}

/// Returns how many epochs have had a primary.
pub(crate) fn epochs() -> usize {
    with(|history| history.primaries.len())
}

/// Describes what has happened, which shows what the checks have covered.
pub(crate) fn summary() -> String {
    with(|history| {
        let History { writes, reads, images_entered, truncated, primaries, .. } = history;
        let epochs = primaries.len();
        format!(
            "{writes} writes, {reads} reads, {epochs} primaries, {images_entered} images, {truncated} entries cut off"
        )
    })
}

/// Returns the index up to which answers have shown the log.
pub(crate) fn shown() -> Option<u64> {
    with(|history| history.shown)
}

/// A node has applied an entry.
pub(crate) fn on_applied(disk: DiskId, position: Position, payload: Option<&Bytes>) {
    with(|history| {
        let index = position.index.0;
        trace(index ^ (disk.0 << 32));
        if let Some((known, content)) = history.entries.get(usize::try_from(index).unwrap_or(usize::MAX)) {
            if *known != position || content.as_ref() != payload {
                fail(&format!("disk {disk} has applied {position}, where another one has applied {known}"));
            }
            return;
        }
        if index != history.entries.len() as u64 {
            fail(&format!("disk {disk} has applied {position}, and nobody the entry before it"));
        }
        history.entries.push((position, payload.cloned()));
        let number = payload.and_then(|payload| Some(u64::from_le_bytes(payload.get(..8)?.try_into().ok()?)));
        let Some(number) = number else { return };
        if let Some(first) = history.places.insert(number, index) {
            fail(&format!("write {number} was executed twice: at {first} and {index}"));
        }
        if history.refused.contains(&number) {
            fail(&format!("write {number} was refused, and executed at {index}"));
        }
    });
}

/// A machine continues from an image.
pub(crate) fn on_image_entered(disk: DiskId, position: Position) {
    with(|history| {
        let known = history.entries.get(usize::try_from(position.index.0).unwrap_or(usize::MAX));
        if known.is_none_or(|(known, _)| *known != position) {
            fail(&format!("disk {disk} has an image of {position}, and the log has {known:?} there"));
        }
        history.images_entered += 1;
    });
}

/// A disk has stored an entry durably.
pub(crate) fn on_stored(disk: DiskId, position: Position) {
    with(|history| history.stored.entry(position).or_default().insert(disk));
}

/// A disk has stored an image durably.
pub(crate) fn on_image_stored(disk: DiskId, position: Position) {
    with(|history| history.images.insert(disk, position.index));
}

/// A node removes the end of its log. A committed entry may only go if the disk has stored an image that covers it:
/// before openraft installs an image that conflicts with the log, it removes all that it doesn't know to be committed.
pub(crate) fn check_truncation(disk: DiskId, position: Position) {
    with(|history| {
        let applied = history.entries.get(usize::try_from(position.index.0).unwrap_or(usize::MAX));
        let is_in_image = history.images.get(&disk).is_some_and(|image| *image >= position.index);
        if applied.is_some_and(|(applied, _)| *applied == position) && !is_in_image {
            fail(&format!("disk {disk} truncates {position}, which is committed"));
        }
        history.truncated += 1;
    });
}

/// A node says that it is the primary of an epoch.
pub(crate) fn on_primary(disk: DiskId, epoch: Epoch) {
    with(|history| {
        let first = *history.primaries.entry(epoch).or_insert(disk);
        if first != disk {
            fail(&format!("epoch {epoch} has two primaries: the disks {first} and {disk}"));
        }
    });
}

/// A node says up to which epoch its disk has promised to acknowledge nothing more.
pub(crate) fn on_promise(disk: DiskId, sealed: Epoch) {
    with(|history| {
        let before = history.promises.insert(disk, sealed);
        if before > Some(sealed) {
            fail(&format!("disk {disk} has promised to end epoch {before:?}, and now only {sealed} (4)"));
        }
    });
}

/// A primary has refused a write, and said that it will never be executed.
pub(crate) fn on_refused(question: Question) {
    with(|history| {
        history.refused.insert(question.number);
        if let Some(index) = history.places.get(&question.number) {
            fail(&format!(
                "write {} was executed at {index}, and then refused: {}",
                question.number,
                question.origin()
            ));
        }
    });
}

/// A write was answered as executed. `holders` are the nodes that had to store it, if they haven't changed meanwhile.
pub(crate) fn on_written(question: Question, holders: Option<Holders>) {
    with(|history| {
        let Question { number, must_show, .. } = question;
        let Some(&index) = history.places.get(&number) else {
            fail(&format!("write {number} was answered, and no node has executed it: {}", question.origin()));
        };
        if Some(index) <= must_show {
            fail(&format!(
                "write {number} was executed at {index}, before {must_show:?}, which was answered earlier: {}",
                question.origin()
            ));
        }
        if let Some(holders) = holders {
            let position = history.entries[usize::try_from(index).unwrap_or(usize::MAX)].0;
            let stored = history.stored.get(&position);
            let holds = |disk: &&DiskId| {
                stored.is_some_and(|stored| stored.contains(disk))
                    || history.images.get(disk).is_some_and(|image| *image >= position.index)
            };
            let is_safe = match &holders {
                Holders::Majority(voters) => 2 * voters.iter().filter(holds).count() > voters.len(),
                Holders::Chain(_, members) => members.iter().filter(holds).count() == members.len(),
            };
            if !is_safe {
                fail(&format!(
                    "write {number} at {position} was answered with only {stored:?} of {holders:?}: {}",
                    question.origin()
                ));
            }
        }
        history.writes += 1;
        progress::on_written(question.asked_ns);
        history.last_written = history.last_written.max(number);
        history.shown = history.shown.max(Some(index));
        trace(number);
    });
}

/// A read was answered by a node that had applied the log up to `index`.
pub(crate) fn on_read(question: Question, index: u64) {
    with(|history| {
        if Some(index) < question.must_show {
            fail(&format!(
                "a read saw the log up to {index}, and {:?} was answered before it: {}",
                question.must_show,
                question.origin()
            ));
        }
        history.reads += 1;
        progress::on_read(question.asked_ns);
        history.shown = history.shown.max(Some(index));
        trace(index);
    });
}
