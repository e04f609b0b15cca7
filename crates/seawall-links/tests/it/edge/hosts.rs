//! The primary, the standby and the edge on three hosts, with cuts that drop packets and report no error.

use seawall_testkit::hosts::{Host, rig};
use seawall_testkit::needs;
use tokio::runtime::{Builder, Runtime};

use super::*;

/// A runtime whose threads, sockets and child processes belong to a host.
struct Site(Host, Runtime);

impl Site {
    fn new(host: Host) -> Site {
        let build = || Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        Site(host.clone(), host.enter(build).unwrap())
    }

    fn run<T: Send>(&self, work: impl AsyncFnOnce() -> T + Send) -> T {
        self.0.enter(|| self.1.block_on(work())).unwrap()
    }
}

#[test]
fn silent_cuts_make_redirects_stale_until_they_heal() {
    needs!(HOSTS, POSTGRES);
    let (network, hosts) = rig(["main", "standby", "edge"]);
    let [main, remote, front] = hosts.map(Site::new);
    let (primary, mut standby, full) = main.run(async || {
        let mut primary = primary(&["listen_addresses=*"]).await;
        primary.stop().await.unwrap();
        primary.set_hba("host all all all trust\nhost replication all all trust\n").unwrap();
        primary.start().await.unwrap();
        // Copied here, because the fixture reaches the primary by loopback.
        let upstream =
            format!("primary_conninfo=host={} port={} user=bench", main.0.ip(), primary.address().port());
        let mut standby = primary.start_standby("edge", &["listen_addresses=*", &upstream]).await.unwrap();
        standby.stop().await.unwrap();
        let full = Node::full(&primary.url()).await;
        full.create(json!({"alias": "known"})).await;
        (primary, standby, full)
    });
    remote.run(async || standby.start().await.unwrap());
    let url =
        format!("postgres://reader@{}:{}/postgres?sslmode=disable", remote.0.ip(), standby.address().port());
    // The edge never reaches the primary.
    network.partition(&[&front.0], &[&main.0]).unwrap();
    let edge = front.run(async || Node::edge(&url).await);
    front.run(async || edge.wait_for("known", TO_OLD).await);

    main.0.silence().unwrap();
    let missed = main.run(async || {
        full.edit("known").await;
        full.create(json!({})).await
    });
    front.run(async || {
        edge.outlast_bound_until_stale("known").await;
        edge.wait_for_readiness(200, "the standby is behind").await;
        edge.wait_for_refusal(&missed).await;
    });
    main.0.restore().unwrap();
    front.run(async || {
        edge.wait_for("known", TO_NEW).await;
        edge.wait_for(&missed, TO_OLD).await;
    });

    remote.0.silence().unwrap();
    front.run(async || {
        edge.wait_for_readiness(503, "cannot reach the store").await;
        assert_eq!([edge.visit(&missed).await, edge.visit("unknown").await], [STALE_OLD, "503"]);
    });
    remote.0.restore().unwrap();
    front.run(async || edge.wait_for("unknown", "404").await);
    drop((edge, full, standby, primary));
}
