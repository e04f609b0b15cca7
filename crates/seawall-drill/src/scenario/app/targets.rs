//! The targets of each event, and what mends a miss.

use super::Event;
use super::report::{Record, Remedy};
use crate::scenario::Target;

const KILL_REPLACED: &str = "kill: until replaced";
const KILL_FAILED: &str = "kill: failed requests";
const HANG_REPLACED: &str = "hang: until replaced";
const HANG_FAILED: &str = "hang: failed requests";
const SLOW_TIMEOUTS: &str = "slow-dependency: timeouts";
const SLOW_LOST: &str = "slow-dependency: instances lost";
const SLOW_RECOVERY: &str = "slow-dependency: recovery";
const FAILING_TIMEOUTS: &str = "failing-dependency: timeouts";
const FAILING_LOST: &str = "failing-dependency: instances lost";
const FAILING_RECOVERY: &str = "failing-dependency: recovery";
pub(super) const CAPACITY: &str = "capacity per instance";
const OVERLOAD_LATENCY: &str = "overload: p99";
const OVERLOAD_RECOVERY: &str = "overload: recovery";
const REVERTED: &str = "bad-deploy: until reverted";

/// With its retry, which may take 1.5 times as long, it ends before the client gives up.
const OWN_TIMEOUT: &str = "try_timeout=\"1500ms\"";
/// With its retry, it ends before the caller's own timeout.
const CALL_TIMEOUT: &str = "try_timeout=\"500ms\"";

pub(super) const KILL: [Target; 2] = lost_instance(KILL_REPLACED, KILL_FAILED);
pub(super) const HANG: [Target; 2] = lost_instance(HANG_REPLACED, HANG_FAILED);
pub(super) const SLOW: [Target; 4] =
    dependency([SLOW_TIMEOUTS, SLOW_LOST, SLOW_RECOVERY, "slow-dependency: failed requests"]);
pub(super) const FAILING: [Target; 4] =
    dependency([FAILING_TIMEOUTS, FAILING_LOST, FAILING_RECOVERY, "failing-dependency: failed requests"]);
pub(super) const OVERLOAD: [Target; 4] = [
    Target::informational(CAPACITY, "requests/s", "the most that one instance served"),
    Target::informational("overload: served", "requests/s", "the successes of all instances together"),
    Target::at_most(OVERLOAD_LATENCY, 2.0, "s", "what cannot be served soon is rejected at once"),
    recovery(OVERLOAD_RECOVERY),
];
pub(super) const BAD_DEPLOY: [Target; 2] = [
    Target::at_most(REVERTED, 30.0, "s", "from the command until every request succeeds again"),
    Target::informational("bad-deploy: failed requests", "requests", "those that reached the new release"),
];

const fn lost_instance(replaced: &'static str, failed: &'static str) -> [Target; 2] {
    [
        Target::at_most(replaced, 15.0, "s", "until as many instances are healthy as before"),
        Target::at_most(failed, 0.0, "requests", "another instance serves them"),
    ]
}

const fn dependency([timeouts, lost, recovered, failed]: [&'static str; 4]) -> [Target; 4] {
    [
        Target::at_most(timeouts, 0.0, "requests", "each gets a response within 5 s, if only an error"),
        Target::at_most(lost, 0.0, "instances", "none exits or hangs"),
        recovery(recovered),
        Target::informational(failed, "requests", "only the application can do without its dependency"),
    ]
}

const fn recovery(name: &'static str) -> Target {
    Target::at_most(name, 15.0, "s", "from the end of the fault until every request succeeds again")
}

pub(super) fn of(event: Event) -> &'static [Target] {
    match event {
        Event::Kill => &KILL,
        Event::Hang => &HANG,
        Event::SlowDependency => &SLOW,
        Event::FailingDependency => &FAILING,
        Event::Overload => &OVERLOAD,
        Event::BadDeploy => &BAD_DEPLOY,
    }
}

/// `None` for a measure without a bound.
pub(super) fn remedy(measure: &str, name: &str, dependencies: &[String], record: &Record) -> Option<Remedy> {
    let own = [name.to_owned()];
    let one_more = vec![format!("app.{name}.instances={}", record.instances + 1)];

    let (advice, settings) = match measure {
        KILL_FAILED if record.instances < 2 => {
            ("There was no other instance to take the requests.", one_more)
        }
        HANG_FAILED if record.instances < 2 => (
            "A GET needs a timeout, and another instance on which it is then retried.",
            [in_pools(&own, OWN_TIMEOUT), one_more].concat(),
        ),
        KILL_FAILED => (
            "Retry on another instance. The others must also have the capacity for its share.",
            [in_pools(&own, "retry.attempts=3"), one_more].concat(),
        ),
        HANG_FAILED => (
            "Requests waited for the hung instance. With a timeout, a GET is retried on another. Choose one above \
             your slowest normal response. A route's own try_timeout overrides it.",
            in_pools(&own, OWN_TIMEOUT),
        ),
        KILL_REPLACED | HANG_REPLACED => (
            "No setting shortens the application's start. Move builds, installs and migrations out of its command, \
             and drill on an idle machine.",
            Vec::new(),
        ),
        SLOW_TIMEOUTS => (
            "Requests waited for the dependency. With a timeout the call gets a 504, which the application must \
             handle. Retries multiply the timeout, so keep it short.",
            in_pools(dependencies, CALL_TIMEOUT),
        ),
        FAILING_TIMEOUTS => (
            "The application did not respond after a call had failed. Limit the wait, and handle the error in its code.",
            in_pools(&own, OWN_TIMEOUT),
        ),
        SLOW_LOST => (
            "Waiting calls blocked the health check, or the application exited. Limit the wait, and handle the 504.",
            in_pools(dependencies, CALL_TIMEOUT),
        ),
        FAILING_LOST => (
            "No setting mends this: the application exits or hangs when a call fails. Handle the error in its code.",
            Vec::new(),
        ),
        SLOW_RECOVERY | FAILING_RECOVERY => (
            "Let open breakers try again sooner. If that does not help, the application keeps the failure itself.",
            in_pools(&[&own[..], dependencies].concat(), "breaker.open.for=\"5s\""),
        ),
        OVERLOAD_LATENCY | OVERLOAD_RECOVERY => {
            let limit = record.concurrency_limit;
            (
                "Requests queued in the application. Reject those beyond half a second of work with a 503, and \
                 raise the limit with the number of instances. If the miss stays, enlarge the server's listen backlog.",
                in_pools(&own, &format!("adaptive={{min={limit},initial={limit},max={limit}}}")),
            )
        }
        REVERTED => (
            "No setting mends this. A release that gets too few requests is judged by its health check alone, so \
             make that check exercise the application, and drill with your real --rate.",
            Vec::new(),
        ),
        _ => return None,
    };
    Some(Remedy { measure: measure.to_owned(), advice: advice.to_owned(), settings })
}

fn in_pools(pools: &[String], setting: &str) -> Vec<String> {
    pools.iter().map(|pool| format!("balancer.pool.{pool}.{setting}")).collect()
}
