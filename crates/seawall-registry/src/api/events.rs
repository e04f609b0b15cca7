//! `/v1/event`: fires user events and lists those for one node.
//!
//! Consul gossips an event, and each agent keeps it if the filters match. Here all events are in the state machine,
//! and the filters are applied to the node that lists them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;
use serde_json::{Value, json};

use super::Api;
use super::access::{Limited, mark_filtered, retain_visible};
use super::call::EventQuery;
use super::error::ApiError;
use super::fields::Result;
use super::query::Query;
use super::response::json_of;
use crate::filter::pattern;
use crate::machine::events::Event;
use crate::machine::model::OWN_SERVICE;
use crate::machine::{Command, INDEX_EMPTY, Service, Shared, Topic};

/// Maximum bytes of name, payload and filters together (Consul's limit).
const EVENT_BYTES_MAX: usize = 512;
/// `consul exec` fires this event to run a command on every agent.
const REMOTE_EXEC: &str = "_rexec";

pub(super) fn parse_list(query: &Query) -> Result<EventQuery> {
    Ok(EventQuery {
        name: query.non_empty("name").map(str::to_owned),
        agent: query.non_empty("agent").map(str::to_owned),
        watch: query.blocking()?,
        consistency: super::query::consistency(query)?,
    })
}

pub(super) fn parse_fire(name: String, query: &Query, payload: Vec<u8>) -> Result<Event> {
    let filters = ["node", "service", "tag"].map(|name| query.get(name).unwrap_or_default().to_owned());
    let bytes = name.len() + payload.len() + filters.iter().map(String::len).sum::<usize>();
    let [node_filter, service_filter, tag_filter] = filters;
    let problem = if name.is_empty() {
        "Missing name".to_owned()
    } else if name == REMOTE_EXEC {
        "Remote execution is not supported: this registry never runs a program".to_owned()
    } else if bytes > EVENT_BYTES_MAX {
        format!("The event's name, payload and filters have {bytes} bytes; the maximum is {EVENT_BYTES_MAX}")
    } else if service_filter.is_empty() && !tag_filter.is_empty() {
        "Cannot provide tag filter without service filter".to_owned()
    } else {
        for filter in [&node_filter, &service_filter, &tag_filter] {
            pattern::compile(filter).map_err(ApiError::bad_request)?;
        }
        return Ok(Event { name, payload, node_filter, service_filter, tag_filter, ..Event::default() });
    };
    Err(ApiError::bad_request(problem))
}

impl Api {
    pub(super) async fn fire_event(&self, mut event: Event) -> Result<Value> {
        let registry = &self.registry;
        registry.require_feature("Events").await?;
        event.id = crate::ids::uuid(&mut registry.rng.lock());
        let response = event_json(&event);
        registry.propose(Command::FireEvent(Box::new(event))).await?;
        Ok(response)
    }

    pub(super) async fn list_events(
        &self,
        query: EventQuery,
        pretty: bool,
        permit: Option<&Admitted>,
        token: Option<Limited<'_>>,
    ) -> Result<InlineResponse> {
        let registry = &self.registry;
        self.prepare_read(query.consistency).await?;
        let (known, wait) = query.watch.unwrap_or_default();
        let deadline = registry.now() + wait;
        let nodes = match query.agent {
            Some(node) => vec![node],
            None => registry.machine_nodes(),
        };
        loop {
            let (changed, mut events) = {
                let machine = registry.state.machine();
                (machine.index_of(&Topic::Events), machine.events().to_vec())
            };
            events.retain(|event| {
                query.name.as_ref().is_none_or(|name| event.name == *name) && self.is_for(event, &nodes)
            });
            let is_filtered =
                retain_visible(&mut events, token, |token, event| token.sees_event(&event.name));
            let index = events.last().map_or(INDEX_EMPTY, |event| index_of(&event.id));
            let remaining = deadline.since(registry.now());
            if index != known || remaining.is_zero() || registry.is_stopping() {
                let list: Vec<_> = events.iter().map(|event| event_json(event)).collect();
                let response = mark_filtered(json_of(&list, pretty), token, is_filtered);
                return Ok(self.read_headers(response, index, query.consistency));
            }
            self.wait(&Topic::Events, changed, remaining, query.consistency != "stale", permit).await?;
        }
    }

    /// `nodes` are the recipient's node, and the shared node if it shares its name.
    fn is_for(&self, event: &Event, nodes: &[String]) -> bool {
        if event.node_filter.is_empty() && event.service_filter.is_empty() {
            return true;
        }
        let key = xxhash_rust::xxh3::xxh3_64(format!("{} {nodes:?}", event.id).as_bytes());
        self.deliveries.0.get(&key).unwrap_or_else(|| {
            let is_match = self.matches_filters(event, nodes).unwrap_or(false);
            self.deliveries.0.insert(key, is_match);
            is_match
        })
    }

    fn matches_filters(&self, event: &Event, nodes: &[String]) -> Option<bool> {
        let compile = |filter| pattern::compile(filter).ok();
        let is_named = compile(&event.node_filter)?.is_match(nodes.first()?);
        if !is_named || event.service_filter.is_empty() {
            return Some(is_named);
        }
        let (name, tag) = (compile(&event.service_filter)?, compile(&event.tag_filter)?);
        let services: Vec<Shared<Service>> = {
            let machine = self.registry.state.machine();
            nodes.iter().flat_map(|node| machine.services_on(node)).cloned().collect()
        };
        Some(services.iter().filter(|s| s.created < event.created && s.id != OWN_SERVICE).any(|service| {
            // Consul documents the name, and matches the id.
            (name.is_match(&service.name) || name.is_match(&service.id))
                && (event.tag_filter.is_empty() || service.tags.iter().any(|own| tag.is_match(own)))
        }))
    }
}

/// The index of a list that ends with this event: the XOR of its id's halves. Clients compute the same, to find the
/// events that they have already seen.
fn index_of(id: &str) -> u64 {
    let bits = u128::from_str_radix(&id.replace('-', ""), 16).unwrap_or_default();
    (bits >> 64) as u64 ^ bits as u64
}

fn event_json(event: &Event) -> Value {
    json!({
        "ID": event.id,
        "Name": event.name,
        "Payload": (!event.payload.is_empty()).then(|| STANDARD.encode(&event.payload)),
        "NodeFilter": event.node_filter,
        "ServiceFilter": event.service_filter,
        "TagFilter": event.tag_filter,
        "Version": 1,
        "LTime": event.created,
    })
}
