//! Finds the records of a name in the catalog.

use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::RecordType;
use parking_lot::{Mutex, MutexGuard};
use quick_cache::unsync::Cache;
use seawall_policy::{Clock, duration};

use super::config::{DnsConfig, TTL_MAX};
use super::name::{self, Subject};
use super::records::{self, Record};
use crate::Config;
use crate::addresses::Owner;
use crate::lookup::{Lookup, LookupError, retain_usable};
use crate::machine::model::OWN_SERVICE;

const NAME_SERVERS_MAX: usize = 3;
/// Cached records: an A and an SRV record for each of 100,000 instances, in about 40 MB.
const CACHED_RECORDS_MAX: u64 = 250_000;
/// A cached name takes about as much memory as this many records.
const NAME_WEIGHT: u64 = 4;

/// The records of one name that answer one type of question.
#[derive(Clone)]
pub(super) struct RecordSet {
    pub(super) records: Arc<[Record]>,
    pub(super) ttl: u32,
    pub(super) answers_max: usize,
    /// Whether the records must not be shuffled.
    pub(super) is_ordered: bool,
}

impl RecordSet {
    fn new(records: impl IntoIterator<Item = Record>, ttl: Duration) -> RecordSet {
        let (records, ttl) = (records.into_iter().collect(), ttl.min(TTL_MAX).as_secs() as u32);
        RecordSet { records, ttl, answers_max: usize::MAX, is_ordered: false }
    }

    fn empty() -> RecordSet {
        RecordSet::new([], Duration::ZERO)
    }
}

/// `None` if the name does not exist.
type Found = Result<Option<RecordSet>, LookupError>;

/// The labels before the domain, and the type that was asked.
type CacheKey = (String, RecordType);
/// The [`Lookup::service_index`] that the records are valid for.
type CacheEntry = (u64, Option<RecordSet>);

#[derive(Clone)]
struct RecordCount;

impl quick_cache::Weighter<CacheKey, CacheEntry> for RecordCount {
    fn weight(&self, _: &CacheKey, (_, set): &CacheEntry) -> u64 {
        NAME_WEIGHT + set.as_ref().map_or(0, |set| set.records.len() as u64)
    }
}

pub(super) struct Zone {
    lookup: Arc<dyn Lookup>,
    config: DnsConfig,
    pub(super) domain: String,
    datacenter: String,
    /// The records of services, so that a query costs the same for a service of any size.
    cache: Mutex<Cache<CacheKey, CacheEntry, RecordCount>>,
    clock: Arc<dyn Clock>,
}

impl Zone {
    pub(super) fn new(config: &Config, lookup: Arc<dyn Lookup>, clock: Arc<dyn Clock>) -> Zone {
        Zone {
            lookup,
            config: config.dns.clone(),
            domain: config.dns.domain(),
            datacenter: config.datacenter.clone(),
            cache: Mutex::new(Cache::with_weighter(CACHED_RECORDS_MAX, RecordCount)),
            clock,
        }
    }

    /// The records of the name with these labels before the domain.
    pub(super) async fn find(&self, labels: &str, asked: RecordType) -> Found {
        let Some((subject, datacenter)) = name::parse(labels) else { return Ok(None) };
        // SRV targets name the datacenter, and a lookup may know the local one only as the empty name.
        let datacenter = if datacenter.eq_ignore_ascii_case(&self.datacenter) { "" } else { datacenter };
        let node_ttl = self.config.node_ttl;
        Ok(Some(match subject {
            Subject::Service { name, tag } => {
                return self.service(labels, datacenter, name, tag, asked).await;
            }
            Subject::Query(name) => return self.prepared_query(datacenter, name, asked).await,
            Subject::Node(name) => match self.lookup.node(datacenter, name).await? {
                Some(node) => RecordSet::new(records::of_node(&node, asked), node_ttl),
                None => return Ok(None),
            },
            Subject::Address(address) => RecordSet::new(
                Some(Record::address(address)).filter(|record| record.answers(asked)),
                node_ttl,
            ),
            Subject::EmptyNonTerminal => match asked {
                RecordType::SOA | RecordType::ANY if labels.is_empty() => self.start_of_authority(),
                RecordType::NS if labels.is_empty() => self.name_servers().await?,
                _ if datacenter.is_empty() => RecordSet::empty(),
                // Fails if there is no such datacenter.
                _ => self.lookup.instances(datacenter, OWN_SERVICE).await.map(|_| RecordSet::empty())?,
            },
        }))
    }

