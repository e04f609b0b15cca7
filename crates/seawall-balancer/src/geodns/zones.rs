//! The names of all zones, with their records encoded ahead of time.

use std::collections::HashMap;

use seawall_dns::response::write_record;

use super::config::{self, GeoDns};
use super::records::{self, A, AAAA, CNAME, NS, QUESTION_NAME, SOA};

const ZONES_MAX: usize = 256;
/// Records and `geo_names` of one zone.
const RECORDS_MAX: usize = 10_000;
/// Of the records of one name and type.
const SET_BYTES_MAX: usize = 16 * 1024;
/// With more, a parent's referral may not fit 512 bytes.
const NAMESERVERS_MAX: usize = 13;
/// Serial, refresh, retry and expiry. Only secondary servers use them, and there are no zone transfers.
const SOA_NUMBERS: [u32; 4] = [1, 7200, 1800, 1_209_600];

#[derive(Default)]
pub(super) struct Zones {
    /// By name in wire format and lower case. Names that only have others below them are listed too, since they
    /// exist (RFC 8020).
    nodes: HashMap<Vec<u8>, Node>,
    zones: Vec<Zone>,
    name_len_max: usize,
    pub geo_ttl: u32,
}

pub(super) struct Zone {
    /// Identifies it to the rate limiter. Never 0.
    pub id: u32,
    pub name: Vec<u8>,
    pub soa: Vec<u8>,
    pub negative_ttl: u32,
}

#[derive(Default)]
pub(super) struct Node {
    /// Identifies it to the rate limiter.
    pub id: u32,
    zone: usize,
    pub is_geo: bool,
    pub sets: Vec<RecordSet>,
    /// The name of the wildcard directly below it.
    wildcard: Option<Vec<u8>>,
}

/// The records of one name and type.
#[derive(Default)]
pub(super) struct RecordSet {
    kind: u16,
    ttl: u32,
    /// The data of each record.
    data: Vec<Vec<u8>>,
    pub answers: Section,
    /// The addresses of name servers.
    pub glue: Section,
}

/// Encoded records.
#[derive(Default)]
pub(super) struct Section {
    pub count: u16,
    pub bytes: Vec<u8>,
}

impl Section {
    fn push(&mut self, owner: &[u8], kind: u16, ttl: u32, data: &[u8]) {
        write_record(&mut self.bytes, owner, kind, ttl, data);
        self.count += 1;
    }
}

impl Node {
    pub(super) fn set(&self, kind: u16) -> Option<&RecordSet> {
        self.sets.iter().find(|set| set.kind == kind)
    }

    pub(super) fn add(&mut self, kind: u16, ttl: u32, data: Vec<u8>) -> Result<(), String> {
        if self.set(CNAME).is_some() || (kind == CNAME && (self.is_geo || !self.sets.is_empty())) {
            return Err("a name with a CNAME record can have no other record; remove one of them".to_owned());
        }
        if self.is_geo && matches!(kind, A | AAAA) {
            return Err("its addresses come from the regions; remove it from geo_names or records".to_owned());
        }
        let index = self.sets.iter().position(|set| set.kind == kind).unwrap_or_else(|| {
            self.sets.push(RecordSet { kind, ttl, ..RecordSet::default() });
            self.sets.len() - 1
        });
        let set = &mut self.sets[index];
        if set.ttl != ttl || set.data.contains(&data) {
            return Err("give the records of one name and type different values and the same ttl".to_owned());
        }
        if set.answers.bytes.len() + data.len() > SET_BYTES_MAX {
            return Err(format!("keep the records of one name and type below {SET_BYTES_MAX} bytes"));
        }
        set.answers.push(&QUESTION_NAME, kind, ttl, &data);
        set.data.push(data);
        Ok(())
    }
}

/// `name` and each name above it, without the root.
pub(super) fn ancestors(name: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(name), |name| name.get(1 + usize::from(*name.first()?)..))
        .take_while(|name| name.len() > 1)
}

/// Puts `key` before a problem.
fn at(key: &str) -> impl Fn(String) -> String {
    move |problem| format!("{key}: {problem}")
}

impl Zones {
    /// The zone of `name`, which must be in lower case, and the node that answers for it: its own, or the wildcard
    /// of its closest encloser (RFC 4592).
    pub(super) fn find(&self, name: &[u8]) -> Option<(&Zone, Option<&Node>)> {
        let mut candidates = ancestors(name).filter(|name| name.len() <= self.name_len_max);
        let (found, node) = candidates.find_map(|name| self.nodes.get_key_value(name))?;
        let wildcard = || self.nodes.get(node.wildcard.as_ref()?);
        Some((&self.zones[node.zone], if found.len() == name.len() { Some(node) } else { wildcard() }))
    }

