//! Detection of conflicts between policies.

use super::{ALL_SYSTEMS, assert_error, assert_one, errors, load, warnings};

#[track_caller]
fn assert_warning(text: &str, line: usize, prefix: &str, parts: &[&str]) {
    assert_one(&warnings(text), &format!("policies.toml:{line}: warning: {prefix}"), parts);
}

#[track_caller]
fn assert_no_warnings(text: &str) {
    assert_eq!(warnings(text), [""; 0]);
}

/// A level triggered by a latency above 100 ms, for calls that time out at 50 ms.
const UNREACHABLE_LATENCY: &str = "\
[policy.call.ranking]
timeout = '50ms'
breaker = 'failure-count-slow-close-fixed-open'
fallback = 'chronological'
[degradation.feed]
preset = 'feed-immediate'
";

#[test]
fn latency_threshold_above_the_timeout_is_an_error() {
    assert_error(
        UNREACHABLE_LATENCY,
        5,
        "degradation.feed.level[0].enter: ",
        &["p95(ranking) > 100ms can never be true", "calls to ranking time out at 50ms", "below 50ms"],
    );
    let fixed = UNREACHABLE_LATENCY.replace("'50ms'", "'150ms'");
    assert_no_warnings(&fixed);
}

#[test]
fn unreachable_clause_with_reachable_alternative_is_a_warning() {
    let text = "
[policy.call.ranking]
timeout = '50ms'
breaker = 'failure-count-slow-close'
[[degradation.feed.level]]
level = 1
name = 'ranking degraded'
enter = 'p99(ranking) > 100ms for 10s or breaker(ranking) != closed'
exit = 'p99(ranking) < 80ms for 60s'
effects = ['ranking=cached', 'candidates=half']
";
    assert_warning(text, 8, "degradation.feed.level[0].enter: ", &["p99(ranking) > 100ms can never be true"]);
}

#[test]
fn clause_on_a_missing_breaker_is_unreachable() {
    let text = "[policy.call.ranking]\ntimeout = '150ms'\n[degradation.feed]\npreset = 'feed-dependencies'\n";
    assert_warning(
        text,
        3,
        "degradation.feed.level[0].enter: add a breaker to [policy.call.ranking]",
        &["breaker(ranking) != closed can never be true"],
    );
}

#[test]
fn latency_limit_includes_retries_and_backoff() {
    // 4 attempts of 20 ms, plus 10 + 20 + 40 ms of backoff with 20 % jitter, make 164 ms.
    let with = |bound: &str| {
        format!(
            "[policy.budget.edge]\n[policy.call.graph]\ntimeout = '20ms'\nretry = 'fast-read-low-jitter'\nbudget = 'edge'\n\
             [[degradation.feed.level]]\nlevel = 1\nname = 'slow'\neffects = ['a=b']\n\
             enter = 'p99(graph) {bound} for 10s'\nexit = 'p99(graph) < 10ms for 60s'\n"
        )
    };
    assert_no_warnings(&with("> 163ms"));
    assert_no_warnings(&with(">= 164ms"));
    let parts = ["time out at 164ms", "4 attempts totalling 80ms and 84ms of backoff"];
    assert_error(&with("> 164ms"), 10, "degradation.feed.level[0].enter: ", &parts);
    let short = with("> 100ms").replace("timeout = '20ms'", "timeout = '20ms'\ndeadline = '100ms'");
    assert!(errors(&short).iter().any(|p| p.contains("time out at their deadline of 100ms")));
}

/// A backoff schedule with fewer delays than retries.
const SHORT_SCHEDULE: &str = "\
[policy.retry.discovery]
attempts = 5
backoff.schedule = ['100ms', '500ms', '2s']
jitter = { kind = 'none' }
on = ['unreachable', 'timeout']
";

#[test]
fn non_latency_durations_may_exceed_the_timeout() {
    let level_on = |signal: &str| {
        format!(
            "[policy.call.registry]\ntimeout = '50ms'\n[[degradation.x.level]]\nlevel = 1\nname = 'stale'\n\
             enter = '{signal}(registry) > 10m'\nexit = '{signal}(registry) < 1m'\neffects = ['a=b']\n"
        )
    };
    assert!(warnings(&level_on("age")).is_empty(), "the age of data is not limited by the call timeout");
    for latency in ["p50", "p95", "p99.9"] {
        assert_error(&level_on(latency), 6, "degradation.x.level[0].enter: ", &["can never be true"]);
    }
}

