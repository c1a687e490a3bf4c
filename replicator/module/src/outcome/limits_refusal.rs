//! Rejection reasons for log entries that change limits.

use serde::{Deserialize, Serialize};

use crate::{
    activation::ActivationRefusal,
    limits::{Limit, LimitOutOfRange},
};

/// Why a `SetLimits` entry was rejected. Deterministic: all replicas get the same reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LimitsRefusal {
    /// The cluster's feature level is too low.
    #[error("limits can be changed from feature level 2 on, and the cluster has level {level}")]
    Level {
        /// The cluster's feature level.
        level: u8,
    },
    #[error(transparent)]
    OutOfRange(#[from] LimitOutOfRange),
    /// A limit would be lowered below its current use.
    #[error("{} can't be lowered to {value}: {used} are in use", limit.name())]
    InUse {
        limit: Limit,
        /// The requested value.
        value: u64,
        used: u64,
    },
    /// Changing `request_bytes` needs a swap to a new instance with a resized input buffer, and that swap was rejected.
    #[error("the module can't go on with another value of request_bytes: {0}")]
    Module(ActivationRefusal),
    /// The entry is a duplicate of an entry that was already applied.
    #[error("this is a copy of a change that was decided before; nothing was done")]
    Repeated,
}
