//! One database under a model of Patroni, with an operator in each region. A tick is a second.

use std::collections::BTreeMap;
use std::time::Duration;

use seawall_net::problem::Problem;
use seawall_policy::{Mono, Wall};
use serde_json::{Value, json};

use crate::regions::decide::{self, Request};
use crate::regions::observation::{Observation, Report};
use crate::regions::patroni::{ClusterState, Keys, Write};
use crate::regions::record::{Kind, Operation, Record};
use crate::regions::topology::{Cluster, Database, Dcs, LEADER_TTL, Topology};

const TTL: u64 = LEADER_TTL.as_secs();

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Link {
    Up,
    /// It runs, and reaches no other site.
    Cut,
    Down,
    /// Only PostgreSQL runs.
    WithoutPatroni,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) region: String,
    host: String,
    cluster: usize,
    role: &'static str,
    timeline: u64,
    renewed_at: u64,
    /// The ticks at which its commits were made.
    pub(super) log: Vec<u64>,
    pub(super) is_stuck: bool,
}

pub(super) struct World {
    now: u64,
    database: Database,
    /// By region: its link, and since when.
    links: BTreeMap<String, (Link, u64)>,
    keys: Vec<Keys>,
    pub(super) nodes: Vec<Node>,
    pub(super) operators: Vec<Observation>,
    pub(super) record: Record,
    /// Every commit that any primary has made.
    pub(super) commits: Vec<u64>,
    /// The operator dies after storing the record, and before its writes.
    pub(super) drops_writes: bool,
    /// The systems that serve in no region.
    pub(super) unready: Vec<String>,
}

impl World {
    /// Each region is `NAME` or `NAME:KEY = VALUE`.
    pub(super) fn new(head: &str, regions: &[&str]) -> World {
        let section = |region: &&str| {
            let (name, rest) = region.split_once(':').unwrap_or((region, ""));
            format!("[[region]]\nname = '{name}'\nhosts = ['{name}1']\ndatabases = ['{name}1']\n{rest}\n")
        };
        let topology =
            Topology::parse(&format!("{head}\n{}", String::from_iter(regions.iter().map(section)))).unwrap();
        let names = || topology.regions.iter().map(|region| region.name.clone());
        let database = topology.databases().remove(0);
        let mut world = World {
            now: 1,
            links: names().map(|name| (name, (Link::Up, 0))).collect(),
            keys: vec![Keys::new(); database.clusters.len()],
            nodes: Vec::new(),
            operators: names().map(|name| Observation::new(topology.clone(), name.clone(), name)).collect(),
            record: Record::default(),
            commits: Vec::new(),
            drops_writes: false,
            unready: Vec::new(),
            database: database.clone(),
        };
        for (cluster, Cluster { members, .. }) in database.clusters.iter().enumerate() {
            let standby = json!({ "standby_cluster": { "host": database.clusters[0].host_list() } });
            world.put(cluster, "config", if cluster == 0 { json!({}) } else { standby });
            for member in members {
                let (host, region) = (member.host.clone(), member.region.clone());
                world.nodes.push(Node { host, region, cluster, role: "replica", ..Node::default() });
            }
        }
        world.run(10);
        world
    }

    pub(super) fn set(&mut self, region: &str, link: Link) {
        let last = self.links.get_mut(region).unwrap();
        *last = (link, if last.0 == Link::Up { self.now } else { last.1 });
    }

    pub(super) fn put(&mut self, cluster: usize, name: &str, value: Value) {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        self.keys[cluster].insert(name.to_owned(), (text, self.now));
    }

    fn link(&self, region: &str) -> Link {
        self.links[region].0
    }

    fn connects(&self, from: &str, to: &str) -> bool {
        let is_connected = |region| matches!(self.link(region), Link::Up | Link::WithoutPatroni);
        (from == to && self.link(to) != Link::Down) || (is_connected(from) && is_connected(to))
    }

    fn reaches(&self, from: &str, dcs: &Dcs) -> bool {
        match dcs {
            Dcs::Global => self.link(from) == Link::Up,
            Dcs::Region(region) => self.connects(from, region) && self.link(region) != Link::WithoutPatroni,
        }
    }

