//! Groups rejections into periods. A saturated rate limit may reject every other call, and reporting each
//! flip would hide the changes that matter.

use std::sync::Arc;
use std::time::Duration;

use super::stats::{Change, Changes};
use super::text::{ShortDuration, count};
use crate::Mono;

/// A period ends after this long without a rejection: one interval of a per-second limit.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

const ADMITTING: &str = "admitting";
const REFUSING: &str = "refusing";

/// The current rejection period of one limit, if any.
#[derive(Debug, Default)]
pub(super) struct Rejections(Option<Period>);

#[derive(Debug)]
struct Period {
    since: Mono,
    last: Mono,
    rejected: u64,
}

impl Rejections {
    /// Records an admitted or rejected call. `reason` is called when a period starts.
    pub(super) fn record(
        &mut self,
        now: Mono,
        rejected: bool,
        key: Option<&Arc<str>>,
        changes: &mut Changes,
        reason: impl FnOnce() -> String,
    ) {
        if self.0.as_ref().is_some_and(|period| now.since(period.last) >= QUIET_PERIOD) {
            self.end(key, changes);
        }
        if !rejected {
            return;
        }
        let period = self.0.get_or_insert_with(|| {
            let key = key.cloned();
            changes.add(Change { at: now, key, from: ADMITTING, to: REFUSING, why: reason() });
            Period { since: now, last: now, rejected: 0 }
        });
        period.last = now;
        period.rejected += 1;
    }

    /// Ends the current period, if any.
    pub(super) fn end(&mut self, key: Option<&Arc<str>>, changes: &mut Changes) {
        let Some(Period { since, last, rejected }) = self.0.take() else { return };
        let calls = count(rejected, "call was rejected", "calls were rejected");
        let reason = format!("{calls} in {}", ShortDuration(last - since));
        changes.add(Change { at: last, key: key.cloned(), from: REFUSING, to: ADMITTING, why: reason });
    }
}
