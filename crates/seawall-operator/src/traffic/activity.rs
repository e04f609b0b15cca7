//! Tells an overloaded instance from a hung one. The health check of both times out.

use std::net::SocketAddr;

use super::reading::{Backend, Reading};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// It has served requests.
    Serving,
    /// It holds requests and has served none, while another backend can take its traffic.
    Stalled,
    /// It has no requests, no other backend does better, or the balancers cannot be read.
    Unknown,
}

impl Activity {
    /// What `addr` has done between two readings. They never show all backends of a pool as stalled.
    pub(crate) fn of(addr: SocketAddr, before: &Reading, after: &Reading) -> Activity {
        let Some(own) = served(addr, before, after) else { return Activity::Unknown };
        if own > 0 {
            return Activity::Serving;
        }

        let mut backends = after.balancers.values().flat_map(|report| &report.backends);
        let has_substitute = backends.any(|other| can_serve(&after.backend(other.address), before, after));
        if has_substitute && after.backend(addr).in_flight > 0 {
            Activity::Stalled
        } else {
            Activity::Unknown
        }
    }
}

fn served(addr: SocketAddr, before: &Reading, after: &Reading) -> Option<u64> {
    let counts = after.counts_since(before, &[addr])?;
    Some(counts.responses.saturating_sub(counts.server_errors))
}

fn can_serve(backend: &Backend, before: &Reading, after: &Reading) -> bool {
    backend.eligible && (backend.in_flight == 0 || served(backend.address, before, after) > Some(0))
}

#[cfg(test)]
mod tests {
    use super::super::reading::Report;
    use super::*;

    fn address(index: usize) -> SocketAddr {
        ([127, 0, 0, 1], 61_000 + index as u16).into()
    }

    fn reading(states: &str) -> Reading {
        let mut report = Report::default();
        for (index, state) in states.split_whitespace().enumerate() {
            let mut backend = Backend::unlisted(address(index));
            backend.eligible = state != "removed";
            backend.in_flight = u64::from(!matches!(state, "idle" | "removed"));
            backend.counts.responses = u64::from(matches!(state, "busy" | "failing"));
            backend.counts.server_errors = u64::from(state == "failing");
            report.backends.push(backend);
        }
        Reading { balancers: [("a".to_owned(), report)].into(), ..Reading::default() }
    }

    #[test]
    fn backend_is_stalled_only_if_another_can_take_its_requests() {
        for (states, expected) in [
            ("busy", Activity::Serving),
            ("busy idle", Activity::Serving),
            ("silent busy", Activity::Stalled),
            ("silent silent idle", Activity::Stalled),
            ("failing busy", Activity::Stalled),
            ("silent", Activity::Unknown),
            ("silent silent failing removed", Activity::Unknown),
            ("idle busy", Activity::Unknown),
        ] {
            assert_eq!(Activity::of(address(0), &reading(""), &reading(states)), expected, "{states}");
            assert_eq!(Activity::of(address(0), &Reading::default(), &reading(states)), Activity::Unknown);
        }
    }
}
