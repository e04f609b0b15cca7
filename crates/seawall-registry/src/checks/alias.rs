//! Alias checks, which mirror the health of another service or node. The leader evaluates one when its target changes.
//!
//! An alias among the target's checks is followed rather than read. Otherwise aliases in a cycle would keep each other
//! critical, and repeat each other's output without end.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use super::outcome::Key;
use crate::changes::Changes;
use crate::machine::model::OWN_CHECK;
use crate::machine::probe::{ProbeResult, Target};
use crate::machine::{Check, Command, Machine, Shared, Status};
use crate::servers::{SHARED_NAME, ServerRecord, server_records};
use crate::service::Registry;

/// Aliases followed for one check.
const FOLLOWED_MAX: usize = 256;
/// Aliases evaluated and proposed together.
const BATCH_MAX: usize = 256;
/// How often leadership is looked at, and a failed write repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A copy of the state that aliases are evaluated on.
struct View {
    own: Machine,
    /// Other nodes, if the registry keeps them apart from its own.
    catalog: Option<Machine>,
    servers: Vec<ServerRecord>,
    is_server: bool,
}

/// Which aliases to evaluate after a change. Node names are in lower case.
#[derive(Default)]
struct Index {
    /// The target's node and service, and the alias.
    by_target: BTreeSet<(Key, Key)>,
    targets: HashMap<Key, Vec<Key>>,
    dirty: BTreeSet<Key>,
}

