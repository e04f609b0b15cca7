//! Parses and validates the request bodies for services, checks and catalog entries.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::check_bodies::{agent_check, catalog_check};
use super::error::ApiError;
use super::fields::{Fields, Result};
use super::limits::{CHECKS_MAX, limit_len};
pub use super::limits::{OUTPUT_MAX, truncate_output};
use super::options::ParseOptions;
use crate::machine::{Address, CheckSpec, NodeSpec, Registration, ServiceSpec, Status, Weights};

/// Maximum total bytes of a service's tags, plus one per tag. Every check of the service repeats them.
const TAGS_BYTES_MAX: usize = 64 * 1024;
/// Maximum pairs in a `Meta` (Consul's limit).
const PAIRS_MAX: usize = 64;
/// Maximum characters of a `Meta` key and value. Consul allows as many bytes.
const META_MAX: (usize, usize) = (128, 512);
/// Largest weight (Consul's limit).
const WEIGHT_MAX: u64 = 65_535;

/// Parses the body of `/v1/agent/service/register`.
pub fn service_register(body: &[u8]) -> Result<(ServiceSpec, Vec<CheckSpec>)> {
    let mut fields = Fields::parse(body)?;
    let mut service = service(&mut fields, "name")?;
    if service.name.is_empty() {
        return Err(ApiError::bad_request("Missing service name"));
    }
    default_addresses(&mut service);
    let mut bodies = Vec::from_iter(fields.object("check")?.filter(|check| !check.is_empty()));
    bodies.extend(fields.objects("checks")?);
    fields.finish(&[])?;
    limit_checks(bodies.len())?;
    let has_several = bodies.len() > 1;
    let mut checks = Vec::new();
    for (number, mut body) in (1..).zip(bodies) {
        let mut check = agent_check(&mut body)?;
        if check.id.is_empty() {
            check.id = match has_several {
                true => format!("service:{}:{number}", service.id),
                false => format!("service:{}", service.id),
            };
        }
        if check.name.is_empty() {
            check.name = format!("Service '{}' check", service.name);
        }
        check.service_id.clone_from(&service.id);
        checks.push(check);
    }
    Ok((service, checks))
}

/// Parses the body of `/v1/agent/check/register`.
pub fn check_register(body: &[u8]) -> Result<CheckSpec> {
    let mut fields = Fields::parse(body)?;
    let mut check = agent_check(&mut fields)?;
    if check.name.is_empty() && check.id.is_empty() {
        return Err(ApiError::bad_request("Missing check name"));
    }
    if check.id.is_empty() {
        check.id.clone_from(&check.name);
    }
    if check.name.is_empty() {
        check.name.clone_from(&check.id);
    }
    Ok(check)
}

/// Parses the body of `/v1/agent/check/update/:id`.
pub fn check_update(body: &[u8]) -> Result<(Status, String)> {
    let mut fields = Fields::parse(body)?;
    let (status_text, output) = (fields.string("status")?, fields.string("output")?);
    fields.finish(&[])?;
    let status = Status::parse(&status_text)
        .ok_or_else(|| ApiError::bad_request(format!("Invalid check status: '{status_text}'")))?;
    Ok((status, truncate_output(output)))
}

