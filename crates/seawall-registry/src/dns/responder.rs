//! Builds the response to a query: its code, and as many of the zone's records as fit.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hickory_proto::op::{Query, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use seawall_net::host::Host;
use seawall_policy::Rng;
use seawall_policy::inflight::Limit;

use super::message::{NameAt, Request, Response};
use super::metrics::Metrics;
use super::name;
use super::records::Record;
use super::recursors::Recursors;
use super::zone::{RecordSet, Zone};
use crate::lookup::LookupError;

/// Shorter than the 5 s after which resolvers give up, so that they get the SERVFAIL.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);
/// Lets the last recursor time out before the query as a whole does.
const RECURSION_MARGIN: Duration = Duration::from_millis(500);
/// UDP queries that wait for a lookup. Further ones that would wait get SERVFAIL.
const WAITING_MAX: usize = 1024;
/// CNAME records followed within the domain, which also ends a loop.
const ALIASES_MAX: usize = 3;

enum Outcome<'a> {
    Answered(ResponseCode),
    Forward(&'a Recursors),
}

pub(super) struct Responder {
    zone: Zone,
    recursors: Option<Recursors>,
    timeout: Duration,
    seed: AtomicU64,
    pub(super) waiting: Limit,
    pub(super) metrics: Metrics,
}

impl Responder {
    pub(super) fn new(zone: Zone, recursors: Option<Recursors>, host: &Host) -> Responder {
        let recursion = recursors.as_ref().map_or(Duration::ZERO, Recursors::total_timeout);
        Responder {
            zone,
            recursors,
            timeout: LOOKUP_TIMEOUT.max(recursion + RECURSION_MARGIN),
            seed: AtomicU64::new(host.seed),
            waiting: Limit::new(WAITING_MAX),
            metrics: Metrics::new(&host.metrics),
        }
    }

    pub(super) async fn respond(self: Arc<Self>, request: Request) -> Vec<u8> {
        let (None, Some(question)) = (request.error, &request.question) else {
            return self.fail(&request, request.error.unwrap_or(ResponseCode::FormErr));
        };

        let mut response = Response::new(&request);
        let outcome = self.answer(question, &mut response).await;
        match outcome {
            Ok(Outcome::Answered(code)) => self.finish(response, code),
            Ok(Outcome::Forward(recursors)) => Box::pin(self.forward(recursors, &request)).await,
            Err(_) => self.fail(&request, ResponseCode::ServFail),
        }
    }

    pub(super) fn fail(&self, request: &Request, code: ResponseCode) -> Vec<u8> {
        self.finish(Response::new(request), code)
    }

    fn finish(&self, response: Response<'_>, code: ResponseCode) -> Vec<u8> {
        self.metrics.count(code);
        if response.is_truncated {
            self.metrics.truncated.inc();
        }
        response.finish(code, self.recursors.is_some())
    }

    async fn forward(&self, recursors: &Recursors, request: &Request) -> Vec<u8> {
        let Some(reply) = recursors.query(request.to_forwarded(), request.transport).await else {
            return self.fail(request, ResponseCode::ServFail);
        };
        if let Some(response) = request.relay(reply.bytes) {
            self.metrics.count(reply.code);
            return response;
        }

        let mut response = Response::new(request);
        response.is_truncated = true;
        self.finish(response, reply.code)
    }

    /// The response, or SERVFAIL if it takes too long.
    pub(super) async fn in_time(
        &self,
        response: impl Future<Output = Vec<u8>>,
        request: &Request,
    ) -> Vec<u8> {
        let response = tokio::time::timeout(self.timeout, response).await;
        response.unwrap_or_else(|_| self.fail(request, ResponseCode::ServFail))
    }

    async fn answer(
        &self,
        question: &Query,
        response: &mut Response<'_>,
    ) -> Result<Outcome<'_>, LookupError> {
        let asked = question.query_type;
        if matches!(asked, RecordType::AXFR | RecordType::IXFR) {
            return Ok(Outcome::Answered(ResponseCode::NotImp));
        }
        if !matches!(question.query_class, DNSClass::IN | DNSClass::ANY) {
            return Ok(Outcome::Answered(ResponseCode::Refused));
        }