/// Runs forever.
pub(super) async fn run(registry: &Registry) {
    loop {
        if let Some(term) = registry.log.node.leader_term() {
            lead(registry, term).await;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn lead(registry: &Registry, term: u64) {
    let has_catalog = !Arc::ptr_eq(&registry.state, &registry.catalog);
    let (feed, catalog_feed) = (registry.state.follow(), has_catalog.then(|| registry.catalog.follow()));
    let mut index = Index::default();
    while registry.log.node.leader_term() == Some(term) {
        let catalog_changes = async {
            match &catalog_feed {
                Some(feed) => feed.next().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changes = feed.next() => {
                index.update(&registry.state.machine(), &changes);
                index.mark(&registry.state.machine(), &changes);
            }
            changes = catalog_changes => index.mark(&registry.catalog.machine(), &changes),
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
        while !index.dirty.is_empty() {
            let batch: Vec<Key> = std::iter::from_fn(|| index.dirty.pop_first()).take(BATCH_MAX).collect();
            if write(registry, has_catalog, &batch).await.is_none() {
                index.dirty.extend(batch);
                break;
            }
        }
    }
}

/// A result that loses against another write is not repeated here: that write marks the alias again.
async fn write(registry: &Registry, has_catalog: bool, aliases: &[Key]) -> Option<()> {
    let own = registry.state.machine().clone();
    let catalog = has_catalog.then(|| registry.catalog.machine().clone());
    let view = View { servers: server_records(&own), own, catalog, is_server: registry.is_server };
    let mut proposals = Vec::new();
    for alias in aliases.iter().filter_map(|(node, id)| view.own.check(node, id)) {
        let Some((status, output)) = view.evaluate(alias) else { continue };
        if (status, &output) != (alias.status, &alias.output) {
            let (node, id, modified) = (alias.node.clone(), alias.id.clone(), alias.modified);
            let result = ProbeResult { node, id, status, output, modified, checker: None };
            proposals.push(registry.log.submit_as_leader(&Command::ProbeResult(Box::new(result))).ok()?);
        }
    }
    for proposal in proposals {
        proposal.applied().await.ok()?;
    }
    tokio::task::yield_now().await;
    Some(())
}

/// An alias's `AliasNode` and `AliasService`, and the nodes on which to look for that service.
fn target<'a>(check: &'a Check, servers: &'a [ServerRecord]) -> Option<(&'a str, &'a str, Vec<&'a str>)> {
    let probe = check.probe.as_ref()?;
    let Target::Alias { node, service, .. } = &probe.target else { return None };
    let mut nodes = vec![if node.is_empty() { check.node.as_str() } else { node }];
    // A server's agent API covers its own node and the shared one.
    if let Some(origin) = servers.iter().find(|record| record.server.id == probe.origin) {
        nodes.extend([origin.node.as_str(), origin.shared_node().unwrap_or(SHARED_NAME)]);
    }
    Some((node, service, nodes))
}

impl Index {
    /// Indexes the aliases among the changed checks.
    fn update(&mut self, machine: &Machine, changes: &Changes) {
        let mut keys: Vec<Key> = Vec::new();
        let is_alias = |check: &Check| check.probe.as_ref().is_some_and(|probe| probe.is_alias());
        if changes.everything {
            *self = Index::default();
            keys.extend(machine.checks().filter(|c| is_alias(c)).map(|c| (c.node.clone(), c.id.clone())));
        }
        let is_relevant = |key: &&Key| {
            self.targets.contains_key(*key) || machine.check(&key.0, &key.1).is_some_and(|c| is_alias(c))
        };
        keys.extend(changes.checks.iter().filter(is_relevant).cloned());
        let servers = if keys.is_empty() { Vec::new() } else { server_records(machine) };
        for key in keys {
            for old in self.targets.remove(&key).into_iter().flatten() {
                self.by_target.remove(&(old, key.clone()));
            }
            let Some((_, service, nodes)) = machine.check(&key.0, &key.1).and_then(|c| target(c, &servers))
            else {
                continue;
            };
            let targets: Vec<Key> =
                nodes.iter().map(|node| (node.to_ascii_lowercase(), service.to_owned())).collect();
            self.by_target.extend(targets.iter().map(|target| (target.clone(), key.clone())));
            self.targets.insert(key.clone(), targets);
            self.dirty.insert(key);
        }
    }

    /// Marks the aliases whose target has changed.
    fn mark(&mut self, machine: &Machine, changes: &Changes) {
        if changes.everything || self.targets.is_empty() {
            return self.dirty.extend(self.targets.keys().cloned());
        }
        // `None` stands for every service of the node: the check is the node's, or was removed.
        let checks = changes.checks.iter().map(|(node, id)| {
            (node, machine.check(node, id).map(|check| &check.service_id).filter(|id| !id.is_empty()))
        });
        let changed: BTreeSet<_> =
            checks.chain(changes.services.iter().map(|(node, id)| (node, Some(id)))).collect();
        for (node, service) in changed {
            let node = node.to_ascii_lowercase();
            let first = ((node.clone(), service.cloned().unwrap_or_default()), Key::default());
            let affected = self.by_target.range(first..);
            let affected = affected.take_while(|((n, s), _)| *n == node && service.is_none_or(|id| id == s));
            self.dirty.extend(affected.map(|(_, alias)| alias.clone()));
        }
    }
}

impl View {
    /// The status and output of an alias, in Consul's words.
    fn evaluate(&self, alias: &Shared<Check>) -> Option<(Status, String)> {
        target(alias, &self.servers)?;
        let (mut aliases, mut next, mut worst) = (vec![alias.clone()], 0, None::<Shared<Check>>);
        while let Some(alias) = aliases.get(next) {
            let checks = match self.checks_of(alias) {
                Ok(_) if next >= FOLLOWED_MAX => Err(format!("More than {FOLLOWED_MAX} aliases are chained")),
                checks => checks,
            };
            let checks = match checks {
                Ok(checks) => checks,
                Err(reason) => return Some((Status::Critical, reason)),
            };
            for check in checks {
                if target(&check, &self.servers).is_none() {
                    worst = worst.filter(|worst| worst.status >= check.status).or(Some(check));
                } else if !aliases.iter().any(|seen| (&seen.node, &seen.id) == (&check.node, &check.id)) {
                    aliases.push(check);
                }
            }
            next += 1;
        }
        Some(match worst {
            None => (Status::Passing, "No checks found.".to_owned()),
            Some(check) if check.status == Status::Passing => {
                (Status::Passing, "All checks passing.".to_owned())
            }
            Some(check) => {
                // Across gossip nodes a cycle is not visible, and must not make the output grow.
                let cause = check.output.rsplit_once("\" failing: ").filter(|_| check.kind == "alias");
                let cause = cause.map_or(check.output.as_str(), |(_, cause)| cause);
                (check.status, format!("Aliased check {:?} failing: {cause}", check.name))
            }
        })
    }

    /// The checks of an alias's target, or why it has none.
    fn checks_of(&self, alias: &Check) -> Result<Vec<Shared<Check>>, String> {
        let Some((named, service, nodes)) = target(alias, &self.servers) else { return Ok(Vec::new()) };
        let mut has_node = false;
        for name in nodes {
            let mut machines = [&self.own].into_iter().chain(&self.catalog);
            let Some((machine, node)) = machines.find_map(|m| Some((m, &m.node_ignoring_case(name)?.name)))
            else {
                continue;
            };
            has_node = true;
            if service.is_empty() {
                return Ok(machine.node_checks(node).cloned().collect());
            }
            let is_visible = |name: &str| alias.probe.as_ref().is_some_and(|probe| probe.may_follow(name));
            if let Some(mut instance) =
                machine.instance(node, service).filter(|found| is_visible(&found.service.name))
            {
                // Consul evaluates a local alias on the agent, which does not know this check.
                instance.checks.retain(|check| !named.is_empty() || check.id != OWN_CHECK);
                return Ok(instance.checks);
            }
        }
        Err(if !has_node && !self.is_server && self.catalog.is_none() {
            format!("An agent cannot follow node {named}; register this check at a server")
        } else if service.is_empty() {
            format!("Node {named} could not be found")
        } else {
            format!("Service {service} could not be found on node {named}")
        })
    }
}
