//! A sorted set of message ids, which is compact in memory and which a snapshot copies without inserting each id.

/// Maximum number of ids in a chunk. Bounds the bytes that an insertion or a removal moves.
const CHUNK_LEN_MAX: usize = 512;

/// A sorted set of message ids, stored in chunks. Unlike a `BTreeSet`, it counts the ids in a range without visiting
/// them.
///
/// *Invariant:* no chunk is empty, the concatenated chunks strictly ascend, and `len` is their total length.
#[derive(Debug, Default)]
pub(crate) struct IdSet {
    chunks: Vec<Vec<u64>>,
    len: usize,
}

impl IdSet {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn first(&self) -> Option<u64> {
        self.chunks.first()?.first().copied()
    }

    pub(crate) fn last(&self) -> Option<u64> {
        self.chunks.last()?.last().copied()
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.find(id).is_ok()
    }

    /// Counts the ids that are greater than `id`.
    pub(crate) fn count_after(&self, id: u64) -> usize {
        let (chunk, offset) = self.position(|known| known <= id);
        self.chunks[chunk..].iter().map(Vec::len).sum::<usize>() - offset
    }

    /// Iterates over the ids that are greater than `id`.
    pub(crate) fn after(&self, id: u64) -> impl DoubleEndedIterator<Item = u64> {
        self.range(id, u64::MAX)
    }

    /// Iterates over the ids that are greater than `after`, and at most `up_to`.
    pub(crate) fn range(&self, after: u64, up_to: u64) -> impl DoubleEndedIterator<Item = u64> {
        let start = self.position(|known| known <= after);
        let end = self.position(|known| known <= up_to).max(start);
        let slice = move |index: usize| {
            let chunk = self.chunks.get(index).map_or(&[][..], Vec::as_slice);
            &chunk[if index == start.0 { start.1 } else { 0 }..if index == end.0 { end.1 } else { chunk.len() }]
        };
        (start.0..end.0 + 1).flat_map(slice).copied()
    }

    /// Inserts `id`, unless the set contains it.
    pub(crate) fn insert(&mut self, id: u64) {
        let Err((index, offset)) = self.find(id) else { return };
        self.len += 1;
        let Some(chunk) = self.chunks.get_mut(index) else {
            return match self.chunks.last_mut().filter(|last| last.len() < CHUNK_LEN_MAX) {
                Some(last) => last.push(id),
                None => self.chunks.push(vec![id]),
            };
        };
        chunk.insert(offset, id);
        if chunk.len() > CHUNK_LEN_MAX {
            let upper = chunk.split_off(CHUNK_LEN_MAX / 2);
            chunk.shrink_to(CHUNK_LEN_MAX);
            self.chunks.insert(index + 1, upper);
        }
    }

    /// Appends ids, as a restore does. Returns false, and changes nothing, unless they ascend and follow all others.
    pub(crate) fn append(&mut self, ids: &[u64]) -> bool {
        if !ids.is_sorted_by(|a, b| a < b) || ids.first().copied() <= self.last() {
            return false;
        }
        self.chunks.extend(ids.chunks(CHUNK_LEN_MAX).map(<[u64]>::to_vec));
        self.len += ids.len();
        true
    }

    /// Removes `id`, and returns whether the set contained it.
    pub(crate) fn remove(&mut self, id: u64) -> bool {
        let Ok((index, offset)) = self.find(id) else { return false };
        self.chunks[index].remove(offset);
        self.len -= 1;
        self.trim(index);
        true
    }

    /// Removes `ids`, which must ascend. Visits each affected chunk once.
    pub(crate) fn remove_all(&mut self, ids: impl Iterator<Item = u64>) {
        let mut ids = ids.peekable();
        while let Some(&next) = ids.peek() {
            let (index, _) = self.position(|known| known < next);
            let Some(chunk) = self.chunks.get_mut(index) else { return };
            let before = chunk.len();
            chunk.retain(|known| {
                while ids.next_if(|id| id < known).is_some() {}
                ids.next_if_eq(known).is_none()
            });
            self.len -= before - chunk.len();
            self.trim(index);
        }
    }

    /// Removes the ids that are at most `id`.
    pub(crate) fn remove_up_to(&mut self, id: u64) {
        let (index, offset) = self.position(|known| known <= id);
        self.len -= self.chunks.drain(..index).map(|chunk| chunk.len()).sum::<usize>() + offset;
        if offset > 0 {
            self.chunks[0].drain(..offset);
            self.trim(0);
        }
    }

    /// Returns the chunk and the offset of the first id for which `precedes` is false, or `(chunks.len(), 0)`.
    fn position(&self, precedes: impl Fn(u64) -> bool) -> (usize, usize) {
        if self.last().is_none_or(&precedes) {
            return (self.chunks.len(), 0);
        }
        let index = self.chunks.partition_point(|chunk| precedes(chunk[chunk.len() - 1]));
        (index, self.chunks[index].partition_point(|known| precedes(*known)))
    }

    /// Returns the position of `id`, or the position at which it would be inserted.
    fn find(&self, id: u64) -> Result<(usize, usize), (usize, usize)> {
        let (index, offset) = self.position(|known| known < id);
        if self.chunks.get(index).is_some_and(|chunk| chunk[offset] == id) {
            Ok((index, offset))
        } else {
            Err((index, offset))
        }
    }

    /// Frees the unused memory of a chunk that has lost ids.
    fn trim(&mut self, index: usize) {
        let chunk = &mut self.chunks[index];
        if chunk.is_empty() {
            self.chunks.remove(index);
        } else if chunk.len() <= chunk.capacity() / 4 {
            chunk.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 40, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn set_agrees_with_a_btree_set(
            steps in prop::collection::vec((0..8u8, 1..4_000u64, 0..1_500u64, 1..4usize), 1..16),
        ) {
            let (mut set, mut model) = (IdSet::default(), BTreeSet::new());
            for (kind, first, span, stride) in steps {
                let ids: Vec<u64> = (first..=first + span).step_by(stride).collect();
                match kind {
                    0..=2 => {
                        ids.iter().for_each(|id| set.insert(*id));
                        model.extend(&ids);
                    }
                    3 | 4 => {
                        let follows = model.last() < Some(&first);
                        prop_assert_eq!(set.append(&ids), follows);
                        model.extend(ids.iter().filter(|_| follows));
                    }
                    5 => prop_assert!(ids.iter().all(|id| set.remove(*id) == model.remove(id))),
                    6 => {
                        set.remove_all(ids.iter().copied());
                        model.retain(|id| ids.binary_search(id).is_err());
                    }
                    _ => {
                        set.remove_up_to(first);
                        model.retain(|id| *id > first);
                    }
                }
                prop_assert!(set.after(0).eq(model.iter().copied()));
                prop_assert!(set.range(span, first).rev().eq(model.iter().copied().filter(|id| (span + 1..=first).contains(id)).rev()));
                prop_assert_eq!((set.len(), set.first(), set.last()), (model.len(), model.first().copied(), model.last().copied()));
                prop_assert_eq!((set.count_after(first), set.contains(span)), (model.range(first + 1..).count(), model.contains(&span)));
            }
        }
    }
}
