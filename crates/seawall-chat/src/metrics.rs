//! Gateway metrics. Label values come from the closed sets below.

use prometheus_client::encoding::EncodeLabelSet;
use seawall_net::telemetry::{Counter, Family, Gauge, Scope};

use crate::event::EventKind;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResumeOutcome {
    /// Replayed from this process's memory.
    Memory,
    /// Replayed from this process's own journal.
    Journal,
    /// Taken over from another process, or from before a restart.
    Adopted,
    /// No such session, or the token does not match.
    Unknown,
    /// The session exists, but an exact replay cannot be guaranteed.
    Uncertain,
    TooFarBehind,
}

impl ResumeOutcome {
    fn name(self) -> &'static str {
        match self {
            ResumeOutcome::Memory => "memory",
            ResumeOutcome::Journal => "journal",
            ResumeOutcome::Adopted => "adopted",
            ResumeOutcome::Unknown => "unknown",
            ResumeOutcome::Uncertain => "doubt",
            ResumeOutcome::TooFarBehind => "too_far",
        }
    }
}

/// Close codes with their own label; any other counts as `other`.
const CLOSE_CODES: &[(u16, &str)] = &[
    (1000, "1000"),
    (1001, "1001"),
    (1002, "1002"),
    (1007, "1007"),
    (4000, "4000"),
    (4001, "4001"),
    (4002, "4002"),
    (4003, "4003"),
    (4004, "4004"),
    (4005, "4005"),
    (4007, "4007"),
    (4008, "4008"),
    (4009, "4009"),
    (4010, "4010"),
    (4012, "4012"),
    (4013, "4013"),
    (4014, "4014"),
];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabel {
    outcome: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct EventLabel {
    event: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CodeLabel {
    code: &'static str,
}

/// Metric handles, created once per start.
#[derive(Clone)]
pub struct Metrics {
    /// Sessions held by this process, connected or awaiting resume.
    pub sessions: Gauge,
    pub connections: Gauge,
    pub handshakes_queued: Gauge,
    /// Guilds held in memory.
    pub guilds: Gauge,
    /// Entries sequenced.
    pub entries: Counter,
    /// Durable events that were decoded, and those that were not.
    pub events_applied: Counter,
    pub events_skipped: Counter,
    /// Dispatches written to sessions.
    pub dispatches: Counter,
    /// Sessions opened.
    pub identifies: Counter,
    pub journal_bytes: Counter,
    pub journal_commits: Counter,
    /// Slow consumers disconnected because they fell behind the in-memory buffer.
    pub slow_consumers: Counter,
    /// Events shed under load.
    shed: Family<EventLabel, Counter>,
    resumes: Family<OutcomeLabel, Counter>,
    closes: Family<CodeLabel, Counter>,
}

impl Metrics {
    #[must_use]
    pub fn new(scope: &Scope) -> Metrics {
        Metrics {
            sessions: scope.gauge("sessions", "Sessions held by this process, connected or awaiting resume"),
            connections: scope.gauge("connections", "Gateway connections"),
            handshakes_queued: scope.gauge("handshakes_queued", "RESUMEs and IDENTIFYs waiting to start"),
            guilds: scope.gauge("guilds", "Guilds held in memory"),
            entries: scope.counter("entries", "Events and visibility changes appended to the gateway log"),
            events_applied: scope.counter("events_applied", "Committed events that this gateway decoded"),
            events_skipped: scope
                .counter("events_skipped", "Committed events that this gateway had no use for"),
            dispatches: scope.counter("dispatches", "Dispatches written to sessions"),
            identifies: scope.counter("identifies", "Sessions opened"),
            journal_bytes: scope.counter("journal_bytes", "Bytes written to the journal"),
            journal_commits: scope.counter("journal_commits", "Rows of the journal committed to PostgreSQL"),
            slow_consumers: scope.alias("slow_consumer_disconnects", "fallen").counter(
                "slow_consumer_disconnects",
                "Slow consumers disconnected because they fell behind the in-memory buffer",
            ),
            shed: scope.counters("events_shed", "Events shed under load"),
            resumes: scope.counters("resumes", "Resume requests, by outcome"),
            closes: scope.counters("closes", "Connections closed by either end, by code"),
        }
    }

    pub fn shed(&self, event: EventKind) {
        self.shed.get_or_create(&EventLabel { event: event.name() }).inc();
    }

    pub fn resume(&self, outcome: ResumeOutcome) {
        self.resumes.get_or_create(&OutcomeLabel { outcome: outcome.name() }).inc();
    }

    /// Counts a closed connection; 0 means no close code.
    pub fn close(&self, code: u16) {
        let known = CLOSE_CODES.iter().find(|(known, _)| *known == code);
        let code = known.map_or(if code == 0 { "none" } else { "other" }, |(_, name)| name);
        self.closes.get_or_create(&CodeLabel { code }).inc();
    }
}
