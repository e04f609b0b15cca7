//! Finds the members that this process cannot reach although they renew their leases. A member is probed only after a
//! call to it has failed, and until it responds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::Request;
use http::header::HOST;
use seawall_policy::Mono;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{Member, Ownership};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long probes must have failed: longer than it takes to see a member's last renewal.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);
const PROBE_BYTES_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Links {
    /// The time of the first failure, by member number.
    suspects: Mutex<BTreeMap<u32, Mono>>,
    suspected: Notify,
}

impl Links {
    pub(super) fn suspect(&self, member: &Member, now: Mono) {
        self.lock().entry(member.number).or_insert(now);
        self.suspected.notify_one();
    }

    /// The members that renewed their leases well after calls to them began to fail. A dead one is not among them.
    pub(super) fn unreachable(&self, last_renewal: impl Fn(u32) -> Option<Mono>) -> BTreeSet<u32> {
        let is_alive = |number: u32, since: Mono| {
            last_renewal(number).is_some_and(|at| at.since(since) >= UNREACHABLE_AFTER)
        };
        self.lock()
            .iter()
            .filter(|(number, since)| is_alive(**number, **since))
            .map(|(number, _)| *number)
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Mono>> {
        self.suspects.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Never returns.
pub(super) async fn keep_probing(ownership: &Ownership) {
    let links = &ownership.0.links;
    loop {
        if links.lock().is_empty() {
            links.suspected.notified().await;
        }
        sleep(PROBE_INTERVAL).await;
        let suspects: Vec<u32> = links.lock().keys().copied().collect();
        let probe = async |number: u32| {
            if !is_silent(ownership, number).await {
                links.lock().remove(&number);
            }
        };
        join_all(suspects.into_iter().map(probe)).await;
    }
}

async fn is_silent(ownership: &Ownership, number: u32) -> bool {
    let addr = ownership.view().members.iter().find(|member| member.number == number).and_then(|m| m.addr(0));
    let Some(addr) = addr else { return false };
    let Ok(request) = Request::get("/-/healthy").header(HOST, addr.to_string()).body(Bytes::new()) else {
        return false;
    };
    ownership.0.client.call(addr, request, PROBE_TIMEOUT, PROBE_BYTES_MAX).await.is_err()
}
