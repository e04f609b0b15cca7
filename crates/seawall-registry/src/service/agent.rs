//! The operations under `/v1/agent`: services and checks of the server that receives the request.
//!
//! `scope` decides which catalog node each one is on.

use std::collections::BTreeMap;

use super::Registry;
use super::scope::Scope;
use crate::caller::Caller;
use crate::cluster::ForwardedRequest;
use crate::error::{RaftError, RegistryError, Result};
use crate::leases::HeartbeatOutcome;
use crate::machine::catalog::InstanceView;
use crate::machine::model::{OWN_CHECK, OWN_SERVICE};
use crate::machine::transaction::{Operation, Record, WriteOp};
use crate::machine::{
    Check, CheckSpec, Command, Machine, Registration, Reply, Service, ServiceSpec, SessionSpec, Shared,
    Status,
};
use crate::servers;

/// Consul's default maintenance reason.
const MAINTENANCE_REASON: &str =
    "Maintenance mode is enabled for this service, but no reason was provided. This is a default message.";
const NODE_MAINTENANCE_REASON: &str =
    "Maintenance mode is enabled for this node, but no reason was provided. This is a default message.";
const NODE_MAINTENANCE: &str = "_node_maintenance";

impl Registry {
    pub(crate) fn scope<'a>(&'a self, machine: &'a Machine, caller: Caller) -> Scope<'a> {
        Scope::new(machine, &self.me.id, &self.me.node_name, caller)
    }

    #[must_use]
    pub fn own_node(&self) -> String {
        self.scope(&self.state.machine(), Caller::Local).own.to_owned()
    }

    /// The nodes that this server's node checks, maintenance mode and events apply to, its own first.
    pub(crate) fn machine_nodes(&self) -> Vec<String> {
        self.scope(&self.state.machine(), Caller::Local).machine_nodes()
    }

    /// All nodes on which the agent API could find an id.
    pub(crate) fn agent_nodes(&self) -> Vec<String> {
        self.scope(&self.state.machine(), Caller::Local).nodes().map(str::to_owned).collect()
    }

    /// Like [`Registry::own_node`], but first ensures that this server is in the catalog.
    async fn registered_node(&self) -> Result<String> {
        if self.is_server && servers::node_of(&self.state.machine(), &self.me.id).is_none() {
            self.catch_up().await?;
            match self.send_heartbeat().await {
                // A 0.1.0 leader does not register servers.
                Ok(()) | Err(RegistryError::Raft(RaftError::OutcomeUnknown)) => self.catch_up().await?,
                Err(error) => return Err(error),
            }
        }
        Ok(self.own_node())
    }

    /// Finds the node of a service, after catching up with the leader, which may have moved it.
    async fn locate(&self, id: &str, caller: Caller) -> Result<Option<String>> {
        self.catch_up().await?;
        Ok(self.scope(&self.state.machine(), caller).service(id).map(str::to_owned))
    }

    pub(super) async fn create_shared_node(&self, name: &str) -> Result<()> {
        if self.state.machine().check(name, OWN_CHECK).is_none() {
            self.propose(servers::register(self.me.node(name), None, true)).await?;
        }
        Ok(())
    }

