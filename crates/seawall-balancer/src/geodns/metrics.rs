//! GeoDNS metrics. They exist only once `[balancer.geodns]` has been configured.

use hickory_proto::op::ResponseCode;
use seawall_net::telemetry::{Counter, Family, Gauge, Scope};

const RCODES: [&str; 7] = ["NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED", "BADVERS"];

type Label = [(&'static str, String); 1];

pub(super) struct Metrics {
    responses: [Counter; RCODES.len()],
    pub ignored: Counter,
    pub slipped: Counter,
    pub dropped: Counter,
    pub tcp_queries: Counter,
    pub unhealthy_locations: Gauge,
    pub region_up: Family<Label, Gauge>,
    pub region_drained: Family<Label, Gauge>,
    pub region_answers: Family<Label, Counter>,
}

pub(super) fn region_label(name: &str) -> Label {
    [("region", name.to_owned())]
}

impl Metrics {
    pub(super) fn new(scope: &Scope) -> Metrics {
        let responses = scope.counters::<Label>("geodns_responses", "DNS responses, by response code");
        let limited = scope.counters::<Label>("geodns_rate_limited", "DNS responses over the rate limit");
        let child = |family: &Family<Label, Counter>, key, value: &str| {
            family.get_or_create(&[(key, value.to_owned())]).clone()
        };
        Metrics {
            responses: RCODES.map(|rcode| child(&responses, "rcode", rcode)),
            ignored: scope.counter("geodns_ignored", "Packets that were not DNS queries"),
            slipped: child(&limited, "action", "slip"),
            dropped: child(&limited, "action", "drop"),
            tcp_queries: scope.counter("geodns_tcp_queries", "DNS queries over TCP"),
            unhealthy_locations: scope
                .gauge("geodns_unhealthy_locations", "Groups of clients for which no region is up"),
            region_up: scope.gauges("geodns_region_up", "1 if enough of the region's backends are healthy"),
            region_drained: scope.gauges("geodns_region_drained", "1 if an operator has drained the region"),
            region_answers: scope
                .counters("geodns_region_answers", "DNS answers with the region's addresses"),
        }
    }

    /// Forgets the regions, some of which may be gone.
    pub(super) fn clear_gauges(&self) {
        self.region_up.clear();
        self.region_drained.clear();
        self.unhealthy_locations.set(0);
    }

    pub(super) fn count_response(&self, rcode: ResponseCode) {
        self.responses[usize::from(u16::from(rcode)).min(RCODES.len() - 1)].inc();
    }
}
