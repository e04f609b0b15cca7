//! Ways to break things from outside: connections through a proxy, processes through signals, databases through their
//! files, disks by taking their room.
//!
//! The first three work for any user on any Linux: no root, no kernel modules. (Many kernels have no netem, so delay and
//! loss cannot be left to them.) Disks want root.

pub mod damage;
pub mod disk;
pub mod process;
pub mod proxy;
mod pump;
mod toxic;

pub use toxic::{Stream, Toxic};
