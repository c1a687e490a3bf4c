//! A queue stored in fixed-size chunks.

use std::{collections::VecDeque, ops::Index};

/// Maximum number of elements in a chunk.
const CHUNK: usize = 1_024;

/// A queue that grows without copying its elements, and frees memory as it shrinks.
///
/// A plain `VecDeque` copies all elements when it grows. For the index of a long log that takes many milliseconds,
/// during which the node couldn't respond to heartbeats.
#[derive(Debug)]
pub(crate) struct ChunkedQueue<T> {
    /// Invariant: all chunks except for the first and the last one have [`CHUNK`] elements, and none is empty.
    chunks: VecDeque<VecDeque<T>>,
    length: usize,
}

impl<T> Default for ChunkedQueue<T> {
    fn default() -> Self {
        Self { chunks: VecDeque::new(), length: 0 }
    }
}

impl<T> ChunkedQueue<T> {
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.length == 0
    }

    pub(crate) fn get(&self, at: usize) -> Option<&T> {
        let first = self.chunks.front()?;
        match at.checked_sub(first.len()) {
            None => first.get(at),
            Some(beyond) => self.chunks.get(1 + beyond / CHUNK)?.get(beyond % CHUNK),
        }
    }

    pub(crate) fn push_back(&mut self, element: T) {
        self.length += 1;
        match self.chunks.back_mut() {
            Some(last) if last.len() < CHUNK => last.push_back(element),
            _ => {
                let mut chunk = VecDeque::with_capacity(CHUNK);
                chunk.push_back(element);
                self.chunks.push_back(chunk);
            }
        }
    }

    /// Removes the first `count` elements, or all if there are fewer, and returns them.
    pub(crate) fn remove_front(&mut self, count: usize) -> impl Iterator<Item = T> + use<T> {
        let mut removed = Vec::new();
        let mut rest = count.min(self.length);
        self.length -= rest;
        while let Some(first) = self.chunks.front_mut().filter(|_| rest > 0) {
            if first.len() > rest {
                removed.push(first.drain(..rest).collect());
                break;
            }
            rest -= first.len();
            removed.extend(self.chunks.pop_front());
        }
        removed.into_iter().flatten()
    }

    /// Removes all elements after the first `kept`, and returns them in any order.
    pub(crate) fn remove_after(&mut self, kept: usize) -> impl Iterator<Item = T> + use<T> {
        let mut removed = Vec::new();
        let mut rest = self.length.saturating_sub(kept);
        self.length -= rest;
        while let Some(last) = self.chunks.back_mut().filter(|_| rest > 0) {
            if last.len() > rest {
                removed.push(last.drain(last.len() - rest..).collect());
                break;
            }
            rest -= last.len();
            removed.extend(self.chunks.pop_back());
        }
        removed.into_iter().flatten()
    }
}

impl<T> Index<usize> for ChunkedQueue<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        self.get(at).expect("the caller knows the queue's length")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Step {
        Push(usize),
        RemoveFront(usize),
        RemoveAfter(usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        let count = 0..3 * CHUNK;
        prop_oneof![
            2 => count.clone().prop_map(Step::Push),
            1 => count.clone().prop_map(Step::RemoveFront),
            1 => count.prop_map(Step::RemoveAfter),
        ]
    }

    proptest! {
        #[test]
        fn queue_has_the_same_elements_as_a_vector(steps in prop::collection::vec(step(), 1..20)) {
            let (mut queue, mut vector, mut next) = (ChunkedQueue::default(), Vec::new(), 0);
            for step in steps {
                match step {
                    Step::Push(count) => {
                        (next..next + count).for_each(|element| queue.push_back(element));
                        vector.extend(next..next + count);
                        next += count;
                    }
                    Step::RemoveFront(count) => {
                        let removed: Vec<_> = vector.drain(..count.min(vector.len())).collect();
                        prop_assert!(queue.remove_front(count).eq(removed));
                    }
                    Step::RemoveAfter(kept) => {
                        let mut removed: Vec<_> = queue.remove_after(kept).collect();
                        removed.sort_unstable();
                        prop_assert_eq!(removed, vector.split_off(kept.min(vector.len())));
                    }
                }
                prop_assert_eq!((queue.len(), queue.is_empty()), (vector.len(), vector.is_empty()));
                prop_assert!((0..=vector.len()).all(|at| queue.get(at) == vector.get(at)));
            }
        }
    }
}
