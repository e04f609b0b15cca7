//! A graph and a feed that find each other without a registry, and a proxy between the feed and its ranker: whatever the
//! feed can lose can be taken from it one at a time.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use seawall_policy::duration;
use seawall_policy::ladder::{Policy, Rung};

use super::{DrillError, FEED_SET, Mechanism, Member, READY_WITHIN, Stage, spec};
use crate::fault::damage::Damage;
use crate::fault::process::free_ports;
use crate::fault::proxy::Proxy;

/// Of a quick run, which has no time for the preset's windows. Grace outlasts the 30 s for which a cold cache is counted.
const DWELL_QUICK: Duration = Duration::from_secs(1);
const GRACE_QUICK: Duration = Duration::from_secs(35);
const RANK_TIMEOUT_QUICK: &str = "feed.rank_timeout=2s";
const BREAKER_QUICK: &str = "graph.store_breaker.open.for=1s";

/// The smallest cache there is, with room for some sixty full feeds; and feeds that are ranked again every other second,
/// so that a ranker that is slow is noticed by few readers.
const TIGHT: &[&str] = &["feed.cache=1MiB", "feed.fresh_for=2s"];

/// The two processes and the proxy.
pub(in crate::scenario) struct Proxied {
    graph: Member,
    feed: Member,
    /// The second of the graph's two databases; the first has its lease as well.
    shard: PathBuf,
    /// Between the feed and its ranker.
    pub(in crate::scenario) ranker: Proxy,
}

impl Proxied {
    /// Starts them; returns when the feed serves, at the address that is returned.
    pub(in crate::scenario) async fn start(stage: &Stage) -> Result<(Proxied, SocketAddr), DrillError> {
        let ports = free_ports(5).map_err(DrillError::setup("find free ports"))?;
        let [registry, http, resp, feed, own] =
            [0, 1, 2, 3, 4].map(|i| SocketAddr::from((Ipv4Addr::LOCALHOST, ports[i])));
        let ranker = Proxy::start(own, stage.seed, stage.clock.clone()).await;
        let ranker = ranker.map_err(DrillError::setup("start a proxy"))?;
        // Nobody listens where the registry should be.
        let config = format!(
            "[discovery]\nregistry = [\"{registry}\"]\n\n[discovery.static]\ngraph = [\"{http}\"]\n\
             graph-resp = [\"{resp}\"]\nfeed-ranker = [\"{}\"]\n\n[graph]\nlisten = \"{http}\"\n\
             resp_listen = \"{resp}\"\nshards = 2\n\n[feed]\nlisten = \"{feed}\"\nranker_listen = \"{own}\"\n{}",
            ranker.address(),
            ladder(stage)
        );
        let quick: &[&str] = if stage.options.quick { &[RANK_TIMEOUT_QUICK] } else { &[] };
        let feed_set = [FEED_SET, TIGHT, quick].concat();
        let graph_set: &[&str] = if stage.options.quick { &[BREAKER_QUICK] } else { &[] };
        let mut graph =
            Member::start(http, spec(stage, "graph", &["graph"], "graph-data", &config, graph_set)?)?;
        graph.ready().await?;
        let mut member =
            Member::start(feed, spec(stage, "feed", &["feed"], "feed-data", &config, &feed_set)?)?;
        member.ready().await?;
        let shard = stage.folder.join("graph-data/graph-1.db");
        Ok((Proxied { graph, feed: member, shard, ranker }, feed))
    }

    /// Ends the feed and starts it again, with nothing in memory; returns when it is ready.
    pub(in crate::scenario) async fn restart_feed(&mut self) -> Result<(), DrillError> {
        self.feed.process.terminate()?;
        self.feed.process.ended(READY_WITHIN).await?;
        self.feed.start_again().await?;
        self.feed.ready().await
    }

    /// One of the graph's databases cannot be read any more.
    pub(in crate::scenario) fn damage_shard(&mut self) -> Result<Damage, DrillError> {
        Damage::to(&self.shard, &mut self.graph.process).map_err(DrillError::setup("damage a database"))
    }

    /// It can again.
    pub(in crate::scenario) fn mend_shard(&mut self, damage: Damage) -> Result<(), DrillError> {
        damage.mend(&mut self.graph.process).map_err(DrillError::setup("mend a database"))
    }
}

/// The feed's ladder as a part of its configuration; nothing where it is the preset.
fn ladder(stage: &Stage) -> String {
    let without = |mechanism| stage.options.without.contains(&mechanism);
    let mut policy = Policy::s1_feed();
    if stage.options.quick {
        quicken(&mut policy);
    }
    for rung in &mut policy.rung {
        if without(Mechanism::Grace) {
            rung.grace = Duration::ZERO;
        }
        if without(Mechanism::Ladder) {
            *rung = Rung { enter: None, exit: None, grace: Duration::ZERO, manual: true, ..rung.clone() };
        }
    }
    if policy == Policy::s1_feed() { String::new() } else { policy.rung.iter().map(text).collect() }
}

/// The same levels for the same reasons, in seconds instead of minutes. A ranker counts as slow later, as the machine may
/// be busy with others' work.
fn quicken(policy: &mut Policy) {
    let conditions = [
        ("p95(ranking) > 500ms for 2s or breaker(ranking) != closed", "p95(ranking) < 400ms for 2s"),
        ("hit(feed-cache) < 50%", "hit(feed-cache) > 60%"),
        ("degraded(shards) > 20%", "degraded(shards) < 10% for 2s"),
    ];
    policy.rung.truncate(conditions.len());
    for (rung, (enter, exit)) in policy.rung.iter_mut().zip(conditions) {
        (rung.enter, rung.exit, rung.dwell) = (enter.parse().ok(), exit.parse().ok(), DWELL_QUICK);
        if !rung.grace.is_zero() {
            rung.grace = GRACE_QUICK;
        }
    }
}

/// A rung as the configuration file has it.
fn text(rung: &Rung) -> String {
    let condition = |key: &str, condition: &Option<_>| match condition {
        Some(condition) => format!("{key} = \"{condition}\"\n"),
        None => String::new(),
    };
    format!(
        "\n[[feed.ladder.rung]]\nlevel = {}\nname = \"{}\"\n{}{}dwell = \"{}\"\ngrace = \"{}\"\nmanual = {}\neffects = {:?}\n",
        rung.level,
        rung.name,
        condition("enter", &rung.enter),
        condition("exit", &rung.exit),
        duration::format(rung.dwell),
        duration::format(rung.grace),
        rung.manual,
        rung.effects,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quick_ladder_has_the_presets_levels_and_is_a_good_one() {
        let (preset, mut quick) = (Policy::s1_feed(), Policy::s1_feed());
        quicken(&mut quick);
        assert_eq!(quick.check(), [] as [&str; 0]);
        for (quick, preset) in quick.rung.iter().zip(&preset.rung) {
            assert_eq!((quick.level, &quick.effects), (preset.level, &preset.effects));
            assert!(quick.enter.is_some() && quick.exit.is_some(), "{}", quick.name);
        }
    }
}
