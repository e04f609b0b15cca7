//! Keeps this node's claims equal to its private registry.
//!
//! A change is made in the private registry first. The claim's version is then stored there too, as a key, and only
//! then published, so a restarted node makes the same claims.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use http::StatusCode;
use parking_lot::{Mutex, MutexGuard};

use super::claim::{BODY_BYTES_MAX, Body, Claim, Key, Slot, State, Version, encoded_len};
use super::view::View;
use crate::api::error::ApiError;
use crate::changes::{ChangeFeed, Changes};
use crate::error::RegistryError;
use crate::eureka;
use crate::machine::{CheckSpec, Command, NodeSpec, Registration, ServiceSpec};
use crate::service::Registry;

type Result<T = ()> = std::result::Result<T, ApiError>;

/// The prefix of the versions in the private registry's keys.
const VERSIONS: &str = "claims/";
/// A tombstone must outlast the absence of any node that has an older claim.
const TOMBSTONE_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Beyond this many of its own tombstones, a node drops the oldest.
const TOMBSTONES_MAX: usize = 10_000;
/// Changes to different ids mostly run concurrently, and share writes to the disk.
const LOCKS: usize = 256;
const CONCURRENT_CHANGES_MAX: usize = 64;

/// Why a slot of the private registry may have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A client registered, changed or deregistered it.
    Write,
    Heartbeat,
    /// A timer or an active check.
    Background,
}

pub(crate) struct Node {
    pub(crate) registry: Arc<Registry>,
    /// This node in the catalog.
    pub(super) spec: NodeSpec,
    pub(super) has_joined: AtomicBool,
    instances_max: usize,
    view: Mutex<View>,
    own: Mutex<Own>,
    locks: Box<[tokio::sync::Mutex<()>]>,
}

#[derive(Default)]
struct Own {
    /// The key of each slot with a live claim, and the time of its last heartbeat.
    slots: HashMap<Slot, (Key, u64)>,
    /// By the time they were made.
    tombstones: BTreeSet<(u64, Key)>,
    buried_at: HashMap<Key, u64>,
    unsent: BTreeMap<String, Option<String>>,
}

impl Node {
    /// Makes the claims that the private registry implies.
    pub(super) async fn open(registry: Arc<Registry>, instances_max: usize) -> Result<Arc<Node>> {
        let machine = registry.state.machine().clone();
        let node = Arc::new(Node {
            spec: registry.me.node(&registry.me.node_name),
            has_joined: AtomicBool::new(false),
            instances_max,
            view: Mutex::new(View::new(registry.catalog.clone(), registry.me.id.clone())),
            own: Mutex::default(),
            locks: (0..LOCKS).map(|_| tokio::sync::Mutex::default()).collect(),
            registry,
        });
        let stored = machine.keys(VERSIONS).filter_map(|(key, entry)| {
            Some((Key::decode(&key[VERSIONS.len()..])?, serde_json::from_slice(&entry.value).ok()?))
        });
        let mut stored: HashMap<Key, (Version, u64)> = stored.collect();
        for slot in node.all_slots() {
            let Some((mut key, body)) = node.read(&slot) else { continue };
            let portable = Key::portable(&slot.id);
            let was_portable = stored.get(&portable).is_some_and(|(version, _)| version.state == State::Live);
            if was_portable && slot.node == node.spec.name {
                key = portable;
            }
            if let Some((version, _)) =
                stored.remove(&key).filter(|(version, _)| version.state == State::Live)
            {
                node.announce(&key, Some(Claim { version, body: Some(body) }), 0);
            }
        }
        for (key, (version, at)) in stored {
            let version = Version { state: version.state.max(State::Expired), ..version };
            node.announce(&key, Some(Claim { version, body: None }), at);
        }
        node.commit();
        node.publish(&node.own_slot(""), Cause::Write).await?;
        // Not when they become unused, because a concurrent registration on the node would be lost.
        for unused in machine.nodes().filter(|it| machine.services_on(&it.name).next().is_none()) {
            if !node.own().slots.contains_key(&Slot::new(&unused.name, "")) {
                node.registry.propose(Command::DeregisterNode { node: unused.name.clone() }).await?;
            }
        }
        Ok(node)
    }