    /// Refuses a registration on the shared node that would take an id from another machine's instance.
    async fn claim_ids(
        &self,
        registration: &Registration,
        service: &ServiceSpec,
        caller: Caller,
    ) -> Result<()> {
        let node = &registration.node.name;
        self.catch_up().await?;
        if self.state.machine().service(node, &service.id).is_none() {
            // Of two machines that register at once, only one adds the records.
            self.check_catalog_capacity(registration)?;
            let checks = registration
                .checks
                .iter()
                .map(|spec| Record::Check { node: node.clone(), spec: spec.clone() });
            let records =
                [Record::Service { node: node.clone(), spec: service.clone() }].into_iter().chain(checks);
            let writes = records.map(|record| WriteOp::Set { record: Box::new(record), cas: Some(0) });
            let command = Command::Transaction(writes.map(Operation::Write).collect());
            self.propose(command).await?;
        }

        let machine = self.state.machine();
        let checks = registration.checks.iter().filter_map(|check| machine.check(node, &check.id));
        let holders = [(&service.id, &service.id)]
            .into_iter()
            .chain(checks.map(|check| (&check.id, &check.service_id)));
        for (id, holder) in holders {
            if machine.instance(node, holder).is_some_and(|old| caller.displaces(&old, service)) {
                return Err(RegistryError::IdInUse(id.clone()));
            }
        }
        Ok(())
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
        caller: Caller,
    ) -> Result<()> {
        if service.id == OWN_SERVICE {
            return Err(RegistryError::Reserved);
        }
        self.registered_node().await?;
        let has_local_check = self.prepare_checks(&mut checks).await?;
        let id = service.id.clone();
        let plan = self.scope(&self.state.machine(), caller).place(&service, has_local_check);
        if plan.is_shared {
            self.create_shared_node(&plan.node).await?;
        }

        // Moving it first keeps its status, its maintenance mode and the checks that were added later.
        if let Some(command) = plan.move_first {
            self.propose(command).await?;
        }
        let registration = self.registration(&plan.node, Some(service.clone()), checks);
        if plan.is_shared {
            self.claim_ids(&registration, &service, caller).await?;
        }
        self.register(Registration { replace_checks, ..registration }).await?;

        // The move may have been impossible, or this server may have been behind.
        let duplicate = {
            let machine = self.state.machine();
            let scope = self.scope(&machine, caller);
            let former = scope.former_node(&service, &plan.node);
            former.filter(|node| !scope.has_dependent_session(node, &id)).map(str::to_owned)
        };
        if let Some(node) = duplicate {
            self.propose(Command::DeregisterService { node, id }).await?;
        }
        Ok(())
    }

    pub async fn register_check(&self, mut check: CheckSpec, caller: Caller) -> Result<()> {
        let is_local = self.prepare_checks(std::slice::from_mut(&mut check)).await?;
        if !check.service_id.is_empty() {
            let node = self.locate(&check.service_id, caller).await?;
            let node = node.ok_or_else(|| RegistryError::OrphanCheck(check.service_id.clone()))?;
            return self.register(self.registration(&node, None, vec![check])).await;
        }

        let own = self.registered_node().await?;
        if caller.is_balanced() && self.scope(&self.state.machine(), caller).is_one_of_several() {
            return Err(RegistryError::BalancedNodeCheck);
        }
        for node in if is_local { vec![own] } else { self.machine_nodes() } {
            self.register(self.registration(&node, None, vec![check.clone()])).await?;
        }
        Ok(())
    }

    pub async fn deregister_service(&self, id: &str, caller: Caller) -> Result<()> {
        let unknown = || RegistryError::NoService(id.to_owned());
        let node = self.locate(id, caller).await?.ok_or_else(unknown)?;
        match self.propose(Command::DeregisterService { node, id: id.to_owned() }).await? {
            Reply::Done => Ok(()),
            _ => Err(unknown()),
        }
    }

    pub async fn deregister_check(&self, id: &str, caller: Caller) -> Result<()> {
        self.catch_up().await?;
        let nodes = self.scope(&self.state.machine(), caller).check_nodes(id);
        let mut result = Err(RegistryError::NoCheck(id.to_owned()));
        for node in nodes {
            if self.propose(Command::DeregisterCheck { node, id: id.to_owned() }).await? == Reply::Done {
                result = Ok(());
            }
        }
        result
    }

    /// Picks a session's node: the first of the requested node, the shared node and that of its first check that has
    /// all its checks.
    ///
    /// Its client may continue at any server, so a session that names neither node nor checks does not depend on this
    /// one if a TTL shows whether the client is alive, or if a balancer chose the server.
    pub(super) async fn place_session(&self, spec: &mut SessionSpec, caller: Caller) -> Result<()> {
        self.registered_node().await?;
        let first_check = spec.checks().find(|check| *check != OWN_CHECK).cloned();
        if first_check.is_some() {
            self.catch_up().await?;
        }
        spec.node = self.canonical_node_name(std::mem::take(&mut spec.node));

        let machine = self.state.machine();
        let scope = self.scope(&machine, caller);
        if spec.node.is_empty() {
            spec.node = if scope.shares_name { scope.shared } else { scope.own }.to_owned();
            let may_change_server = spec.ttl_ms.is_some() || caller.is_balanced();
            if spec.has_default_checks && may_change_server && scope.is_one_of_several() {
                spec.node_checks.clear();
            }
        }

        if let Some(check) = first_check.filter(|_| spec.node == scope.own || spec.node == scope.shared) {
            let candidates =
                [Some(spec.node.as_str()), scope.shares_name.then_some(scope.shared), scope.check(&check)];
            let has_all = |node: &&str| spec.checks().all(|check| machine.check(node, check).is_some());
            let node = candidates.into_iter().flatten().find(has_all).unwrap_or(&spec.node).to_owned();
            spec.node = node;
        }
        Ok(())
    }

