//! Describes a breaker policy in plain sentences, with its numbers worked out for an example rate.

use std::time::Duration;

use super::policy::{Open, Policy};
use super::trip::Trip;
use crate::duration;
use crate::outcome::Class;

/// Calls per second in the examples.
const RATE: f64 = 1_000.0;

impl Policy {
    /// Describes the policy in plain sentences.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        let mut sentences = vec![explain_count(&self.count)];
        for rule in self.rules() {
            sentences.extend(explain_rule(rule, self.window));
        }
        sentences.extend(explain_open(&self.open));
        sentences.push(format!(
            "It then becomes half-open: it admits probe calls, at most {}, and rejects the rest.",
            self.admit()
        ));
        sentences.push(match self.close_after() {
            1 => "The first successful probe closes it.".to_owned(),
            n => format!("It closes after {n} successful probes."),
        });
        sentences.push("Any failed probe opens it again.".to_owned());
        if let Some(slow) = self.slow_thresholds().min() {
            sentences.push(format!("A probe that takes {} or longer counts as failed.", time(slow)));
        }
        sentences.push(match self.shards {
            0 | 1 => "Successes use a single counter, which is small enough for one breaker per instance."
                .to_owned(),
            n => format!("Successes use {n} counter shards to avoid contention between threads."),
        });
        sentences
    }
}

fn explain_count(count: &[Class]) -> String {
    let meaning = |class| match class {
        Class::Failed => "failed (server error)",
        Class::Timeout => "timeout (no response in time)",
        Class::Unreachable => "unreachable (connection failed or broke)",
        Class::Overloaded => "overloaded (the callee reported overload)",
    };
    let list = |classes: Vec<Class>| classes.into_iter().map(meaning).collect::<Vec<_>>().join(", ");
    let (counted, ignored): (Vec<_>, Vec<_>) =
        Class::ALL.into_iter().partition(|class| count.contains(class));
    match (counted.is_empty(), ignored.is_empty()) {
        (_, true) => format!("These outcomes count as failures: {}.", list(counted)),
        (true, false) => "No outcome counts as a failure.".to_owned(),
        (false, false) => format!(
            "These outcomes count as failures: {}; but {} is neither failure nor success.",
            list(counted),
            list(ignored)
        ),
    }
}

fn explain_rule(rule: &Trip, window: Duration) -> Vec<String> {
    let within = time(window);
    let min_volume = |min| {
        let rate = rate(f64::from(min) / window.as_secs_f64());
        format!("Below {rate} this rule never reaches {min} outcomes in {within}.")
    };
    match *rule {
        Trip::Failures(n) => {
            let opens =
                format!("It opens after {n} {} within {within}", if n == 1 { "failure" } else { "failures" });
            let share = f64::from(n) / (RATE * window.as_secs_f64());
            let example = format!("at {} calls a second that is {} % of them", number(RATE), percent(share));
            vec![if share <= 1.0 { format!("{opens}: {example}.") } else { format!("{opens}.") }]
        }
        Trip::Consecutive(n) => vec![
            format!("It opens after {n} failures in a row within {within}, with no success between them."),
            format!(
                "When 1 % of the calls fail at random, that happens once in 10^{} calls.",
                2 * u64::from(n)
            ),
        ],
        Trip::Ratio { ratio, min } => vec![
            format!(
                "It opens when {} % of at least {min} outcomes within {within} are failures.",
                percent(ratio)
            ),
            min_volume(min),
        ],
        Trip::Slow { slow, ratio, min } => vec![
            format!(
                "It opens when {} % of at least {min} outcomes within {within} took {} or longer, \
                     successful or not.",
                percent(ratio),
                time(slow)
            ),
            min_volume(min),
        ],
        Trip::External => vec![
            "It stays open while a health check or an operator holds it open, then becomes half-open."
                .to_owned(),
        ],
    }
}

fn explain_open(open: &Open) -> Vec<String> {
    let [for_, max] = [open.for_, open.max].map(time);
    let prefix = format!("While it is open, every call is rejected immediately, for {for_}");
    if open.growth <= 1.0 || open.max <= open.for_ {
        return vec![format!("{prefix} each time.")];
    }
    vec![
        format!("{prefix} the first time."),
        format!(
            "If it trips again before it has been closed for as long as it was open, the open period \
                 is multiplied by {}, up to {max}.",
            number(open.growth)
        ),
    ]
}

fn percent(ratio: f64) -> String {
    number(100.0 * ratio)
}

/// Formats a rate per second, or per minute or hour if it would be below one.
fn rate(per_second: f64) -> String {
    let (rate, unit) = match per_second {
        r if r >= 1.0 => (r, "a second"),
        r if r * 60.0 >= 1.0 => (r * 60.0, "a minute"),
        r => (r * 3_600.0, "an hour"),
    };
    let rate = number(rate);
    let calls = if rate == "1" { "call" } else { "calls" };
    format!("{rate} {calls} {unit}")
}

