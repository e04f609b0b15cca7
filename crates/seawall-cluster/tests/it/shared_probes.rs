//! Systems of one process that wait on the same registry.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use axum::Router;
use axum::routing::get;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use seawall_cluster::discovery::{Registries, SharedProbes};
use seawall_net::host::Host;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_testkit::wait::eventually;
use tokio::net::TcpListener;

const SYSTEMS: usize = 5;

#[derive(Default)]
struct Counts {
    /// Probes of the systems that share them, and of one that does not.
    shared: AtomicUsize,
    alone: AtomicUsize,
    is_silent: AtomicBool,
}

/// Holds every query, and responds to probes until it falls silent.
async fn registry(counts: Arc<Counts>, host: &Host) -> String {
    let probe = async move |headers: HeaderMap| {
        if counts.is_silent.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        let count = if headers.contains_key(AUTHORIZATION) { &counts.alone } else { &counts.shared };
        count.fetch_add(1, Ordering::Relaxed);
        "[]"
    };
    let router = Router::new()
        .route("/v1/health/service/seawall-probe", get(probe))
        .fallback(std::future::pending::<()>);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    host.tasks.connection("registry", async { axum::serve(listener, router).await.unwrap() });
    address
}

/// Starts a blocking query. Returns the count of its failures.
fn follow(registries: Registries, host: &Host) -> Arc<AtomicUsize> {
    let failures = Arc::new(AtomicUsize::new(0));
    let count = failures.clone();
    host.tasks.connection("follow", async move {
        let publish =
            |result: Result<(), String>| _ = count.fetch_add(result.is_err().into(), Ordering::Relaxed);
        match registries.follow("/v1/kv/a", |_| Ok(()), publish).await {}
    });
    failures
}

#[tokio::test]
async fn systems_share_probes_and_all_notice_a_silent_registry() {
    let counts = Arc::new(Counts::default());
    let alone = seawall_testkit::host("test");
    let address = registry(counts.clone(), &alone).await;
    let mut node = Node::default();
    node.extensions.insert(SharedProbes::default());
    let host = Host { listeners: Listeners::for_node(Exposure::default(), node), ..alone.clone() };

    follow(Registries::at(vec![address.clone()], &alone).with_token(Some("alone")), &alone);
    let systems = [(); SYSTEMS].map(|()| follow(Registries::at(vec![address.clone()], &host), &host));
    eventually("more than a round of probes is saved", async || {
        counts.shared.load(Ordering::Relaxed) + SYSTEMS < SYSTEMS * counts.alone.load(Ordering::Relaxed)
    })
    .await;

    systems.iter().for_each(|failures| failures.store(0, Ordering::Relaxed));
    counts.is_silent.store(true, Ordering::Relaxed);
    eventually("every query fails", async || {
        systems.iter().all(|failures| failures.load(Ordering::Relaxed) > 0)
    })
    .await;
}
