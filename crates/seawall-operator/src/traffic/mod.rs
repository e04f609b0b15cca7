//! A service's traffic by backend, read from all balancers at the moment of the call.
//!
//! The scraped series would not do: they are seconds old, and a backend's series end when it leaves the pool, which is
//! when its requests in flight matter. A balancer that cannot be read is unknown, and never counts as idle.

mod activity;
mod canary;
mod fisher;
mod reading;
#[cfg(test)]
mod tests;

use futures_util::future::join_all;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

pub(crate) use self::activity::Activity;
pub use self::canary::{Look, Regression, Share, Verdict, WATCH_MAX, WATCH_MIN, compare};
use self::reading::Report;
pub use self::reading::{Backend, Counts, Reading};
use crate::collect::{Health, Instance};
use crate::{Context, Peers};

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("is down")]
    Down,
    /// Such as a timeout, a token without the scope `balancer:metrics`, or the 404 of release 0.2.0.
    #[error("does not report its traffic: {0}")]
    Request(String),
    #[error("sent an invalid report: {0}")]
    Invalid(serde_json::Error),
}

/// Takes at most [`crate::peers::TIMEOUT`].
pub async fn read(context: &Context, service: &str) -> Reading {
    let cluster = context.cluster.borrow().clone();
    let balancers = Vec::from_iter(cluster.instances_of("balancer"));
    let path = format!("/traffic?service={}", utf8_percent_encode(service, NON_ALPHANUMERIC));

    let mut reading = Reading { at: context.host.clock.now(), ..Reading::default() };
    if let Some(error) = &cluster.error {
        reading.unknown.push(format!("the list of balancers may be incomplete: {error}"));
    }

    let requests = Vec::from_iter(balancers.iter().map(|balancer| fetch(&context.peers, balancer, &path)));
    let results = join_all(requests).await;
    for (balancer, result) in balancers.iter().zip(results) {
        match result {
            Ok(report) => {
                reading.balancers.insert(balancer.address.clone(), report);
            }
            Err(error) => reading.unknown.push(format!("the balancer at {} {error}", balancer.address)),
        }
    }
    reading
}

async fn fetch(peers: &Peers, balancer: &Instance, path: &str) -> Result<Report, ReadError> {
    if balancer.health == Health::Down {
        return Err(ReadError::Down);
    }
    let json = peers.get_json(balancer, path).await.map_err(ReadError::Request)?;
    serde_json::from_value(json).map_err(ReadError::Invalid)
}
