//! Integration tests that talk to the servers over real sockets.

#![expect(clippy::unwrap_used, reason = "tests may panic")]

mod admission;
mod client;
mod forward;
mod frames;
mod held;
mod host;
mod listeners;
mod node;
mod probe;
mod properties;
mod resp;
mod resumption;
mod server;
mod simple;
mod tls;
mod trace;
mod upgrade;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::{get, post};
use bytes::Bytes;
use http::StatusCode;
use seawall_net::admission::Admission;
use seawall_net::exchange::{Exchange, Finish, Head, InlineResponse, Next, Step, Upstream};
use seawall_net::host::{Drained, End, Host, State};
use seawall_net::listeners::Purpose;
use seawall_net::ops::Ops;
use seawall_net::server::{Limits, Server};
use seawall_policy::Mono;
use seawall_policy::priority::Priority;
use seawall_testkit::http::{encode, exchange};
pub(crate) use seawall_testkit::wait::HANG;
use seawall_testkit::wait::eventually;
use tokio::sync::{Semaphore, watch};

pub(crate) fn host() -> Host {
    seawall_testkit::host("test")
}

/// Serves `/fast` from the exchange and everything else from the router. `/echo` has priority P3, the rest
/// P0.
pub(crate) struct FastPath;

impl Exchange for FastPath {
    type Held = std::convert::Infallible;
    fn priority(&self, head: &Head<'_>) -> Priority {
        if head.path == "/echo" { Priority::P3 } else { Priority::P0 }
    }
    fn is_mostly_inline(&self) -> bool {
        true
    }
    fn on_head(&self, head: &Head<'_>, _: Mono, out: &mut InlineResponse) -> Next<Self::Held> {
        if head.path != "/fast" {
            return Next::General;
        }
        out.status = StatusCode::FOUND;
        out.body = Bytes::from_static(b"quick");
        Next::Replied
    }
    fn on_upstream(&self, held: &mut Self::Held, _: Upstream<'_>, _: Mono) -> Step {
        match *held {}
    }
    fn on_end(&self, held: Self::Held, _: Finish, _: Mono) {
        match held {}
    }
}

pub(crate) struct TestServer {
    pub(crate) addr: SocketAddr,
    pub(crate) host: Host,
    admission: Arc<Admission>,
    /// Each permit lets one request for `/held` finish. A POST to `/release` adds one.
    release: Arc<Semaphore>,
}

impl TestServer {
    /// Starts a server with a fast path, a few router routes, and these limits.
    pub(crate) fn start(in_flight_max: usize, limits: Limits) -> TestServer {
        TestServer::with_admission(limits, |host| Admission::new(in_flight_max, &host.metrics))
    }

    /// Like `start`, with custom admission control.
    pub(crate) fn with_admission(
        limits: Limits,
        make_admission: impl FnOnce(&Host) -> Arc<Admission>,
    ) -> TestServer {
        TestServer::on_host(host(), limits, make_admission)
    }

    pub(crate) fn on_host(
        host: Host,
        limits: Limits,
        make_admission: impl FnOnce(&Host) -> Arc<Admission>,
    ) -> TestServer {
        let admission = make_admission(&host);
        let bound =
            host.listeners.tcp("test.listen", SocketAddr::from(([127, 0, 0, 1], 0)), Purpose::Api).unwrap();
        let addr = bound.addr;
        let slow = || async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            "slow"
        };
        let release = Arc::new(Semaphore::new(0));
        let released = release.clone();
        let held = || async move {
            released.acquire().await.unwrap().forget();
            "held"
        };
        let permits = release.clone();
        let general = Router::new()
            .route("/release", post(async move || permits.add_permits(1)))
            .route("/held", get(held))
            .route("/slow", get(slow))
            .route("/panic", get(async || -> &'static str { panic!("injected panic") }))
            .route("/echo", post(async |body: Bytes| body));
        let (state, state_rx) = watch::channel(State::Ready);
        let server = Server {
            exchange: Arc::new(FastPath),
            general,
            admission: admission.clone(),
            limits,
            ops: Some(Ops::new("test", state_rx, &host)),
        };
        let server_host = host.clone();
        host.tasks.critical("http", async move {
            let drained: Drained = server.serve(bound, &server_host).await;
            drop(state);
            server_host.tasks.finish(End::Stopped(drained));
        });
        TestServer { addr, host, admission, release }
    }

    /// Runs `action` while `count` other requests hold a permit each. They must succeed afterwards.
    pub(crate) async fn while_holding<T>(&self, count: usize, action: impl Future<Output = T>) -> T {
        let held = futures_util::future::join_all((0..count).map(|_| self.get("/held")));
        let (responses, output) = tokio::join!(held, async {
            eventually("the requests are admitted", async || self.admission.in_flight() == count).await;
            let output = action.await;
            self.release.add_permits(count);
            output
        });
        assert!(responses.iter().all(|response| response.ends_with("held")), "{responses:?}");
        output
    }

    /// Sends bytes, shuts down the sending side, and returns the whole response.
    pub(crate) async fn send_raw(&self, bytes: &[u8]) -> String {
        String::from_utf8_lossy(&exchange(self.addr, bytes, true).await).into_owned()
    }

    pub(crate) async fn get(&self, path: &str) -> String {
        self.send_raw(&encode("GET", path, "Host: test\r\n", b"")).await
    }
}
