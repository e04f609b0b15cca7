//! Runs the writes of Consul's API, also for instances that were registered at another gossip node.

use std::collections::BTreeSet;

use seawall_net::access::Grant;
use seawall_net::exchange::InlineResponse;

use super::claim::{Body, Key, Slot, encoded_len};
use super::node::{Cause, Node, check_len};
use super::scope;
use crate::api::Api;
use crate::api::call::Call;
use crate::api::error::ApiError;
use crate::api::parse::Request;
use crate::api::response::json_of;
use crate::caller::{self, Caller, Candidate, Match, SHARED_META};
use crate::error::RegistryError;
use crate::eureka;
use crate::machine::{CheckSpec, Command, Registration, ServiceSpec};

type Result<T = InlineResponse> = std::result::Result<T, ApiError>;

/// A node's own fields may take a quarter of an entry, because its services' entries repeat some of them.
const NODE_SHARE: usize = 4;

/// One write, with what it needs.
pub(super) struct Write<'a> {
    pub(super) node: &'a Node,
    /// Serves the private registry.
    pub(super) api: &'a Api,
    pub(super) grant: &'a Grant,
}

fn other_member(name: &str) -> ApiError {
    ApiError::bad_request(format!("{name:?} is another gossip node; send the request to it"))
}

impl Write<'_> {
    pub(super) async fn run(&self, mut request: Request) -> Result {
        let node = self.node;
        let caller = request.caller;
        let replaced = match &mut request.call {
            Call::RegisterService { service, .. } => self.prepare_shared(service, caller)?,
            _ => Vec::new(),
        };

        let (id, key, cause) = match &request.call {
            Call::CatalogRegister(registration) => {
                self.api.authorize(&request.call, self.grant, &node.registry.catalog)?;
                self.register(registration.clone()).await?;
                return Ok(json_of(&true, request.pretty));
            }
            Call::CatalogDeregister(command) => {
                node.require_joined()?;
                self.api.authorize(&request.call, self.grant, &node.registry.catalog)?;
                self.deregister(command).await?;
                return Ok(json_of(&true, request.pretty));
            }
            Call::RegisterService { service, .. } => (
                service.id.clone(),
                Some(node.key_of(&node.own_slot(&service.id), Some(service))),
                Cause::Write,
            ),
            Call::DeregisterService(id)
            | Call::SetMaintenance { id, .. }
            | Call::RegisterCheck(CheckSpec { service_id: id, .. }) => {
                (id.clone(), self.find_service(id, caller), Cause::Write)
            }
            Call::DeregisterCheck(check) | Call::UpdateCheck { id: check, .. } => {
                let is_heartbeat = matches!(request.call, Call::UpdateCheck { .. });
                let key = self.find_check(check, caller);
                let id = key.as_ref().map(|key| key.id.clone()).unwrap_or_default();
                (id, key, if is_heartbeat { Cause::Heartbeat } else { Cause::Write })
            }
            _ => (String::new(), None, Cause::Write),
        };
        if key.is_none() && matches!(request.call, Call::DeregisterService(_)) {
            // It may be at a node that has not been heard from.
            node.require_joined()?;
        }
        let (slot, _lock) = (node.own_slot(&id), node.lock(&id).await);
        if let Some(key) = &key {
            let winner = node.view().winner(key).map(|(_, claim)| claim.clone());
            let body = winner.as_ref().and_then(|claim| claim.body.as_ref());
            body.filter(|_| !id.is_empty()).map_or(Ok(()), |body| scope::require_body(self.grant, body))?;
            match &request.call {
                Call::RegisterService { service, checks, .. } => {
                    self.admit(key, &slot, Some(service), checks)?
                }
                Call::RegisterCheck(check) => self.admit(key, &slot, None, std::slice::from_ref(check))?,
                Call::DeregisterService(_) if !id.is_empty() && body.is_some() => {
                    return node.remove(key).await.map(|()| InlineResponse::default());
                }
                _ => {}
            }
            if !id.is_empty() {
                node.adopt(key, &slot).await?;
            }
        }
        let result = self.api.run(request, self.grant, None).await;
        // A failed request may still have taken the instance over.
        node.publish(&slot, if result.is_ok() { cause } else { Cause::Background }).await?;
        for key in replaced.iter().filter(|_| result.is_ok()) {
            node.remove(key).await?;
        }
        result
    }

    /// Marks a service that registers through a balancer. Its requests reach any node, so its id must be unique.
    /// Returns its failed predecessors at other nodes, which would otherwise get some of its heartbeats.
    fn prepare_shared(&self, service: &mut ServiceSpec, caller: Caller) -> Result<Vec<Key>> {
        if caller.is_balanced() && !service.address.is_empty() {
            service.meta.insert(SHARED_META.to_owned(), "true".to_owned());
        }
        if !service.meta.contains_key(SHARED_META) {
            return Ok(Vec::new());
        }

        let view = self.node.view();
        let catalog = self.node.registry.catalog.machine().clone();
        let mut replaced = Vec::new();
        let namesakes = view.member_names().filter_map(|member| catalog.instance(member, &service.id));
        for old in namesakes.filter(|old| old.service.address != service.address) {
            let Some((key, body)) = view.served_at(&Slot::new(&old.node.name, &service.id)) else { continue };
            scope::require_body(self.grant, body)?;
            if caller.displaces(&old, service) {
                return Err(RegistryError::IdInUse(service.id.clone()).into());
            }
            if old.node.name != self.node.spec.name && old.service.meta.contains_key(SHARED_META) {
                replaced.push(key.clone());
            }
        }
        Ok(replaced)
    }

    fn admit(
        &self,
        key: &Key,
        slot: &Slot,
        service: Option<&ServiceSpec>,
        checks: &[CheckSpec],
    ) -> Result<()> {
        if checks.iter().any(|check| check.kind == eureka::instance::KIND) {
            return Err(ApiError::bad_request("The check type \"eureka\" is reserved"));
        }
        for machine in
            [&self.node.registry.state, &self.node.registry.catalog].map(|state| state.machine().clone())
        {
            // The check would leave another claim, which this request does not publish.
            let is_taken = |check: &&CheckSpec| {
                machine.check(&slot.node, &check.id).is_some_and(|old| old.service_id != slot.id)
            };
            if let Some(check) = checks.iter().find(is_taken) {
                return Err(ApiError::bad_request(format!(
                    "Check {:?} belongs to another service; deregister it first",
                    check.id
                )));
            }
        }
        // The old checks stay if the instance in this slot gets another key.
        let local = self.node.body_at(slot).map(|body| body.checks).unwrap_or_default();
        let kept = local.into_iter().filter(|old| checks.iter().all(|new| new.id != old.id));
        self.node.check_size(key, service, &kept.chain(checks.iter().cloned()).collect::<Vec<_>>())
    }

    /// The key of the service that a client of this node means by `id`: its own, or else one that could be its own.
    fn find_service(&self, id: &str, caller: Caller) -> Option<Key> {
        let node = self.node;
        if let Some((key, _)) = node.read(&node.own_slot(id)) {
            return Some(key);
        }

        let view = node.view();
        let served = view.member_names().filter_map(|member| view.served_at(&Slot::new(member, id)));
        let mut keys: BTreeSet<Key> = served.map(|(key, _)| key.clone()).collect();
        // An evicted instance is not served, and would return with its node.
        keys.extend([Key::portable(id), Key { scope: node.spec.address.clone(), id: id.to_owned() }]);
        caller::best(keys.into_iter().filter_map(|key| {
            let body = view.winner(&key)?.1.body.as_ref()?;
            view.member_names().find(|member| **member == body.node.name)?;
            Some((self.rank(&key, body, caller)?, key))
        }))
    }

    /// The key of the service, or of this node, that has the check.
    fn find_check(&self, id: &str, caller: Caller) -> Option<Key> {
        let node = self.node;
        let own = node.registry.state.machine().check(&node.spec.name, id).cloned();
        if let Some(check) = own {
            return self.find_service(&check.service_id, caller);
        }

        let view = node.view();
        let catalog = node.registry.catalog.machine().clone();
        caller::best(view.member_names().filter_map(|member| {
            let (key, body) = view.served_at(&Slot::new(member, &catalog.check(member, id)?.service_id))?;
            Some((self.rank(key, body, caller)?, key.clone()))
        }))
    }

    fn rank(&self, key: &Key, body: &Body, caller: Caller) -> Option<Match> {
        let ServiceSpec { id, name, address, meta, .. } = body.service.as_ref()?;
        let here = &self.node.spec.address;
        let candidate = Candidate {
            id,
            name,
            address,
            is_shared: meta.contains_key(SHARED_META),
            is_on_this_machine: body.node.address == *here,
        };
        caller.matches(&candidate, here).or(key.scope.is_empty().then_some(Match::Sole))
    }

    /// The node's name as the catalog has it, and whether it is a gossip node.
    fn node_name(&self, name: &str) -> (String, bool) {
        let stored =
            self.node.registry.catalog.machine().node_ignoring_case(name).map(|node| node.name.clone());
        let name = stored.unwrap_or_else(|| name.to_owned());
        let is_member =
            name == self.node.spec.name || self.node.view().member_names().any(|member| *member == name);
        (name, is_member)
    }

    /// Registers the node, and then each of the services that the request touches.
    async fn register(&self, mut registration: Registration) -> Result<()> {
        let (node, (name, is_member)) = (self.node, self.node_name(&registration.node.name));
        if is_member && name != node.spec.name {
            return Err(other_member(&name));
        }
        registration.node.name.clone_from(&name);
        check_len(encoded_len(&registration.node) * NODE_SHARE)?;
        let mut ids: Vec<&str> = registration.checks.iter().map(|check| check.service_id.as_str()).collect();
        ids.extend(registration.service.iter().map(|service| service.id.as_str()).chain([""]));
        ids.sort_unstable();
        ids.dedup();
        let mut parts = Vec::new();
        for id in ids {
            let (slot, service) =
                (Slot::new(&name, id), registration.service.clone().filter(|it| it.id == id));
            let checks: Vec<_> =
                registration.checks.iter().filter(|it| it.service_id == id).cloned().collect();
            let existing = node.view().served_at(&slot).map(|(key, _)| key.clone());
            let key = match existing {
                _ if service.is_some() || id.is_empty() => node.key_of(&slot, service.as_ref()),
                Some(key) => key,
                None => return Err(RegistryError::OrphanCheck(id.to_owned()).into()),
            };
            let winner = node.view().winner(&key).map(|(_, claim)| claim.clone());
            let body = winner.as_ref().and_then(|claim| claim.body.as_ref());
            if id.is_empty()
                && body.is_some()
                && checks.is_empty()
                && (is_member || registration.skip_node_update)
            {
                continue;
            }
            body.map_or(Ok(()), |body| scope::require_body(self.grant, body))?;
            self.admit(&key, &slot, service.as_ref(), &checks)?;
            parts.push((key, slot, Registration { service, checks, ..registration.clone() }));
        }
        for (key, slot, part) in parts {
            let _lock = node.lock(&slot.id).await;
            node.adopt(&key, &slot).await?;
            node.registry.register(part).await?;
            node.publish(&slot, Cause::Write).await?;
        }
        Ok(())
    }

    async fn deregister(&self, command: &Command) -> Result<()> {
        let (node, catalog) = (self.node, self.node.registry.catalog.machine().clone());
        let served = |slot: &Slot| node.view().served_at(slot).map(|(key, _)| key.clone());
        let slots = match command {
            Command::DeregisterService { node, id } => vec![Slot::new(&self.node_name(node).0, id)],
            Command::DeregisterCheck { node: name, id } => {
                let (name, is_member) = self.node_name(name);
                let Some(slot) = catalog.check(&name, id).map(|check| Slot::new(&name, &check.service_id))
                else {
                    return Ok(());
                };
                if is_member && name != node.spec.name {
                    return Err(other_member(&name));
                }
                let Some(key) = served(&slot) else { return Ok(()) };
                let _lock = node.lock(&slot.id).await;
                node.adopt(&key, &slot).await?;
                node.registry.deregister(Command::DeregisterCheck { node: name, id: id.clone() }).await?;
                return node.publish(&slot, Cause::Write).await;
            }
            Command::DeregisterNode { node } => match self.node_name(node) {
                (_, true) => return Err(RegistryError::Reserved.into()),
                (name, false) => {
                    let ids = catalog.services_on(&name).map(|service| service.id.as_str());
                    ids.chain([""]).map(|id| Slot::new(&name, id)).collect()
                }
            },
            _ => return Err(ApiError::bad_request("not a deregistration")),
        };
        for slot in slots {
            let _lock = node.lock(&slot.id).await;
            if let Some(key) = served(&slot) {
                node.remove(&key).await?;
            }
        }
        Ok(())
    }
}
