//! The loop that offers this node's claims to the others, merges theirs, and finds them in the first place.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_consensus::gossip::{Gossip, Reader, Update};
use seawall_net::host::{Host, State as Readiness};
use seawall_net::resolve::Resolver;
use seawall_net::telemetry::Gauge;
use seawall_policy::Rng;
use tokio::sync::watch;

use super::claim::Key;
use super::members::{INFO_KEY, Info, Member, Members};
use super::mirror::{Mirror, REPORT_PREFIX};
use super::node::Node;
use crate::machine::Command;

/// Changes are merged, and passed on to one node, this often in each interval.
pub(super) const READS_PER_INTERVAL: u32 = 5;
/// The key in the private registry with some of the other nodes' addresses, to find them after a restart.
pub(super) const PEERS_KEY: &str = "peers";
const PEERS_MAX: usize = 8;
/// A node with company contacts a seed every this many intervals, which reunites a cluster after a long partition.
const SEED_INTERVALS: u32 = 10;
/// A node that stays alone says so after [`SEED_INTERVALS`], and then every this many intervals.
const ALONE_WARNING_INTERVALS: u32 = 60;
/// How many nodes are notified of a shutdown, and how long their responses are waited for.
const LEAVE_FANOUT: usize = 3;
const LEAVE_DELAY: Duration = Duration::from_millis(300);
pub(super) const WAITING: Readiness = Readiness::Starting("waiting for the other gossip nodes");

pub(super) struct Exchange {
    pub(super) node: Arc<Node>,
    pub(super) gossip: Gossip,
    pub(super) members: Mutex<Members>,
    pub(super) address: SocketAddr,
    pub(super) interval: Duration,
}

struct Metrics {
    alive: Gauge,
    silent: Gauge,
    stale: Gauge,
}

