//! Answers a question from the catalog.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hickory_proto::op::{Query, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use quick_cache::unsync::Cache;
use seawall_net::host::Host;
use seawall_policy::inflight::Limit;
use seawall_policy::{Clock, Rng, duration};

use super::config::{DnsConfig, TTL_MAX};
use super::message::{NameAt, Request, Response};
use super::metrics::Metrics;
use super::name::{self, Subject};
use super::records::{self, Record};
use crate::Config;
use crate::lookup::{Lookup, LookupError, Owner, retain_usable};
use crate::service::OWN_SERVICE;

/// Shorter than the 5 s after which resolvers give up, so that they get the SERVFAIL.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);
/// UDP queries that wait for a lookup. Further ones that would wait get SERVFAIL.
const WAITING_MAX: usize = 1024;
/// CNAME records followed within the domain, which also ends a loop.
const ALIASES_MAX: usize = 3;
const NAME_SERVERS_MAX: usize = 3;
/// Cached records: an A and an SRV record for each of 100,000 instances, in about 40 MB.
const CACHED_RECORDS_MAX: u64 = 250_000;

/// The records of one type that a name has; `None` if the name does not exist.
type Records = Option<Arc<[Record]>>;

type RecordCache = Cache<(String, RecordType), (u64, Arc<[Record]>), RecordCount>;

#[derive(Clone)]
struct RecordCount;

impl quick_cache::Weighter<(String, RecordType), (u64, Arc<[Record]>)> for RecordCount {
    fn weight(&self, _: &(String, RecordType), (_, records): &(u64, Arc<[Record]>)) -> u64 {
        // The name and the entry take about as much as four records.
        records.len() as u64 + 4
    }
}

pub(super) struct Zone {
    lookup: Arc<dyn Lookup>,
    config: DnsConfig,
    domain: String,
    datacenter: String,
    /// The records of services, by name and type, with the [`Lookup::service_index`] that they are valid for. A query thus
    /// costs the same for a service of any size.
    cache: Mutex<RecordCache>,
    waiting: Limit,
    seed: AtomicU64,
    clock: Arc<dyn Clock>,
    pub(super) metrics: Metrics,
}

impl Zone {
    pub(super) fn new(config: &Config, lookup: Arc<dyn Lookup>, host: &Host) -> Zone {
        Zone {
            lookup,
            config: config.dns.clone(),
            domain: config.dns.domain(),
            datacenter: config.datacenter.clone(),
            cache: Mutex::new(Cache::with_weighter(1024, CACHED_RECORDS_MAX, RecordCount)),
            waiting: Limit::new(WAITING_MAX),
            seed: AtomicU64::new(host.seed),
            clock: host.clock.clone(),
            metrics: Metrics::new(&host.metrics),
        }
    }

    pub(super) async fn respond(self: Arc<Self>, request: Request) -> Vec<u8> {
        let (None, Some(question)) = (request.error, &request.question) else {
            return self.fail(&request, request.error.unwrap_or(ResponseCode::FormErr));
        };
        let mut response = Response::new(&request);
        let Ok(code) = self.answer(question, &mut response).await else {
            return self.fail(&request, ResponseCode::ServFail);
        };
        self.metrics.count(code);
        if response.is_truncated {
            self.metrics.truncated.inc();
        }
        response.finish(code)
    }

    pub(super) fn fail(&self, request: &Request, code: ResponseCode) -> Vec<u8> {
        self.metrics.count(code);
        Response::new(request).finish(code)
    }

    /// A permit for a UDP query to wait for its lookup.
    pub(super) fn try_wait(&self) -> Option<impl Send + use<>> {
        self.waiting.try_acquire_owned().ok()
    }

    /// The response, or SERVFAIL if it takes too long.
    pub(super) async fn in_time(
        &self,
        response: impl Future<Output = Vec<u8>>,
        request: &Request,
    ) -> Vec<u8> {
        let response = tokio::time::timeout(LOOKUP_TIMEOUT, response).await;
        response.unwrap_or_else(|_| self.fail(request, ResponseCode::ServFail))
    }

