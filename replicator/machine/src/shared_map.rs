//! A copy-on-write map, whose snapshots other threads can read while the state machine changes the original.

use std::{collections::BTreeMap, sync::Arc};

use replicator_types::{FetchId, LoginHash};

/// Number of shards. A key's first byte selects its shard.
const PARTS: usize = 256;

/// A key whose first byte is uniformly distributed, and is the most significant for `Ord`.
pub(crate) trait RandomKey: Copy + Ord {
    fn first_byte(&self) -> u8;
}

impl RandomKey for LoginHash {
    fn first_byte(&self) -> u8 {
        self.0[0]
    }
}

impl RandomKey for FetchId {
    fn first_byte(&self) -> u8 {
        self.0[0]
    }
}

/// A sharded map, ordered by key. A clone is an O(1) snapshot. The first write to a shard that a snapshot shares copies
/// that shard.
#[derive(Debug, Clone)]
pub(crate) struct SharedMap<K, V>(Arc<Vec<Arc<BTreeMap<K, V>>>>);

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        let part = Arc::new(BTreeMap::new());
        Self(Arc::new(vec![part; PARTS]))
    }
}

impl<K: RandomKey, V: Clone> SharedMap<K, V> {
    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.0[usize::from(key.first_byte())].get(key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().flat_map(|part| part.iter())
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.part_mut(&key).insert(key, value)
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        // Avoid copying a shared shard for an absent key.
        self.get(key)?;
        self.part_mut(key).remove(key)
    }

    fn part_mut(&mut self, key: &K) -> &mut BTreeMap<K, V> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.0)[usize::from(key.first_byte())])
    }
}
