//! What a limited token sees of a list.

use seawall_net::access::{Level, Resource};

use super::Limited;
use super::denial::SYSTEM;
use super::limited::key_resource;
use crate::machine::transaction::Outcome;
use crate::machine::{Check, Topic, reserved};
use crate::result::{ReadQuery, ReadResult};

impl Limited<'_> {
    /// Whether every result of `read` is readable, so that it can come from the cache that all callers share.
    pub(crate) fn covers(self, read: &ReadQuery) -> bool {
        match read {
            ReadQuery::Tree(prefix) | ReadQuery::Keys(prefix, _) => {
                self.sees_key(prefix)
                    && self.0.allows(SYSTEM, Level::Read, Resource::Tree(prefix))
                    && !reserved::names(prefix, reserved::TOKENS)
            }
            ReadQuery::Key(key) => self.sees_key(key),
            ReadQuery::Refined(refined) => self.covers(&refined.read),
            ReadQuery::CatalogService(filter) | ReadQuery::HealthService(filter) => {
                self.sees_service(&filter.name)
            }
            _ => false,
        }
    }

    /// The topic whose index the token gets with `read`. The index of a prefix or a node tells whether it exists, so
    /// one that the token does not cover has the index of all.
    pub(crate) fn topic(self, read: &ReadQuery) -> Topic {
        match read {
            ReadQuery::Tree(prefix) | ReadQuery::Keys(prefix, _) if !self.covers(read) => {
                Topic::Prefix(reserved::root_of(prefix).to_owned())
            }
            ReadQuery::CatalogNode(name) | ReadQuery::NodeServices(name) if !self.sees_node(name) => {
                Topic::Instances
            }
            ReadQuery::NodeChecks(name) if !self.sees_node(name) => Topic::Checks,
            ReadQuery::Refined(refined) if matches!(read.topic(), Topic::Node(_)) => {
                self.topic(&refined.read)
            }
            _ => read.topic(),
        }
    }

    /// Removes what the token may not read.
    pub(crate) fn retain(self, result: &mut ReadResult) {
        match result {
            ReadResult::Entries(entries) => entries.retain(|(key, _)| self.sees_key(key)),
            ReadResult::Keys(_, keys) => keys.retain(|key| self.sees_key(key)),
            ReadResult::Names(names) => names.retain(|name, _| self.sees_service(name)),
            ReadResult::Checks(checks) => checks.retain(|check| self.sees_check(check)),
            ReadResult::CatalogService(instances) | ReadResult::HealthService(instances) => {
                instances.retain(|instance| self.sees_service(&instance.service.name));
            }
            ReadResult::CatalogNode(found) | ReadResult::NodeServices(found) => {
                found.take_if(|(node, services)| {
                    services.retain(|service| self.sees_service(&service.name));
                    services.is_empty() && !self.sees_node(&node.name)
                });
            }
            ReadResult::Nodes(nodes) => nodes.retain(|node| self.sees_node(&node.name)),
            // Only the lookup by id gets here, and the id is what lets a client use a session.
            ReadResult::Sessions(_) => {}
        }
    }

    pub(crate) fn sees_outcome(self, outcome: &Outcome) -> bool {
        match outcome {
            Outcome::Key(key, _) => self.sees_key(key),
            Outcome::Service(service) => self.sees_service(&service.name),
            Outcome::Check(check) => self.sees_check(check),
            Outcome::Node(node) => self.sees_node(&node.name),
        }
    }

    pub(crate) fn sees_service(self, name: &str) -> bool {
        self.0.allows(SYSTEM, Level::Read, Resource::Service(name))
    }

    pub(crate) fn sees_event(self, name: &str) -> bool {
        self.0.allows(SYSTEM, Level::Read, Resource::Event(name))
    }

    pub(crate) fn sees_check(self, check: &Check) -> bool {
        if check.service_id.is_empty() {
            self.sees_node(&check.node)
        } else {
            self.sees_service(&check.service_name)
        }
    }

    pub(crate) fn sees_node(self, name: &str) -> bool {
        self.0.allows(SYSTEM, Level::Read, Resource::Node(name))
    }

    pub(super) fn sees_all(self, kind: &str) -> bool {
        let all = format!("{SYSTEM}:read:{kind}:").parse();
        all.is_ok_and(|all| self.0.scopes.iter().any(|scope| scope.includes(&all)))
    }

    pub(super) fn sees_key(self, key: &str) -> bool {
        self.0.allows(SYSTEM, Level::Read, key_resource(key))
    }
}
