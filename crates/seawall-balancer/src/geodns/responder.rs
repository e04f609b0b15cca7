//! Turns one packet into its response, without I/O.

use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use seawall_net::telemetry::Counter;
use seawall_policy::{Mono, Rng};

use super::Loaded;
use super::challenges::Challenges;
use super::limiter::{Limiter, Verdict};
use super::locations::members;
use super::metrics::Metrics;
use super::plan::Choice;
use super::query::{NAME_LEN_MAX, Query, Question};
use super::records::{A, AAAA, ANY, AXFR, CLASS_IN, CNAME, IXFR};
use super::response::{Body, Response};

/// The UDP payload that a client without EDNS accepts.
const UDP_LEN_MIN: u16 = 512;
/// Fits IPv6's minimum MTU, so no response is fragmented.
pub(super) const UDP_LEN_MAX: u16 = 1232;

/// Everything that answers depend on. Immutable, and replaced as a whole.
pub(super) struct Snapshot {
    pub loaded: Arc<Loaded>,
    /// In the order of the configuration.
    pub regions: Vec<Target>,
    /// For each location, by address family.
    pub choices: Vec<[Choice; 2]>,
    pub ttl: u32,
    pub challenges: Arc<Challenges>,
    pub limiter: Arc<Limiter>,
    pub metrics: Arc<Metrics>,
}

pub(super) struct Target {
    /// By address family.
    pub addresses: [Vec<IpAddr>; 2],
    pub answers: Counter,
}

#[derive(Clone, Copy)]
pub(super) enum Transport {
    /// With the time, for the rate limit. A TCP client cannot forge its address, and has none.
    Udp(Mono),
    Tcp,
}

impl Snapshot {
    /// Replaces the content of `out` with the response to `packet`, or with nothing.
    pub(super) fn respond(
        &self,
        packet: &[u8],
        (client, transport): (IpAddr, Transport),
        rng: &mut Rng,
        out: &mut Vec<u8>,
    ) {
        out.clear();
        let Some(mut query) = Query::parse(packet) else {
            self.metrics.ignored.inc();
            return;
        };
        if let Some(edns) = query.edns.as_mut().filter(|_| !self.loaded.config.client_subnet) {
            edns.subnet = None;
        }
        let (response, identity) = match (query.error, query.question) {
            (None, Some(question)) => {
                let subnet = query.edns.and_then(|edns| edns.subnet?.address);
                self.answer(question, (client, subnet), rng)
            }
            (error, _) => (Response::error(error.unwrap_or(ResponseCode::FormErr)), 0),
        };
        let len_max = match transport {
            Transport::Tcp => u16::MAX,
            Transport::Udp(now) => match self.limiter.check(client, identity, now, rng) {
                Verdict::Send => query.edns.map_or(0, |edns| edns.udp_size).clamp(UDP_LEN_MIN, UDP_LEN_MAX),
                Verdict::Slip => {
                    self.metrics.slipped.inc();
                    0
                }
                Verdict::Drop => {
                    self.metrics.dropped.inc();
                    return;
                }
            },
        };
        self.metrics.count_response(response.rcode);
        response.write(&query, len_max.into(), out);
    }

    /// The response, and its identity for the rate limit. An attacker must gain nothing by varying the query, so all
    /// errors share one, as do a zone's missing names, a wildcard's names, and a name's missing types.
    fn answer(
        &self,
        Question { name, kind, class }: Question<'_>,
        (client, subnet): (IpAddr, Option<IpAddr>),
        rng: &mut Rng,
    ) -> (Response<'_>, u64) {
        let mut buffer = [0; NAME_LEN_MAX];
        let lower = &mut buffer[..name.len()];
        lower.copy_from_slice(name);
        // Length bytes are below 64, and so are not letters.
        lower.make_ascii_lowercase();
        let (zone, node) = match self.loaded.zones.find(lower).filter(|_| class == CLASS_IN) {
            None => return (Response::error(ResponseCode::Refused), 0),
            Some(_) if matches!(kind, AXFR | IXFR) => return (Response::error(ResponseCode::NotImp), 0),
            Some(found) => found,
        };
        let Some(node) = self.challenges.overlay(lower, kind, node) else {
            return (
                Response { rcode: ResponseCode::NXDomain, body: Body::Negative(zone), scope: 0 },
                zone.id.into(),
            );
        };
        let (mut body, mut scope, mut kind) = (Body::Negative(zone), 0, kind);
        if let Some(alias) = node.set(CNAME) {
            (body, kind) = (Body::Records(alias), CNAME);
        } else if let Some(set) = node.set(kind) {
            body = Body::Records(set);
        } else if kind == ANY && (node.is_geo || !node.sets.is_empty()) {
            body = Body::MinimalAny;
        } else if node.is_geo && matches!(kind, A | AAAA) {
            let (location, prefix_len) = self.loaded.locations.find(subnet.unwrap_or(client));
            let family = usize::from(kind == AAAA);
            let Some(region) = self.draw(self.choices[location][family], rng) else {
                return (Response::error(ResponseCode::ServFail), 0);
            };
            // Resolvers cache a negative answer for all their clients, so its scope stays 0 (RFC 7871 §7.4).
            if let addresses @ [_, ..] = &region.addresses[family][..] {
                region.answers.inc();
                let first = rng.below(addresses.len() as u64) as usize;
                body = Body::Addresses { addresses, first, ttl: self.ttl };
                scope = subnet.map_or(0, |_| prefix_len);
            }
        }
        let kind = if matches!(body, Body::Negative(_)) { 0 } else { kind };
        (
            Response { rcode: ResponseCode::NoError, body, scope },
            1 << 63 | u64::from(kind) << 32 | u64::from(node.id),
        )
    }

    /// One of the chosen regions, by weight. A region of weight 0 is only ever chosen alone.
    fn draw(&self, choice: Choice, rng: &mut Rng) -> Option<&Target> {
        let weights = members(choice.regions).map(|i| (i, self.loaded.config.region[i].weight.max(1).into()));
        let mut ticket = rng.below(weights.clone().map(|(_, weight)| weight).sum::<u64>().max(1));
        for (i, weight) in weights {
            let Some(rest) = ticket.checked_sub(weight) else { return Some(&self.regions[i]) };
            ticket = rest;
        }
        None
    }
}
