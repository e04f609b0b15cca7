//! `seawall balancer backends|drain|weight`.

use std::time::Duration;

use clap::Args;
use http::Method;
use seawall_balancer::api::{Backend, Backends, Pool};
use seawall_balancer::live::api::{Affected, Drain, Weight};
use seawall_policy::duration;

use super::table;
use crate::cmd::http::ApiClient;
use crate::cmd::terminal::escape;
use crate::exit::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args)]
struct Target {
    /// The backend, as configured (HOST:PORT) or as `backends` lists it
    address: String,
    /// Only in this named pool or service (default: in all)
    #[arg(long)]
    pool: Option<String>,
}

#[derive(Args)]
pub(super) struct DrainArgs {
    #[command(flatten)]
    target: Target,
    /// Send requests to it again
    #[arg(long, conflicts_with = "wait")]
    undo: bool,
    /// Wait until it has nothing in flight
    #[arg(long)]
    wait: bool,
    /// How long to wait
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse, requires = "wait")]
    timeout: Duration,
}

#[derive(Args)]
pub(super) struct WeightArgs {
    #[command(flatten)]
    target: Target,
    /// 0 to 1000; with 0 it gets only requests with its sticky cookie
    #[arg(required_unless_present = "reset")]
    weight: Option<u32>,
    /// Return to the configured or registered weight
    #[arg(long, conflicts_with = "weight")]
    reset: bool,
}

pub(super) async fn list(admin: &ApiClient) -> Result<(), Failure> {
    let backends: Backends = admin.get("/backends").await?;
    let (mut rows, mut notes) = (Vec::new(), Vec::new());
    for pool in &backends.pools {
        for Backend { address, health, weight, in_flight, why_not, breaker, .. } in &pool.backends {
            let health =
                &if breaker == "closed" { health.clone() } else { format!("{health}, breaker {breaker}") };
            let why_not = why_not.as_deref().unwrap_or_default();
            let (weight, in_flight) = (weight.to_string(), in_flight.to_string());
            rows.push([&*pool.name, address, health, &weight, &in_flight, why_not].map(str::to_owned));
        }
        notes.extend(pool_notes(pool).map(|note| format!("\npool {}: {note}", escape(&pool.name))));
        if pool.backends.is_empty() {
            rows.push([&*pool.name, "-", "-", "-", "-", "the pool has no backends"].map(str::to_owned));
        }
    }
    admin.print(&backends, || {
        table(["pool", "address", "health", "weight", "in flight", "why not"], rows) + &notes.concat()
    })
}

/// Why backends that look unusable get requests.
fn pool_notes(pool: &Pool) -> impl Iterator<Item = &'static str> {
    let ignores_breakers = pool.backends.iter().any(|backend| backend.eligible && backend.breaker == "open");
    let notes = [
        (pool.mode == "panic", "panic mode: too few backends are up (panic_threshold), so health is ignored"),
        (pool.mode == "unchecked", "no health check has completed yet, so health is ignored"),
        (ignores_breakers, "every usable backend's breaker is open, so the breakers are ignored"),
    ];
    notes.into_iter().filter_map(|(holds, note)| holds.then_some(note))
}

pub(super) async fn drain(admin: &ApiClient, args: DrainArgs) -> Result<(), Failure> {
    let Target { address, pool } = args.target;
    let request = Drain { address, pool, drained: !args.undo };
    let affected: Vec<Affected> = admin.call(Method::POST, "/backends/drain", None, Some(&request)).await?;
    print_affected(admin, &affected)?;
    if !args.wait {
        return Ok(());
    }
    let idle = async {
        while is_busy(&admin.get("/backends").await?, &affected) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    tokio::time::timeout(args.timeout, idle).await.unwrap_or_else(|_| {
        let waited = duration::format(args.timeout);
        Err(Failure::Failed(format!(
            "{} is drained, but still has requests in flight after {waited}",
            request.address
        )))
    })
}

fn is_busy(backends: &Backends, drained: &[Affected]) -> bool {
    backends.pools.iter().any(|pool| {
        let is_drained = |b: &Backend| drained.iter().any(|d| d.pool == pool.name && d.address == b.address);
        pool.backends.iter().any(|backend| backend.in_flight > 0 && is_drained(backend))
    })
}

pub(super) async fn weight(admin: &ApiClient, args: WeightArgs) -> Result<(), Failure> {
    let Target { address, pool } = args.target;
    let request = Weight { address, pool, weight: args.weight };
    let affected: Vec<Affected> = admin.call(Method::POST, "/backends/weight", None, Some(&request)).await?;
    print_affected(admin, &affected)
}

fn print_affected(admin: &ApiClient, affected: &Vec<Affected>) -> Result<(), Failure> {
    let row = |Affected { pool, address, drained, weight }: &Affected| {
        let state = if *drained { "drained" } else { "in service" };
        [pool.clone(), address.clone(), weight.to_string(), state.to_owned()]
    };
    admin.print(affected, || {
        let rows = table(["pool", "address", "weight", "state"], affected.iter().map(row));
        format!(
            "{rows}\nthis applies only to the balancer at {}, and outlasts reloads and restarts",
            admin.server
        )
    })
}
