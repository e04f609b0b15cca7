//! What a process runs, so that rankers can scale apart from the rest.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::map_request;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use seawall_cluster::relay::Relay;
use seawall_cluster::{Discovery, Registration};
use seawall_net::host::{Drained, End, Endpoint, Fault, Host, Running, State};
use seawall_net::listeners::Bound;
use seawall_net::ops::Ops;
use seawall_net::problem::Problem;
use seawall_net::server::Server;
use tokio::sync::watch;

use crate::home::rank::SERVICE;
use crate::stack::PortHandler;
use crate::storage::Storage;
use crate::{Config, NAME};

/// Serves the ranker, if this process has one.
pub(crate) fn serve_ranker(
    relay: Relay,
    mut server: Server<PortHandler>,
    bound: Option<Bound>,
    host: &Host,
) -> BoxFuture<'static, Drained> {
    let requests = host.metrics.counter("rank_requests", "Requests to this process's ranker");
    server.general = server.general.layer(map_request(move |request: Request| {
        requests.inc();
        std::future::ready(request)
    }));
    async move {
        let Some(bound) = bound else { return Drained { left: 0 } };
        relay.serve(server, bound).await
    }
    .boxed()
}

/// Starts a process whose main port has only the operational endpoints.
pub(crate) async fn start_ranker_only(
    (ranker, ranker_addr): (BoxFuture<'static, Drained>, SocketAddr),
    bound: Bound,
    storage: &Storage,
    discovery: &Discovery,
    config: &Config,
    host: &Host,
) -> Result<Running, Fault> {
    let (ready, state) = watch::channel(State::Ready);
    let (discovery, state) = discovery.for_store(SERVICE, ranker_addr, &storage.shards, state).await?;
    let not_found = async || Problem::not_found("this process runs only the ranker (feed.role)");
    let server = Server {
        exchange: Arc::new(PortHandler),
        general: Router::new().fallback(not_found),
        admission: config.listener.admission(host),
        limits: config.listener.limits(),
        ops: Some(Ops::new(NAME, state.clone(), host)),
    };
    let try_it = format!("curl {}://{}/-/ready", host.node().scheme(), host.node().advertised(bound.addr));
    let (relay, tasks) = (Relay::new(&storage.shards, host), host.tasks.clone());
    host.tasks.critical("feed-serve", async move {
        let (ops_drain, ranker_drain) = tokio::join!(relay.serve(server, bound), ranker);
        tasks.finish(End::Stopped(Drained { left: ops_drain.left + ranker_drain.left }));
        drop(ready);
    });
    discovery.register(Registration::new(SERVICE, ranker_addr, config.heartbeat_ttl));
    Ok(Running::new(vec![Endpoint { what: "feed ranker", addr: ranker_addr, try_it }], state, &host.tasks))
}
