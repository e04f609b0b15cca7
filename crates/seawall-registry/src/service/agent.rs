//! The operations under `/v1/agent`: services and checks of the server that receives the request.
//!
//! Where servers share `registry.node_name` (see [`servers`]), a service with an `Address` is on the shared
//! node and outlives any server. One without means "this machine" and is on the server's own node. A node
//! check applies to both kinds, so it is on both nodes.

use std::collections::BTreeMap;

use super::{OWN_CHECK, OWN_SERVICE, Registry, RegistryError, Result};
use crate::cluster::ForwardedRequest;
use crate::leases::HeartbeatOutcome;
use crate::machine::catalog::InstanceView;
use crate::machine::{
    Check, CheckSpec, Command, Machine, Registration, Reply, Service, ServiceSpec, SessionSpec, Shared,
    Status,
};
use crate::servers::{self, ServerRecord};

/// Consul's default maintenance reason.
const MAINTENANCE_REASON: &str =
    "Maintenance mode is enabled for this service, but no reason was provided. This is a default message.";
const NODE_MAINTENANCE_REASON: &str =
    "Maintenance mode is enabled for this node, but no reason was provided. This is a default message.";
const NODE_MAINTENANCE: &str = "_node_maintenance";

/// The nodes that one server's agent API covers. Both are the same unless the name is shared.
#[derive(Clone, Copy)]
struct Scope<'a> {
    own: &'a str,
    shared: &'a str,
}

impl Scope<'_> {
    /// The node that has the service.
    fn service(self, machine: &Machine, id: &str) -> Option<String> {
        let is_unique = |node: &str| machine.service(node, id).map(|service| service.id != service.name);
        self.find(machine, &is_unique).filter(|_| id != OWN_SERVICE)
    }

    /// The node that has the check.
    fn check(self, machine: &Machine, id: &str) -> Option<String> {
        let is_unique = |node: &str| {
            machine
                .check(node, id)
                .map(|check| check.service_id.is_empty() || check.service_id != check.service_name)
        };
        self.find(machine, &is_unique).filter(|_| id != OWN_CHECK)
    }

    /// The nodes that have the check: both, for a node check.
    fn check_nodes(self, machine: &Machine, id: &str) -> Vec<String> {
        let Some(node) = self.check(machine, id) else { return Vec::new() };
        let is_node_check =
            |node: &str| machine.check(node, id).is_some_and(|check| check.service_id.is_empty());
        let has_copy = node != self.shared && is_node_check(&node) && is_node_check(self.shared);
        [node].into_iter().chain(has_copy.then(|| self.shared.to_owned())).collect()
    }

    /// Servers on one machine also resolve each other's services, unless the id is just the service's name.
    /// Servers on other machines never do, because the same id there is another instance.
    fn find(self, machine: &Machine, is_unique: &dyn Fn(&str) -> Option<bool>) -> Option<String> {
        if let Some(node) = [self.own, self.shared].into_iter().find(|node| is_unique(node).is_some()) {
            return Some(node.to_owned());
        }
        let address = &machine.node(self.own)?.address;
        let is_same_host =
            |peer: &ServerRecord| peer.server.node_name == self.shared && peer.server.address == *address;
        let same_host = servers::server_records(machine).into_iter().filter(is_same_host);
        same_host.map(|peer| peer.node).find(|node| is_unique(node) == Some(true))
    }
}

fn has_dependent_session(machine: &Machine, node: &str, service: &str) -> bool {
    let is_service_check =
        |check: &String| machine.check(node, check).is_some_and(|check| check.service_id == service);
    machine.service(node, service).is_some()
        && machine.sessions_on(node).any(|session| session.spec.checks().any(is_service_check))
}

impl Registry {
    fn scope<'a>(&'a self, machine: &'a Machine) -> Scope<'a> {
        let shared = self.me.node_name.as_str();
        Scope { own: servers::node_of(machine, &self.me.id).unwrap_or(shared), shared }
    }

    #[must_use]
    pub fn own_node(&self) -> String {
        self.scope(&self.state.machine()).own.to_owned()
    }

    /// Like [`Registry::own_node`], but first ensures that this server is in the catalog. A 0.1.0 leader does
    /// not register servers.
    async fn registered_node(&self) -> Result<String> {
        if self.is_server && servers::node_of(&self.state.machine(), &self.me.id).is_none() {
            self.catch_up().await?;
            if self.send_heartbeat().await.is_ok() {
                self.catch_up().await?;
            }
        }
        Ok(self.own_node())
    }

