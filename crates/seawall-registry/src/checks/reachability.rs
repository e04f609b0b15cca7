//! Tests whether addresses accept TCP connections.

use std::time::Duration;

use futures_util::future::join_all;

use super::connect::connect;
use super::outcome::Outcome;
use super::placement::Placement;
use super::prober::within;
use super::relay::Task;
use crate::machine::Status;
use crate::machine::probe::{host_of, is_loopback_host};
use crate::service::Registry;

const TIMEOUT: Duration = Duration::from_secs(1);
/// Addresses tested per call. Further ones are [`Reachability::Unknown`].
const TARGETS_MAX: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reachability {
    /// At least one server could connect.
    Reachable,
    /// No server that tried could connect.
    Unreachable,
    /// No server could try, for example for lack of file descriptors, or the address is on some machine's loopback.
    Unknown,
}

impl Registry {
    /// Whether each `host:port` accepts a connection within a second, from this server or else from one other.
    pub async fn is_reachable(&self, targets: &[String]) -> Vec<Reachability> {
        let (placement, tested) = (Placement::of(self), &targets[..targets.len().min(TARGETS_MAX)]);
        let mut found: Vec<_> =
            connect_all(self, tested).await.into_iter().map(|outcome| outcome.status).collect();
        let peer = placement.voters("", "").into_iter().find(|id| *id != self.me.id);
        if let Some(peer) = peer.filter(|_| found.iter().any(|status| *status != Some(Status::Passing))) {
            let second = self.ask(peer, Task::Connect(tested.to_vec()), TIMEOUT).await.unwrap_or_default();
            for (own, second) in found.iter_mut().zip(second) {
                *own = own.iter().copied().chain(second.status).min();
            }
        }
        let reachability = |(index, target): (usize, &String)| match found.get(index).copied().flatten() {
            _ if is_loopback_host(host_of(target)) && !placement.is_one_machine() => Reachability::Unknown,
            Some(Status::Passing) => Reachability::Reachable,
            Some(_) => Reachability::Unreachable,
            None => Reachability::Unknown,
        };
        targets.iter().enumerate().map(reachability).collect()
    }
}

/// The outcomes have no output.
pub(super) async fn connect_all(registry: &Registry, targets: &[String]) -> Vec<Outcome> {
    join_all(targets.iter().take(TARGETS_MAX).map(|target| connect_once(registry, target))).await
}

async fn connect_once(registry: &Registry, target: &str) -> Outcome {
    let attempt = async {
        let status =
            connect(target, TIMEOUT).await.map_or_else(|failure| failure.status, |_| Some(Status::Passing));
        Outcome { status, output: String::new() }
    };
    within(TIMEOUT, Box::pin(attempt), String::new(), &|| registry.now()).await
}
