//! Older preset names. They are accepted wherever a name is, but never listed or suggested.

/// Kind, older name, current name.
const ALIASES: &[(&str, &str, &str)] = &[
    ("breaker", "s0-chat", "failure-count"),
    ("breaker", "s0-chat-verbatim", "failure-count-fixed-open"),
    ("breaker", "s1-feed", "failure-count-slow-close"),
    ("breaker", "s1-feed-verbatim", "failure-count-slow-close-fixed-open"),
    ("breaker", "s2-links", "consecutive-failures"),
    ("breaker", "s2-links-verbatim", "consecutive-failures-fixed-open"),
    ("breaker", "s3-balancer", "failure-ratio"),
    ("breaker", "s3-balancer-verbatim", "failure-ratio-fixed-open"),
    ("breaker", "s4-registry", "ratio-or-consecutive"),
    ("breaker", "s4-registry-verbatim", "ratio-or-consecutive-fixed-open"),
    ("retry", "s1-read", "fast-read"),
    ("retry", "s1-read-verbatim", "fast-read-low-jitter"),
    ("retry", "s1-write", "idempotent-write"),
    ("retry", "s1-write-verbatim", "idempotent-write-low-jitter"),
    ("retry", "s3-request", "server-error"),
    ("retry", "s3-request-verbatim", "server-error-low-jitter"),
    ("retry", "s3-connect", "connect-failure"),
    ("retry", "s3-timeout", "timeout-once"),
    ("retry", "s4-discovery", "discovery"),
    ("retry", "s4-discovery-verbatim", "discovery-no-jitter"),
    ("bulkhead", "s3-service-a", "in-flight-100"),
    ("bulkhead", "s3-service-b", "in-flight-50"),
    ("bulkhead", "s3-service-c", "in-flight-50"),
    ("rate", "s2-create-link", "create-link"),
    ("rate", "s0-reconnect", "reconnect"),
    ("shed", "s0-chat", "priority-default"),
    ("degradation", "s0-chat", "chat-load"),
    ("degradation", "s0-chat-verbatim", "chat-manual"),
    ("degradation", "s1-feed", "feed-dependencies"),
    ("degradation", "s1-feed-verbatim", "feed-immediate"),
    ("degradation", "s1-shard", "shard-errors"),
    ("degradation", "s3-balancer", "balancer-incidents"),
    ("degradation", "s4-client", "discovery-fail-open"),
    ("degradation", "s4-client-closed", "discovery-fail-closed"),
    ("degradation", "s4-client-closed-verbatim", "discovery-fail-fast"),
];

/// The current name for an older preset name. Any other name is returned unchanged.
pub(crate) fn resolve<'n>(kind: &str, name: &'n str) -> &'n str {
    ALIASES.iter().find(|alias| (alias.0, alias.1) == (kind, name)).map_or(name, |alias| alias.2)
}
