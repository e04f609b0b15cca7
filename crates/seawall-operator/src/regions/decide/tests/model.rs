//! One database under a model of Patroni, with an operator in each region. A tick is a second.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use seawall_net::problem::Problem;
use seawall_policy::{Mono, Wall};
use serde_json::{Value, json};

use crate::regions::decide::{self, Request};
use crate::regions::holds::{self, Statement, Statements};
use crate::regions::observation::{Observation, ProbeWrite, Report};
use crate::regions::patroni::{ClusterState, Keys, Write};
use crate::regions::record::{Kind, Operation, Record, StepName};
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
    /// The last that a connected operator has stored.
    pub(super) record: Record,
    /// Each operator's own, without a global registry.
    copies: Vec<Record>,
    /// The regions whose databases a person has stopped, and starts once the other region shows them as fenced.
    pub(super) stopped: BTreeSet<String>,
    holds: Statements,
    /// Why the primary commits no probe write.
    pub(super) write_error: Option<String>,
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
            copies: vec![Record::default(); if topology.has_global_registry() { 0 } else { 2 }],
            stopped: BTreeSet::new(),
            holds: Statements::new(),
            write_error: None,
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

    /// Stores the statement of `host` that it holds writes for `regions`, with a bound of 2 s.
    pub(super) fn state_hold(&mut self, host: &str, timeline: u64, regions: &[&str]) {
        let bounds_ms = regions.iter().map(|region| ((*region).to_owned(), 2000)).collect();
        self.holds.insert(holds::key("a", host), Statement { timeline, bounds_ms });
    }

    pub(super) fn link(&self, region: &str) -> Link {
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
            self.start_fenced();
        }
    }

    fn start_fenced(&mut self) {
        let is_connected = self.links.values().all(|(link, _)| *link == Link::Up);
        for node in self.nodes.iter().filter(|_| is_connected) {
            if self.operators[0]
                .state(&self.database.clusters[node.cluster])
                .is_some_and(ClusterState::is_standby)
            {
                self.stopped.remove(&node.region);
            }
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
        let source = source
            .filter(|source| !self.stopped.contains(&source.region) && !self.stopped.contains(&node.region));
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
        let is_stopped = self.stopped.contains(region);
        let reaches = !is_stopped && self.reaches(region, &self.database.clusters[cluster].dcs);
        let node = &mut self.nodes[index];
        if is_stopped || link == Link::Down || (link == Link::Cut && !reaches && now - renewed_at >= TTL - 2)
        {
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
        let named = state.candidate.as_ref().map(|candidate| *candidate == host);
        let is_synchronous = state.sync_leader.as_ref().is_none_or(|last| *last == host)
            || state.sync_standbys.contains(&host);
        // Without a leader, Patroni ignores a request for a member that is gone.
        let is_gone = |candidate: &String| *candidate != host && !state.servers.contains_key(candidate);
        let may_lead = named.filter(|_| !state.candidate.iter().any(is_gone)).unwrap_or(is_synchronous);
        let mut has_lock = state.leader.as_ref() == Some(&host);
        if has_lock && named == Some(false) {
            has_lock = self.keys[cluster].remove("leader").is_none();
            // A clean shutdown sends all WAL.
            let log = self.nodes[index].log.clone();
            self.nodes
                .iter_mut()
                .filter(|node| state.sync_standbys.contains(&node.host))
                .for_each(|node| node.log = log.clone());
        } else if state.leader.is_none() && may_lead {
            self.put(cluster, "leader", host.clone().into());
            self.put(cluster, "failover", json!({}));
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
        let primary = self.primaries().into_iter().find(|node| self.connects(site, &node.region));
        let result = primary.map(|node| node.timeline).ok_or_else(|| "no response".to_owned());
        let result = self.write_error.clone().map_or(result, Err);
        let own = self.operators.iter().position(|operator| operator.site == site).unwrap();
        let write = ProbeWrite { operation: self.record_of(own).recency().0, result };
        Report {
            writes: [(self.database.name.clone(), write)].into(),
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
        let states = Vec::from_iter(self.keys.iter().cloned().map(ClusterState::parse));
        let all_reports =
            BTreeMap::from_iter(self.links.keys().map(|site| (site.clone(), self.report(site))));
        for index in 0..self.operators.len() {
            let site = self.operators[index].site.clone();
            let clusters = self.database.clusters.iter().zip(&states);
            let clusters = clusters.filter(|(cluster, _)| self.reaches(&site, &cluster.dcs));
            let clusters = clusters.map(|(cluster, state)| (cluster.scope.clone(), state.clone())).collect();
            let heard = self.links.keys().filter(|other| self.reaches(&site, &Dcs::Region((*other).clone())));
            let mut reports =
                BTreeMap::from_iter(heard.map(|other| (other.clone(), all_reports[other].clone())));
            reports.insert(site.clone(), all_reports[&site].clone());
            // The operators' wall clocks are an hour apart.
            let wall = Wall((self.now as i64 + 3600 * index as i64) * 1000);
            let operator = &mut self.operators[index];
            operator.update(clusters, Mono(0) + Duration::from_secs(self.now), wall);
            operator.reports = reports;
            operator.holds = self.holds.clone();
            operator.note_step(self.copies.get(index).unwrap_or(&self.record));
        }
    }

    /// The connected operators take turns, so every step is resumed by another.
    fn turn(&self) -> Option<usize> {
        let is_connected = |index: &usize| self.link(&self.operators[*index].site) == Link::Up;
        let connected = Vec::from_iter((0..self.operators.len()).filter(is_connected));
        connected.get(self.now as usize % connected.len().max(1)).copied()
    }

    pub(super) fn holder(&self) -> Option<&Observation> {
        Some(&self.operators[self.turn()?])
    }

    pub(super) fn record_of(&self, operator: usize) -> &Record {
        self.copies.get(operator).unwrap_or(&self.record)
    }

    /// The record from which an operator continues.
    pub(super) fn read(&self, operator: usize) -> Result<Record, String> {
        let seen = &self.operators[operator];
        let own = self.record_of(operator);
        let theirs = self.copies.get(operator ^ 1).filter(|_| seen.clusters.len() == 2);
        Ok(match theirs {
            Some(theirs) if decide::adopts(seen, &seen.clusters, own, theirs)? => theirs.clone(),
            _ => own.clone(),
        })
    }

    fn store(&mut self, operator: usize, before: &Record, mut record: Record) {
        if record != *before {
            record.revision += 1;
            record = serde_json::from_value(json!(record)).unwrap();
        }
        if let Some(copy) = self.copies.get_mut(operator) {
            *copy = record.clone();
        }
        if self.link(&self.operators[operator].site) == Link::Up {
            self.record = record;
        }
    }

    fn act(&mut self) {
        if self.copies.is_empty() {
            return self.turn().into_iter().for_each(|operator| self.round(operator));
        }
        for operator in 0..self.copies.len() {
            if matches!(self.link(&self.operators[operator].site), Link::Up | Link::Cut) {
                self.round(operator);
            }
        }
    }

    fn round(&mut self, operator: usize) {
        let Ok(before) = self.read(operator) else { return };
        let mut record = before.clone();
        let seen = &self.operators[operator];
        let writes = decide::round(seen, &mut record);
        let is_verified = |record: &Record| {
            let newest = record.operations.first()?;
            newest.steps.iter().any(|step| step.name == StepName::Verify).then_some(newest.id)
        };
        if is_verified(&record) > is_verified(&before) {
            assert_eq!(self.primaries().len(), 1, "verified without a primary: {record:#?}");
        }

        let mut receipts = BTreeSet::new();
        for server in
            seen.topology.name_servers().iter().filter(|server| self.connects(&seen.site, &server.region))
        {
            receipts.extend(record.drains.iter().map(|(region, drain)| drain.receipt(&server.host, region)));
        }
        self.operators[operator].applied = receipts;
        self.store(operator, &before, record);
        self.apply(writes);
    }

    fn apply(&mut self, writes: Vec<Write>) {
        for Write { key, index, value, .. } in if self.drops_writes { Vec::new() } else { writes } {
            let cluster =
                self.database.clusters.iter().position(|cluster| key.starts_with(&cluster.key(""))).unwrap();
            let name = key.rsplit('/').next().unwrap();
            if self.keys[cluster].get(name).map_or(0, |(_, index)| *index) != index {
                assert!(!self.copies.is_empty(), "one operator writes {key} twice");
                continue;
            }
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
        let operator = self.turn().ok_or_else(|| Problem::unavailable("no operator"))?;
        self.request_at(operator, kind, region, is_approved)
    }

    pub(super) fn request_at(
        &mut self,
        operator: usize,
        kind: Kind,
        region: &str,
        is_approved: bool,
    ) -> Result<Operation, Problem> {
        self.observe();
        let before = self.read(operator).map_err(Problem::unavailable)?;
        let mut record = before.clone();
        let request = Request { kind, region: region.into(), to: None, is_approved };
        let result = decide::accept(&self.operators[operator], &mut record, &request);
        self.store(operator, &before, record);
        result
    }
}