/// Three significant digits with thousands separators: `0.05`, `2.86`, `1,000`.
fn number(x: f64) -> String {
    let whole_digits = (x.log10().floor() as i32).clamp(-6, 9) + 1;
    let text = format!("{x:.*}", usize::try_from(3 - whole_digits).unwrap_or(0));
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let mut grouped = String::new();
    for (i, digit) in whole.chars().enumerate() {
        if i > 0 && (whole.len() - i) % 3 == 0 {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    match fraction.trim_end_matches('0') {
        "" => grouped,
        fraction => format!("{grouped}.{fraction}"),
    }
}

/// Formats `1m30s` as `1 min 30 s`.
fn time(time: Duration) -> String {
    let mut text = String::new();
    let formatted = duration::format(time);
    let mut rest = formatted.as_str();
    while let Some(unit_at) = rest.find(|c: char| !c.is_ascii_digit()) {
        let (count, after) = rest.split_at(unit_at);
        let unit_end = after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len());
        let (unit, after) = after.split_at(unit_end);
        let unit = if unit == "m" { "min" } else { unit };
        text.push_str(&format!("{}{count} {unit}", if text.is_empty() { "" } else { " " }));
        rest = after;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explains_the_failure_count_preset() {
        assert_eq!(
            Policy::failure_count().explain(),
            [
                "These outcomes count as failures: failed (server error), timeout (no response in \
                     time), unreachable (connection failed or broke), overloaded (the callee reported \
                     overload).",
                "It opens after 5 failures within 10 s: at 1,000 calls a second that is 0.05 % of them.",
                "While it is open, every call is rejected immediately, for 30 s the first time.",
                "If it trips again before it has been closed for as long as it was open, the open \
                     period is multiplied by 2, up to 2 min.",
                "It then becomes half-open: it admits probe calls, at most 3, and rejects the rest.",
                "The first successful probe closes it.",
                "Any failed probe opens it again.",
                "Successes use 4 counter shards to avoid contention between threads.",
            ]
        );
    }

    #[test]
    fn explains_ratio_and_consecutive_rules() {
        let sentences = Policy::ratio_or_consecutive().fixed_open().explain();
        assert_eq!(
            sentences[1..6],
            [
                "It opens when 50 % of at least 10 outcomes within 10 s are failures.",
                "Below 1 call a second this rule never reaches 10 outcomes in 10 s.",
                "It opens after 5 failures in a row within 10 s, with no success between them.",
                "When 1 % of the calls fail at random, that happens once in 10^10 calls.",
                "While it is open, every call is rejected immediately, for 30 s each time.",
            ]
        );
        assert!(sentences[9].starts_with("Successes use a single counter"), "{sentences:#?}");
        let ratio_only = Policy::failure_ratio().explain();
        assert_eq!(ratio_only[2], "Below 2 calls a second this rule never reaches 20 outcomes in 10 s.");
    }

    #[test]
    fn explains_ignored_failure_classes() {
        let sentences = Policy::failure_count_slow_close().explain();
        assert!(
            sentences[0]
                .ends_with("; but overloaded (the callee reported overload) is neither failure nor success.")
        );
        assert_eq!(sentences[5], "It closes after 2 successful probes.");
    }

    #[test]
    fn explains_slow_and_external_rules() {
        let policy = Policy {
            window: Duration::from_secs(60),
            trip: vec![Trip::Slow { slow: Duration::from_millis(200), ratio: 0.25, min: 20 }, Trip::External],
            count: vec![],
            ..Policy::default()
        };
        let sentences = policy.explain();
        assert_eq!(
            sentences[..4],
            [
                "No outcome counts as a failure.",
                "It opens when 25 % of at least 20 outcomes within 1 min took 200 ms or longer, \
                     successful or not.",
                "Below 20 calls a minute this rule never reaches 20 outcomes in 1 min.",
                "It stays open while a health check or an operator holds it open, then becomes half-open.",
            ]
        );
        assert!(
            sentences.contains(&"A probe that takes 200 ms or longer counts as failed.".to_owned()),
            "{sentences:#?}"
        );
    }

    #[test]
    fn explains_an_invalid_policy_without_panicking() {
        let slow = Duration::ZERO;
        let policy = Policy {
            window: Duration::ZERO,
            trip: vec![
                Trip::Failures(u32::MAX),
                Trip::Consecutive(u32::MAX),
                Trip::Ratio { ratio: f64::NAN, min: 0 },
                Trip::Slow { slow, ratio: f64::INFINITY, min: u32::MAX },
            ],
            open: Open { for_: Duration::MAX, growth: f64::NAN, max: Duration::ZERO },
            ..Policy::default()
        };
        let sentences = policy.explain();
        assert_eq!(sentences[1], "It opens after 4294967295 failures within 0 s.");
        assert!(sentences.iter().all(|sentence| sentence.ends_with('.')), "{sentences:#?}");
    }

    #[test]
    fn formats_numbers_durations_and_rates() {
        for (x, text) in [
            (0.05, "0.05"),
            (0.1, "0.1"),
            (1.0, "1"),
            (20.0 / 7.0, "2.86"),
            (12.5, "12.5"),
            (99.96, "100"),
            (1_000.0, "1,000"),
            (1_234_567.0, "1,234,567"),
            (0.0, "0"),
        ] {
            assert_eq!(number(x), text);
        }
        for (seconds, text) in [(10, "10 s"), (90, "1 min 30 s"), (7_200, "2 h"), (0, "0 s")] {
            assert_eq!(time(Duration::from_secs(seconds)), text);
        }
        assert_eq!(rate(0.01), "36 calls an hour");
    }
}
