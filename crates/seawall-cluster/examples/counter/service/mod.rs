//! Assembles the service: the store, ownership, forwarding and the HTTP port.

mod counters;
mod degradation;

use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use axum::routing::get;
use axum::{Json, Router};
use seawall_cluster::ownership::forward::Forwarder;
use seawall_cluster::ownership::{Ownership, Settings};
use seawall_cluster::{ownership_migration, ownership_table};
use seawall_net::admission::Admission;
use seawall_net::exchange::RouterOnly;
use seawall_net::host::{End, Host, State};
use seawall_net::listeners::Purpose;
use seawall_net::ops::Ops;
use seawall_net::server::{Limits, Server};
use seawall_store::{Failpoints, Files, Migration, Options, ShardSet};
use tokio::sync::watch;

use self::counters::Counters;

pub(crate) const NAME: &str = "counter";
const SHARDS: u32 = 4;
const SCHEMA: &[Migration] = &[
    Migration {
        version: 1,
        sql: "CREATE TABLE counters (hk BIGINT NOT NULL, name TEXT NOT NULL, total BIGINT NOT NULL,
                  PRIMARY KEY (hk, name));
              CREATE TABLE owners (hk BIGINT NOT NULL, holder TEXT NOT NULL, address TEXT NOT NULL,
                  secret TEXT NOT NULL, renewed_at BIGINT NOT NULL, PRIMARY KEY (hk))",
    },
    Migration { version: 2, sql: ownership_migration!("owners") },
];

/// Opens the SQLite shards in `data`, which all instances share.
pub(crate) async fn open(data: PathBuf, host: &Host) -> Result<ShardSet, Box<dyn Error>> {
    let options = Options { data, clock: host.clock.clone(), seed: host.seed, plants: Failpoints::default() };
    Ok(host.tasks.blocking(move || Files::new(options).open(NAME, SHARDS, SCHEMA)).await??)
}

/// Joins the other instances and serves until the host's tasks are told to stop.
pub(crate) async fn start(shards: ShardSet, port: u16, host: &Host) -> Result<SocketAddr, Box<dyn Error>> {
    // Loopback only, because the counters have no authentication.
    let bound = host.listeners.tcp(NAME, SocketAddr::from((Ipv4Addr::LOCALHOST, port)), Purpose::Proxy)?;
    let addr = bound.addr;

    let admission = Admission::new(degradation::IN_FLIGHT_MAX, &host.metrics);
    let (state, states) = watch::channel(State::Ready);
    let driver = degradation::start(admission.clone(), state, host)?;

    let ownership = Ownership::new(host)?;
    let settings = Settings::new(NAME, &shards, ownership_table!("owners"), addr.to_string());
    let counters = Arc::new(Counters::new(shards, driver.clone(), &host.metrics));
    ownership.start(settings, counters.clone(), host).await?;

    let routes = Router::new().route("/counters/{name}", get(counters::read).post(counters::increment));
    let reported = ownership.clone();
    let general = Forwarder::new(ownership.clone(), Box::new(counters::range_of), host)
        .with_generated_keys(|_| true)
        .wrap(routes.with_state(counters))
        .route("/-/ownership", get(async move || Json(reported.view().report())))
        .merge(seawall_net::degradation::router(Box::new(driver), host));

    let checked = ownership.clone();
    let ops = Some(Ops::new(NAME, states, host).with_check(move || checked.condition()));
    let server =
        Server { exchange: Arc::new(RouterOnly), general, admission, limits: Limits::default(), ops };

    let serving = host.clone();
    host.tasks.critical("counter-http", async move {
        let drained = server.serve(bound, &serving).await;
        ownership.resign().await;
        serving.tasks.finish(End::Stopped(drained));
    });
    Ok(addr)
}