    /// Enables or disables a service's maintenance mode, which is an extra critical check. Enabling it again
    /// keeps the first reason.
    pub async fn set_maintenance(
        &self,
        service: &str,
        enable: bool,
        reason: &str,
        caller: Caller,
    ) -> Result<()> {
        self.catch_up().await?;
        let instance = self
            .agent_service(service, caller)
            .ok_or_else(|| RegistryError::NoService(service.to_owned()))?;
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

    /// Enables or disables the maintenance mode of this server's node. It is never copied to
    /// the shared node, where it would fail the services of all servers.
    pub async fn set_node_maintenance(&self, enable: bool, reason: &str) -> Result<()> {
        self.catch_up().await?;
        let node = self.registered_node().await?;
        let is_enabled = |node: &str| self.state.machine().check(node, NODE_MAINTENANCE).is_some();
        if !enable {
            // The shared node has the check if its name was not yet shared when the mode was enabled.
            for node in self.machine_nodes() {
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
    pub async fn update_check(&self, id: &str, status: Status, output: String, caller: Caller) -> Result<()> {
        let node = self.scope(&self.state.machine(), caller).shared.to_owned();
        let server = self.me.id.clone();
        self.run_on_leader(ForwardedRequest::Report {
            node,
            server,
            caller,
            id: id.to_owned(),
            status,
            output,
        })
        .await
    }

    /// Handles a check update on the leader. `server` is the Raft id of the server that received it, `shared`
    /// its shared node.
    pub(crate) async fn handle_check_update(
        &self,
        (server, shared): (&str, &str),
        caller: Caller,
        id: &str,
        status: Status,
        output: String,
    ) -> Result<()> {
        let relocation = {
            let machine = self.state.machine();
            let scope = Scope::new(&machine, server, shared, caller);
            scope.follow_heartbeat(id).map(|command| (scope.shared.to_owned(), command))
        };
        if let Some((node, command)) = relocation {
            self.create_shared_node(&node).await?;
            self.propose(command).await?;
        }

        let unknown = || RegistryError::NoCheck(id.to_owned());
        let mut pending = Vec::new();
        {
            // Hold the lock until the command is submitted, so a concurrent expiry is ordered before this
            // update or not at all.
            let mut leases = self.state.leases();
            let machine = self.state.machine();
            let nodes = Scope::new(&machine, server, shared, caller).check_nodes(id);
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

    /// The services that this caller could have registered here, by id. Programs such as Nomad deregister those that
    /// they do not know, so the list has none of another machine's.
    #[must_use]
    pub fn agent_services(&self, caller: Caller) -> Vec<Shared<Service>> {
        let machine = self.state.machine();
        let scope = self.scope(&machine, caller);
        let on_shared = machine.services_on(scope.shared).filter(|service| scope.lists_shared(&service.id));
        let all = on_shared.chain(machine.services_on(scope.own));
        let by_id: BTreeMap<_, _> = all.filter(|s| s.id != OWN_SERVICE).map(|s| (&s.id, s)).collect();
        by_id.into_values().cloned().collect()
    }

    #[must_use]
    pub fn agent_service(&self, id: &str, caller: Caller) -> Option<InstanceView> {
        let machine = self.state.machine();
        let mut instance = machine.instance(self.scope(&machine, caller).service(id)?, id)?;
        instance.checks.retain(|check| check.id != OWN_CHECK);
        Some(instance)
    }

    /// The checks that go with [`Registry::agent_services`], those on the shared node first.
    #[must_use]
    pub fn agent_checks(&self, caller: Caller) -> Vec<Shared<Check>> {
        let machine = self.state.machine();
        let scope = self.scope(&machine, caller);
        let on_shared = machine.checks_on(scope.shared).filter(|check| scope.lists_shared(&check.service_id));
        on_shared.chain(machine.checks_on(scope.own)).filter(|check| check.id != OWN_CHECK).cloned().collect()
    }
}
