//! Sends clients to other gateways while this one cannot reach the store or the other processes.
//!
//! Such a gateway still acknowledges heartbeats, so its clients would wait for events until it is back. It does not
//! disconnect them merely because it is not ready: while the store is down for all gateways nothing is committed,
//! and no client could resume. So it first asks the others whether they are ready.
//!
//! If its whole region is cut off, none of them is. With regions it therefore also disconnects them after a longer time,
//! by which another region has taken over and the name leads there.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::Request;
use http::header::HOST;
use seawall_cluster::Snapshot;
use seawall_net::client::Client;
use seawall_net::host::Host;
use seawall_net::tasks::Tasks;
use tokio::sync::watch;

use super::drain::reconnect_in_waves;
use super::log::Log;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Checks in a row that must find this gateway cut off. After an outage of the store, the gateways become ready up to
/// a second apart.
const CHECKS_MIN: u32 = 4;
/// Checks in a row without being ready, after which clients are sent to another region: at least 30 s, which is longer
/// than a failover within a region.
const REGION_CHECKS_MIN: u32 = 60;
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const PROBE_BYTES_MAX: usize = 64 * 1024;
/// Gateways asked in one check.
const PROBES_MAX: usize = 8;
/// Shorter than a drain, because the clients that wait receive nothing.
const RECONNECT_PERIOD: Duration = Duration::from_secs(2);

/// The other registered chat processes.
pub(super) struct OtherGateways {
    instances: watch::Receiver<Snapshot>,
    own: SocketAddr,
    http: Client,
    /// Whether there are more in other regions, which are not registered here.
    pub(super) has_regions: bool,
}

impl OtherGateways {
    pub(super) fn new(instances: watch::Receiver<Snapshot>, own: SocketAddr, host: &Host) -> OtherGateways {
        OtherGateways { instances, own, http: Client::for_peers(host), has_regions: false }
    }

    /// Whether one of them is ready, or none responds, which suggests that this process's network has failed.
    async fn may_serve(&self) -> bool {
        let instances = self.instances.borrow().instances.clone();
        let others = instances.iter().map(|instance| instance.addr).filter(|addr| *addr != self.own);
        let verdicts = join_all(others.take(PROBES_MAX).map(|addr| self.is_ready(addr))).await;
        verdicts.contains(&Some(true)) || !verdicts.is_empty() && verdicts.iter().all(Option::is_none)
    }

    /// `None` without a response.
    async fn is_ready(&self, addr: SocketAddr) -> Option<bool> {
        let request = Request::get("/-/ready").header(HOST, addr.to_string()).body(Bytes::new()).ok()?;
        let response = self.http.call(addr, request, PROBE_TIMEOUT, PROBE_BYTES_MAX).await.ok()?;
        Some(response.status().is_success())
    }
}

/// Runs until the system stops.
pub(super) async fn run(tasks: Tasks, log: Arc<Log>, others: OtherGateways, is_ready: impl Fn() -> bool) {
    let (mut checks, mut unready): (u32, u32) = (0, 0);
    while tasks.tick(CHECK_INTERVAL).await {
        unready = if is_ready() { 0 } else { unready.saturating_add(1) };
        let is_region_lost = others.has_regions && unready >= REGION_CHECKS_MIN;
        let is_cut_off = unready > 0 && (is_region_lost || others.may_serve().await) && !is_ready();
        checks = if is_cut_off { checks.saturating_add(1) } else { 0 };
        if checks == CHECKS_MIN {
            tracing::warn!(
                "cut off from the store or the other processes; sending clients to the other gateways"
            );
        }
        if checks >= CHECKS_MIN {
            reconnect_in_waves(&log, RECONNECT_PERIOD).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use seawall_cluster::{Freshness, Instance};
    use tokio::net::TcpListener;

    use super::*;
    use crate::gateway::fixture::{Fixture, connect, identify};

    /// This gateway and others, each with its status; `None` for one that does not respond.
    async fn gateways(statuses: &[Option<StatusCode>], host: &Host) -> OtherGateways {
        let mut instances = Vec::new();
        for &status in [Some(StatusCode::SERVICE_UNAVAILABLE)].iter().chain(statuses) {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addr = listener.local_addr().unwrap();
            host.tasks.connection("gateway", async move {
                let Some(status) = status else { return std::future::pending().await };
                let router = axum::Router::new().route("/-/ready", axum::routing::get(async move || status));
                axum::serve(listener, router).await.unwrap();
            });
            let (tags, meta) = Default::default();
            instances.push(Instance { id: addr.to_string(), addr, weight: 1, tags, meta });
        }
        let own = instances[0].addr;
        let snapshot = Snapshot { instances: instances.into(), freshness: Freshness::Fresh };
        OtherGateways::new(watch::channel(snapshot).1, own, host)
    }

    #[tokio::test]
    async fn clients_stay_unless_another_gateway_may_serve_them() {
        let host = seawall_testkit::host("chat");
        let (ready, not_ready) = (Some(StatusCode::OK), Some(StatusCode::SERVICE_UNAVAILABLE));
        for (case, statuses, may_serve) in [
            ("only gateway", &[][..], false),
            ("store down for all", &[not_ready, None], false),
            ("one is ready", &[not_ready, ready], true),
            ("none responds", &[None, None], true),
        ] {
            let others = gateways(statuses, &host).await;
            // On a loaded machine a probe can time out.
            let agrees = async { while others.may_serve().await != may_serve {} };
            tokio::time::timeout(seawall_testkit::wait::HANG, agrees).await.expect(case);
        }
    }

    #[tokio::test]
    async fn gateway_that_is_cut_off_asks_its_clients_to_reconnect() {
        let fixture = Fixture::new().await;
        let (hub, ann) = (fixture.hub().await, fixture.create_user(5).await);
        let (conn, mut client) = connect().await;
        identify(&hub, &conn, &ann).await;
        assert_eq!(client.next().await.unwrap()["t"], "READY");
        let others = gateways(&[Some(StatusCode::OK)], &fixture.host).await;
        let reconnects = async {
            assert_eq!(client.next().await.unwrap()["op"], 7);
            assert_eq!(client.next().await, Err(4000));
        };
        tokio::select! {
            () = run(fixture.host.tasks.clone(), hub.log.clone(), others, || false) => panic!("returned early"),
            () = reconnects => {}
        }
    }
}