    async fn answer(
        &self,
        question: &Query,
        response: &mut Response<'_>,
    ) -> Result<ResponseCode, LookupError> {
        let (mut name, asked) = (name::to_text(question.name.iter()), question.query_type);
        if matches!(asked, RecordType::AXFR | RecordType::IXFR) {
            return Ok(ResponseCode::NotImp);
        }
        if !matches!(question.query_class, DNSClass::IN | DNSClass::ANY) {
            return Ok(ResponseCode::Refused);
        }
        if name::within(&name, &self.domain).is_none() {
            return self.answer_reverse(&name, asked, response).await;
        }
        let mut owner = NameAt::QUESTION;
        for _ in 0..=ALIASES_MAX {
            // The client's resolver follows an alias to another domain.
            let Some(labels) = name::within(&name, &self.domain) else { return Ok(ResponseCode::NoError) };
            let domain = owner.skip(name.len() - self.domain.len());
            let (records, ttl) = match self.find(labels, asked, domain).await {
                Err(LookupError::UnknownDatacenter) => (None, Duration::ZERO),
                result => result?,
            };
            let Some(found) = records.as_deref().filter(|records| !records.is_empty()) else {
                if let Some(record) = self.start_of_authority(domain) {
                    response.authority(domain, &record, seconds(self.config.negative_ttl));
                }
                return Ok(if records.is_some() { ResponseCode::NoError } else { ResponseCode::NXDomain });
            };
            match self.add_answers(found, owner, seconds(ttl), response) {
                Some((alias, at)) if matches!(asked, RecordType::A | RecordType::AAAA) => {
                    (name, owner) = (name::to_text(name::labels(alias.target())), at);
                }
                _ => return Ok(ResponseCode::NoError),
            }
        }
        Err(LookupError::Unavailable("too many aliases".to_owned()))
    }

