//! Anti-entropy: copies the local services and checks to the servers.
//!
//! A local change is sent at once. The servers' entries are read back and compared in full whenever a heartbeat reports
//! a new version of them, which covers other writers, a restored backup and lost data alike.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use http::{Method, StatusCode};
use seawall_policy::Mono;
use tokio::sync::watch;

use super::diff::{self, Id, Records, Write};
use super::heartbeat::{Accepted, Standing};
use super::upstream::{REQUEST_TIMEOUT, Secret, is_refusal, success};
use super::writes::token_of;
use super::{Agent, escape};
use crate::changes::Changes;
use crate::decode;
use crate::machine::transaction::{Operation, Record, WriteOp};
use crate::machine::{Machine, Service, ServiceSpec};

/// The entries are compared at least this often, as in Consul.
const FULL_INTERVAL: Duration = Duration::from_secs(60);
/// How long a client's request waits for its change to reach servers that are not known to be away.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// Refused records that the status names.
const REPORTED_MAX: usize = 20;

/// Lets requests wait for a round of the sync that begins after their change.
#[derive(Default)]
pub(super) struct Rounds {
    requested: watch::Sender<u64>,
    finished: watch::Sender<u64>,
}

#[derive(Default)]
struct Mirror {
    /// The servers' records, as last read or written.
    remote: Records,
    /// The node's version when they were read, and the time. `None` if they must be read again.
    read: Option<(u64, Mono)>,
    /// The local changes that the servers have not taken yet.
    pending: BTreeSet<Id>,
}

impl Mirror {
    fn add(&mut self, changes: Changes) {
        self.read = self.read.filter(|_| !changes.everything);
        self.pending.extend(changes.services.into_iter().map(|(_, id)| Id::Service(id)));
        self.pending.extend(changes.checks.into_iter().map(|(_, id)| Id::Check(id)));
    }
}

impl Agent {
    /// Waits until the local changes so far have been offered to the servers, unless those are away.
    pub(super) async fn flush(&self) {
        let mut round = 0;
        self.rounds.requested.send_modify(|requested| {
            *requested += 1;
            round = *requested;
        });
        let (mut finished, mut standing) = (self.rounds.finished.subscribe(), self.standing.subscribe());
        let offered = async {
            // Before the first heartbeat there is no node to register on.
            drop(standing.wait_for(|standing| !matches!(standing, Standing::Unknown)).await);
            drop(finished.wait_for(|finished| *finished >= round).await);
        };
        tokio::select! {
            _ = tokio::time::timeout(FLUSH_TIMEOUT, offered) => {}
            () = self.upstream.until_away(true) => {}
        }
    }

    pub(super) async fn run_sync(self: Arc<Self>) {
        let (feed, mut mirror) = (self.local.state.follow(), Mirror::default());
        let (mut requested, mut standing) = (self.rounds.requested.subscribe(), self.standing.subscribe());
        loop {
            let round = *requested.borrow_and_update();
            mirror.add(feed.take());
            let current = standing.borrow_and_update().clone();
            match current {
                Standing::Accepted(accepted) => {
                    let result = self.sync(&mut mirror, &accepted).await;
                    self.report_sync(result);
                    self.rounds.finished.send_replace(round);
                }
                Standing::Refused(reason) => {
                    self.settled_state().await;
                    mirror.read = None;
                    self.report_sync(Err(reason));
                    self.rounds.finished.send_replace(round);
                }
                Standing::Unknown => {
                    // Bounds `pending` in a long outage: the comparison afterwards finds what was removed.
                    let machine = self.settled_state().await;
                    mirror.read = None;
                    mirror.pending.retain(
                        |id| matches!(id, Id::Service(id) if machine.service(&self.node.name, id).is_some()),
                    );
                }
            }
            tokio::select! {
                changes = feed.next() => mirror.add(changes),
                _ = requested.changed() => {}
                _ = standing.changed() => {}
            }
        }
    }

    async fn sync(&self, mirror: &mut Mirror, accepted: &Accepted) -> Result<(), String> {
        let has_left = self.has_left.read().await;
        if *has_left {
            return Ok(());
        }
        let now = self.local.now();
        if !mirror
            .read
            .is_some_and(|(version, at)| version == accepted.version && now.since(at) < FULL_INTERVAL)
        {
            self.refresh_own_rights().await;
            self.read_back(mirror, &accepted.node).await?;
            mirror.read = Some((accepted.version, now));
        }
        let machine = self.settled_state().await;
        let mut by_token = BTreeMap::<Secret, BTreeSet<Id>>::new();
        for id in std::mem::take(&mut mirror.pending) {
            by_token.entry(self.token_to_sync(&machine, &id)).or_default().insert(id);
        }
        let mut refused = BTreeMap::new();
        for (token, ids) in &by_token {
            if let Err(reason) =
                self.send_all(mirror, &machine, &accepted.node, token, ids, &mut refused).await
            {
                // It may have been applied.
                mirror.read = None;
                mirror.pending.extend(by_token.into_values().flatten());
                return Err(reason);
            }
        }
        let mut reasons: Vec<_> =
            refused.iter().take(REPORTED_MAX).map(|(id, reason)| format!("{id}: {reason}")).collect();
        reasons
            .extend((refused.len() > REPORTED_MAX).then(|| format!("{} more", refused.len() - REPORTED_MAX)));
        if reasons.is_empty() { Ok(()) } else { Err(reasons.join("; ")) }
    }

