//! A self-referential holder for the state machine and the in-progress snapshot that borrows from it.

use std::{marker::PhantomData, ptr::NonNull};

use crate::{StateMachine, stream::SnapshotStream};

/// Owns the machine. Empty until the machine is created.
///
/// Invariant: `snapshot` borrows `*machine`, so it is dropped before the machine is borrowed mutably, replaced or
/// dropped.
pub(crate) struct Slot<M> {
    snapshot: Option<SnapshotStream<'static>>,
    /// The machine, from `Box::into_raw`. Unlike a box, a pointer may be moved while something borrows from it.
    machine: Option<NonNull<M>>,
    owns: PhantomData<M>,
}

impl<M: StateMachine> Slot<M> {
    pub(crate) const fn empty() -> Self {
        Self { snapshot: None, machine: None, owns: PhantomData }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.machine.is_none()
    }

    /// Stores the newly created state machine. Panics if the slot is occupied.
    pub(crate) fn fill(&mut self, machine: M) {
        assert!(self.is_empty(), "rsm_init is called once");
        self.machine = NonNull::new(Box::into_raw(Box::new(machine)));
    }

    fn pointer(&self) -> NonNull<M> {
        self.machine.expect("rsm_init comes first")
    }

    pub(crate) fn get(&self) -> &M {
        // SAFETY: the pointer comes from `Box::into_raw`, and is freed only in `drop`. A mutable borrow of the machine
        // never outlives the mutable borrow of `self`.
        unsafe { self.pointer().as_ref() }
    }

    /// Borrows the state machine mutably. Aborts the snapshot in progress, if any.
    pub(crate) fn get_mut(&mut self) -> &mut M {
        if self.snapshot.is_some() {
            self.snapshot = None;
        }
        // SAFETY: the pointer is valid until `drop`. `snapshot`, the only long-lived borrow, has ended, and no other
        // borrow can begin while `self` is borrowed.
        unsafe { self.pointer().as_mut() }
    }

    /// Returns the snapshot in progress, or starts a new one.
    pub(crate) fn snapshot(&mut self) -> &mut SnapshotStream<'static> {
        let pointer = self.pointer();
        self.snapshot.get_or_insert_with(|| {
            // SAFETY: the pointer is valid until `drop`. The machine is neither moved nor changed while the stream
            // exists, so the borrow can be treated as static.
            let machine: &'static M = unsafe { pointer.as_ref() };
            SnapshotStream::new(machine.snapshot())
        })
    }

    pub(crate) fn end_snapshot(&mut self) {
        self.snapshot = None;
    }
}

impl<M> Drop for Slot<M> {
    fn drop(&mut self) {
        self.snapshot = None;
        if let Some(machine) = self.machine {
            // SAFETY: the pointer comes from `Box::into_raw`, nothing borrows from it any more, and it isn't used
            // again.
            drop(unsafe { Box::from_raw(machine.as_ptr()) });
        }
    }
}
