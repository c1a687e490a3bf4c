//! Traps: failures of a module call. A trap is a deterministic result, equal on every replica.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The cause and message of a trapped module call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trap {
    pub kind: TrapKind,
    /// The guest's panic message, or else a description of `kind`. It is equal on every replica.
    pub message: String,
}

impl fmt::Display for Trap {
    /// Writes the kind and the message. The kind is left out if the message begins with it.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, message } = self;
        if message.starts_with(&kind.to_string()) {
            formatter.write_str(message)
        } else {
            write!(formatter, "{kind}: {message}")
        }
    }
}

impl std::error::Error for Trap {}

/// Prefix of the panic message of a refusal, where a module traps deliberately to reject a request. The response for
/// the client follows the prefix.
const REFUSED: &str = "refused: ";

impl Trap {
    /// Returns the response for the client if this trap is a refusal: a deliberate trap that rejects the request and
    /// rolls back its changes.
    #[must_use]
    pub fn answer(&self) -> Option<&str> {
        self.message.strip_prefix(REFUSED).filter(|_| self.kind == TrapKind::Unreachable)
    }

    pub fn of(kind: TrapKind) -> Self {
        Self { kind, message: kind.to_string() }
    }

    pub fn with_message(kind: TrapKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into() }
    }
}

/// Why a module trapped. It depends only on the module, its state, the request and the logged limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum TrapKind {
    /// `unreachable` was reached: a panic, in most languages.
    #[error("the module panicked")]
    Unreachable,
    /// A load or store beyond the end of memory.
    #[error("memory access out of bounds")]
    MemoryOutOfBounds,
    /// An indirect call found no function in the table, or one of another type.
    #[error("indirect call of a wrong function")]
    BadIndirectCall,
    #[error("division by zero")]
    DivideByZero,
    /// A division or a conversion whose result doesn't fit.
    #[error("integer overflow")]
    IntegerOverflow,
    /// A NaN was converted to an integer.
    #[error("conversion of a number that is no integer")]
    BadConversion,
    #[error("out of fuel")]
    OutOfFuel,
    /// The call exhausted its stack budget. [`crate::instrument`] makes this happen at the same call on every node,
    /// regardless of the generated native code.
    #[error("call stack exhausted")]
    StackOverflow,
    /// The call's output list, which holds its reply, pushes and log lines, is malformed.
    #[error("malformed output list")]
    MalformedOutput,
    /// The call's output list, which holds its reply, pushes and log lines, exceeds a size limit.
    #[error("output list too large")]
    OutputTooLarge,
    /// The module hit its memory limit. Reported as [`TrapKind::Unreachable`] below feature level 2, or if the module
    /// set its own panic message.
    #[error("the module's memory is full")]
    OutOfMemory,
}

impl TrapKind {
    /// True if all replicas agree on the fuel used by a call with this trap. When an instruction such as a division
    /// traps, the wasm engine may not have recorded all the fuel used.
    pub const fn has_exact_fuel(self) -> bool {
        matches!(self, Self::Unreachable | Self::OutOfFuel | Self::MalformedOutput | Self::OutputTooLarge)
    }
}