#[test]
fn too_few_backoff_delays_is_an_error() {
    assert_error(
        SHORT_SCHEDULE,
        3,
        "policy.retry.discovery.backoff.schedule: use 4 delays for 5 attempts, or \
             attempts = 4; the schedule has 3",
        &[],
    );
    assert_no_warnings(&SHORT_SCHEDULE.replace("= 5", "= 4"));
    let preset = "[policy.retry.discovery]\npreset = 'discovery-no-jitter'\nattempts = 5\n";
    assert_error(preset, 1, "policy.retry.discovery.backoff.schedule: use 4 delays", &[]);
}

#[test]
fn unused_backoff_delay_is_a_warning() {
    assert_warning(
        &SHORT_SCHEDULE.replace("= 5", "= 3"),
        3,
        "policy.retry.discovery.backoff.schedule: use 2 delays for 3 \
             attempts, or attempts = 4",
        &["leaving 1 unused"],
    );
}

/// One retry with a longer timeout, which together exceed the deadline.
const EXCEEDED_DEADLINE: &str = "\
[policy.call.backend]
deadline = '1s'
timeout = '500ms'
idempotent = true
retry = 'timeout-once'
";

#[test]
fn growing_retry_timeout_must_fit_the_deadline() {
    assert_error(
        EXCEEDED_DEADLINE,
        5,
        "policy.call.backend.retry: ",
        &["2 attempts totalling 1s250ms take 1s250ms", "the deadline is 1s", "a deadline of 1s250ms"],
    );
    assert_no_warnings(&EXCEEDED_DEADLINE.replace("500ms", "400ms"));
}

#[test]
fn attempts_and_backoff_must_fit_the_deadline() {
    let text = "
[policy.budget.edge]
[policy.retry.request]
attempts = 3
jitter = { kind = 'additive', ratio = 0.1 }
[policy.call.backend]
deadline = '6s'
timeout = '2s'
retry = 'request'
budget = 'edge'
";
    // Delays of 100 and 200 ms, each with 10 % jitter.
    assert_error(
        text,
        9,
        "policy.call.backend.retry: ",
        &["3 attempts totalling 6s and 330ms of backoff take 6s330ms", "the deadline is 6s"],
    );
    assert_no_warnings(&text.replace("'6s'", "'6330ms'"));
}

#[test]
fn retrying_timeouts_needs_a_per_attempt_timeout() {
    let text = EXCEEDED_DEADLINE.replace("timeout = '500ms'\n", "");
    assert_error(&text, 1, "policy.call.backend.timeout: ", &["the deadline (1s)", "none of the 1"]);
    // Connection failures may be immediate, so the deadline check does not apply.
    let connect_only = text.replace("timeout-once", "connect-failure");
    assert!(warnings(&connect_only).iter().all(|w| w.contains("4 calls")), "{:?}", warnings(&connect_only));
}

/// An unlimited fallback from Redis to the database.
const UNLIMITED_FALLBACK: &str = "\
[policy.call.redis]
timeout = '50ms'
breaker = 'consecutive-failures-fixed-open'
fallback = { to = 'db' }
[policy.call.db]
";

#[test]
fn fallback_without_a_bulkhead_is_an_error() {
    assert_error(
        UNLIMITED_FALLBACK,
        4,
        "policy.call.redis.fallback: use { to = \"db\", bulkhead = \"db-fallback\" }",
        &["with redis down, 1,000 calls per second to it become 1,000 more to db"],
    );
    let fixed = UNLIMITED_FALLBACK.replace("'db' }", "'db', bulkhead = 'db-fallback' }")
        + "[policy.bulkhead.db-fallback]\nin_flight = 50\n";
    assert_no_warnings(&fixed);
}

/// A level that is entered and left at the same load.
const NO_HYSTERESIS: &str = "\
[[degradation.chat.level]]
level = 1
name = 'high load'
enter = 'load >= 70% for 30s'
exit = 'load < 70%'
effects = ['search=slow']
";

#[test]
fn level_without_hysteresis_is_an_error() {
    assert_error(NO_HYSTERESIS, 5, "degradation.chat.level[0].exit: ", &["70%"]);
    assert_no_warnings(&NO_HYSTERESIS.replace("< 70%", "< 60%"));
}