/// Parses the body of `/v1/catalog/register`.
///
/// # Errors
/// 400 for an invalid body, 500 for another datacenter.
pub fn catalog_register(body: &[u8], options: &ParseOptions) -> Result<Registration> {
    let mut fields = Fields::parse(body)?;
    let node = node(&mut fields, "nodemeta", options)?;
    let skip_node_update = fields.flag("skipnodeupdate")?;
    if node.name.is_empty() {
        return Err(ApiError::bad_request("Must provide node"));
    }
    if node.address.is_empty() && !skip_node_update {
        return Err(ApiError::bad_request("Must provide address if SkipNodeUpdate is not set"));
    }
    let service = fields.object("service")?.map(|mut body| catalog_service(&mut body)).transpose()?;
    if service.as_ref().is_some_and(|service| service.name.is_empty()) {
        return Err(ApiError::bad_request(
            "Must provide service name (Service.Service) when Service is given",
        ));
    }
    let mut checks = Vec::new();
    let mut bodies = fields.objects("checks")?;
    bodies.extend(fields.object("check")?.filter(|check| !check.is_empty()));
    fields.finish(&[])?;
    limit_checks(bodies.len())?;
    for mut body in bodies {
        let check_node = body.string("node")?;
        if !check_node.is_empty() && check_node != node.name {
            let message = format!("Check node {check_node:?} does not match node {:?}", node.name);
            return Err(ApiError::bad_request(message));
        }
        checks.push(catalog_check(&mut body)?);
    }
    Ok(Registration { node, skip_node_update, service, checks, replace_checks: false })
}

/// Parses the body of `/v1/catalog/deregister` into node, service id and check id.
///
/// # Errors
/// 400 for an invalid body, 500 for another datacenter.
pub fn catalog_deregister(body: &[u8], options: &ParseOptions) -> Result<(String, String, String)> {
    let mut fields = Fields::parse(body)?;
    options.check_datacenter(&fields.string("datacenter")?)?;
    let node = fields.string("node")?;
    if node.is_empty() {
        return Err(ApiError::bad_request("Must provide node"));
    }
    let (service, check) = (fields.string("serviceid")?, fields.string("checkid")?);
    // A misspelt `ServiceID` would deregister the whole node.
    fields.finish(&["address"])?;
    Ok((node, service, check))
}

/// Parses a node; `meta_name` is its metadata field (`NodeMeta` in a registration, `Meta` in a transaction).
pub(super) fn node(fields: &mut Fields, meta_name: &str, options: &ParseOptions) -> Result<NodeSpec> {
    options.check_datacenter(&fields.string("datacenter")?)?;
    Ok(NodeSpec {
        name: limit_len("Node", fields.string("node")?)?,
        id: limit_len("ID", fields.string("id")?)?,
        address: limit_len("Address", fields.string("address")?)?,
        datacenter: options.datacenter.to_owned(),
        tagged: meta(fields, "taggedaddresses")?,
        meta: meta(fields, meta_name)?,
    })
}

/// Parses a service; `name` is its name field (`Name` in the agent API, `Service` in the catalog API).
pub(super) fn service(fields: &mut Fields, name: &str) -> Result<ServiceSpec> {
    let name = limit_len("Service name", fields.string(name)?)?;
    let id = limit_len("Service ID", fields.string("id")?)?;
    let mut tagged = BTreeMap::new();
    for (key, mut entry) in fields.object_map("taggedaddresses")? {
        let key = limit_len("The name of a tagged address", key)?;
        let address = limit_len("A tagged address", entry.string("address")?)?;
        tagged.insert(key, Address { address, port: port(&mut entry)? });
        entry.finish(&[])?;
    }
    let tags = fields.strings("tags")?;
    if tags.iter().map(|tag| tag.len() + 1).sum::<usize>() > TAGS_BYTES_MAX {
        return Err(ApiError::bad_request(format!("Tags may total at most {TAGS_BYTES_MAX} bytes")));
    }
    let address = limit_len("Address", fields.string("address")?)?;
    if address.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
        return Err(ApiError::bad_request("Invalid service address"));
    }
    reject_service_mesh(fields)?;
    Ok(ServiceSpec {
        id: if id.is_empty() { name.clone() } else { id },
        name,
        tags,
        address,
        port: port(fields)?,
        socket_path: limit_len("SocketPath", fields.string("socketpath")?)?,
        meta: meta(fields, "meta")?,
        tagged: limit_entries("TaggedAddresses", tagged)?,
        weights: weights(fields.object("weights")?)?,
        enable_tag_override: fields.flag("enabletagoverride")?,
        kind: String::new(),
    })
}

