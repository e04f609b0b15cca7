//! What a limited token sees of a list.

use http::{HeaderName, HeaderValue};
use seawall_net::access::{Level, Resource, RuleKind, Rules, Scope, Token};
use seawall_net::exchange::InlineResponse;

use super::Limited;
use super::denial::SYSTEM;
use super::limited::key_resource;
use crate::machine::catalog::InstanceView;
use crate::machine::transaction::Outcome;
use crate::machine::{Check, Node, Service, Shared, Topic, reserved};
use crate::result::{ReadQuery, ReadResult, collect};
use crate::service::Registry;

const FILTERED: HeaderName = HeaderName::from_static("x-consul-results-filtered-by-acls");

/// What a list of instances shows, so that a token can be checked without evaluating the query.
#[derive(Default)]
pub(crate) struct Subjects {
    /// At least one for each spelling of the name.
    services: Vec<Shared<Service>>,
    nodes: Vec<Shared<Node>>,
}

impl Subjects {
    pub(crate) fn of(result: &ReadResult) -> Subjects {
        let (ReadResult::CatalogService(all) | ReadResult::HealthService(all)) = result else {
            return Subjects::default();
        };
        let mut services: Vec<_> = all.iter().map(|instance| instance.service.clone()).collect();
        services.dedup_by(|a, b| a.name == b.name);
        Subjects { services, nodes: all.iter().map(|instance| instance.node.clone()).collect() }
    }
}

/// Keeps the items that the caller `sees`, and returns whether any was removed.
pub(in crate::api) fn retain_visible<'a, T>(
    items: &mut Vec<T>,
    filter: Option<Limited<'a>>,
    sees: impl Fn(Limited<'a>, &T) -> bool,
) -> bool {
    filter.is_some_and(|filter| keep(items, |item| sees(filter, item)))
}

/// Removes the instances that the token may not read.
pub(crate) fn retain_instances(instances: &mut Vec<InstanceView>, token: Option<&Token>) {
    retain_visible(instances, token.map(Limited), Limited::sees_instance);
}

/// Tells a caller that its list is shortened. As in Consul, one without a token is not told.
pub(in crate::api) fn mark_filtered(
    mut response: InlineResponse,
    filter: Option<Limited<'_>>,
    is_filtered: bool,
) -> InlineResponse {
    if is_filtered && filter.is_some_and(|filter| !filter.0.is_anonymous()) {
        response.headers.insert(FILTERED, HeaderValue::from_static("true"));
    }
    response
}

fn keep<T>(items: &mut Vec<T>, sees: impl Fn(&T) -> bool) -> bool {
    let before = items.len();
    items.retain(sees);
    items.len() < before
}

/// Cuts each key after the first separator that follows the prefix.
fn fold(keys: &mut Vec<String>, prefix: &str, separator: &str) {
    for key in keys.iter_mut() {
        if let Some(at) = key[prefix.len()..].find(separator) {
            key.truncate(prefix.len() + at + separator.len());
        }
    }
    keys.dedup();
}

impl<'a> Limited<'a> {
    /// Everything that decides what the token sees.
    pub(crate) fn rights(self) -> (&'a [Scope], Option<&'a Rules>) {
        (&self.0.scopes, self.0.rules.as_ref())
    }

    /// Whether the token sees the whole result of `read`, if it also sees the result's subjects.
    pub(crate) fn covers(self, read: &ReadQuery) -> bool {
        match read {
            ReadQuery::Tree(prefix) | ReadQuery::Keys(prefix, _) => {
                self.sees_key(prefix)
                    && self.0.allows(SYSTEM, Level::Read, Resource::Tree(prefix))
                    && !reserved::names(prefix, reserved::TOKENS)
            }
            ReadQuery::Key(key) => self.sees_key(key),
            // Whether the cache serves a `?filter` must not depend on a hidden node's match.
            ReadQuery::Refined(refined) => {
                self.covers(&refined.read) && (!self.has_rules() || self.sees_all(RuleKind::Node))
            }
            ReadQuery::Services(_) => self.sees_all(RuleKind::Service),
            ReadQuery::Nodes(_) => self.sees_all(RuleKind::Node),
            ReadQuery::ChecksIn(..) => self.sees_all(RuleKind::Service) && self.sees_all(RuleKind::Node),
            ReadQuery::CatalogService(filter) | ReadQuery::HealthService(filter) => {
                self.sees_service(&filter.name)
            }
            _ => false,
        }
    }

