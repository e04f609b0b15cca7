//! A sharded counter service. ARCHITECTURE.md walks through it.
//!
//! ```sh
//! cargo run -p seawall-cluster --example counter -- counter-data 7001
//! cargo run -p seawall-cluster --example counter -- counter-data 7002    # in another terminal
//! curl -X POST 127.0.0.1:7001/counters/visits
//! curl 127.0.0.1:7002/counters/visits
//! ```

#![expect(clippy::print_stdout, reason = "examples print their output")]

mod service;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_net::host::{End, Failpoints, Host, RestartHistory};
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::tasks::Tasks;
use seawall_net::telemetry::Scope;

/// Time to hand the ranges over and finish the open requests.
const GRACE: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args = Vec::from_iter(std::env::args().skip(1));
    let [data, port] = args.as_slice() else { return Err("usage: counter DIRECTORY PORT".into()) };
    std::fs::create_dir_all(data)?;

    let host = Host {
        clock: Arc::new(SystemClock::new()),
        listeners: Listeners::new(Exposure::default()),
        metrics: Scope::new(service::NAME),
        tasks: Tasks::new(tokio::runtime::Handle::current()),
        workers: 1,
        seed: u64::from_ne_bytes(seawall_net::random::bytes()?),
        life: RestartHistory::default(),
        plants: Failpoints::default(),
    };
    let shards = service::open(data.into(), &host).await?;
    let addr = service::start(shards, port.parse()?, &host).await?;
    println!("listening on {addr}");

    let tasks = host.tasks.clone();
    host.tasks.critical("interrupt", async move {
        drop(tokio::signal::ctrl_c().await);
        tasks.stop(GRACE);
    });
    match host.tasks.ended().await {
        End::Stopped(_) => Ok(()),
        failure => Err(format!("{failure:?}").into()),
    }
}
