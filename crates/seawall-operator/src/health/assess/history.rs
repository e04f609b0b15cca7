//! Whether chat's history tier responds, is complete, and has all its nodes.

use super::Findings;
use crate::health::{Level, Observation, checks};

const SUBJECT: &str = "history";

pub(super) fn check(seen: &Observation, found: &mut Findings) {
    for (instance, signals) in seen.instance_signals() {
        let tier = &signals.history;
        let host = &instance.host;

        // A container's health check uses `--local`, and restarting Seawall would not repair the keyspace.
        if tier.is_damaged && !seen.is_partial {
            let message = "the history keyspace lacks messages that have left SQL".to_owned();
            found.add(checks::HISTORY_DAMAGED, Level::DataAtRisk, SUBJECT, message);
        }
        if tier.is_unavailable {
            let message =
                format!("chat on {host} cannot read the history tier, so requests for moved messages fail");
            found.add(checks::HISTORY_UNAVAILABLE, Level::Failing, host, message);
            continue;
        }

        if tier.nodes_up < tier.nodes {
            let level = if tier.survives_node_loss() { Level::Warning } else { Level::NoRedundancy };
            let message =
                format!("chat reaches {} of the history tier's {} nodes", tier.nodes_up, tier.nodes);
            found.add(checks::HISTORY_NODE_DOWN, level, SUBJECT, message);
        }
        if tier.is_stalled {
            let message = "messages do not move to the history tier, or deleted ones stay in it".to_owned();
            found.add(checks::HISTORY_STALLED, Level::Warning, SUBJECT, message);
        }
    }
}
