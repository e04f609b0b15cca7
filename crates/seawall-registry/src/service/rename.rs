//! A catalog registration that gives a known node ID a new name. As in Consul, it replaces the old node.

use super::Registry;
use crate::error::{RegistryError, Result};
use crate::machine::model::OWN_CHECK;
use crate::machine::transaction::{Operation, Record, WriteOp};
use crate::machine::{Node, NodeSpec, Registration, Shared, Status};

impl Registry {
    /// The node that `spec` renames. Servers and running agents own their nodes, so those are never returned.
    pub(crate) async fn renamed_node(&self, spec: &NodeSpec) -> Result<Option<Shared<Node>>> {
        let is_known = || self.state.machine().node_ignoring_case(&spec.name).is_some();
        // Consul accepts only UUIDs. Other IDs need not be unique.
        let is_uuid = spec.id.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
        if !self.is_server || !is_uuid || is_known() {
            return Ok(None);
        }
        self.catch_up().await?;

        let machine = self.state.machine();
        let is_running = |name: &str| {
            let check = machine.check(name, OWN_CHECK);
            check.is_some_and(|check| check.ttl_ms.is_some() && check.status == Status::Passing)
                || self.is_registry_node(&machine, name)
        };
        // A scan, but only for a node's first registration.
        let old = machine.nodes().find(|node| node.id.eq_ignore_ascii_case(&spec.id));
        Ok(old.filter(|old| !old.name.eq_ignore_ascii_case(&spec.name) && !is_running(&old.name)).cloned())
    }

    /// Removes `old` with its services, checks and sessions, and applies the registration: both or neither.
    pub(crate) async fn replace_node(&self, old: &Node, registration: Registration) -> Result<()> {
        let Registration { node, service, checks, .. } = registration;
        let former = Record::Node(NodeSpec { name: old.name.clone(), ..node.clone() });
        let removal = WriteOp::Remove { record: Box::new(former), cas: Some(old.modified) };

        let mut records = vec![Record::Node(node.clone())];
        records.extend(service.map(|spec| Record::Service { node: node.name.clone(), spec }));
        records.extend(checks.into_iter().map(|spec| Record::Check { node: node.name.clone(), spec }));
        let additions =
            records.into_iter().map(|record| WriteOp::Set { record: Box::new(record), cas: None });
        let operations: Vec<_> = [removal].into_iter().chain(additions).map(Operation::Write).collect();

        let failures = self.transact(operations).await?.err().unwrap_or_default();
        failures.into_iter().next().map_or(Ok(()), |failure| Err(RegistryError::Invalid(failure.message)))
    }
}
