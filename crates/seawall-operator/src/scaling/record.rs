//! A group's durable record. It is one value, so a decision and the processes that it names are written together.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{Decision, Outcome};
use crate::Context;
use crate::records::Condition;

pub(super) const PREFIX: &str = "scaling/groups/";
/// With [`TEXT_BYTES_MAX`] and 256 processes, a record stays below the limit of 64 KiB.
const DECISIONS_MAX: usize = 50;
const TEXT_BYTES_MAX: usize = 300;
const ID_DIGITS: usize = 12;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct GroupRecord {
    /// Newest first.
    pub(super) decisions: Vec<Decision>,
    /// For the newest decision: the number of serving instances that completes it.
    pub(super) goal: u32,
    /// Whether the driver has accepted the newest decision.
    pub(super) is_accepted: bool,
    /// The local driver's processes on all hosts, oldest first.
    pub(super) processes: Vec<Started>,
    #[serde(skip)]
    version: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Started {
    pub(super) id: String,
    pub(super) addr: SocketAddr,
    /// Tells the operator on the process's host to drain it.
    pub(super) is_retired: bool,
}

impl GroupRecord {
    pub(super) async fn load(context: &Context, group: &str) -> Result<GroupRecord, String> {
        let key = format!("{PREFIX}{group}");
        let Some(found) = context.records.get(&key).await.map_err(|error| error.to_string())? else {
            return Ok(GroupRecord::default());
        };
        let record = serde_json::from_value(found.value)
            .map_err(|_| format!("the registry key {}{key} is damaged; delete it", crate::records::PREFIX))?;
        Ok(GroupRecord { version: found.version, ..record })
    }

    /// Fails if the record has changed since it was loaded or, if `is_fenced`, the lease is not held.
    pub(super) async fn save(
        &mut self,
        context: &Context,
        group: &str,
        is_fenced: bool,
    ) -> Result<(), String> {
        let value = serde_json::to_value(&*self).map_err(|error| error.to_string())?;
        let condition = Condition { is_fenced, version: Some(self.version) };
        let saved = context.records.put(&format!("{PREFIX}{group}"), &value, condition).await;
        self.version = saved.map_err(|error| format!("cannot write the group's record: {error}"))?;
        Ok(())
    }

    pub(super) fn add(&mut self, decision: Decision) {
        self.decisions.insert(0, Decision { reason: shorten(&decision.reason), ..decision });
        self.decisions.truncate(DECISIONS_MAX);
    }

    pub(super) fn in_progress(&self) -> Option<&Decision> {
        self.decisions.first().filter(|decision| decision.outcome == Outcome::InProgress)
    }

    /// Sets the outcome of the newest decision.
    pub(super) fn finish(&mut self, result: Result<(), String>) {
        let Some(Decision { group, from, to, outcome, error, .. }) = self.decisions.first_mut() else {
            return;
        };
        match result {
            Ok(()) => {
                *outcome = Outcome::Done;
                tracing::info!(group, from, to, "scaling done");
            }
            Err(cause) => {
                (*outcome, *error) = (Outcome::Failed, shorten(&cause));
                tracing::warn!(group, from, to, error, "scaling failed");
            }
        }
    }
}

/// Also removes what JSON would write as a long escape.
pub(super) fn shorten(text: &str) -> String {
    let kept = text.char_indices().take_while(|(at, _)| *at < TEXT_BYTES_MAX);
    kept.map(|(_, c)| if c.is_control() { ' ' } else { c }).collect()
}

/// Short enough to type.
pub(super) fn new_id() -> Result<String, String> {
    seawall_net::random::hex_id().map(|id| id[..ID_DIGITS].to_owned()).map_err(|error| error.to_string())
}

pub(super) fn is_id(text: &str) -> bool {
    text.len() == ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fullest_record_fits_in_a_registry_value() {
        let (id, text, mut record) = (new_id().unwrap(), "é\n".repeat(1000), GroupRecord::default());
        let addr = "[2001:db8:1111:2222:3333:4444:5555:6666]:65535".parse().unwrap();
        record.processes = vec![Started { id: id.clone(), addr, is_retired: false }; 256];
        for at in 0..1000 {
            let (id, group, reason, error) = (id.clone(), "g".repeat(64), text.clone(), String::new());
            record.add(Decision {
                id,
                at,
                group,
                from: 255,
                to: 256,
                reason,
                outcome: Outcome::InProgress,
                error,
            });
            record.finish(Err(text.clone()));
        }
        assert_eq!((record.decisions.len(), record.decisions[0].at), (DECISIONS_MAX, 999));
        assert!(serde_json::to_string(&record).unwrap().len() < crate::records::VALUE_BYTES_MAX);
    }
}
