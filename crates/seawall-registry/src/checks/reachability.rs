//! Tests whether addresses accept TCP connections.

use std::time::Duration;

use futures_util::future::join_all;

use super::connect::connect;
use super::outcome::Outcome;
use crate::machine::Status;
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
    /// No server could try, for example for lack of file descriptors.
    Unknown,
}

impl Registry {
    /// Whether each `host:port` accepts a connection within a second.
    pub async fn is_reachable(&self, targets: &[String]) -> Vec<Reachability> {
        let outcomes = connect_all(targets).await;
        let reachability = |index: usize| match outcomes.get(index).and_then(|outcome| outcome.status) {
            Some(Status::Passing) => Reachability::Reachable,
            Some(_) => Reachability::Unreachable,
            None => Reachability::Unknown,
        };
        (0..targets.len()).map(reachability).collect()
    }
}

async fn connect_all(targets: &[String]) -> Vec<Outcome> {
    join_all(targets.iter().take(TARGETS_MAX).map(|target| connect_once(target))).await
}

async fn connect_once(target: &str) -> Outcome {
    match tokio::time::timeout(TIMEOUT, connect(target, TIMEOUT)).await {
        Ok(Ok(_)) => Outcome::new(Status::Passing, String::new()),
        Ok(Err(failure)) => failure,
        Err(_) => Outcome::critical(String::new()),
    }
}