/// Registry client → balancer → graph, each with its own retries and no budget.
pub(super) const AMPLIFICATION: &str = "\
[policy.retry.client-retry]
attempts = 4
on = ['unreachable', 'timeout']
[policy.retry.balancer-retry]
attempts = 3
on = ['failed']
below_a_retry = true
[policy.retry.graph-retry]
attempts = 4
backoff = { base = '10ms', max = '100ms' }
on = ['timeout', 'unreachable']
below_a_retry = true
[policy.call.client]
deadline = '10s'
timeout = '2s'
retry = 'client-retry'
calls = ['balancer']
[policy.call.balancer]
timeout = '300ms'
retry = 'balancer-retry'
calls = ['graph']
[policy.call.graph]
timeout = '50ms'
retry = 'graph-retry'
";

#[test]
fn nested_retries_multiply_to_48_calls() {
    assert_warning(
        AMPLIFICATION,
        17,
        "policy.call.client.calls: ",
        &["4 × 3 × 4 = 48 calls along client → balancer → graph", "more than 3"],
    );
}

#[test]
fn unnested_retries_and_budgets_reduce_amplification() {
    let no_nested_retries = AMPLIFICATION.replace("below_a_retry = true\n", "");
    assert_warning(&no_nested_retries, 15, "policy.call.client.calls: ", &["9 calls along"]);
    let with_budgets = no_nested_retries.replace("calls = ['", "budget = 'edge'\ncalls = ['")
        + "budget = 'edge'\n[policy.budget.edge]\n";
    assert_no_warnings(&with_budgets);
    let explanation = load(&with_budgets).unwrap().set.explain("call.client").unwrap().join("\n");
    assert!(explanation.contains("or 1.6 with budgets under sustained failure"), "{explanation}");
}

#[test]
fn amplification_above_three_is_a_warning() {
    let text = "[policy.retry.mine]\nattempts = 3\non = ['unreachable']\n[policy.call.x]\nretry = 'mine'\n";
    assert_no_warnings(text);
    assert_warning(&text.replace("= 3", "= 4"), 5, "policy.call.x.retry: ", &["4 calls at x"]);
}

#[test]
fn worst_path_includes_fallbacks() {
    let text = "
[policy.retry.two]
attempts = 2
on = ['unreachable']
below_a_retry = true
[policy.bulkhead.spare]
[policy.call.a]
retry = 'two'
calls = ['b', 'c']
[policy.call.b]
[policy.call.c]
fallback = { to = 'd', bulkhead = 'spare' }
[policy.call.d]
retry = 'two'
";
    assert_warning(text, 9, "policy.call.a.calls: ", &["2 × 2 = 4 calls along a → d"]);
}

#[test]
fn call_cycle_is_rejected_with_its_path() {
    let text = "[policy.call.a]\ncalls = ['b']\n[policy.call.b]\ncalls = ['c', 'd']\n[policy.call.c]\ncalls = ['b']\n[policy.call.d]\n";
    assert_error(text, 4, "policy.call.b.calls: ", &["b → c → b"]);
    assert_error("[policy.call.a]\ncalls = ['a']\n", 2, "policy.call.a.calls: ", &["a → a"]);
    let fallbacks = "[policy.bulkhead.x]\n[policy.call.a]\nfallback = { to = 'b', bulkhead = 'x' }\n\
                     [policy.call.b]\nfallback = { to = 'a', bulkhead = 'x' }\n";
    assert_error(fallbacks, 2, "policy.call.a.calls: ", &["a → b → a"]);
}

#[test]
fn window_shorter_than_two_attempts_is_a_warning() {
    // Attempts of 6 s are too slow for the preset's 10 s window.
    let text = "[policy.call.backend]\ndeadline = '20s'\ntimeout = '6s'\nbreaker = 'failure-ratio'\n";
    assert_warning(
        text,
        4,
        "policy.call.backend.breaker: ",
        &[
            "a window of 12s or more",
            "an attempt may take 6s",
            "in a window of 10s the first failure expires",
        ],
    );
    assert_no_warnings(&text.replace("'6s'", "'5s'"));
    assert_warning(&text.replace("timeout = '6s'\n", ""), 3, "", &["of 40s"]);
}