/// Parses a catalog service, allowing the read-only fields that a client may send back.
pub(super) fn catalog_service(fields: &mut Fields) -> Result<ServiceSpec> {
    let service = service(fields, "service")?;
    fields.finish(&["contenthash", "datacenter"])?;
    Ok(service)
}

fn reject_service_mesh(fields: &mut Fields) -> Result<()> {
    let (connect, proxy) = (fields.object("connect")?.unwrap_or_default(), fields.object("proxy")?);
    let uses = [
        ("Kind", !matches!(fields.string("kind")?.as_str(), "" | "typical")),
        // An empty `SidecarService` asks for a sidecar with default settings.
        ("Connect", !connect.is_empty() || connect.has("sidecarservice")),
        ("Proxy", proxy.is_some_and(|proxy| !proxy.is_empty())),
    ];
    match uses.into_iter().find(|(_, is_used)| *is_used) {
        Some((name, _)) => Err(ApiError::bad_request(format!(
            "{name:?} is not supported: this registry has no service mesh"
        ))),
        None => Ok(()),
    }
}

fn limit_checks(count: usize) -> Result<()> {
    if count > CHECKS_MAX {
        return Err(ApiError::bad_request(format!("Too many checks ({count}); the maximum is {CHECKS_MAX}")));
    }
    Ok(())
}

fn limit_entries<V>(field: &str, map: BTreeMap<String, V>) -> Result<BTreeMap<String, V>> {
    if map.len() > PAIRS_MAX {
        let message = format!("{field} has {} entries; the maximum is {PAIRS_MAX}", map.len());
        return Err(ApiError::bad_request(message));
    }
    Ok(map)
}

/// Parses a string map within Consul's limits for `Meta`.
fn meta(fields: &mut Fields, name: &str) -> Result<BTreeMap<String, String>> {
    let map = limit_entries(name, fields.string_map(name)?)?;
    let (key_max, value_max) = META_MAX;
    if map.iter().any(|(key, value)| key.chars().count() > key_max || value.chars().count() > value_max) {
        let limits = format!("keys of at most {key_max} characters and values of at most {value_max}");
        return Err(ApiError::bad_request(format!("{name} allows {limits}")));
    }
    Ok(map)
}

fn port(fields: &mut Fields) -> Result<u16> {
    let number = fields.number("port", u64::from(u16::MAX))?.unwrap_or(0);
    Ok(number as u16)
}

fn weights(fields: Option<Fields>) -> Result<Weights> {
    let Some(mut fields) = fields else { return Ok(Weights { passing: 1, warning: 1 }) };
    let (passing, warning) = (fields.number("passing", WEIGHT_MAX)?, fields.number("warning", WEIGHT_MAX)?);
    fields.finish(&[])?;
    match (passing.unwrap_or(1), warning.unwrap_or(u64::from(passing.unwrap_or(0) == 0))) {
        // Consul's client sends both as 0 when they are unset.
        (0, 0) => Ok(Weights { passing: 1, warning: 1 }),
        (0, _) => Err(ApiError::bad_request("Invalid Weights: Passing must be greater than 0")),
        (passing, warning) => Ok(Weights { passing: passing as u32, warning: warning as u32 }),
    }
}

/// Adds the service's IP under the tagged addresses that DNS and mesh clients use, as Consul's agent does.
fn default_addresses(service: &mut ServiceSpec) {
    let names = match service.address.parse::<IpAddr>() {
        Ok(IpAddr::V4(_)) => ["lan_ipv4", "wan_ipv4"],
        Ok(IpAddr::V6(_)) => ["lan_ipv6", "wan_ipv6"],
        Err(_) => return,
    };
    for name in names {
        let address = Address { address: service.address.clone(), port: service.port };
        service.tagged.entry(name.to_owned()).or_insert(address);
    }
}
