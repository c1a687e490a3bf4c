//! Restores the module's instance from an image (snapshot), without running any guest code.

use std::sync::Arc;

use replicator_module::limits::{Limits, PAGE_BYTES};

use super::Application;
use crate::{
    guest::{GlobalBits, Guest},
    halt::Halt,
    program::CompiledModule,
};

/// The instance state that an image (snapshot) stores, apart from the memory's content.
#[derive(Debug, Clone, Copy)]
pub struct SavedInstance<'a> {
    pub limits: &'a Limits,
    pub memory_bytes: u64,
    pub globals: &'a [GlobalBits],
    /// Address of the input buffer.
    pub input: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error("the module can't have {0}")]
    Impossible(String),
    #[error(transparent)]
    Halt(#[from] Halt),
}

impl Application {
    /// Restores the module from an image (snapshot). `fill` must write the saved content to the zeroed memory.
    pub fn restore<E: From<RestoreError> + From<Halt>>(
        prepared: Arc<CompiledModule>,
        saved: SavedInstance<'_>,
        fill: impl FnOnce(&mut [u8]) -> Result<(), E>,
    ) -> Result<Self, E> {
        let mut live = saved.instantiate(prepared)?;
        live.file().clear(0..live.memory().len()).map_err(Halt::from)?; // clear the module's data segments
        live.grow_to(usize::try_from(saved.memory_bytes).expect("at most the limit, which was a usize"))?;
        fill(live.memory_mut())?;
        Ok(Self::from_guest(live)?)
    }
}

impl SavedInstance<'_> {
    /// Checks that the saved memory size, globals and input address are valid for the module.
    pub fn check(self, prepared: Arc<CompiledModule>) -> Result<(), RestoreError> {
        self.instantiate(prepared).map(drop)
    }

    /// Validates the saved values, and creates an instance with the saved globals and input address. Its memory is
    /// still the module's initial memory.
    fn instantiate(self, prepared: Arc<CompiledModule>) -> Result<Guest, RestoreError> {
        let Self { limits, memory_bytes: bytes, globals, input } = self;
        prepared.info.fits(limits).map_err(Halt::from)?;
        let mut live = Guest::for_state(prepared, limits)?;
        let least = live.memory().len();
        let most = live.memory_bytes_max().unwrap_or(u64::MAX).min(limits.memory_bytes() as u64);
        if bytes % PAGE_BYTES as u64 != 0 || bytes > most || bytes < least as u64 {
            return Err(RestoreError::Impossible(format!("a memory of {bytes} bytes; it can have {least} to {most}")));
        }
        if globals.len() != live.globals().len() {
            return Err(RestoreError::Impossible(format!("{} mutable globals", globals.len())));
        }
        live.set_globals(globals.iter().copied())?;
        if !live.globals().eq(globals.iter().copied()) {
            return Err(RestoreError::Impossible("such values in its globals".to_owned()));
        }
        if input == 0 || input.saturating_add(live.input_buffer_bytes() as u64) > bytes {
            return Err(RestoreError::Impossible("its input there".to_owned()));
        }
        live.input = usize::try_from(input).expect("it is within the memory");
        Ok(live)
    }
}
