//! Redirect-only mode (`links.redirect_only`): a process that only reads the link store, usually from a standby at
//! another site, and serves nothing but redirects.
//!
//! The store opens the shards read-only, so a component that would write asks [`Shard::is_read_only`]. This module has
//! the other differences from a full process.
//!
//! [`Shard::is_read_only`]: seawall_store::Shard::is_read_only

use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use seawall_net::host::Host;
use seawall_net::problem::Problem;
use seawall_store::{Files, ShardSet};

use crate::analytics;
use crate::config::Config;
use crate::degradation::{Capability, Degradation};
use crate::resolution::NOT_FOUND_TTL;

/// The service that redirect-only processes register as, so that no balancer sends them API requests.
pub const SERVICE: &str = "links-edge";

/// A generated code has no change event, so only this ends a "not found" from before the standby had the link.
const NOT_FOUND_TTL_EDGE: Duration = Duration::from_secs(1);
const LAG_CHECK_INTERVAL: Duration = Duration::from_millis(250);

impl Config {
    /// The files to open the link store with.
    #[must_use]
    pub fn link_files(&self, files: &Files) -> Files {
        if self.redirect_only { files.read_only() } else { files.clone() }
    }

    /// The name in the registry.
    pub(crate) fn service(&self) -> &'static str {
        if self.redirect_only { SERVICE } else { crate::NAME }
    }

    pub(crate) fn not_found_ttl(&self) -> Duration {
        if self.redirect_only { NOT_FOUND_TTL_EDGE } else { NOT_FOUND_TTL }
    }
}

/// The analytics settings for a process whose links are in `links`. Clicks cannot be kept with links on a database
/// that may be a standby, and waiting for that to change would leave the process degraded for good.
pub(crate) fn analytics(config: &Config, links: &ShardSet) -> analytics::Config {
    let mut analytics = config.analytics.clone();
    if config.redirect_only && analytics.enabled && analytics.database.is_empty() && !links.get(0).is_local()
    {
        tracing::warn!(
            "clicks are not counted; with links.redirect_only, set links.analytics.database to a writable database"
        );
        analytics.enabled = false;
    }
    analytics
}

/// In redirect-only mode, makes `router` refuse the API and the pages.
pub(crate) fn restrict(router: Router, config: &Config) -> Router {
    if config.redirect_only { router.layer(from_fn(refuse_management)) } else { router }
}

async fn refuse_management(request: Request, next: Next) -> Response {
    let path = request.uri().path();
    if !matches!(path.split('/').nth(1), Some("api" | "admin")) && !crate::compat::serves(path) {
        return next.run(request).await;
    }
    // Not 404, which a client would take for a link that does not exist.
    let message = "this server only redirects; use the API and the pages of one without links.redirect_only";
    Problem::new(StatusCode::MISDIRECTED_REQUEST, "redirect_only", message).into_response()
}

/// The response for a link with a visit limit, whose visits only the primary can count.
pub(crate) fn cannot_count_visit() -> Problem {
    let message = "this link has a visit limit, and this server cannot count visits";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "redirect_only", message)
}

/// The response in place of "not found", if that rests on stale data.
pub(crate) fn may_exist() -> Problem {
    let message = "this server's copy of the links is out of date, so it cannot tell whether this one exists";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "store_unavailable", message).retry_after(1)
}

/// Marks each shard's [`Capability::Replication`] as lost while its standby may be further behind than the
/// configuration allows. The first check is done before this returns.
pub(crate) fn watch_lag(shards: &ShardSet, degradation: &Degradation, config: &Config, host: &Host) {
    let help = "Shards whose standby may be further behind than links.standby_lag_max";
    let gauge = host.metrics.gauge("shards_behind", help);
    if !config.redirect_only {
        return;
    }
    let (shards, degradation, lag_max) = (shards.clone(), degradation.clone(), config.standby_lag_max);
    let check = move || {
        let mut behind = 0;
        for shard in shards.iter() {
            if shard.staleness().is_some_and(|staleness| staleness <= lag_max) {
                degradation.mark_restored(Capability::Replication, shard.index());
            } else {
                degradation.mark_lost(Capability::Replication, shard.index());
                behind += 1;
            }
        }
        gauge.set(behind);
    };
    check();
    let tasks = host.tasks.clone();
    host.tasks.critical("links-lag", async move {
        while tasks.sleep(LAG_CHECK_INTERVAL).await {
            check();
        }
    });
}

#[cfg(test)]
mod tests {
    use seawall_store::limits;

    use super::*;

    #[test]
    fn shared_cache_and_a_bound_below_the_heartbeat_are_refused() {
        let mut config = Config { redirect_only: true, ..Config::default() };
        assert_eq!(config.check(), [] as [&str; 0]);
        config.standby_lag_max = limits::REGISTRATION_EVERY;
        config.redis.url = "redis://127.0.0.1:6379".to_owned();
        let errors = config.check();
        let keys: Vec<_> = errors.iter().filter_map(|error| error.split(':').next()).collect();
        assert_eq!(keys, ["links.standby_lag_max", "links.redis.url"]);
    }
}