    /// The servers that take writes.
    pub(super) fn primaries(&self) -> Vec<&Node> {
        self.nodes
            .iter()
            .filter(|node| node.role == "master" && self.link(&node.region) != Link::Down)
            .collect()
    }

    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += 1;
            (0..self.nodes.len()).for_each(|node| self.replicate(node));
            (0..self.nodes.len()).for_each(|node| self.patroni(node));
            assert!(self.primaries().len() <= 1, "two primaries at {} s: {:#?}", self.now, self.record);
            self.observe();
            self.act();
        }
    }

    fn replicate(&mut self, index: usize) {
        let node = &self.nodes[index];
        let state = ClusterState::parse(self.keys[node.cluster].clone());
        let remote =
            state.config["standby_cluster"]["host"].as_str().and_then(|hosts| hosts.split(',').next());
        let source = state.leader.as_deref().filter(|leader| *leader != node.host).or(remote);
        let source = self.nodes.iter().find(|other| Some(other.host.as_str()) == source);
        let source =
            source.filter(|source| self.connects(&node.region, &source.region) && source.role != "demoted");
        if let Some(source) = source.filter(|_| node.role != "master" && !node.is_stuck)
            && (source.role == "master"
                || (source.timeline >= node.timeline && source.log.starts_with(&node.log)))
        {
            (self.nodes[index].timeline, self.nodes[index].log) = (source.timeline, source.log.clone());
        }
    }

    fn patroni(&mut self, index: usize) {
        let (now, Node { region, host, cluster, renewed_at, .. }) = (self.now, &self.nodes[index]);
        let (link, host, cluster, renewed_at) = (self.link(region), host.clone(), *cluster, *renewed_at);
        let reaches = self.reaches(region, &self.database.clusters[cluster].dcs);
        let node = &mut self.nodes[index];
        if link == Link::Down || (link == Link::Cut && !reaches && now - renewed_at >= TTL - 2) {
            node.role = "replica";
        }
        if node.role == "master" {
            node.log.push(now);
            self.commits.push(now);
        }
        if reaches {
            self.nodes[index].renewed_at = now;
            self.cycle(index);
        } else if now - renewed_at >= TTL {
            self.keys[cluster].retain(|name, (text, _)| *name != format!("members/{host}") && *text != host);
        }
    }

    /// One round of Patroni's loop.
    fn cycle(&mut self, index: usize) {
        let Node { host, cluster, role, .. } = &self.nodes[index];
        let (host, cluster, was) = (host.clone(), *cluster, *role);
        let state = ClusterState::parse(self.keys[cluster].clone());
        let named = self.keys[cluster]
            .get("failover")
            .map(|(text, _)| text.contains(&format!("\"member\":\"{host}\"")));
        let is_synchronous = state.sync_leader.as_ref().is_none_or(|last| *last == host)
            || state.sync_standbys.contains(&host);
        let mut has_lock = state.leader.as_ref() == Some(&host);
        if has_lock && named == Some(false) {
            has_lock = self.keys[cluster].remove("leader").is_none();
            // A clean shutdown sends all WAL.
            let log = self.nodes[index].log.clone();
            self.nodes
                .iter_mut()
                .filter(|node| state.sync_standbys.contains(&node.host))
                .for_each(|node| node.log = log.clone());
        } else if state.leader.is_none() && named.unwrap_or(is_synchronous) {
            self.put(cluster, "leader", host.clone().into());
            self.keys[cluster].remove("failover");
            has_lock = true;
        }
        let role = match (has_lock, state.is_standby()) {
            (true, false) => "master",
            _ if was == "master" => "demoted",
            (true, true) => "standby_leader",
            (false, _) => "replica",
        };
        let node = &mut self.nodes[index];
        (node.role, node.timeline) = (role, node.timeline + u64::from(role == "master" && was != "master"));
        let (timeline, position) = (node.timeline, 1000 + node.log.len());
        let running = if role == "demoted" { "stopped" } else { "running" };
        let member =
            json!({ "role": role, "state": running, "timeline": timeline, "xlog_location": position });
        self.put(cluster, &format!("members/{host}"), member);
        if has_lock {
            self.put(cluster, "status", json!({ "optime": position }));
        }
        if role == "master" {
            let count = state.config["synchronous_node_count"].as_u64().unwrap_or(1) as usize;
            let is_standby = |node: &&Node| node.cluster == cluster && node.host != host && !node.is_stuck;
            let standbys =
                self.nodes.iter().rev().filter(is_standby).filter(|node| self.link(&node.region) == Link::Up);
            let names = Vec::from_iter(standbys.take(count).map(|node| node.host.as_str())).join(",");
            self.put(cluster, "sync", json!({ "leader": host, "sync_standby": names }));
        }
    }

    fn report(&self, site: &str) -> Report {
        let is_silent =
            |region: &str| !self.connects(site, region) || self.link(region) == Link::WithoutPatroni;
        let silent = self.links.iter().filter(|(region, _)| *region != site && is_silent(region));
        let silence = |(region, (_, since)): (&String, &(Link, u64))| {
            (region.clone(), (self.now - self.links[site].1.max(*since)) * 1000)
        };
        let responds = |cluster: &Cluster| cluster.regions.iter().any(|region| self.connects(site, region));
        Report {
            silent_ms: silent.map(silence).collect(),
            seen: self.links.keys().cloned().collect(),
            postgres_responds: self
                .database
                .clusters
                .iter()
                .map(|all| (all.scope.clone(), responds(all)))
                .collect(),
            unready: self.unready.clone(),
        }
    }

    fn observe(&mut self) {
        for index in 0..self.operators.len() {
            let site = self.operators[index].site.clone();
            let clusters = self.database.clusters.iter().zip(&self.keys);
            let clusters = clusters.filter(|(cluster, _)| self.reaches(&site, &cluster.dcs));
            let clusters = clusters
                .map(|(cluster, keys)| (cluster.scope.clone(), ClusterState::parse(keys.clone())))
                .collect();
            let heard = self.links.keys().filter(|other| self.reaches(&site, &Dcs::Region((*other).clone())));
            let reports = heard.map(|other| (other.clone(), self.report(other))).collect();
            let operator = &mut self.operators[index];
            operator.update(clusters, Mono(0) + Duration::from_secs(self.now), Wall(self.now as i64 * 1000));
            operator.reports = reports;
        }
    }

    /// The connected operators take turns, so every step is resumed by another.
    pub(super) fn holder(&self) -> Option<&Observation> {
        let connected =
            Vec::from_iter(self.operators.iter().filter(|operator| self.link(&operator.site) == Link::Up));
        connected.get(self.now as usize % connected.len().max(1)).copied()
    }

    fn act(&mut self) {
        let mut record = self.record.clone();
        let Some(seen) = self.holder() else { return };
        let (writes, servers) = (decide::round(seen, &mut record), seen.topology.name_servers());
        for (region, drain) in &record.drains {
            for server in &servers {
                let receipt = (server.host.clone(), region.clone(), drain.operation);
                if self.link(&server.region) == Link::Up {
                    self.operators
                        .iter_mut()
                        .for_each(|operator| _ = operator.applied.insert(receipt.clone()));
                }
            }
        }
        self.record = serde_json::from_value(json!(record)).unwrap();
        for Write { key, index, value, .. } in if self.drops_writes { Vec::new() } else { writes } {
            let cluster =
                self.database.clusters.iter().position(|cluster| key.starts_with(&cluster.key(""))).unwrap();
            let name = key.rsplit('/').next().unwrap();
            assert_eq!(
                self.keys[cluster].get(name).map_or(0, |(_, index)| *index),
                index,
                "{key} is written twice"
            );
            match value {
                Some(value) => self.put(cluster, name, value),
                None => drop(self.keys[cluster].remove(name)),
            }
        }
    }

    pub(super) fn request(
        &mut self,
        kind: Kind,
        region: &str,
        is_approved: bool,
    ) -> Result<Operation, Problem> {
        let mut record = self.record.clone();
        let seen = self.holder().ok_or_else(|| Problem::unavailable("no operator"))?;
        let result = decide::accept(
            seen,
            &mut record,
            &Request { kind, region: region.into(), to: None, is_approved },
        );
        self.record = record;
        result
    }
}