    async fn service(
        &self,
        labels: &str,
        datacenter: &str,
        service: &str,
        tag: &str,
        asked: RecordType,
    ) -> Found {
        // Read before the instances, so that an entry is never older than its index.
        let (index, key) = (self.lookup.service_index(datacenter, service), (labels.to_owned(), asked));
        if let Some((_, set)) = self.cache().get(&key).filter(|(cached, _)| Some(*cached) == index) {
            return Ok(set.clone());
        }
        let mut instances = self.lookup.instances(datacenter, service).await?;
        let Some(first) = instances.first() else { return Ok(None) };
        // A lookup may fall back to another datacenter, where the nodes then have their names.
        let origin = &first.node.datacenter;
        let is_fallback = datacenter.is_empty() && self.lookup.other_datacenters().contains(origin);
        let suffix = self.suffix(if is_fallback { origin } else { datacenter });
        // With the tag `v1.2`, `2.web.service` is an empty non-terminal.
        let mut has_names_below = false;
        instances.retain(|instance| {
            let tags = &instance.service.tags;
            has_names_below |= tags.iter().any(|own| is_below(own, tag));
            tag.is_empty() || tags.iter().any(|own| own.eq_ignore_ascii_case(tag))
        });
        retain_usable(&mut instances, self.config.only_passing, &[]);
        let set = (has_names_below || !instances.is_empty()).then(|| {
            self.limited(records::of_instances(&instances, asked, &suffix), self.config.service_ttl)
        });
        if let Some(index) = index {
            self.cache().insert(key, (index, set.clone()));
        }
        Ok(set)
    }

    async fn prepared_query(&self, datacenter: &str, name: &str, asked: RecordType) -> Found {
        let result = self.lookup.execute(datacenter, name).await?;
        Ok(result.filter(|result| !result.instances.is_empty()).map(|result| {
            let records = records::of_instances(&result.instances, asked, &self.suffix(&result.datacenter));
            let ttl = duration::parse(&result.dns_ttl).unwrap_or(self.config.service_ttl);
            RecordSet { is_ordered: true, ..self.limited(records, ttl) }
        }))
    }

    fn limited(&self, records: Vec<Record>, ttl: Duration) -> RecordSet {
        let answers_max = if self.config.answers_max == 0 { usize::MAX } else { self.config.answers_max };
        RecordSet { answers_max, ..RecordSet::new(records, ttl) }
    }

    async fn name_servers(&self) -> Result<RecordSet, LookupError> {
        let mut servers = self.lookup.instances("", OWN_SERVICE).await?;
        retain_usable(&mut servers, false, &[]);
        let suffix = self.suffix("");
        let records = servers.iter().filter_map(|server| records::name_server(&server.node, &suffix));
        Ok(RecordSet { answers_max: NAME_SERVERS_MAX, ..RecordSet::new(records, self.config.node_ttl) })
    }

    /// Exactly one record.
    pub(super) fn start_of_authority(&self) -> RecordSet {
        let (serial, ttl) = ((self.clock.wall().0 / 1000) as u32, self.config.negative_ttl);
        RecordSet::new([Record::start_of_authority(&self.domain, serial, ttl.as_secs() as u32)], ttl)
    }

    /// The records of a name in `in-addr.arpa` or `ip6.arpa`.
    pub(super) async fn find_reverse(&self, subject: Option<Subject<'_>>, asked: RecordType) -> Found {
        let Some(Subject::Address(address)) = subject else { return Ok(subject.map(|_| RecordSet::empty())) };
        let target = match self.lookup.owner(address).await? {
            Some(Owner::Node(node)) => format!("{node}.node.{}", self.suffix("")),
            Some(Owner::Service(service)) => format!("{service}.service.{}", self.suffix("")),
            None => return Ok(None),
        };
        let record = Record::to_name(RecordType::PTR, &target).filter(|record| record.answers(asked));
        Ok(Some(RecordSet::new(record, self.config.node_ttl)))
    }

    /// What follows `.node.` in a datacenter's names. A datacenter whose name is not one label is left out.
    fn suffix(&self, datacenter: &str) -> String {
        let datacenter = if datacenter.is_empty() { &self.datacenter } else { datacenter };
        match datacenter.contains('.') || name::encode(datacenter).is_none() {
            true => self.domain.clone(),
            false => format!("{datacenter}.{}", self.domain),
        }
    }

    fn cache(&self) -> MutexGuard<'_, Cache<CacheKey, CacheEntry, RecordCount>> {
        self.cache.lock()
    }
}

/// Whether `name` ends with a dot and `parent`, ignoring case.
fn is_below(name: &str, parent: &str) -> bool {
    let parts = name.len().checked_sub(parent.len()).and_then(|at| name.split_at_checked(at));
    parts.is_some_and(|(head, tail)| {
        !tail.is_empty() && head.ends_with('.') && tail.eq_ignore_ascii_case(parent)
    })
}
