//! A graph and a feed with static discovery, and a proxy between the feed and its ranker, so that each
//! dependency of the feed can fail separately.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use seawall_policy::degradation::{Level, Policy};
use seawall_policy::duration;
use seawall_rig::fault::corruption::Corruption;
use seawall_rig::fault::proxy::Proxy;

use super::{DrillError, FEED_SET, Mechanism, Member, READY_TIMEOUT, RunContext, free_addresses, spec};

/// Shorter than the preset's windows, for quick runs. The grace period outlasts the 30 s window of the cache
/// hit rate.
const DWELL_QUICK: Duration = Duration::from_secs(1);
const GRACE_QUICK: Duration = Duration::from_secs(35);
const RANK_TIMEOUT_QUICK: &str = "feed.rank_timeout=2s";
const BREAKER_QUICK: &str = "graph.store_breaker.open.for=1s";

/// The minimum cache size, about 60 full feeds. Feeds are re-ranked every 2 s, so that a few readers are
/// enough to reveal a slow ranker.
const SMALL_CACHE_SET: &[&str] = &["feed.cache=1MiB", "feed.fresh_for=2s"];

pub(in crate::scenario) struct ProxiedFeed {
    graph: Member,
    feed: Member,
    /// The second of the graph's two databases; the first also holds its lease.
    shard: PathBuf,
    /// Between the feed and its ranker.
    pub(in crate::scenario) ranker: Proxy,
}

impl ProxiedFeed {
    /// Starts the processes and returns the feed's address once it is ready.
    pub(in crate::scenario) async fn start(
        ctx: &RunContext,
    ) -> Result<(ProxiedFeed, SocketAddr), DrillError> {
        let [registry, http, resp, feed, ranker_listen] = free_addresses()?;
        let ranker = Proxy::start(ranker_listen, ctx.seed, ctx.clock.clone()).await;
        let ranker = ranker.map_err(DrillError::setup("start a proxy"))?;
        // No registry listens at this address.
        let config = format!(
            "[discovery]\nregistry = [\"{registry}\"]\n\n[discovery.static]\ngraph = [\"{http}\"]\n\
             graph-resp = [\"{resp}\"]\nfeed-ranker = [\"{}\"]\n\n[graph]\nlisten = \"{http}\"\n\
             resp_listen = \"{resp}\"\nshards = 2\n\n[feed]\nlisten = \"{feed}\"\nranker_listen = \"{ranker_listen}\"\n{}",
            ranker.address(),
            degradation_config(ctx)
        );
        let quick: &[&str] = if ctx.options.quick { &[RANK_TIMEOUT_QUICK] } else { &[] };
        let feed_set = [FEED_SET, SMALL_CACHE_SET, quick].concat();
        let graph_set: &[&str] = if ctx.options.quick { &[BREAKER_QUICK] } else { &[] };
        let graph_spec = spec(ctx, "graph", &["graph"], "graph-data", &config, graph_set)?;
        let graph = Member::start_ready(http, graph_spec).await?;
        let feed_spec = spec(ctx, "feed", &["feed"], "feed-data", &config, &feed_set)?;
        let member = Member::start_ready(feed, feed_spec).await?;
        let shard = ctx.dir.join("graph-data/graph-1.db");
        Ok((ProxiedFeed { graph, feed: member, shard, ranker }, feed))
    }

    /// Restarts the feed with an empty cache and waits until it is ready.
    pub(in crate::scenario) async fn restart_feed(&mut self) -> Result<(), DrillError> {
        self.feed.process.terminate()?;
        self.feed.process.wait_exit(READY_TIMEOUT).await?;
        self.feed.restart().await
    }

    /// Makes one of the graph's databases unreadable.
    pub(in crate::scenario) fn corrupt_shard(&mut self) -> Result<Corruption, DrillError> {
        Corruption::inject(&self.shard, &mut self.graph.process)
            .map_err(DrillError::setup("corrupt a database"))
    }

    pub(in crate::scenario) fn restore_shard(&mut self, corruption: Corruption) -> Result<(), DrillError> {
        corruption.restore(&mut self.graph.process).map_err(DrillError::setup("restore a database"))
    }
}

/// The feed's degradation policy as TOML; empty if it equals the preset.
fn degradation_config(ctx: &RunContext) -> String {
    let without = |mechanism| ctx.options.without.contains(&mechanism);
    let mut policy = Policy::feed_dependencies();
    if ctx.options.quick {
        shorten_windows(&mut policy);
    }
    for level in &mut policy.rung {
        if without(Mechanism::Grace) {
            level.grace = Duration::ZERO;
        }
        if without(Mechanism::Degradation) {
            *level = Level { enter: None, exit: None, grace: Duration::ZERO, manual: true, ..level.clone() };
        }
    }
    if policy == Policy::feed_dependencies() {
        String::new()
    } else {
        policy.rung.iter().map(level_toml).collect()
    }
}

/// Keeps the levels and their triggers, with windows of seconds instead of minutes. The ranker's latency
/// threshold is higher, because the machine may be busy with other work.
fn shorten_windows(policy: &mut Policy) {
    let conditions = [
        ("p95(ranking) > 500ms for 2s or breaker(ranking) != closed", "p95(ranking) < 400ms for 2s"),
        ("hit(feed-cache) < 50%", "hit(feed-cache) > 60%"),
        ("degraded(shards) > 20%", "degraded(shards) < 10% for 2s"),
    ];
    policy.rung.truncate(conditions.len());
    for (level, (enter, exit)) in policy.rung.iter_mut().zip(conditions) {
        (level.enter, level.exit, level.dwell) = (enter.parse().ok(), exit.parse().ok(), DWELL_QUICK);
        if !level.grace.is_zero() {
            level.grace = GRACE_QUICK;
        }
    }
}

fn level_toml(level: &Level) -> String {
    let condition = |key: &str, condition: &Option<_>| match condition {
        Some(condition) => format!("{key} = \"{condition}\"\n"),
        None => String::new(),
    };
    format!(
        "\n[[feed.degradation.level]]\nlevel = {}\nname = \"{}\"\n{}{}dwell = \"{}\"\ngrace = \"{}\"\nmanual = {}\neffects = {:?}\n",
        level.level,
        level.name,
        condition("enter", &level.enter),
        condition("exit", &level.exit),
        duration::format(level.dwell),
        duration::format(level.grace),
        level.manual,
        level.effects,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quick_policy_is_valid_and_matches_preset_levels() {
        let (preset, mut quick) = (Policy::feed_dependencies(), Policy::feed_dependencies());
        shorten_windows(&mut quick);
        assert_eq!(quick.check(), [] as [&str; 0]);
        for (quick, preset) in quick.rung.iter().zip(&preset.rung) {
            assert_eq!((quick.level, &quick.effects), (preset.level, &preset.effects));
            assert!(quick.enter.is_some() && quick.exit.is_some(), "{}", quick.name);
        }
    }
}
