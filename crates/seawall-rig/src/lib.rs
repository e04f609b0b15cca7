//! What drills and tests run on. It imports no system, so it sees only what a client would.
//!
//! * [`fault`] starts processes, and injects process, network and disk faults;
//! * [`hosts`] runs processes on several hosts of a private network;
//! * [`client`] is an HTTP client that shares no code with the systems' own.

pub mod client;
pub mod endpoint;
pub mod fault;
pub mod hosts;

pub use client::{CallError, Client};
pub use endpoint::{Endpoint, Trust};
