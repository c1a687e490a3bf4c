//! The reasons why an entry doesn't change the limits.

use serde::{Deserialize, Serialize};

use crate::{
    activation::ActivationRefusal,
    limits::{Limit, LimitOutOfRange},
};

/// Why an entry that should change limits had no effect. The reason depends only on the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LimitsRefusal {
    /// The cluster's feature level is too low.
    #[error(
        "limits can be changed from feature level 2 on, and the cluster has level {level}: a member runs an older program"
    )]
    Level {
        /// The cluster's feature level.
        level: u8,
    },
    #[error(transparent)]
    OutOfRange(#[from] LimitOutOfRange),
    /// More than the new value is already in use.
    #[error("{} can't be lowered to {value}: {used} are in use", limit.name())]
    InUse {
        limit: Limit,
        /// The refused value.
        value: u64,
        /// How much is in use.
        used: u64,
    },
    /// Another value of `request_bytes` needs a new instance with another input buffer, and the module failed to take
    /// over its own state there.
    #[error("the module can't go on with another value of request_bytes: {0}")]
    Module(ActivationRefusal),
    /// The entry is a repeated copy of an earlier one.
    #[error("this is a copy of a change that was decided before; nothing was done")]
    Repeated,
}
