//! Keeps an alias check from following a service that the token which registered it may not read.

use seawall_net::access::{Level, RuleKind, Rules, Scope};

use super::Limited;
use super::denial::{SYSTEM, denied};
use crate::api::call::Call;
use crate::api::fields::Result;
use crate::machine::Shared;
use crate::machine::probe::{Probe, Target};
use crate::service::Registry;

/// Of the scopes that are stored with an alias.
const ALIAS_SCOPES_BYTES_MAX: usize = 4096;

impl Limited<'_> {
    /// Stores with each alias that `call` registers the scopes of the services that it may follow.
    pub(super) fn limit_aliases(self, call: &mut Call, registry: &Registry) -> Result<()> {
        let checks = match call {
            Call::RegisterService { checks, .. } => checks.as_mut_slice(),
            Call::RegisterCheck(check) => std::slice::from_mut(check),
            _ => return Ok(()),
        };
        if self.sees_all(RuleKind::Service) {
            return Ok(());
        }

        for stored in checks.iter_mut().filter_map(|check| check.probe.as_mut()) {
            let mut probe = Probe::clone(stored);
            let Target::Alias { node, service, scopes } = &mut probe.target else { continue };
            let own = match &self.0.rules {
                Some(rules) => self.within_rules(rules, &likely_names(registry, node, service)),
                None => self.service_scopes(),
            };
            if own.iter().map(|scope| scope.to_string().len()).sum::<usize>() > ALIAS_SCOPES_BYTES_MAX {
                return Err(denied(
                    "this token has too many service scopes for an alias; let it read all services",
                ));
            }

            *scopes = Some(own);
            *stored = Shared::new(probe);
        }
        Ok(())
    }

    fn service_scopes(self) -> Vec<Scope> {
        let Some(all) = scope("write:service", "") else { return Vec::new() };
        self.0.scopes.iter().filter(|own| all.includes(own)).cloned().collect()
    }

    /// Scopes cannot express a prefix with a deny inside. Of such a prefix, they cover only `targets`.
    fn within_rules(self, rules: &Rules, targets: &[String]) -> Vec<Scope> {
        let named =
            rules.as_slice().iter().filter(|rule| rule.kind == RuleKind::Service).map(|rule| &rule.name);
        let widest = |name: &String| {
            let is_prefix = rules.allows_all(Level::Read, RuleKind::Service, name);
            scope(if is_prefix { "read:service" } else { "read:exact-service" }, name)
        };
        named.chain(targets).filter(|name| self.sees_service(name)).filter_map(widest).collect()
    }
}

/// The names of the services that have this id now, and the name that it stands for by default.
fn likely_names(registry: &Registry, node: &str, id: &str) -> Vec<String> {
    let nodes = if node.is_empty() { registry.agent_nodes() } else { vec![node.to_owned()] };
    let machine = registry.state.machine();
    let services = nodes.iter().filter_map(|node| machine.service(node, id));
    services.map(|service| service.name.clone()).chain([id.to_owned()]).collect()
}

fn scope(limit: &str, name: &str) -> Option<Scope> {
    format!("{SYSTEM}:{limit}:{name}").parse().ok()
}