#[test]
fn probe_longer_than_open_time_is_an_error() {
    let text = "\
[policy.breaker.quick]
window = '1s'
open = { for = '2s' }
[policy.call.report]
deadline = '3s'
breaker = 'quick'
";
    let problems = errors(text);
    let line_6 = "policies.toml:6: policy.call.report.breaker: use a breaker with open.for of 3s";
    assert!(problems[0].starts_with(line_6) && problems[0].contains("abandoned after 2s"), "{problems:#?}");
    let slower = text.replace("for = '2s'", "for = '3s'");
    assert_warning(&slower, 6, "policy.call.report.breaker: use a breaker with a window", &[]);
}

#[test]
fn open_time_shorter_than_window_is_a_warning() {
    let text = "[policy.breaker.x]\npreset = 'consecutive-failures-fixed-open'\nopen = { for = '20s' }\n";
    assert_warning(
        text,
        3,
        "policy.breaker.x.open.for: use at least the window (1m)",
        &["stays open for 20s", "75 % of the time"],
    );
    assert_no_warnings(&text.replace("20s", "60s"));
}

#[test]
fn retrying_overload_without_a_budget_is_an_error() {
    let text = "[policy.call.graph]\ntimeout = '50ms'\nidempotent = true\nretry = 'fast-read-low-jitter'\n";
    let problems = errors(text);
    assert!(
        problems[0].starts_with("policies.toml:1: policy.call.graph.budget: use a budget")
            && problems[0].contains("4 attempts each send 4000 calls to an overloaded callee"),
        "{problems:#?}"
    );
    let fixed = format!("{text}budget = 'edge'\n[policy.budget.edge]\n");
    assert_no_warnings(&fixed);
}

#[test]
fn hedge_needs_budget_idempotency_and_short_delay() {
    let text = "\
[policy.hedge.late]
after = '50ms'
idempotent_only = false
[policy.call.graph]
timeout = '50ms'
hedge = 'late'
";
    let problems = errors(text);
    assert_eq!(problems.len(), 3, "{problems:#?}");
    assert!(
        problems[0].contains("policy.call.graph.budget: use a budget")
            && problems[0].contains("become 2000 calls")
    );
    let line_6 = "policies.toml:6: policy.call.graph.hedge: ";
    assert!(problems[1..].iter().all(|p| p.starts_with(line_6)), "{problems:#?}");
    assert!(problems.iter().any(|p| p.contains("no call is still in flight after 50ms")), "{problems:#?}");
    assert!(problems.iter().any(|p| p.contains("one call is sent up to 2 times")), "{problems:#?}");
    let fixed = text.replace("timeout = '50ms'", "timeout = '150ms'\nidempotent = true\nbudget = 'edge'")
        + "[policy.budget.edge]\n";
    assert_no_warnings(&fixed);
}

#[test]
fn non_idempotent_retry_after_timeout_is_an_error() {
    let text = "[policy.retry.mine]\npreset = 'timeout-once'\nidempotent_only = false\n\
                [policy.call.post]\ntimeout = '100ms'\nretry = 'mine'\n";
    assert_error(
        text,
        6,
        "policy.call.post.retry: ",
        &["after \"timeout\" the outcome is unknown", "up to 2 attempts"],
    );
    assert_no_warnings(&text.replace("idempotent_only = false\n", ""));
}

#[test]
fn all_conflicts_are_reported_in_line_order() {
    let all = format!(
        "{UNREACHABLE_LATENCY}{SHORT_SCHEDULE}{EXCEEDED_DEADLINE}{UNLIMITED_FALLBACK}{NO_HYSTERESIS}{AMPLIFICATION}\
         [policy.call.post]\nhedge = 'h'\n[policy.hedge.h]\n"
    );
    let problems = errors(&all);
    let keys: Vec<_> =
        problems.iter().filter_map(|p| p.split(": ").skip(1).find(|part| *part != "warning")).collect();
    assert_eq!(
        keys,
        [
            "degradation.feed.level[0].enter",
            "policy.retry.discovery.backoff.schedule",
            "policy.call.backend.retry",
            "policy.call.redis.fallback",
            "degradation.chat.level[0].exit",
            "policy.call.client.calls",
            "policy.call.post.budget",
        ],
        "{problems:#?}"
    );
}

#[test]
fn default_presets_combine_without_warnings() {
    assert_no_warnings(ALL_SYSTEMS);
}
