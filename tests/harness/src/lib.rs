//! What the end-to-end tests, the simulation and the laboratory share: a workload that verifies every response
//! ([`load`]), a disk that can be filled ([`SmallDisk`]), and the liveness condition ([`progress`]).

mod disk;
pub mod load;
pub mod progress;

pub use self::disk::{SmallDisk, copy_folder};
