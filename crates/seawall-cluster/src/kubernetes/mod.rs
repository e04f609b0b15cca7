//! The little of Kubernetes' API that Seawall uses.
//!
//! [`Api`] sends requests as a service account. [`Api::pods`] reads the pods behind a [`Service`] from its
//! EndpointSlices, and [`watch`] follows them.

mod api;
mod service;
mod slices;
#[cfg(test)]
mod tests;
mod watcher;

pub use api::{Access, Api, ApiError};
pub use service::{PREFIX, Service, is_name};
pub use slices::{Pod, PodState};
pub use watcher::watch;
