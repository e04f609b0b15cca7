//! Black-box failure drills: load generators, consistency checkers and scenarios.
//!
//! This crate imports none of the systems under test and shares no code with them, not even an HTTP client.
//! It starts the built binary as child processes, sends them HTTP requests and signals, and so reports only
//! what a real client would observe.
//!
//! Start at [`scenario`], which combines the other modules:
//!
//! * [`load`] generates open-loop load: requests follow a schedule however slow the responses are;
//! * [`check`] records every write and verifies it afterwards;
//! * [`seawall_rig`] injects faults, and runs processes on several hosts of a private network;
//! * [`scenario`] runs one failure and compares the measurements with their targets.
//!
//! Every scenario has negative controls: the same run with one mechanism disabled or one bug injected. A
//! drill that still passes then proves nothing, and `drill matrix` reports that.

mod balancer;
pub mod chat;
pub mod check;
pub mod graph;
pub mod load;
pub mod registry;
pub mod scenario;
mod table;

/// Runtime worker threads: one for the schedule, one for responses. More would take cores from the system
/// under test, which usually runs on the same machine.
const WORKERS: usize = 2;

/// Runs a drill to completion on a dedicated runtime.
///
/// # Errors
/// If the runtime's threads or event queue cannot be created.
///
/// # Panics
/// If called from inside an async runtime.
pub fn block_on<F: Future>(future: F) -> std::io::Result<F::Output> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build()?;
    Ok(runtime.block_on(future))
}
