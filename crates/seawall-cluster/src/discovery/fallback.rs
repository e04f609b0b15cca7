//! Follows a service in the registries of other datacenters while no local registry responds.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use super::watch_loop::Reading;
use super::{Registries, send_if_changed, wire};

/// A shorter outage, such as an election or a restart, moves no traffic to another datacenter.
pub(super) const OUTAGE_MIN: Duration = Duration::from_secs(5);

/// Publishes the readings of `path` at `local`, and during its outages those at `remote`.
pub(super) async fn follow(
    local: &Registries,
    remote: Option<&Registries>,
    path: &str,
    out: &watch::Sender<Reading>,
) -> Infallible {
    let (is_lost, mut loss) = watch::channel(false);
    // Whether `out` has a list from `remote`, which the local errors must not replace.
    let is_covered = AtomicBool::new(false);
    let follow_local = local.follow(path, wire::parse, |reading| {
        send_if_changed(&is_lost, reading.is_err());
        if reading.is_ok() || !is_covered.load(Ordering::Relaxed) {
            is_covered.store(false, Ordering::Relaxed);
            out.send_replace(Some(reading));
        }
    });
    let follow_remote = async {
        let Some(remote) = remote else { return std::future::pending().await };
        loop {
            drop(loss.wait_for(|is_lost| *is_lost).await);
            let cover = async {
                tokio::time::sleep(OUTAGE_MIN).await;
                let parse = |response: &_| match wire::parse_from(response, true)? {
                    // That says nothing about the instances here, so the cached ones are the better guess.
                    instances if instances.is_empty() => {
                        Ok(Err("no other datacenter has an instance".to_owned()))
                    }
                    instances => Ok(Ok(instances)),
                };
                let publish = |reading: Result<Result<_, _>, _>| {
                    let reading = reading.and_then(|reading| reading);
                    is_covered.store(reading.is_ok(), Ordering::Relaxed);
                    out.send_replace(Some(reading));
                };
                remote.follow(path, parse, publish).await
            };
            tokio::select! {
                biased;
                _ = loss.wait_for(|is_lost| !is_lost) => {}
                never = cover => match never {},
            }
        }
    };
    tokio::select! {
        never = follow_local => never,
        never = follow_remote => never,
    }
}
