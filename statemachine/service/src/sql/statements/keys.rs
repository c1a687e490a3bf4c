//! Turns the keys that SQLite reads and writes into [parts of the state](statemachine::parts), for live queries.
//! `sqlite/keys.c` explains trees and keys.
//!
//! | access to a tree | a query depends on | a request changes |
//! |---|---|---|
//! | by key | the key, and *all keys* | the key, and *any key* |
//! | the whole tree | *any key* | *any key*, and *all keys* |
//!
//! Native tests link a SQLite without hooks. There, each request that writes changes all tables.

use std::{cell::RefCell, ffi::c_char};

use statemachine::parts::{also_depends_on_id, changed_id};

use super::dependencies;

/// Maximum number of keys that a call names. Beyond it, the trees with the most keys count as accessed whole. So a
/// query stays below the host's limit of 1,000 parts, and a bulk write adds about 12 kB to its output.
const KEYS_MAX: usize = 500;
/// The key by which SQLite reports an access to a whole tree.
const WHOLE_TREE: u64 = 0;
/// The root page of `sqlite_schema`.
const SCHEMA_TREE: u32 = 1;

type Observer = Option<extern "C" fn(hook: *const c_char, tree: u32, key: u64)>;

unsafe extern "C" {
    static mut module_read_observer: Observer;
    static mut module_write_observer: Observer;
}

/// What the current query has read, or the current request has written.
struct Accesses {
    trees: Vec<Tree>,
    /// Pairs of tree and key. Until [`Self::compact`], they may repeat, or belong to a tree that was accessed whole.
    keys: Vec<(u32, u64)>,
}

struct Tree {
    id: u32,
    is_whole: bool,
}

thread_local! {
    static ACCESSES: RefCell<Accesses> = const { RefCell::new(Accesses { trees: Vec::new(), keys: Vec::new() }) };
}

/// Starts recording the reads of a query, or the writes of a call for a log entry.
pub(crate) fn begin(is_query: bool) {
    let observer = if is_query { &raw mut module_read_observer } else { &raw mut module_write_observer };
    // SAFETY: a module has one thread.
    unsafe { *observer = Some(observe) };
}

/// Stops recording, and names the recorded accesses in the call's output.
pub(crate) fn end() {
    // SAFETY: a module has one thread.
    let is_query = unsafe {
        module_write_observer = None;
        (&raw mut module_read_observer).replace(None).is_some()
    };
    ACCESSES.with_borrow_mut(|accesses| {
        if accesses.keys.len() > KEYS_MAX || accesses.trees.iter().any(|tree| tree.is_whole) {
            accesses.compact();
        }
        if is_query {
            accesses.name_reads();
        } else {
            accesses.name_writes();
        }
        accesses.trees.clear();
        accesses.keys.clear();
    });
}

extern "C" fn observe(_: *const c_char, tree: u32, key: u64) {
    ACCESSES.with_borrow_mut(|accesses| accesses.add(tree, key));
}

impl Accesses {
    fn add(&mut self, id: u32, key: u64) {
        let tree = self.tree(id);
        tree.is_whole |= key == WHOLE_TREE;
        if !tree.is_whole && self.keys.last() != Some(&(id, key)) {
            self.keys.push((id, key));
            if self.keys.len() == 2 * KEYS_MAX {
                self.compact();
            }
        }
    }

    /// Returns the entry of a tree, which it adds if necessary.
    #[inline]
    fn tree(&mut self, id: u32) -> &mut Tree {
        let at = self.trees.iter().position(|tree| tree.id == id).unwrap_or_else(|| {
            self.trees.push(Tree { id, is_whole: false });
            self.trees.len() - 1
        });
        &mut self.trees[at]
    }

    /// Removes redundant keys, and then replaces the keys of entire trees until at most `KEYS_MAX` are left.
    #[inline(never)]
    fn compact(&mut self) {
        for whole in self.trees.iter().filter(|tree| tree.is_whole) {
            self.keys.retain(|(tree, _)| *tree != whole.id);
        }
        self.keys.sort_unstable();
        self.keys.dedup();
        while self.keys.len() > KEYS_MAX {
            let by_tree = self.keys.chunk_by(|one, next| one.0 == next.0);
            let (largest, _) = by_tree.max_by_key(|keys| keys.len()).expect("there are keys")[0];
            self.tree(largest).is_whole = true;
            self.keys.retain(|(tree, _)| *tree != largest);
        }
    }

    fn name_reads(&self) {
        for tree in &self.trees {
            also_depends_on_id(if tree.is_whole { tree.any_key() } else { tree.all_keys() });
        }
        self.keys.iter().for_each(|(_, key)| also_depends_on_id(*key));
    }

    fn name_writes(&self) {
        for tree in &self.trees {
            changed_id(tree.any_key());
            if tree.is_whole {
                changed_id(tree.all_keys());
            }
            // A change of the schema can move root pages, or reuse them for other trees.
            if tree.id == SCHEMA_TREE {
                dependencies::announce_anything();
            }
        }
        self.keys.iter().for_each(|(_, key)| changed_id(*key));
    }
}

/// Keys and named parts are hashes, so they are unlikely to collide with these small numbers.
impl Tree {
    fn any_key(&self) -> u64 {
        2 * u64::from(self.id)
    }

    fn all_keys(&self) -> u64 {
        self.any_key() + 1
    }
}
