//! Turns an observation into findings. Whatever could not be observed is a finding too.

mod backups;
mod databases;
mod history;
mod hosts;
mod instances;
mod services;
mod settings;

use std::cmp::Reverse;

use super::checks::{Check, DATABASE_UNKNOWN};
use super::{Assessment, Finding, Level, Observation, Verdict};

#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    /// Several processes of a host may give the same finding, which is kept once.
    fn add(&mut self, check: Check, level: Level, subject: &str, message: String) {
        if !self.0.iter().any(|known| known.message == message) {
            self.0.push(Finding { check, level, subject: subject.to_owned(), message });
        }
    }
}

/// Each of `ignore` is `CODE` or `CODE:SUBJECT`.
pub fn assess(seen: &Observation, ignore: &[String]) -> Assessment {
    let mut found = Findings::default();
    for check in [
        instances::check,
        services::check,
        databases::check,
        history::check,
        backups::check,
        hosts::check,
        settings::check,
    ] {
        check(seen, &mut found);
    }
    found.0.sort_by_key(|finding| Reverse(finding.level));
    let (ignored, findings): (Vec<_>, Vec<_>) =
        found.0.into_iter().partition(|finding| is_ignored(finding, ignore));

    // For some seconds after a primary has lost power, its standbys still count as replicating.
    let may_lack_primary = findings.iter().any(|finding| finding.check.code == DATABASE_UNKNOWN.code);
    let verdict = match findings.first().map(|finding| finding.level) {
        Some(Level::Failing) => Verdict::Failing,
        Some(Level::DataAtRisk) => Verdict::DataAtRisk,
        _ if may_lack_primary => Verdict::Unknown,
        Some(Level::NoRedundancy) => Verdict::WithoutRedundancy,
        Some(Level::Unknown) => Verdict::Unknown,
        _ if seen.cluster.instances.is_empty() => Verdict::Unknown,
        _ if !seen.is_partial && has_system_on_one_host(seen) => Verdict::WithoutRedundancy,
        _ => Verdict::Serving,
    };
    Assessment { verdict, findings, ignored }
}

fn is_ignored(finding: &Finding, ignore: &[String]) -> bool {
    let Check { code, exit, .. } = finding.check;
    let matches = |entry: &String| entry == code || entry.split_once(':') == Some((code, &finding.subject));
    exit.may_be_ignored() && ignore.iter().any(matches)
}

/// That is the user's choice, and so no finding.
fn has_system_on_one_host(seen: &Observation) -> bool {
    let mut systems = seawall_net::access::SYSTEMS.into_iter().filter(|system| *system != crate::NAME);
    systems.any(|system| seen.serving_hosts(system).len() == 1)
}
