//! The ways in which a call of the module can fail. They are results, and equal on every replica.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A call in which the module trapped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trap {
    /// The cause of the trap.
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

/// Prefix of the panic message with which a module refuses a request on purpose. The module's answer follows it.
const REFUSED: &str = "refused: ";

impl Trap {
    /// Returns the module's answer, if it trapped on purpose to undo all changes of a refused request.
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
    /// An integer was divided by zero.
    #[error("division by zero")]
    DivideByZero,
    /// A division or a conversion whose result doesn't fit.
    #[error("integer overflow")]
    IntegerOverflow,
    /// A floating-point value that is no number (NaN) was converted to an integer.
    #[error("conversion of a number that is no integer")]
    BadConversion,
    /// The call has used up its fuel.
    #[error("out of fuel")]
    OutOfFuel,
    /// The call stack is exhausted. The same call fails on every node, regardless of the generated code
    /// (`docs/internals/decisions.md`).
    #[error("call stack exhausted")]
    StackOverflow,
    /// The list in which the module returns its reply, pushes and log lines is malformed.
    #[error("malformed output list")]
    MalformedOutput,
    /// The list in which the module returns its reply, pushes and log lines is longer than the limit.
    #[error("output list too large")]
    OutputTooLarge,
    /// The module needs more memory than its limit allows. Before feature level 2, and if the module has its own
    /// message, this is [`TrapKind::Unreachable`] instead.
    #[error("the module's memory is full")]
    OutOfMemory,
}

impl TrapKind {
    /// Whether all replicas agree on how much fuel the call has used. After a trap of wasm itself, such as a division by
    /// zero, the engine may have counted only a part of it.
    pub const fn has_exact_fuel(self) -> bool {
        matches!(self, Self::Unreachable | Self::OutOfFuel | Self::MalformedOutput | Self::OutputTooLarge)
    }
}