    /// The topic whose index the token gets instead of that of `read`. The index of a prefix or a node tells whether it
    /// exists, so one that the token may not read has the index of all.
    pub(crate) fn wider_topic(self, read: &ReadQuery) -> Option<Topic> {
        match read {
            ReadQuery::Tree(prefix) | ReadQuery::Keys(prefix, _) => {
                // A deny inside the prefix must not make its watchers wake for every key.
                let is_readable = if self.has_rules() { self.sees_key(prefix) } else { self.covers(read) };
                if is_readable {
                    return None;
                }
                let root = reserved::root_of(prefix);
                (root != prefix.as_str()).then(|| Topic::Prefix(root.to_owned()))
            }
            ReadQuery::CatalogNode(name) | ReadQuery::NodeServices(name) if !self.sees_node(name) => {
                Some(Topic::Instances)
            }
            ReadQuery::NodeChecks(name) if !self.sees_node(name) => Some(Topic::Checks),
            ReadQuery::Refined(refined) => self.wider_topic(&refined.read),
            _ => None,
        }
    }

    /// A look-up ignores the case of a service's name, and rules do not.
    pub(crate) fn sees_subjects(self, subjects: &Subjects) -> bool {
        let Some(rules) = &self.0.rules else { return true };
        subjects.services.iter().all(|service| self.sees_service(&service.name))
            && (rules.allows_all(Level::Read, RuleKind::Node, "")
                || subjects.nodes.iter().all(|node| self.sees_node(&node.name)))
    }

    /// The visible result of `read`, and whether something was left out.
    pub(crate) fn evaluate(self, read: &ReadQuery, registry: &Registry) -> (ReadResult, bool) {
        if let ReadQuery::Keys(prefix, separator) = read {
            let mut keys = registry.catalog.machine().key_names(prefix, "");
            let is_filtered = keep(&mut keys, |key| self.sees_key(key));
            if !separator.is_empty() {
                fold(&mut keys, prefix, separator);
            }
            return (ReadResult::Keys(prefix.clone(), keys), is_filtered);
        }

        // `?filter` comes last, or the header would tell whether a hidden record matches it.
        let mut result = collect(&registry.catalog.machine(), read);
        let is_filtered = self.retain(&mut result);
        (read.refine(result, &|| registry.own_node()), is_filtered)
    }

    fn retain(self, result: &mut ReadResult) -> bool {
        match result {
            ReadResult::Entries(entries) => keep(entries, |(key, _)| self.sees_key(key)),
            ReadResult::Keys(_, keys) => keep(keys, |key| self.sees_key(key)),
            ReadResult::Names(names) => {
                let before = names.len();
                names.retain(|name, _| self.sees_service(name));
                names.len() < before
            }
            ReadResult::Checks(checks) => {
                keep(checks, |check| self.sees_check(check) && self.sees_on(&check.node))
            }
            ReadResult::CatalogService(instances) | ReadResult::HealthService(instances) => {
                keep(instances, |instance| self.sees_instance(instance))
            }
            ReadResult::CatalogNode(found) | ReadResult::NodeServices(found) => {
                let Some((node, services)) = found.as_mut() else { return false };
                let is_filtered =
                    keep(services, |service| self.sees_service(&service.name) && self.sees_on(&node.name));
                let is_hidden = services.is_empty() && !self.sees_node(&node.name);
                if is_hidden {
                    *found = None;
                }
                is_filtered || is_hidden
            }
            ReadResult::Nodes(nodes) => keep(nodes, |node| self.sees_node(&node.name)),
            // With scopes, the request was checked instead.
            ReadResult::Sessions(sessions) => keep(sessions, |session| {
                !self.has_rules() || self.0.allows(SYSTEM, Level::Read, Resource::Session(&session.spec.node))
            }),
        }
    }

    pub(crate) fn sees_instance(self, instance: &InstanceView) -> bool {
        self.sees_service(&instance.service.name) && self.sees_on(&instance.node.name)
    }

    /// Whether the catalog shows the readable services on this node.
    fn sees_on(self, node: &str) -> bool {
        !self.has_rules() || self.sees_node(node)
    }

    /// An entry of `/v1/agent/members`.
    pub(crate) fn sees_member(self, member: &serde_json::Value) -> bool {
        self.sees_node(member["Name"].as_str().unwrap_or_default())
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

    pub(super) fn sees_all(self, kind: RuleKind) -> bool {
        if let Some(rules) = &self.0.rules {
            return rules.allows_all(Level::Read, kind, "");
        }
        let all = format!("{SYSTEM}:read:{kind}:").parse();
        all.is_ok_and(|all| self.0.scopes.iter().any(|scope| scope.includes(&all)))
    }

    pub(super) fn sees_key(self, key: &str) -> bool {
        self.0.allows(SYSTEM, Level::Read, key_resource(key))
    }
}
