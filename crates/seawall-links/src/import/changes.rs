//! Counts the ways in which imported links differ from their file, for the summary.

use std::collections::BTreeMap;

use crate::edit::{TAG_LEN_MAX, TAGS_MAX, TITLE_LEN_MAX};

/// Tags the links that were disabled for want of their password, so that they can be found.
pub(super) const NEEDS_PASSWORD: &str = "needs-password";
/// Tags the links that were disabled for any other restriction that they could not keep.
pub(super) const WAS_RESTRICTED: &str = "was-restricted";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    Password,
    Restriction,
    Domain,
    Approval,
    Title,
    Tags,
    Setting,
    Rules,
    Clicks,
}

/// For each change, the number of links and the number of the first one's line or item.
#[derive(Default)]
pub(super) struct Changes(BTreeMap<Change, (u64, u64)>);

impl Changes {
    /// Counts one link.
    pub(super) fn add(&mut self, number: u64, mut changes: Vec<Change>) {
        changes.sort_unstable();
        changes.dedup();
        for change in changes {
            self.0.entry(change).or_insert((0, number)).0 += 1;
        }
    }

    pub(super) fn describe(&self, unit: &str) -> Vec<String> {
        let describe = |(change, (count, number)): (&Change, &(u64, u64))| {
            let what = match change {
                Change::Password => {
                    format!("passwords cannot be imported: disabled and tagged {NEEDS_PASSWORD}")
                }
                Change::Restriction => {
                    format!(
                        "a restriction or status cannot be imported: disabled and tagged {WAS_RESTRICTED}"
                    )
                }
                Change::Domain => {
                    "the domain is not available here (links.domains): imported on the default one".to_owned()
                }
                Change::Approval => "approvals are not imported: checked for abuse again".to_owned(),
                Change::Title => format!("title cut to one line of {TITLE_LEN_MAX} characters"),
                Change::Tags => format!("tags cut to {TAGS_MAX} of {TAG_LEN_MAX} characters, without commas"),
                Change::Rules => "redirect rules are not in the file: add them again".to_owned(),
                Change::Clicks => "unreadable click count left out".to_owned(),
                Change::Setting => "unknown redirect status, query forwarding or rules left out".to_owned(),
            };
            match count {
                1 => format!("{what} (1 link, {unit} {number})"),
                _ => format!("{what} ({count} links, from {unit} {number} on)"),
            }
        };
        self.0.iter().map(describe).collect()
    }
}