    /// Adds records in random order until the response is full. Of CNAME records it adds one, and returns it.
    fn add_answers<'a>(
        &self,
        records: &'a [Record],
        owner: NameAt,
        ttl: u32,
        response: &mut Response<'_>,
    ) -> Option<(&'a Record, NameAt)> {
        let mut rng = Rng::new(self.seed.fetch_add(1, Ordering::Relaxed));
        let mut targets = BTreeSet::new();
        for (count, record) in shuffled(records, &mut rng).enumerate() {
            let is_limited = matches!(record.kind, RecordType::A | RecordType::AAAA | RecordType::SRV);
            if is_limited && self.config.answers_max > 0 && count >= self.config.answers_max {
                break;
            }
            let is_new_target = !record.addresses.is_empty() && targets.insert(record.target());
            let at = response.answer(owner, record, ttl, is_new_target)?;
            if record.kind == RecordType::CNAME {
                return Some((record, at));
            }
        }
        None
    }

    /// The records of the name with these labels before the domain, and their TTL.
    async fn find(
        &self,
        labels: &str,
        asked: RecordType,
        domain: NameAt,
    ) -> Result<(Records, Duration), LookupError> {
        let DnsConfig { service_ttl, node_ttl, negative_ttl, .. } = self.config;
        let Some((subject, datacenter)) = name::parse(labels) else { return Ok((None, Duration::ZERO)) };
        // SRV targets name the datacenter, and a lookup may know the local one only as the empty name.
        let datacenter = if datacenter.eq_ignore_ascii_case(&self.datacenter) { "" } else { datacenter };
        let exists = |records: Vec<Record>| Some(records.into());
        Ok(match subject {
            Subject::Service { name, tag } => {
                (self.service(labels, datacenter, name, tag, asked).await?, service_ttl)
            }
            Subject::Node(name) => {
                let node = self.lookup.node(datacenter, name).await?;
                (node.map(|node| records::of_node(&node, asked).into()), node_ttl)
            }
            Subject::Query(name) => match self.lookup.execute(datacenter, name).await? {
                Some(result) if !result.instances.is_empty() => {
                    let ttl = duration::parse(&result.dns_ttl);
                    let records =
                        records::of_instances(&result.instances, asked, &self.suffix(&result.datacenter));
                    (exists(records), ttl.unwrap_or(service_ttl))
                }
                _ => (None, service_ttl),
            },
            Subject::Address(address) => (
                exists([Record::address(address)].into_iter().filter(|r| r.answers(asked)).collect()),
                node_ttl,
            ),
            Subject::EmptyNonTerminal => match asked {
                RecordType::SOA | RecordType::ANY if labels.is_empty() => {
                    (exists(self.start_of_authority(domain).into_iter().collect()), negative_ttl)
                }
                RecordType::NS if labels.is_empty() => (exists(self.name_servers().await?), node_ttl),
                _ if datacenter.is_empty() => (exists(Vec::new()), negative_ttl),
                // Fails if there is no such datacenter.
                _ => (
                    self.lookup.instances(datacenter, OWN_SERVICE).await.map(|_| exists(Vec::new()))?,
                    negative_ttl,
                ),
            },
        })
    }

    async fn service(
        &self,
        labels: &str,
        datacenter: &str,
        service: &str,
        tag: &str,
        asked: RecordType,
    ) -> Result<Records, LookupError> {
        // Read before the instances, so that an entry is never older than its index.
        let (index, key) = (self.lookup.service_index(datacenter, service), (labels.to_owned(), asked));
        if let Some((_, records)) = self.cache().get(&key).filter(|(cached, _)| Some(*cached) == index) {
            return Ok(Some(records.clone()));
        }
        let mut instances = self.lookup.instances(datacenter, service).await?;
        // With the tag `v1.2`, `2.web.service` is an empty non-terminal.
        let mut has_names_below = false;
        instances.retain(|instance| {
            let mut tags = instance.service.tags.iter();
            has_names_below |= tags.clone().any(|own| is_below(own, tag));
            tag.is_empty() || tags.any(|own| own.eq_ignore_ascii_case(tag))
        });
        retain_usable(&mut instances, self.config.only_passing, &[]);
        if instances.is_empty() {
            return Ok(has_names_below.then(Arc::default));
        }
        // A lookup may fall back to another datacenter, where the nodes then have their names.
        let remote =
            Some(instances[0].node.datacenter.as_str()).filter(|name| self.is_other_datacenter(name));
        let suffix = self.suffix(remote.filter(|_| datacenter.is_empty()).unwrap_or(datacenter));
        let records: Arc<[Record]> = records::of_instances(&instances, asked, &suffix).into();
        if let Some(index) = index {
            self.cache().insert(key, (index, records.clone()));
        }
        Ok(Some(records))
    }

    fn cache(&self) -> MutexGuard<'_, RecordCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_other_datacenter(&self, name: &str) -> bool {
        !name.is_empty() && !name.eq_ignore_ascii_case(&self.datacenter)
    }

    async fn name_servers(&self) -> Result<Vec<Record>, LookupError> {
        let mut servers = self.lookup.instances("", OWN_SERVICE).await?;
        retain_usable(&mut servers, false, &[]);
        let suffix = self.suffix("");
        let records = servers.iter().filter_map(|server| records::name_server(&server.node, &suffix));
        Ok(records.take(NAME_SERVERS_MAX).collect())
    }

    async fn answer_reverse(
        &self,
        name: &str,
        asked: RecordType,
        response: &mut Response<'_>,
    ) -> Result<ResponseCode, LookupError> {
        let target = match name::parse_reverse(name) {
            None => return Ok(ResponseCode::Refused),
            Some(None) => return Ok(ResponseCode::NXDomain),
            Some(Some(Subject::Address(address))) => match self.lookup.owner(address).await? {
                Some(Owner::Node(node)) => format!("{node}.node.{}", self.suffix("")),
                Some(Owner::Service(service)) => format!("{service}.service.{}", self.domain),
                None => return Ok(ResponseCode::NXDomain),
            },
            Some(Some(_)) => return Ok(ResponseCode::NoError),
        };
        if let Some(record) = Record::to_name(RecordType::PTR, &target).filter(|record| record.answers(asked))
        {
            response.answer(NameAt::QUESTION, &record, seconds(self.config.node_ttl), false);
        }
        Ok(ResponseCode::NoError)
    }

    /// What follows `.node.` in a datacenter's names. A datacenter whose name is not one label is left out.
    fn suffix(&self, datacenter: &str) -> String {
        let datacenter = if datacenter.is_empty() { &self.datacenter } else { datacenter };
        match datacenter.contains('.') || name::encode(datacenter).is_none() {
            true => self.domain.clone(),
            false => format!("{datacenter}.{}", self.domain),
        }
    }

    fn start_of_authority(&self, domain: NameAt) -> Option<Record> {
        let serial = (self.clock.wall().0 / 1000) as u32;
        Some(Record::start_of_authority(domain.pointer()?, serial, seconds(self.config.negative_ttl)))
    }
}

fn seconds(ttl: Duration) -> u32 {
    ttl.min(TTL_MAX).as_secs() as u32
}

/// Whether `name` ends with a dot and `parent`, ignoring case.
fn is_below(name: &str, parent: &str) -> bool {
    let parts = name.len().checked_sub(parent.len()).and_then(|at| name.split_at_checked(at));
    parts.is_some_and(|(head, tail)| {
        !tail.is_empty() && head.ends_with('.') && tail.eq_ignore_ascii_case(parent)
    })
}

/// Visits every item once, from a random start and with a random step that is coprime to their number. Each item is
/// equally likely at each position, and taking a few of many costs no copy.
fn shuffled<'a>(items: &'a [Record], rng: &mut Rng) -> impl Iterator<Item = &'a Record> + use<'a> {
    fn gcd(a: usize, b: usize) -> usize {
        if b == 0 { a } else { gcd(b, a % b) }
    }
    let count = items.len();
    let [start, step] = [(); 2].map(|()| rng.below(count as u64) as usize);
    let step = (step..).find(|step| gcd(*step, count) == 1).unwrap_or(1);
    (0..count).map(move |nth| &items[(start + nth * step) % count])
}
