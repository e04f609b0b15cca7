//! Fault injection from outside a process: network faults through a proxy, crashes and pauses through
//! signals, corrupt database files, and full or failing disks.
//!
//! The first three need neither root nor kernel modules, and work on any Linux. (Many kernels lack netem, so
//! it cannot provide delay and loss.) Disk faults need root.

pub mod corruption;
pub mod disk;
pub mod process;
pub mod proxy;
mod pump;
mod toxic;

pub use toxic::{Stream, Toxic};
