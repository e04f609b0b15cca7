//! What one balancer tells the others, and `POST /rates`, which receives it.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::routing::post;
use http::{HeaderMap, StatusCode};
use seawall_net::body;
use seawall_net::problem::Problem;
use seawall_policy::placement::hash;
use seawall_policy::{Clock, Mono};
use serde::{Deserialize, Serialize};

use super::limiter::{CLIENTS_MAX, SharedRate};
use crate::exchange::Balancer;
use crate::table::{RouteEntry, Table};

/// A [`Usage`] takes at most 80 bytes.
const BODY_BYTES_MAX: usize = 128 * CLIENTS_MAX;

#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    /// Random for each process, which may be among its own peers.
    sender: u64,
    pub(super) admitted: Vec<Usage>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Usage {
    route: u64,
    client: u64,
    count: u32,
}

/// The same on every balancer that has a route with this match.
fn route_id(route: &RouteEntry) -> u64 {
    hash::of(format!("{route} {}", route.config.conditions()).as_bytes())
}

pub(super) fn limits(table: &Table) -> impl Iterator<Item = (&RouteEntry, &SharedRate)> {
    table.routes.iter().filter_map(|route| Some((route, route.admission.rate.as_ref()?)))
}

impl Report {
    /// Takes what was admitted since the last call, the busiest clients first.
    pub(super) fn collect(table: &Table, sender: u64) -> Report {
        let mut admitted = Vec::new();
        for (route, rate) in limits(table) {
            let counts = rate.take_admitted(!table.config.rate_peers.is_empty());
            if !counts.is_empty() {
                let route = route_id(route);
                admitted.extend(counts.into_iter().map(|(client, count)| Usage { route, client, count }));
            }
        }

        admitted.sort_unstable_by_key(|usage: &Usage| Reverse(usage.count));
        admitted.truncate(CLIENTS_MAX);
        Report { sender, admitted }
    }

    /// Skips unknown routes, because a new configuration does not reach all balancers at once.
    fn apply(&self, table: &Table, now: Mono) {
        let rates: HashMap<_, _> = limits(table).map(|(route, rate)| (route_id(route), rate)).collect();
        for usage in &self.admitted {
            if let Some(rate) = rates.get(&usage.route) {
                rate.debit(usage.client, usage.count, now);
            }
        }
    }
}

#[derive(Clone)]
struct Receiver {
    balancer: Arc<Balancer>,
    clock: Arc<dyn Clock>,
    id: u64,
}

pub(super) fn router(balancer: Arc<Balancer>, clock: Arc<dyn Clock>, id: u64) -> Router {
    Router::new()
        .route("/rates", post(receive))
        .method_not_allowed_fallback(|| async { Problem::method_not_allowed("use POST") })
        .with_state(Receiver { balancer, clock, id })
}

async fn receive(
    State(receiver): State<Receiver>,
    headers: HeaderMap,
    content: Body,
) -> Result<StatusCode, Problem> {
    let report: Report = body::parse(&body::read(&headers, content, BODY_BYTES_MAX).await?)?;
    let table = receiver.balancer.table();
    if table.config.rate_peers.is_empty() {
        let message = "this balancer shares no rate limits; set balancer.rate_peers";
        return Err(Problem::new(StatusCode::CONFLICT, "no_rate_peers", message));
    }

    if report.sender != receiver.id {
        report.apply(&table, receiver.clock.now());
    }
    Ok(StatusCode::NO_CONTENT)
}
