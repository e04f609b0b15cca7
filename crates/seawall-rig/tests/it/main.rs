//! Tests the rig against real sockets and processes, without Seawall itself.
#![expect(clippy::unwrap_used, reason = "a test that cannot set itself up should panic")]

mod disk;
mod link_faults;
mod machine;
mod machine_faults;
mod process;
mod proxy;
mod rig;
