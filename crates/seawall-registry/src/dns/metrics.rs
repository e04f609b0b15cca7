//! The DNS server's Prometheus metrics.

use hickory_proto::op::ResponseCode;
use seawall_net::telemetry::{Counter, Scope};

const CODES: [(ResponseCode, &str); 7] = [
    (ResponseCode::NoError, "NOERROR"),
    (ResponseCode::NXDomain, "NXDOMAIN"),
    (ResponseCode::ServFail, "SERVFAIL"),
    (ResponseCode::Refused, "REFUSED"),
    (ResponseCode::FormErr, "FORMERR"),
    (ResponseCode::NotImp, "NOTIMP"),
    (ResponseCode::BADVERS, "BADVERS"),
];

pub(super) struct Metrics {
    responses: [(ResponseCode, Counter); CODES.len()],
    pub(super) truncated: Counter,
    pub(super) connections_rejected: Counter,
}

impl Metrics {
    pub(super) fn new(scope: &Scope) -> Metrics {
        let family = scope.counters::<[(&str, &str); 1]>("dns_responses", "DNS responses, by response code");
        Metrics {
            responses: CODES.map(|(code, name)| (code, family.get_or_create(&[("rcode", name)]).clone())),
            truncated: scope.counter("dns_truncated", "DNS responses that had no room for all records"),
            connections_rejected: scope
                .counter("dns_connections_rejected", "DNS connections closed at the connection limit"),
        }
    }

    pub(super) fn count(&self, code: ResponseCode) {
        if let Some((_, counter)) = self.responses.iter().find(|(known, _)| *known == code) {
            counter.inc();
        }
    }
}