        let name = name::to_text(question.name.iter());
        if name::within(&name, &self.zone.domain).is_some() {
            return self.answer_in_domain(name, asked, response).await.map(Outcome::Answered);
        }

        let forward_or = |code| self.recursors.as_ref().map_or(Outcome::Answered(code), Outcome::Forward);
        let Some(subject) = name::parse_reverse(&name) else { return Ok(forward_or(ResponseCode::Refused)) };
        let found = self.zone.find_reverse(subject, asked).await;
        Ok(match found {
            Ok(Some(set)) if set.records.is_empty() => forward_or(ResponseCode::NoError),
            Ok(Some(set)) => {
                self.add_answers(&set, NameAt::QUESTION, response);
                Outcome::Answered(ResponseCode::NoError)
            }
            Ok(None) => forward_or(ResponseCode::NXDomain),
            Err(_) => forward_or(ResponseCode::ServFail),
        })
    }

    async fn answer_in_domain(
        &self,
        mut name: String,
        asked: RecordType,
        response: &mut Response<'_>,
    ) -> Result<ResponseCode, LookupError> {
        let zone = &self.zone;
        let mut owner = NameAt::QUESTION;
        for _ in 0..=ALIASES_MAX {
            let Some(labels) = name::within(&name, &zone.domain) else {
                // If this adds nothing, the client's resolver can still follow the alias.
                Box::pin(self.add_external(&name, owner, asked, response)).await;
                return Ok(ResponseCode::NoError);
            };
            let found = match zone.find(labels, asked).await {
                Err(LookupError::UnknownDatacenter) => None,
                result => result?,
            };
            let Some(set) = found.as_ref().filter(|set| !set.records.is_empty()) else {
                let (domain, soa) = (owner.skip(name.len() - zone.domain.len()), zone.start_of_authority());
                response.authority(domain, &soa.records[0], soa.ttl);
                return Ok(if found.is_some() { ResponseCode::NoError } else { ResponseCode::NXDomain });
            };
            match self.add_answers(set, owner, response) {
                Some((alias, at)) if matches!(asked, RecordType::A | RecordType::AAAA) => {
                    (name, owner) = (name::to_text(name::labels(alias.target())), at);
                }
                _ => return Ok(ResponseCode::NoError),
            }
        }
        Err(LookupError::Unavailable("too many aliases".to_owned()))
    }

    /// Adds what the recursors know about the target of an alias. `None` if that is incomplete.
    async fn add_external(
        &self,
        target: &str,
        mut owner: NameAt,
        asked: RecordType,
        response: &mut Response<'_>,
    ) -> Option<()> {
        let chain = self.recursors.as_ref()?.resolve(&name::encode(target)?, asked).await?;
        for (record, ttl) in chain {
            let data = response.answer(owner, &record, ttl, false)?;
            if record.kind == RecordType::CNAME {
                owner = data;
            }
        }
        Some(())
    }

    /// Adds records until the response is full. Of CNAME records it adds one, and returns it.
    fn add_answers<'a>(
        &self,
        set: &'a RecordSet,
        owner: NameAt,
        response: &mut Response<'_>,
    ) -> Option<(&'a Record, NameAt)> {
        let count = set.records.len();
        let (start, step) = if set.is_ordered { (0, 1) } else { self.random_walk(count) };
        let mut targets = BTreeSet::new();
        for nth in 0..count.min(set.answers_max) {
            let record = &set.records[(start + nth * step) % count];
            let is_new_target = !record.addresses.is_empty() && targets.insert(record.target());
            let at = response.answer(owner, record, set.ttl, is_new_target)?;
            if record.kind == RecordType::CNAME {
                return Some((record, at));
            }
        }
        None
    }

    /// A random start, and a random step that is coprime to `count` and so visits every position once. Each record
    /// is equally likely at each place in the answer, and taking a few of many costs no copy.
    fn random_walk(&self, count: usize) -> (usize, usize) {
        fn gcd(a: usize, b: usize) -> usize {
            if b == 0 { a } else { gcd(b, a % b) }
        }
        let mut rng = Rng::new(self.seed.fetch_add(1, Ordering::Relaxed));
        let [start, step] = [(); 2].map(|()| rng.below(count as u64) as usize);
        (start, (step..).find(|step| gcd(*step, count) == 1).unwrap_or(1))
    }
}
