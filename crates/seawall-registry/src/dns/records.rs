//! Turns nodes and instances into resource records.

use std::collections::HashSet;
use std::net::IpAddr;

use hickory_proto::rr::RecordType;
use xxhash_rust::xxh3::xxh3_128;

use super::name;
use crate::machine::catalog::InstanceView;
use crate::machine::{Node, Service, Status};

/// The tagged addresses that give a node or an instance an address of each family.
const FAMILY_TAGS: [(RecordType, &str); 2] = [(RecordType::A, "lan_ipv4"), (RecordType::AAAA, "lan_ipv6")];
/// A metadata key with this prefix is left out of its TXT record.
const BARE_TEXT_PREFIX: &str = "rfc1035-";
const TEXT_CHUNK_BYTES_MAX: usize = 255;
const SRV_PRIORITY: u16 = 1;
/// Refresh, retry and expire, as in Consul. They concern secondary servers, of which there are none.
const SOA_TIMERS: [u32; 3] = [3600, 600, 86400];

/// A record without its owner and TTL.
pub(super) struct Record {
    pub(super) kind: RecordType,
    /// In wire format.
    pub(super) data: Vec<u8>,
    /// The address records of an SRV or NS record's target, for the additional section.
    pub(super) addresses: Vec<Record>,
}

impl Record {
    pub(super) fn new(kind: RecordType, data: Vec<u8>) -> Record {
        Record { kind, data, addresses: Vec::new() }
    }

    pub(super) fn address(address: IpAddr) -> Record {
        match address.to_canonical() {
            IpAddr::V4(address) => Record::new(RecordType::A, address.octets().into()),
            IpAddr::V6(address) => Record::new(RecordType::AAAA, address.octets().into()),
        }
    }

    /// A CNAME, PTR or NS record, if `target` is a valid name.
    pub(super) fn to_name(kind: RecordType, target: &str) -> Option<Record> {
        Some(Record::new(kind, name::encode(target)?))
    }

    pub(super) fn start_of_authority(domain: &str, serial: u32, negative_ttl: u32) -> Record {
        let domain = name::encode(domain).unwrap_or_else(|| vec![0]);
        let [refresh, retry, expire] = SOA_TIMERS;
        let numbers = [serial, refresh, retry, expire, negative_ttl].map(u32::to_be_bytes);
        let data = [b"\x02ns", &domain[..], b"\x0ahostmaster", &domain, numbers.as_flattened()].concat();
        Record::new(RecordType::SOA, data)
    }

    pub(super) fn answers(&self, asked: RecordType) -> bool {
        asked == self.kind || asked == RecordType::ANY
    }
}

/// The records of a node's name.
pub(super) fn of_node(node: &Node, asked: RecordType) -> Vec<Record> {
    let mut records: Vec<Record> = addresses(node, None).filter(|record| record.answers(asked)).collect();
    records.extend(alias(&node.address, asked).filter(|_| records.is_empty()));
    // A CNAME record must be alone.
    let is_alias = records.iter().any(|record| record.kind == RecordType::CNAME);
    if matches!(asked, RecordType::TXT | RecordType::ANY) && !is_alias {
        records.extend(node.meta.iter().map(|(key, value)| text(key, value)));
    }
    records
}

/// The distinct records of the instances, in order. `suffix` is the datacenter and the domain. If there are CNAME
/// records, they are alternatives, and there is no other type.
pub(super) fn of_instances(instances: &[InstanceView], asked: RecordType, suffix: &str) -> Vec<Record> {
    let mut records = Vec::with_capacity(instances.len());
    for instance in instances {
        match asked {
            RecordType::SRV => records.extend(service_location(instance, suffix)),
            _ => records
                .extend(addresses(&instance.node, Some(&instance.service)).filter(|r| r.answers(asked))),
        }
    }
    if records.is_empty() {
        records.extend(instances.iter().filter_map(|instance| alias(instance.address(), asked)));
    }
    let mut seen = HashSet::with_capacity(records.len());
    records.retain(|record| seen.insert(xxh3_128(&record.data)));
    records
}

pub(super) fn name_server(node: &Node, suffix: &str) -> Option<Record> {
    let record = Record::to_name(RecordType::NS, &format!("{}.node.{suffix}", node.name))?;
    Some(Record { addresses: addresses(node, None).collect(), ..record })
}

/// At most one address of each family: the service's, or the node's if the service has none.
fn addresses<'a>(node: &'a Node, service: Option<&'a Service>) -> impl Iterator<Item = Record> {
    let has_own_address = service.is_some_and(|service| !service.address.is_empty());
    let main = service.filter(|_| has_own_address).map_or(&node.address, |service| &service.address);
    FAMILY_TAGS.into_iter().filter_map(move |(family, tag)| {
        let of_service = service.and_then(|service| service.tagged.get(tag)).map(|tagged| &tagged.address);
        let of_node = node.tagged.get(tag).filter(|_| !has_own_address);
        let candidates = of_service.into_iter().chain(of_node).chain([main]);
        candidates.filter_map(|text| text.parse().ok()).map(Record::address).find(|r| r.kind == family)
    })
}

/// The CNAME record of an address that is a host name.
fn alias(address: &str, asked: RecordType) -> Option<Record> {
    let is_wanted = matches!(asked, RecordType::A | RecordType::AAAA | RecordType::ANY | RecordType::CNAME);
    (is_wanted && address.parse::<IpAddr>().is_err()).then(|| Record::to_name(RecordType::CNAME, address))?
}

fn service_location(instance: &InstanceView, suffix: &str) -> Option<Record> {
    let InstanceView { node, service, .. } = instance;
    let node_name = || name::encode(&format!("{}.node.{suffix}", node.name));
    // A server without a name is called after its address and port, and resolvers reject a colon.
    let (target, addresses) = match instance.address().parse::<IpAddr>() {
        Err(_) => (name::encode(instance.address())?, Vec::new()),
        Ok(address) => {
            match (service.address.is_empty() && !node.name.contains(':')).then(node_name).flatten() {
                Some(target) => (target, addresses(node, None).collect()),
                None => {
                    let target = format!("{}.addr.{suffix}", name::to_hex(address.to_canonical()));
                    (name::encode(&target)?, vec![Record::address(address)])
                }
            }
        }
    };
    let is_passing = instance.checks.iter().all(|check| check.status == Status::Passing);
    let weight = if is_passing { service.weights.passing } else { service.weights.warning };
    let numbers =
        [SRV_PRIORITY, u16::try_from(weight).unwrap_or(u16::MAX), service.port].map(u16::to_be_bytes);
    Some(Record { kind: RecordType::SRV, data: [numbers.as_flattened(), &target].concat(), addresses })
}

/// `key=value`, quoted as RFC 1464 says.
fn text(key: &str, value: &str) -> Record {
    let text = match key.starts_with(BARE_TEXT_PREFIX) {
        true => value.to_owned(),
        false => format!("{}={}", key.replace('`', "``").replace('=', "`="), value.replace('`', "``")),
    };
    let mut data = Vec::with_capacity(text.len() + 1);
    for chunk in text.as_bytes().chunks(TEXT_CHUNK_BYTES_MAX) {
        data.push(chunk.len() as u8);
        data.extend_from_slice(chunk);
    }
    // An empty text is one empty string.
    data.resize(data.len().max(1), 0);
    Record::new(RecordType::TXT, data)
}
