//! Decides whether the chat has capacity for new data.
//!
//! By default the module's memory is the only limit. A module can't read that limit, so it tries to allocate a
//! *margin*, and rejects new data if that fails. All replicas have the same memory and the same limit, so they agree.
//! The margin lets people read, log in and delete in a full chat. Files need a larger margin, so they stop before texts.

use statemachine::Output;

use crate::{
    Chat,
    files::{FILE_BYTES_MAX, PART_BYTES_MAX},
    refusal::Refusal,
};

/// The margin for texts is this fraction of the stored data, and at least `TEXT_MARGIN_BYTES_MIN`.
const TEXT_MARGIN_DIVISOR: usize = 16;
const TEXT_MARGIN_BYTES_MIN: usize = 2 << 20;
/// The margin for files is this fraction of the stored data, and at least `FILE_MARGIN_BYTES_MIN`.
const FILE_MARGIN_DIVISOR: usize = 5;
const FILE_MARGIN_BYTES_MIN: usize = 10 << 20;
/// The free memory below which the [journal](crate::journal) is emptied.
pub(crate) const JOURNAL_MARGIN_BYTES: usize = 1 << 20;
/// A journal with fewer entries takes too little memory to be emptied for new data.
const RECLAIMED_ENTRIES_MIN: usize = 1_024;
/// Size of [`Chat::query_reserve`]. Fits a response of the default `max_answer_bytes` while its buffer grows.
pub(crate) const QUERY_RESERVE_BYTES: usize = 1 << 20;
/// Bytes by which texts may grow after the margin was allocated, before it is tried again.
const CREDIT_BYTES: u64 = 256 << 10;
/// Estimated size of a new account, group or membership.
pub(crate) const ITEM_BYTES: u64 = 512;
/// Sizes of the blocks in which a margin is allocated. Smaller gaps between allocations don't count as free.
const BLOCK_BYTES_MAX: usize = 4 << 20;
const BLOCK_BYTES_MIN: usize = 4 << 10;

/// Whether `bytes` of memory are free, in gaps that fit an allocation of `gap_bytes`.
pub(crate) fn can_allocate(bytes: usize, gap_bytes: usize) -> bool {
    let gap_bytes = gap_bytes.clamp(BLOCK_BYTES_MIN, bytes.min(BLOCK_BYTES_MAX));
    let (mut blocks, mut allocated, mut block_bytes) = (Vec::new(), 0, bytes.min(BLOCK_BYTES_MAX));
    while allocated < bytes && block_bytes >= gap_bytes && blocks.try_reserve(1).is_ok() {
        let mut block: Vec<u8> = Vec::new();
        if block.try_reserve_exact(block_bytes).is_ok() {
            blocks.push(block);
            allocated += block_bytes;
        } else {
            block_bytes /= 2;
        }
    }
    std::hint::black_box(&blocks); // The compiler could leave out unused allocations.
    allocated >= bytes
}

impl Chat {
    /// Fails if the messages can't grow by `stored_bytes`, as `max_stored_bytes` counts them.
    pub(crate) fn check_message_capacity(&self, stored_bytes: u64) -> Result<(), Refusal> {
        if stored_bytes == 0 {
            return Ok(());
        }
        if self.messages.stored_bytes + stored_bytes > self.config.stored_bytes_max {
            return Err(Refusal::STORED_BYTES_REACHED);
        }
        self.check_memory(stored_bytes)
    }

    /// Fails if the memory is too full for about `bytes` of new data other than files.
    pub(crate) fn check_memory(&self, bytes: u64) -> Result<(), Refusal> {
        if self.credit_bytes.get() < bytes {
            let margin = (self.data_bytes() / TEXT_MARGIN_DIVISOR).max(TEXT_MARGIN_BYTES_MIN);
            // A restore holds a file's snapshot record beside the copy that it stores, so leave space for the largest file.
            let margin = margin + FILE_BYTES_MAX.min(self.files.bytes() as usize);
            if !can_allocate(margin, self.messages.segment_bytes_max()) {
                self.credit_bytes.set(0);
                return Err(Refusal::FULL);
            }
            self.credit_bytes.set(CREDIT_BYTES);
        }
        self.credit_bytes.update(|credit| credit.saturating_sub(bytes));
        Ok(())
    }

    /// Fails if the files can't grow to `total_bytes`, as `max_file_bytes` counts them.
    pub(crate) fn check_file_capacity(&self, total_bytes: u64) -> Result<(), Refusal> {
        if total_bytes > self.config.file_bytes_max {
            return Err(Refusal::FILE_BYTES_REACHED);
        }
        let margin = (self.data_bytes() / FILE_MARGIN_DIVISOR).max(FILE_MARGIN_BYTES_MIN);
        if can_allocate(margin, PART_BYTES_MAX) { Ok(()) } else { Err(Refusal::FULL_FOR_FILES) }
    }

    /// Makes freed memory usable if `refusal` says that the chat is full. Returns whether the request may fit now.
    pub(crate) fn reclaim_memory(&mut self, refusal: &Refusal) -> bool {
        if ![Refusal::FULL, Refusal::FULL_FOR_FILES].contains(refusal) {
            return false;
        }
        // The journal records each deletion, so it may hold much of the freed memory. But a chat can stay too full for
        // files for long, and its feeds shouldn't have gaps meanwhile.
        let clears_journal = *refusal == Refusal::FULL && self.journal.len() >= RECLAIMED_ENTRIES_MIN;
        if clears_journal {
            self.journal.clear();
        }
        self.begin_compaction();
        self.compact() || clears_journal
    }

    pub(crate) fn data_bytes(&self) -> usize {
        self.messages.encoded_bytes() + self.files.bytes() as usize
    }

    /// Returns the name, the use and the value of each setting that limits a total.
    pub(crate) fn totals(&self) -> [(&'static str, u64, u64); 3] {
        [
            ("max_accounts", self.accounts.len() as u64, self.config.accounts_max),
            ("max_stored_bytes", self.messages.stored_bytes, self.config.stored_bytes_max),
            ("max_file_bytes", self.files.bytes(), self.config.file_bytes_max),
        ]
    }

    /// Logs each total that has passed 80 % of its limit since [`Self::totals`] returned `before`. The nodes watch only
    /// the memory.
    pub(crate) fn log_nearly_full(&self, before: [(&str, u64, u64); 3], output: &mut Output) {
        let is_nearly_full = |used: u64, max: u64| used > max - max / 5;
        for ((key, used, max), (_, used_before, max_before)) in self.totals().into_iter().zip(before) {
            if is_nearly_full(used, max) && !is_nearly_full(used_before, max_before) {
                output
                    .log(&format!("the chat is nearly full: {used} of {max} are used; raise `chat settings {key}=…`"));
            }
        }
    }
}
