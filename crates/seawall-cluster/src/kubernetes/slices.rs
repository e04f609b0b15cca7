//! A Service's EndpointSlices, and the pods that they list.
//!
//! A Service has a slice for every 100 pods, for each address family, and for each set of port numbers: a named port
//! may have another number in the next version's pods. A pod may be in two slices for a moment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde_json::Value;

use super::ApiError;

/// The port to use if a Service has several and none is chosen.
const DEFAULT_PORT: &str = "http";

/// One pod behind a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pod {
    /// Its IP address and the chosen port.
    pub addr: SocketAddr,
    /// What its conditions amount to.
    pub state: PodState,
    /// The zone of its node.
    pub zone: Option<String>,
}

/// The state of a pod, from the most usable to the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PodState {
    /// It passes its readiness probe.
    Ready,
    /// It is terminating, and still passes its probe.
    Draining,
    /// It is starting, or fails its probe.
    NotReady,
    /// It is terminating, and fails its probe.
    Stopping,
}

impl PodState {
    /// An absent `ready` means true, and an absent `serving` the same as `ready`.
    fn of(conditions: &Value) -> PodState {
        let is_ready = conditions["ready"].as_bool().unwrap_or(true);
        let is_serving = conditions["serving"].as_bool().unwrap_or(is_ready);
        match conditions["terminating"].as_bool() {
            Some(true) if is_serving => PodState::Draining,
            Some(true) => PodState::Stopping,
            _ if is_ready => PodState::Ready,
            _ => PodState::NotReady,
        }
    }
}

pub(super) struct Slices {
    by_name: BTreeMap<String, Value>,
    /// The `resourceVersion` from which a watch continues.
    pub(super) version: String,
}

impl Slices {
    pub(super) fn from_list(list: &Value) -> Result<Slices, ApiError> {
        // A proxy's page of its own must not pass for a list without items.
        if list["kind"] != "EndpointSliceList" {
            return Err(ApiError::Unexpected("EndpointSliceList"));
        }

        let mut by_name = BTreeMap::new();
        for slice in items(&list["items"]) {
            by_name.insert(metadata(slice, "name")?, slice.clone());
        }
        Ok(Slices { by_name, version: metadata(list, "resourceVersion")? })
    }

    /// Applies one line of a watch's response.
    pub(super) fn apply(&mut self, line: &[u8]) -> Result<(), ApiError> {
        let event: Value = serde_json::from_slice(line).unwrap_or_default();
        let object = &event["object"];
        match event["type"].as_str() {
            Some("ADDED" | "MODIFIED") => {
                drop(self.by_name.insert(metadata(object, "name")?, object.clone()))
            }
            Some("DELETED") => drop(self.by_name.remove(&metadata(object, "name")?)),
            Some("BOOKMARK") => {}
            Some("ERROR") => return Err(ApiError::refused(number(&object["code"]).unwrap_or(500), object)),
            _ => return Err(ApiError::Unexpected("WatchEvent")),
        }
        self.version = metadata(object, "resourceVersion")?;
        Ok(())
    }

    /// Whether there is no slice at all. A Service without pods still has one.
    pub(super) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// The pods that have the port, sorted by address.
    pub(super) fn pods(&self, port: Option<&str>) -> Result<Vec<Pod>, ApiError> {
        let wanted = self.port_name(port)?;
        let mut pods = Vec::new();
        for slice in self.by_name.values() {
            let port = items(&slice["ports"]).find(|port| name_of(port) == wanted);
            if let Some(port) = port.and_then(|port| number(&port["port"])) {
                pods.extend(items(&slice["endpoints"]).filter_map(|endpoint| pod(endpoint, port)));
            }
        }

        // The IPv6 slices of a dual-stack Service list the same pods again.
        if pods.iter().any(|pod| pod.addr.is_ipv4()) {
            pods.retain(|pod| pod.addr.is_ipv4());
        }
        pods.sort_by_key(|pod| (pod.addr, pod.state));
        pods.dedup_by_key(|pod| pod.addr);
        Ok(pods)
    }

    fn port_name<'a>(&'a self, chosen: Option<&'a str>) -> Result<&'a str, ApiError> {
        let ports = self.by_name.values().flat_map(|slice| items(&slice["ports"]));
        let names: BTreeSet<&str> = ports.map(name_of).collect();
        let only = names.first().copied().filter(|_| names.len() == 1);
        let wanted = chosen.or(only).unwrap_or(DEFAULT_PORT);

        // The slice of a Service without pods has no ports either.
        if names.is_empty() || names.contains(wanted) {
            return Ok(wanted);
        }
        let found = names.into_iter().map(str::to_owned).collect();
        Err(ApiError::NoSuchPort { wanted: wanted.to_owned(), found })
    }
}

/// `None` for an endpoint with a host name. Kubernetes gives a meaning only to the first address.
fn pod(endpoint: &Value, port: u16) -> Option<Pod> {
    let ip: IpAddr = endpoint["addresses"][0].as_str()?.parse().ok()?;
    Some(Pod {
        addr: SocketAddr::new(ip, port),
        state: PodState::of(&endpoint["conditions"]),
        zone: endpoint["zone"].as_str().map(str::to_owned),
    })
}

/// The API server writes an empty list as null.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn name_of(port: &Value) -> &str {
    port["name"].as_str().unwrap_or_default()
}

fn number(value: &Value) -> Option<u16> {
    value.as_u64()?.try_into().ok()
}

fn metadata(object: &Value, key: &str) -> Result<String, ApiError> {
    object["metadata"][key].as_str().map(str::to_owned).ok_or(ApiError::Unexpected("EndpointSlice"))
}