    fn token_to_sync(&self, machine: &Machine, id: &Id) -> Secret {
        let node = &self.node.name;
        let token = match id.owner(machine, node) {
            Id::Service(service) if machine.service(node, &service).is_some() => {
                token_of(machine, &service).or_else(|| self.upstream.default_token())
            }
            Id::Check(check) => self.check_tokens.lock().get(&check).map(|token| Arc::from(token.as_str())),
            // A removed service has no token any more. The agent's may remove anything from its node.
            Id::Service(_) => None,
        };
        token.or_else(|| self.upstream.token())
    }

    /// Sends the records `ids`. A refused transaction is repeated for each service in it, so that one holds up no other.
    /// Those that are refused alone stay pending and are added to `refused`.
    async fn send_all(
        &self,
        mirror: &mut Mirror,
        machine: &Machine,
        remote_node: &str,
        token: &Secret,
        ids: &BTreeSet<Id>,
        refused: &mut BTreeMap<Id, String>,
    ) -> Result<(), String> {
        let node = self.node.name.as_str();
        let mut batches = VecDeque::from(diff::plan(machine, (node, remote_node), ids, &mirror.remote));
        while let Some(batch) = batches.pop_front() {
            let sent =
                self.upstream.send(token, Method::PUT, "/v1/txn", batch.body().into(), REQUEST_TIMEOUT).await;
            let refusal =
                sent.as_ref().ok().filter(|response| is_refusal(response)).map(|response| response.status);
            let Err(reason) = success(sent) else {
                for Write { id, record } in batch.writes {
                    match record {
                        Some(record) => mirror.remote.insert(id, record),
                        None => mirror.remote.remove(&id),
                    };
                }
                continue;
            };
            let Some(status) = refusal else { return Err(reason) };
            // A conflict shows that the mirror is wrong.
            mirror.read = mirror.read.filter(|_| status != StatusCode::CONFLICT);
            let mut by_owner = BTreeMap::<Id, BTreeSet<Id>>::new();
            for Write { id, .. } in batch.writes {
                by_owner.entry(id.owner(machine, node)).or_default().insert(id);
            }
            let is_alone = by_owner.len() == 1;
            for (owner, ids) in by_owner {
                if is_alone {
                    mirror.pending.extend(ids);
                    refused.entry(owner).or_insert_with(|| reason.clone());
                } else {
                    batches.extend(diff::plan(machine, (node, remote_node), &ids, &mirror.remote));
                }
            }
        }
        Ok(())
    }

    /// Reads the servers' records, and marks them and all local ones for comparison.
    async fn read_back(&self, mirror: &mut Mirror, node: &str) -> Result<(), String> {
        let (token, node) = (self.upstream.token(), escape(node));
        let services = success(self.upstream.get(&token, &format!("/v1/catalog/node/{node}")).await)?;
        let services = decode::node(&services)?.map(|(_, services)| services).unwrap_or_default();
        let before = self.local.state.machine().clone();
        for service in &services {
            let id = Id::Service(service.id.clone());
            let local =
                before.service(&self.node.name, &service.id).filter(|_| !mirror.pending.contains(&id));
            // Local tags that the servers have not seen yet win.
            let is_sent = |local: &Service| {
                mirror.remote.get(&id).is_none_or(|sent| *sent == diff::service_record(local))
            };
            if let Some(local) = local
                .filter(|local| local.enable_tag_override && local.tags != service.tags && is_sent(local))
            {
                self.adopt_tags(local, &service.tags).await;
            }
        }
        let checks = success(self.upstream.get(&token, &format!("/v1/health/node/{node}")).await)?;
        let services =
            services.iter().map(|service| (Id::Service(service.id.clone()), diff::service_record(service)));
        let checks = decode::checks(&checks)?;
        mirror.remote = services
            .chain(checks.iter().map(|check| (Id::Check(check.id.clone()), diff::check_record(check))))
            .collect();

        let (machine, node) = (self.local.state.machine(), &self.node.name);
        mirror.pending.extend(mirror.remote.keys().cloned());
        mirror.pending.extend(machine.services_on(node).map(|service| Id::Service(service.id.clone())));
        mirror.pending.extend(machine.checks_on(node).map(|check| Id::Check(check.id.clone())));
        Ok(())
    }

    /// With `EnableTagOverride`, the tags in the catalog win, unless the service is registered again meanwhile.
    async fn adopt_tags(&self, local: &Service, tags: &[String]) {
        let spec = ServiceSpec { tags: tags.to_vec(), ..local.into() };
        let record = Box::new(Record::Service { node: self.node.name.clone(), spec });
        drop(
            self.local
                .transact(vec![Operation::Write(WriteOp::Set { record, cas: Some(local.modified) })])
                .await,
        );
    }

    fn report_sync(&self, result: Result<(), String>) {
        self.metrics.sync_failures.inc_by(u64::from(result.is_err()));
        self.synced.send_if_modified(|last| {
            match (&*last, &result) {
                (Some(last), result) if last == result => return false,
                (_, Ok(())) => tracing::info!(node = self.node.name, "in sync with the servers"),
                (_, Err(reason)) => tracing::warn!(reason, "cannot sync with the servers, retrying"),
            }
            *last = Some(result);
            true
        });
    }
}