    pub(crate) fn view(&self) -> MutexGuard<'_, View> {
        self.view.lock()
    }

    /// Never held together with the view.
    fn own(&self) -> MutexGuard<'_, Own> {
        self.own.lock()
    }

    /// Every change to the instances with this id is made under this lock.
    pub(crate) async fn lock(&self, id: &str) -> tokio::sync::MutexGuard<'_, ()> {
        self.locks[xxhash_rust::xxh3::xxh3_64(id.as_bytes()) as usize % LOCKS].lock().await
    }

    pub(crate) fn own_slot(&self, id: &str) -> Slot {
        Slot::new(&self.spec.name, id)
    }

    /// What the private registry has at `slot`.
    pub(crate) fn body_at(&self, slot: &Slot) -> Option<Body> {
        Body::read(&self.registry.state.machine(), slot)
    }

    /// An instance keeps a portable key while its address stays. 0.2.0 gives one to all that have an id and an address.
    pub(super) fn key_of(&self, slot: &Slot, service: Option<&ServiceSpec>) -> Key {
        let Some(service) = service.filter(|_| slot.node == self.spec.name) else { return Key::fixed(slot) };
        let portable = Key::portable(&slot.id);
        let is_same = |claim: &Arc<Claim>| {
            let claimed = claim.body.as_ref().and_then(|body| body.service.as_ref());
            claimed.is_some_and(|claimed| claimed.address == service.address)
        };

        let view = self.view();
        let is_portable = view.own(&portable).is_some_and(is_same)
            || view.winner(&portable).is_some_and(|(_, claim)| is_same(claim));
        if is_portable { portable } else { Key::of_service(service, &self.spec) }
    }

    /// Refuses to read the catalog before the other nodes' part of it has arrived.
    pub(crate) fn require_joined(&self) -> Result {
        let message =
            "This gossip node has not received the catalog from the other nodes yet; try another node";
        let refused = || ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message);
        self.has_joined.load(Ordering::Acquire).then_some(()).ok_or_else(refused)
    }

    /// Refuses to add `service` and `checks` to the claim of `key` if the result could not be gossiped, or the
    /// catalog is full.
    pub(crate) fn check_size(
        &self,
        key: &Key,
        service: Option<&ServiceSpec>,
        checks: &[CheckSpec],
    ) -> Result {
        let current = self.view().winner(key).map(|(_, claim)| claim.clone());
        let current = current.as_ref().and_then(|claim| claim.body.as_ref());
        let is_full = self.registry.catalog.machine().instances_count() >= self.instances_max;
        if is_full && service.is_some() && current.is_none() {
            let message = format!("the registry has reached its limit of {} instances", self.instances_max);
            return Err(RegistryError::Full(message).into());
        }
        let kept = current
            .iter()
            .flat_map(|body| &body.checks)
            .filter(|old| checks.iter().all(|new| new.id != old.id));
        let checks = kept.chain(checks).map(|check| encoded_len(check) - encoded_len(&check.output));
        let service = service.or(current.and_then(|body| body.service.as_ref()));
        check_len(encoded_len(&service) + checks.sum::<usize>())
    }

    /// Takes the entries that the other nodes have not been offered yet.
    pub(super) fn take_unsent(&self) -> BTreeMap<String, Option<String>> {
        std::mem::take(&mut self.own().unsent)
    }

    /// Makes the claims follow `slot` of the private registry.
    pub(crate) async fn publish(&self, slot: &Slot, cause: Cause) -> Result {
        let (current, now) = (self.read(slot), self.now());
        let old_key = self.own().slots.get_mut(slot).map(|(key, heartbeat)| {
            *heartbeat = if cause == Cause::Heartbeat { now } else { *heartbeat };
            key.clone()
        });
        if let Some(old_key) = old_key.filter(|old| current.as_ref().is_none_or(|(key, _)| key != old)) {
            let own = self.view().own(&old_key).map(|claim| claim.version).unwrap_or_default();
            let version = match cause {
                Cause::Write => self.next_version(&old_key, State::Deregistered),
                _ => Version { state: State::Expired, ..own },
            };
            self.store(&old_key, Some(Claim { version, body: None })).await?;
        }
        if let Some((key, body)) = current {
            let own = self.view().own(&key).cloned().filter(|claim| claim.body.is_some());
            match own.filter(|_| cause != Cause::Write) {
                Some(own) if own.body.as_ref() == Some(&body) => {}
                Some(own) => self.announce(&key, Some(Claim { version: own.version, body: Some(body) }), now),
                // This node only has services on a catalog node that another has claimed.
                None if slot.id.is_empty() && cause != Cause::Write => {}
                None => {
                    let version = self.next_version(&key, State::Live);
                    self.store(&key, Some(Claim { version, body: Some(body) })).await?;
                }
            }
        }
        self.commit();
        Ok(())
    }

    /// Copies another node's instance into `slot` of the private registry and claims it. Does nothing if the instance
    /// is already here or unknown, or if its ids are in use here.
    pub(crate) async fn adopt(&self, key: &Key, slot: &Slot) -> Result {
        self.settle(key).await?;
        let winner =
            self.view().winner(key).filter(|(id, _)| *id != self.registry.me.id).map(|(_, it)| it.clone());
        let Some(Claim { version, body: Some(body) }) = winner.as_deref() else { return Ok(()) };
        let is_in_use = {
            let machine = self.registry.state.machine();
            machine.service(&slot.node, &slot.id).is_some()
                || body.checks.iter().any(|check| machine.check(&slot.node, &check.id).is_some())
        };
        if is_in_use {
            return Ok(());
        }
        let Body { node, service, checks } = body.clone();
        let (node, skip_node_update) =
            (if slot.node == self.spec.name { self.spec.clone() } else { node }, service.is_some());
        self.registry
            .register(Registration { node, skip_node_update, service, checks, replace_checks: false })
            .await?;
        let version = Version { taken: self.now().max(version.taken + 1), ..*version };
        self.store(key, Some(Claim { version, body: self.read(slot).map(|(_, body)| body) })).await
    }

    /// Deregisters an instance or a node, at whichever gossip node it is.
    pub(crate) async fn remove(&self, key: &Key) -> Result {
        let version = self.next_version(key, State::Deregistered);
        self.release(key).await?;
        self.store(key, Some(Claim { version, body: None })).await?;
        self.commit();
        Ok(())
    }

    /// Gives up this node's claim if another has won. If that one is no news about the instance, and the client has
    /// sent a heartbeat here since, it claims the instance again instead.
    pub(super) async fn settle(&self, key: &Key) -> Result {
        let (own, winner) = {
            let view = self.view();
            (
                view.own(key).cloned(),
                view.winner(key).filter(|(id, _)| *id != self.registry.me.id).map(|(_, it)| it.version),
            )
        };
        let (Some(own), Some(winner)) = (own, winner) else { return Ok(()) };
        let heartbeat =
            own.body.as_ref().and_then(|body| Some(self.own().slots.get(&body.slot())?.1)).unwrap_or(0);
        let is_news = winner.epoch != own.version.epoch && winner.state != State::Expired;
        if heartbeat > winner.taken && !is_news {
            let version = Version { epoch: winner.epoch, taken: heartbeat, state: State::Live };
            self.store(key, Some(Claim { version, body: own.body.clone() })).await?;
        } else {
            self.release(key).await?;
            self.store(key, None).await?;
        }
        self.commit();
        Ok(())
    }

    /// Publishes what timers and active checks change, gives up lost claims and drops old tombstones, until shutdown.
    pub(super) async fn run(self: Arc<Self>, feed: Arc<ChangeFeed>, interval: Duration) {
        while self.registry.tasks.sleep(interval).await {
            let (slots, mut keys) = (self.changed_slots(feed.take()), std::mem::take(&mut self.view().lost));
            let node = &self;
            let publish = |slot: Slot| async move {
                let _lock = node.lock(&slot.id).await;
                log_failure(node.publish(&slot, Cause::Background).await);
            };
            futures_util::stream::iter(slots).for_each_concurrent(CONCURRENT_CHANGES_MAX, publish).await;
            keys.extend(self.old_tombstones());
            futures_util::stream::iter(keys)
                .for_each_concurrent(CONCURRENT_CHANGES_MAX, |key| self.tidy(key))
                .await;
        }
    }

    async fn tidy(&self, key: Key) {
        let _lock = self.lock(&key.id).await;
        let is_old = {
            let own = self.own();
            own.buried_at.get(&key).is_some_and(|at| !own.tombstones.contains(&(*at, key.clone())))
        };
        let result = if is_old { self.store(&key, None).await } else { self.settle(&key).await };
        if result.is_err() {
            self.view().lost.insert(key);
        }
        self.commit();
        log_failure(result);
    }

    /// Takes the tombstones to drop out of the queue.
    fn old_tombstones(&self) -> Vec<Key> {
        let (before, tombstones) =
            (self.now().saturating_sub(TOMBSTONE_RETENTION.as_millis() as u64), &mut self.own().tombstones);
        let mut old = Vec::new();
        while tombstones.first().is_some_and(|(at, _)| *at < before || tombstones.len() > TOMBSTONES_MAX) {
            old.extend(tombstones.pop_first().map(|(_, key)| key));
        }
        old
    }

    /// Requests publish the checks that they remove, so only existing ones need to be traced to their service.
    fn changed_slots(&self, Changes { everything, services, checks }: Changes) -> BTreeSet<Slot> {
        if everything {
            let claimed: Vec<Slot> = self.own().slots.keys().cloned().collect();
            return self.all_slots().into_iter().chain(claimed).collect();
        }
        let machine = self.registry.state.machine();
        let checks = checks
            .iter()
            .filter_map(|(node, id)| Some(Slot::new(node, &machine.check(node, id)?.service_id)));
        services.into_iter().map(|(node, id)| Slot { node, id }).chain(checks).collect()
    }

    fn all_slots(&self) -> Vec<Slot> {
        let (machine, mut slots) = (self.registry.state.machine(), Vec::new());
        for node in machine.nodes() {
            let ids = machine.services_on(&node.name).map(|service| service.id.as_str());
            slots.extend(ids.chain([""]).map(|id| Slot::new(&node.name, id)));
        }
        slots
    }

    pub(super) fn read(&self, slot: &Slot) -> Option<(Key, Body)> {
        let mut body = self.body_at(slot)?;
        let is_eureka = body.checks.iter().any(|check| check.kind == eureka::instance::KIND);
        let key = if is_eureka { Key::portable(&slot.id) } else { self.key_of(slot, body.service.as_ref()) };
        body.shrink_to_fit(&key);
        Some((key, body))
    }

    /// Removes what this node has claimed as `key` from the private registry.
    async fn release(&self, key: &Key) -> Result {
        let own = self.view().own(key).cloned();
        let Some(body) = own.as_ref().and_then(|claim| claim.body.as_ref()) else { return Ok(()) };
        let Slot { node, id } = body.slot();
        if id.is_empty() {
            for check in &body.checks {
                self.registry
                    .propose(Command::DeregisterCheck { node: node.clone(), id: check.id.clone() })
                    .await?;
            }
        } else {
            self.registry.propose(Command::DeregisterService { node, id }).await?;
        }
        Ok(())
    }

    fn next_version(&self, key: &Key, state: State) -> Version {
        let (newest, now) = (self.view().winner(key).map_or(0, |(_, claim)| claim.version.epoch), self.now());
        Version { epoch: now.max(newest + 1), taken: now, state }
    }

    async fn store(&self, key: &Key, claim: Option<Claim>) -> Result {
        let (stored, now) = (format!("{VERSIONS}{}", key.encode()), self.now());
        let command = match &claim {
            Some(claim) => {
                let value = serde_json::to_vec(&(claim.version, now)).unwrap_or_default();
                Command::Put { key: stored, value, flags: 0, cas: None }
            }
            None => Command::Delete { key: stored, cas: None },
        };
        self.registry.propose(command).await?;
        self.announce(key, claim, now);
        Ok(())
    }

    /// Replaces this node's claim, which was made at the time `at`.
    fn announce(&self, key: &Key, claim: Option<Claim>, at: u64) {
        let slot = |claim: &Claim| claim.body.as_ref().map(Body::slot);
        let old_slot = self.view().own(key).and_then(|old| slot(old));
        let encoded = claim.as_ref().and_then(|claim| serde_json::to_string(claim).ok());
        let mut own = self.own();
        own.unsent.insert(key.encode(), encoded);
        let heartbeat =
            old_slot.and_then(|slot| own.slots.remove(&slot)).map_or(0, |(_, heartbeat)| heartbeat);
        if let Some(buried) = own.buried_at.remove(key) {
            own.tombstones.remove(&(buried, key.clone()));
        }
        match claim.as_ref().map(slot) {
            Some(Some(slot)) => drop(own.slots.insert(slot, (key.clone(), heartbeat))),
            Some(None) => {
                own.buried_at.insert(key.clone(), at);
                own.tombstones.insert((at, key.clone()));
            }
            None => {}
        }
        drop(own);
        self.view().set(&self.registry.me.id, key.clone(), claim);
    }

    fn commit(&self) {
        self.view().commit(self.registry.now());
    }

    fn now(&self) -> u64 {
        self.registry.wall().0.max(0).unsigned_abs()
    }
}

pub(super) fn check_len(bytes: usize) -> Result {
    if bytes <= BODY_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("The entry with its checks takes {bytes} bytes; gossip mode allows {BODY_BYTES_MAX}");
    Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, message))
}

fn log_failure(result: Result) {
    if let Err(error) = result {
        tracing::warn!(error = error.message, "cannot update a gossip entry");
    }
}