    /// Finds a node in the local state. Any result but this server's own node is confirmed after catching up
    /// with the leader.
    async fn locate(
        &self,
        find: &(dyn Fn(Scope<'_>, &Machine) -> Option<String> + Sync),
    ) -> Result<Option<String>> {
        let lookup = |is_current: bool| {
            let machine = self.state.machine();
            let scope = self.scope(&machine);
            find(scope, &machine).filter(|node| is_current || node == scope.own)
        };
        if let Some(node) = lookup(false) {
            return Ok(Some(node));
        }
        self.catch_up().await?;
        Ok(lookup(true))
    }

    fn registration(&self, node: &str, service: Option<ServiceSpec>, checks: Vec<CheckSpec>) -> Registration {
        let node = self.me.node(node);
        Registration { node, skip_node_update: true, service, checks, replace_checks: false }
    }

    pub async fn register_service(
        &self,
        service: ServiceSpec,
        mut checks: Vec<CheckSpec>,
        replace_checks: bool,
    ) -> Result<()> {
        let (id, own, shared) =
            (service.id.clone(), self.registered_node().await?, self.me.node_name.clone());
        let is_local = self.prepare_checks(&mut checks).await? || service.address.is_empty();
        let (mut node, mut other) = if is_local { (own, shared) } else { (shared, own) };
        if node != other && has_dependent_session(&self.state.machine(), &other, &id) {
            // Moving it would invalidate the session and release its locks.
            std::mem::swap(&mut node, &mut other);
        }
        self.register(Registration { replace_checks, ..self.registration(&node, Some(service), checks) })
            .await?;
        if node != other && self.state.machine().service(&other, &id).is_some() {
            // The service gained or lost its address, so it moved between nodes.
            self.propose(Command::DeregisterService { node: other, id }).await?;
        }
        Ok(())
    }

    pub async fn register_check(&self, mut check: CheckSpec) -> Result<()> {
        let is_local = self.prepare_checks(std::slice::from_mut(&mut check)).await?;
        let (service, shared) = (&check.service_id, &self.me.node_name);
        let node = if service.is_empty() {
            let own = self.registered_node().await?;
            if own != *shared && !is_local {
                self.register(self.registration(shared, None, vec![check.clone()])).await?;
            }
            own
        } else {
            let node = self.locate(&|scope, machine| scope.service(machine, service)).await?;
            node.ok_or_else(|| RegistryError::OrphanCheck(service.clone()))?
        };
        self.register(self.registration(&node, None, vec![check])).await
    }

    pub async fn deregister_service(&self, id: &str) -> Result<()> {
        let unknown = || RegistryError::NoService(id.to_owned());
        let node = self.locate(&|scope, machine| scope.service(machine, id)).await?.ok_or_else(unknown)?;
        match self.propose(Command::DeregisterService { node, id: id.to_owned() }).await? {
            Reply::Done => Ok(()),
            _ => Err(unknown()),
        }
    }

    pub async fn deregister_check(&self, id: &str) -> Result<()> {
        self.catch_up().await?;
        let nodes = {
            let machine = self.state.machine();
            self.scope(&machine).check_nodes(&machine, id)
        };
        let mut result = Err(RegistryError::NoCheck(id.to_owned()));
        for node in nodes {
            if self.propose(Command::DeregisterCheck { node, id: id.to_owned() }).await? == Reply::Done {
                result = Ok(());
            }
        }
        result
    }

    /// Picks a session's node: the first of the requested node, the shared node and this server's that has
    /// all its checks.
    pub(super) async fn session_node(&self, spec: &SessionSpec) -> Result<String> {
        let shared = &self.me.node_name;
        let requested =
            if spec.node.is_empty() { shared.clone() } else { self.canonical_node_name(spec.node.clone()) };
        let Some(first_check) = spec.checks().find(|check| *check != OWN_CHECK) else { return Ok(requested) };
        self.catch_up().await?;
        let machine = self.state.machine();
        let scope = self.scope(&machine);
        if requested != *shared && requested != scope.own {
            return Ok(requested);
        }
        let candidates = [Some(requested.clone()), Some(shared.clone()), scope.check(&machine, first_check)];
        let has_all = |node: &String| spec.checks().all(|check| machine.check(node, check).is_some());
        Ok(candidates.into_iter().flatten().find(has_all).unwrap_or(requested))
    }

    /// Enables or disables a service's maintenance mode, which is an extra critical check. Enabling it again
    /// keeps the first reason.
    pub async fn set_maintenance(&self, service: &str, enable: bool, reason: &str) -> Result<()> {
        self.catch_up().await?;
        let instance =
            self.agent_service(service).ok_or_else(|| RegistryError::NoService(service.to_owned()))?;
        let (node, id) = (instance.node.name.clone(), format!("_service_maintenance:{service}"));
        if enable == instance.checks.iter().any(|check| check.id == id) {
            return Ok(());
        }
        if !enable {
            return self.propose(Command::DeregisterCheck { node, id }).await.map(drop);
        }
        let check = CheckSpec {
            id,
            name: "Service Maintenance Mode".into(),
            status: Status::Critical,
            notes: if reason.is_empty() { MAINTENANCE_REASON.into() } else { reason.into() },
            service_id: service.to_owned(),
            kind: "maintenance".into(),
            ..CheckSpec::default()
        };
        self.register(self.registration(&node, None, vec![check])).await
    }

    /// Enables or disables the maintenance mode of this server's node. Unlike other node checks it is not copied to
    /// the shared node, where it would fail the services of all servers.
    pub async fn set_node_maintenance(&self, enable: bool, reason: &str) -> Result<()> {
        self.catch_up().await?;
        let node = self.registered_node().await?;
        let is_enabled = |node: &str| self.state.machine().check(node, NODE_MAINTENANCE).is_some();
        if !enable {
            // The shared node has the check if its name was not yet shared when the mode was enabled.
            for node in [node, self.me.node_name.clone()] {
                if is_enabled(&node) {
                    self.propose(Command::DeregisterCheck { node, id: NODE_MAINTENANCE.into() }).await?;
                }
            }
            return Ok(());
        }
        if is_enabled(&node) {
            return Ok(());
        }
        let check = CheckSpec {
            id: NODE_MAINTENANCE.into(),
            name: "Node Maintenance Mode".into(),
            status: Status::Critical,
            notes: if reason.is_empty() { NODE_MAINTENANCE_REASON.into() } else { reason.into() },
            kind: "maintenance".into(),
            ..CheckSpec::default()
        };
        self.register(self.registration(&node, None, vec![check])).await
    }

    /// Updates a TTL check; this is the client's heartbeat.
    pub async fn update_check(&self, id: &str, status: Status, output: String) -> Result<()> {
        let (node, server) = (self.me.node_name.clone(), self.me.id.clone());
        self.run_on_leader(ForwardedRequest::Report { node, server, id: id.to_owned(), status, output }).await
    }

    /// Handles a check update on the leader. `server` is the Raft id of the server that received it, `shared`
    /// its node name.
    pub(crate) async fn handle_check_update(
        &self,
        (server, shared): (&str, &str),
        id: &str,
        status: Status,
        output: String,
    ) -> Result<()> {
        let unknown = || RegistryError::NoCheck(id.to_owned());
        let mut pending = Vec::new();
        {
            // Hold the lock until the command is submitted, so a concurrent expiry is ordered before this
            // update or not at all.
            let mut leases = self.state.leases();
            let machine = self.state.machine();
            let scope = Scope { own: servers::node_of(&machine, server).unwrap_or(shared), shared };
            let nodes = scope.check_nodes(&machine, id);
            if nodes.is_empty() {
                return Err(unknown());
            }
            for node in nodes {
                let check = machine.check(&node, id).ok_or_else(unknown)?;
                if check.ttl_ms.is_none() {
                    return Err(RegistryError::NotTtl(id.to_owned()));
                }
                if leases.heartbeat(check, status, &output, self.clock.now()) == HeartbeatOutcome::Changed {
                    let (id, output) = (id.to_owned(), output.clone());
                    pending.push(self.log.submit(&Command::UpdateCheck { node, id, status, output })?);
                }
            }
        }
        self.metrics.heartbeats.inc_by(u64::from(pending.is_empty()));
        for proposal in pending {
            if proposal.applied().await? == Reply::NoCheck {
                return Err(unknown());
            }
        }
        Ok(())
    }

    /// The services on this server's node and the shared one, by id, without the registry itself.
    #[must_use]
    pub fn agent_services(&self) -> Vec<Shared<Service>> {
        let machine = self.state.machine();
        let Scope { own, shared } = self.scope(&machine);
        let all = machine.services_on(shared).chain(machine.services_on(own));
        let by_id: BTreeMap<_, _> = all.filter(|s| s.id != OWN_SERVICE).map(|s| (&s.id, s)).collect();
        by_id.into_values().cloned().collect()
    }

    #[must_use]
    pub fn agent_service(&self, id: &str) -> Option<InstanceView> {
        let machine = self.state.machine();
        let mut instance = machine.instance(&self.scope(&machine).service(&machine, id)?, id)?;
        instance.checks.retain(|check| check.id != OWN_CHECK);
        Some(instance)
    }

    /// The checks on the shared node and then those on this server's, without the registry's own.
    #[must_use]
    pub fn agent_checks(&self) -> Vec<Shared<Check>> {
        let machine = self.state.machine();
        let Scope { own, shared } = self.scope(&machine);
        let on_own = machine.checks_on(own).filter(|_| own != shared);
        machine.checks_on(shared).chain(on_own).filter(|check| check.id != OWN_CHECK).cloned().collect()
    }
}
