//! A port between two incarnations of its system.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use seawall_cluster::relay::{self, Relay};
use seawall_net::admission::Admission;
use seawall_net::exchange::RouterOnly;
use seawall_net::host::{Host, State};
use seawall_net::ops::Ops;
use seawall_net::server::{Limits, Server};
use seawall_store::{Batch, Op, ShardSet, Sql, WriteOutcome};
use seawall_testkit::http::request;
use seawall_testkit::wait::{HANG, eventually};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::forward::bind_on;
use crate::ownership::Store;

const NEW_HISTORY: Sql = Sql {
    name: "a new history",
    text: "INSERT OR REPLACE INTO sw_meta (name, value) VALUES ('history', '42')",
};

fn serve(name: &'static str, set: &ShardSet, host: &Host) -> SocketAddr {
    let server = Server {
        exchange: Arc::new(RouterOnly),
        general: Router::new().fallback(async move || name),
        admission: Admission::new(8, &host.metrics),
        limits: Limits::default(),
        ops: Some(Ops::new("test", watch::channel(State::Ready).1, host)),
    };
    let bound = bind_on(host);
    let addr = bound.addr;
    let relay = Relay::new(set, host);
    host.tasks.critical("serve", async move { _ = relay.serve(server, bound).await });
    addr
}

#[tokio::test]
async fn probes_get_a_response_and_requests_wait_while_the_successor_is_late() {
    let host = seawall_testkit::host("test");
    let stores = [Store::new(None), Store::new(None)];
    let [old, new] = stores.each_ref().map(|store| store.open(host.clock.clone()));
    let addr = serve("old", &old, &host);
    assert_eq!(request(addr, "POST", "/", "", b"").await.text(), "old");

    let other_process = stores[0].open(host.clock.clone());
    let shard = other_process.get(0);
    let batch = Batch::new(shard.hk_min(), vec![Op::any(&NEW_HISTORY, Vec::new())]);
    assert!(matches!(shard.write(batch, host.clock.now() + HANG).await, WriteOutcome::Committed { .. }));
    eventually("the old incarnation has ended", async || relay::is_relaying("all")).await;

    let start_late = async {
        // On a busy machine, a probe can be late enough to be held.
        eventually("a probe learns of the reopening", async || {
            let probe = timeout(Duration::from_secs(2), request(addr, "GET", "/-/ready", "", b"")).await;
            probe.is_ok_and(|ready| ready.status == 503 && ready.text().contains("reopening the store"))
        })
        .await;
        serve("new", &new, &host);
    };
    let (response, ()) = tokio::join!(request(addr, "POST", "/", "", b"body"), start_late);
    assert_eq!(response.text(), "new");
    assert_eq!(request(addr, "GET", "/-/ready", "", b"").await.status, 200);
}
