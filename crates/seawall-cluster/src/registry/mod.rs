//! A typed client for the registry's keys, transactions and session locks.
//!
//! A [`Request`] does no I/O, because callers reach a registry in different ways: a server fails over between
//! [`Registries`](crate::discovery::Registries), and a command calls the address that the user named. Start at
//! [`KeyPath`]. A connection that implements [`RegistryApi`] also gets typed responses and the [`SessionLock`].

mod api;
mod key_value;
mod lock;
mod request;
mod transaction;

pub use api::{RegistryApi, index_of};
pub use key_value::KeyValue;
pub use lock::{SessionLock, SessionOptions};
pub use request::{KeyPath, Request};
pub use transaction::Operation;

/// Patroni's keys are `NAMESPACE/SCOPE/…`.
#[doc(hidden)]
pub const PATRONI_NAMESPACE: &str = "patroni";