    /// # Errors
    /// The first problem of each zone, starting with its key.
    pub(super) fn build(config: &GeoDns) -> Result<Zones, Vec<String>> {
        if !(1..=ZONES_MAX).contains(&config.zone.len()) {
            return Err(vec![format!("zone: add 1 to {ZONES_MAX} [[balancer.geodns.zone]] sections")]);
        }
        let geo_ttl = records::seconds(config.ttl).map_err(|problem| vec![at("ttl")(problem)])?;
        let mut zones = Zones { geo_ttl, ..Zones::default() };
        let add = |(i, zone)| zones.add_zone(zone).err().map(|problem| format!("zone[{i}].{problem}"));
        let problems: Vec<String> = config.zone.iter().enumerate().filter_map(add).collect();
        zones.name_len_max = zones.nodes.keys().map(Vec::len).max().unwrap_or(0);
        if problems.is_empty() { Ok(zones) } else { Err(problems) }
    }

    fn add_zone(&mut self, config: &config::Zone) -> Result<(), String> {
        let ttl = records::seconds(config.ttl).map_err(at("ttl"))?;
        if config.records.len() + config.geo_names.len() > RECORDS_MAX {
            return Err(format!("records: use at most {RECORDS_MAX}, including geo_names"));
        }
        let zone = Zone::new(config, self.zones.len() as u32 + 1)?;
        let is_within = |a: &Zone, b: &Zone| ancestors(&a.name).any(|name| name == b.name);
        if self.zones.iter().any(|other| is_within(&zone, other) || is_within(other, &zone)) {
            return Err(format!("name: {} overlaps an earlier zone; keep only the upper one", config.name));
        }
        let soa = zone.soa.clone();
        self.zones.push(zone);
        self.node(&config.name)?.add(SOA, ttl, soa)?;
        for name in &config.geo_names {
            self.node(name).map_err(at("geo_names"))?.is_geo = true;
        }
        for (i, record) in config.records.iter().enumerate() {
            self.add_record(record, ttl).map_err(|problem| format!("records[{i}].{problem}"))?;
        }
        self.add_nameservers(config, ttl).map_err(at("nameservers"))
    }

    fn add_record(&mut self, record: &config::Record, ttl: u32) -> Result<(), String> {
        let ttl = record.ttl.map_or(Ok(ttl), |ttl| records::seconds(ttl.0)).map_err(at("ttl"))?;
        let (kind, data) = records::data(&record.kind, &record.value)?;
        self.node(&record.name).and_then(|node| node.add(kind, ttl, data)).map_err(at("name"))
    }

    fn add_nameservers(&mut self, config: &config::Zone, ttl: u32) -> Result<(), String> {
        let (apex, mut glue) = (records::name(&config.name)?, Section::default());
        for text in &config.nameservers {
            let (name, before) = (records::target(text)?, glue.count);
            if ancestors(&name).any(|name| name == apex) {
                let sets = self.nodes.get(&name).into_iter().flat_map(|node| &node.sets);
                for set in sets.filter(|set| matches!(set.kind, A | AAAA)) {
                    set.data.iter().for_each(|address| glue.push(&name, set.kind, set.ttl, address));
                }
                if glue.count == before {
                    return Err(format!("{text} is inside the zone; add its A or AAAA record to records"));
                }
            }
            self.node(&config.name)?.add(NS, ttl, name)?;
        }
        if let Some(set) = self.node(&config.name)?.sets.last_mut() {
            set.glue = glue;
        }
        Ok(())
    }

    /// The node of a name in the zone that was added last. Creates it, and those between it and the apex.
    fn node(&mut self, text: &str) -> Result<&mut Node, String> {
        let (name, zone) = (records::owner(text)?, self.zones.len() - 1);
        let apex = &self.zones[zone].name;
        if !ancestors(&name).any(|name| name == apex) {
            return Err(format!("{text} is outside the zone; write names in full"));
        }
        let mut wildcard = None;
        for ancestor in ancestors(&name).take_while(|name| name.len() >= apex.len()) {
            let id = self.nodes.len() as u32;
            let node = self.nodes.entry(ancestor.to_vec()).or_insert(Node { id, zone, ..Node::default() });
            node.wildcard = wildcard.or(node.wildcard.take());
            wildcard = ancestor.starts_with(b"\x01*").then(|| ancestor.to_vec());
        }
        Ok(self.nodes.entry(name).or_default())
    }
}

impl Zone {
    fn new(config: &config::Zone, id: u32) -> Result<Zone, String> {
        let name = records::name(&config.name).map_err(at("name"))?;
        let negative_ttl = records::seconds(config.negative_ttl).map_err(at("negative_ttl"))?;
        if !(1..=NAMESERVERS_MAX).contains(&config.nameservers.len()) {
            return Err(format!(
                "nameservers: list the 1 to {NAMESERVERS_MAX} that the parent zone delegates to"
            ));
        }
        let mut soa = records::target(&config.nameservers[0]).map_err(at("nameservers"))?;
        let email = config.email.clone().unwrap_or_else(|| format!("hostmaster@{}", config.name));
        soa.extend(records::mailbox(&email).map_err(at("email"))?);
        soa.extend(SOA_NUMBERS.into_iter().chain([negative_ttl]).flat_map(u32::to_be_bytes));
        Ok(Zone { id, name, soa, negative_ttl })
    }
}
