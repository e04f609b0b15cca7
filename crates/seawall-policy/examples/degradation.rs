//! Graceful degradation of a feature: as load rises, search is simplified and then disabled, and it recovers
//! without flapping.
//!
//! `cargo run -p seawall-policy --example degradation`
//!
//! The policy is TOML, as in a configuration file. Load rises and falls over ten simulated minutes, and each
//! level change is printed with its cause.

#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::time::Duration;

use seawall_policy::Mono;
use seawall_policy::degradation::condition::Value;
use seawall_policy::degradation::{Core, Pin, Policy};

const POLICY: &str = r#"
    [[level]]
    level = 1
    name = "simple search"
    enter = "load >= 70% for 30s"
    exit = "load < 60% for 30s"
    dwell = "30s"
    effects = ["search=titles"]

    [[level]]
    level = 2
    name = "no search"
    enter = "load >= 85% for 30s or index == down"
    exit = "load < 75% for 30s and index == up"
    dwell = "30s"
    effects = ["search=off"]
"#;

/// The feature looks up its mode and knows nothing about load.
fn search(degradation: &Core, query: &str) -> String {
    match degradation.effect("search") {
        None => format!("everything about {query:?}"),
        Some("titles") => format!("titles with {query:?}"),
        Some(_) => "search is temporarily unavailable; everything else works".to_owned(),
    }
}

/// Peaks at 100 % halfway through, with noise that would make a plain threshold flap.
fn load(second: u64) -> f64 {
    let ramp = 1.0 - (second as f64 - 300.0).abs() / 300.0;
    0.5 + 0.5 * ramp + if second.is_multiple_of(2) { 0.02 } else { -0.02 }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let policy: Policy = toml::from_str(POLICY)?;
    let problems = policy.check();
    assert!(problems.is_empty(), "{problems:#?}");
    let mut degradation = Core::new(policy, Mono(0));
    for second in 0..=600 {
        let now = Mono(0) + Duration::from_secs(second);
        let changes = degradation.step(now, |signal| match signal.what.as_str() {
            "load" => Some(Value::from(load(second))),
            "index" => Some(Value::from("up")),
            _ => None,
        });
        for change in changes {
            println!("{second:>4} s  {change}");
            println!("        search(\"tea\"): {}", search(&degradation, "tea"));
        }
    }
    // An operator can pin a level regardless of the signals.
    degradation.pin("no search", Pin::On)?;
    degradation.step(Mono(0) + Duration::from_secs(601), |_| None);
    println!("pinned  search(\"tea\"): {}", search(&degradation, "tea"));
    Ok(())
}
