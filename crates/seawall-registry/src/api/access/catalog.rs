//! Checks a limited token's writes to the catalog.

use seawall_net::access::{Level, Resource};

use super::Limited;
use crate::api::fields::Result;
use crate::machine::probe::Target;
use crate::machine::{CheckSpec, Machine, ServiceSpec};

/// Checks writes to one node. Clients choose ids freely, so a write also needs the scope of what it would replace.
#[derive(Clone, Copy)]
pub(super) struct Catalog<'a> {
    pub(super) token: Limited<'a>,
    pub(super) machine: &'a Machine,
    pub(super) node: &'a str,
}

impl Catalog<'_> {
    pub(super) fn register(self, service: Option<&ServiceSpec>, checks: &[CheckSpec]) -> Result<()> {
        if let Some(service) = service {
            self.token.need(Level::Write, Resource::Service(&service.name))?;
            self.change_service(&service.id)?;
        }
        checks.iter().try_for_each(|check| self.set_check(check))
    }

    pub(super) fn register_with_node(
        self,
        service: Option<&ServiceSpec>,
        checks: &[CheckSpec],
    ) -> Result<()> {
        self.change_node().and_then(|()| self.register(service, checks))
    }

    pub(super) fn change_node(self) -> Result<()> {
        self.token.need(Level::Write, Resource::Node(self.node))
    }

    /// A rule for writing a node also allows removing what is on it.
    pub(super) fn or_node_rule(self, removal: Result<()>) -> Result<()> {
        if self.token.has_rules() && self.change_node().is_ok() { Ok(()) } else { removal }
    }

    pub(super) fn create_session(self) -> Result<()> {
        self.token.need(Level::Write, Resource::Session(self.node))
    }

    pub(super) fn set_check(self, check: &CheckSpec) -> Result<()> {
        if let Some(Target::Alias { node, service, .. }) = check.probe.as_ref().map(|probe| &probe.target) {
            // Its output repeats that of other checks.
            let node = if node.is_empty() { self.node } else { node };
            if self.token.has_rules() && node != self.node {
                self.token.on(self.machine, node, |node| node.read_checks(""))?;
            }
            self.token.on(self.machine, node, |node| node.read_checks(service))?;
        }
        if check.service_id.is_empty() {
            // A node's check affects every service on it.
            return self.change_node().and_then(|()| self.change_check(&check.id));
        }
        self.change_service(&check.service_id)?;
        self.change_check(&check.id)
    }

    /// The checks of the service with this id, or the node's own if it is empty.
    pub(super) fn read_checks(self, id: &str) -> Result<()> {
        if id.is_empty() {
            return self.token.need(Level::Read, Resource::Node(self.node));
        }
        self.machine.service(self.node, id).map_or(Ok(()), |service| self.token.read_instance(&service.name))
    }

    pub(super) fn change_service(self, id: &str) -> Result<()> {
        self.machine.service(self.node, id).map_or(Ok(()), |service| self.change(Some(&service.name)))
    }

    pub(super) fn change_check(self, id: &str) -> Result<()> {
        let Some(check) = self.machine.check(self.node, id) else { return Ok(()) };
        if check.service_id.is_empty() { self.change_node() } else { self.change(Some(&check.service_name)) }
    }

    /// The error does not name a service that the caller may not read.
    pub(super) fn change(self, service: Option<&String>) -> Result<()> {
        let visible = service.filter(|name| self.token.sees_service(name));
        self.token.need(Level::Write, visible.map_or(Resource::Whole, |name| Resource::Service(name)))
    }
}