impl Exchange {
    /// Lock order: the members, the view, then the private registry's leases.
    pub(super) fn members(&self) -> MutexGuard<'_, Members> {
        self.members.lock()
    }

    /// Runs until shutdown. Reads are served once the other nodes' claims have arrived, or after `patience` without.
    pub(super) async fn run(
        self: Arc<Self>,
        ready: watch::Sender<Readiness>,
        patience: Duration,
        host: Host,
    ) {
        let metrics = Metrics {
            alive: host
                .metrics
                .gauge("gossip_members", "Gossip nodes that are heard from, including this one"),
            silent: host
                .metrics
                .gauge("gossip_silent_members", "Gossip nodes that went silent and are not evicted yet"),
            stale: host.metrics.gauge(
                "gossip_stale_instances",
                "Instances that are served although their gossip node is gone",
            ),
        };
        let (registry, started) = (&self.node.registry, host.clock.now());
        let mut rng = Rng::new(xxhash_rust::xxh3::xxh3_64(registry.me.id.as_bytes()));
        let (mut reader, mut info, mut remembered) = (Reader::default(), Info::default(), None);
        let mut mirror = Mirror::default();
        loop {
            let has_news = self.merge(reader.read(&self.gossip).await, &mut mirror);
            let (evicted, releases, peers) = {
                let members = self.members();
                self.report(&members, &metrics, &ready, host.clock.now().since(started) >= patience);
                (members.evicted(), members.releases, addresses(&members, Member::is_alive))
            };
            let failed = self.members().failed();
            let has_left = host.tasks.is_stopping();
            let (mut unsent, current) = (
                self.node.take_unsent(),
                Info { name: self.node.spec.name.clone(), has_left, evicted, failed, releases },
            );
            // After the claims are taken, so that no eviction is sent before its report.
            if let Some(policy) = registry.state.leases().policy() {
                mirror.report(policy, &mut unsent);
            }
            if std::mem::replace(&mut info, current) != info {
                unsent.insert(INFO_KEY.to_owned(), serde_json::to_string(&info).ok());
            }
            let fanout = if has_left { LEAVE_FANOUT } else { usize::from(has_news || !unsent.is_empty()) };
            if !unsent.is_empty() {
                self.gossip.publish(unsent).await;
            }
            let first = rng.below(peers.len().max(1) as u64) as usize;
            peers
                .iter()
                .cycle()
                .skip(first)
                .take(fanout.min(peers.len()))
                .for_each(|peer| self.gossip.contact(*peer));
            if has_left {
                return self.leave().await;
            }
            self.remember_peers(&mut remembered);
            tokio::select! {
                _ = host.tasks.sleep(self.interval / READS_PER_INTERVAL) => {}
                reason = self.gossip.failed() => panic!("gossip stopped: {reason}"),
            }
        }
    }

    /// Stays for the other nodes' responses, and offers the writes that were still in progress.
    async fn leave(&self) {
        tokio::time::sleep(LEAVE_DELAY).await;
        self.gossip.publish(self.node.take_unsent()).await;
        let peers = addresses(&self.members(), Member::is_alive);
        peers.into_iter().take(LEAVE_FANOUT).for_each(|peer| self.gossip.contact(peer));
        tokio::time::sleep(LEAVE_DELAY).await;
    }

    /// Returns whether anything has changed.
    fn merge(&self, mut updates: Vec<Update>, mirror: &mut Mirror) -> bool {
        let (mut infos, mut claims, mut reports) = (HashMap::new(), Vec::new(), Vec::new());
        for Update { id, entries, .. } in &mut updates {
            for (key, value) in entries.drain(..) {
                let parsed = match (Key::decode(&key), value) {
                    (Some(key), value) => value
                        .map(|text| serde_json::from_str(&text))
                        .transpose()
                        .map(|it| claims.push((id.clone(), key, it))),
                    (None, Some(text)) if key == INFO_KEY => {
                        serde_json::from_str(&text).map(|it| drop(infos.insert(id.clone(), it)))
                    }
                    (None, value) => match key.strip_prefix(REPORT_PREFIX).and_then(|id| id.parse().ok()) {
                        Some(lease) => value
                            .map(|text| serde_json::from_str(&text))
                            .transpose()
                            .map(|it| reports.push((id.clone(), lease, it))),
                        // From a newer build.
                        None => Ok(()),
                    },
                };
                if parsed.is_err() {
                    tracing::warn!(node = id, key, "cannot read a gossip entry; upgrade this node");
                }
            }
        }
        let has_news = !infos.is_empty() || !claims.is_empty() || !reports.is_empty();
        let now = self.node.registry.now();
        let mut members = self.members();
        let mut view = self.node.view();
        claims.into_iter().for_each(|(id, key, claim)| view.set(&id, key, claim));
        let is_released = members.observe(&updates, infos, &reports, &mut view, now);
        view.commit(now);
        if let Some(policy) = self.node.registry.state.leases().policy() {
            mirror.update(policy, &reports, (&members, &mut view), (self.interval, now));
            if is_released {
                policy.release();
            }
            members.evict_overdue(&mut view, &|key| mirror.is_held(policy, key));
        } else {
            view.touched.clear();
            members.evict_overdue(&mut view, &|_| false);
        }
        view.commit(now);
        has_news
    }

    fn report(
        &self,
        members: &Members,
        metrics: &Metrics,
        ready: &watch::Sender<Readiness>,
        is_overdue: bool,
    ) {
        let alive = || members.all.values().filter(|member| member.is_alive());
        let silent =
            members.all.values().filter(|it| !it.is_alive() && !it.info.has_left && !it.is_evicted()).count();
        metrics.alive.set(alive().count() as i64 + 1);
        metrics.silent.set(silent as i64);
        metrics.stale.set(members.stale_count() as i64);
        let has_all = alive().next().is_some() && alive().all(|member| member.is_complete);
        let has_joined =
            self.node.has_joined.fetch_or(has_all || is_overdue, Ordering::AcqRel) || has_all || is_overdue;
        // A predecessor at the same address has only lost its disk.
        let is_namesake =
            |it: &Member| it.was_heard && it.info.name == self.node.spec.name && it.address != self.address;
        let next = match () {
            () if !has_joined => WAITING,
            () if alive().any(is_namesake) => {
                Readiness::Degraded("another gossip node has this name: set registry.node_name".into())
            }
            () if silent > 0 => {
                Readiness::Degraded("some gossip nodes are silent: their instances may be stale".into())
            }
            () => self.node.registry.read_only_state().unwrap_or(Readiness::Ready),
        };
        ready.send_if_modified(|state| std::mem::replace(state, next.clone()) != next);
    }

    fn remember_peers(&self, remembered: &mut Option<Vec<SocketAddr>>) {
        let members = self.members();
        let mut peers = addresses(&members, |member| !member.info.has_left && !member.is_evicted());
        peers.truncate(PEERS_MAX);
        if !members.all.is_empty() && remembered.as_ref() != Some(&peers) {
            let value = serde_json::to_vec(&peers).unwrap_or_default();
            let command = Command::Put { key: PEERS_KEY.to_owned(), value, flags: 0, cas: None };
            *remembered = self.node.registry.log.submit(&command).ok().map(|_| peers);
        }
    }

    /// Contacts the seeds until shutdown: all of them while this node is alone, and otherwise one now and then.
    pub(super) async fn run_seeds(self: Arc<Self>, seeds: Vec<String>, host: Host) {
        let (resolver, mut next, mut alone_for) = (Resolver::new(host.clock.clone()), 0, 0);
        loop {
            let is_alone = !self.members().all.values().any(Member::is_alive);
            let addresses = resolve(&resolver, &seeds).await.0;
            let others: Vec<_> = addresses.into_iter().filter(|address| *address != self.address).collect();
            alone_for = if is_alone && !others.is_empty() { alone_for + 1 } else { 0 };
            if alone_for % ALONE_WARNING_INTERVALS == SEED_INTERVALS {
                // A node does not respond to a datagram with the wrong key, so the cause is unknown here.
                tracing::warn!(
                    seeds = ?others,
                    "no gossip node responds; check that they run, that UDP reaches them, and that they have the same \
                     registry.cluster.key_file and registry.datacenter"
                );
            }
            next += 1;
            let chosen = others.iter().cycle().skip(next % others.len().max(1));
            chosen
                .take(if is_alone { others.len() } else { 1 })
                .for_each(|address| self.gossip.contact(*address));
            if !host.tasks.sleep(self.interval * if is_alone { 1 } else { SEED_INTERVALS }).await {
                return;
            }
        }
    }
}

fn addresses(members: &Members, is_wanted: fn(&Member) -> bool) -> Vec<SocketAddr> {
    members.all.values().filter(|member| is_wanted(member)).map(|member| member.address).collect()
}

/// The addresses of `seeds`, and whether every name has resolved.
pub(super) async fn resolve(resolver: &Resolver, seeds: &[String]) -> (BTreeSet<SocketAddr>, bool) {
    let results = futures_util::future::join_all(seeds.iter().map(|seed| resolver.resolve(seed))).await;
    let has_all = results.iter().all(Result::is_ok);
    (results.into_iter().flatten().flatten().collect(), has_all)
}
