//! Keeps a leader serving while it can read the store but not write to it, as on a full disk.
//!
//! A successor must first replace the row. So a read that finds the row still ours proves that there was none when
//! the read began. The holder relies on that for [`VALIDITY`], and a process that replaces the row waits for
//! [`TAKEOVER_DELAY`] before it begins its term. A read does not renew the row, so a standby that can write takes over.
//!
//! Only a local file gives that proof. A database server that was replaced in a failover may go on serving the old
//! row, and refusing writes is the only sign of it.

use std::time::Duration;

use seawall_policy::Clock;
use tokio::time::sleep;

use super::Candidate;
use crate::leadership::Leadership;

/// How long a successor waits after it has replaced the row of a holder that uses read leases.
pub(super) const TAKEOVER_DELAY: Duration = Duration::from_secs(1);
/// The difference to [`TAKEOVER_DELAY`] covers the coarse clock's lag.
const VALIDITY: Duration = Duration::from_millis(900);
const READ_INTERVAL: Duration = Duration::from_millis(100);

/// Extends the lease of `holder` whenever it is about to lapse. Runs beside the renewals, which may hang. Never
/// returns.
pub(super) async fn keep_extending(
    candidate: &impl Candidate,
    holder: &str,
    leadership: &Leadership,
    clock: &dyn Clock,
) {
    loop {
        let asked_at = clock.now();
        let slack = leadership.held_until().map_or(VALIDITY, |until| until.since(asked_at + VALIDITY));
        if slack.is_zero() && matches!(candidate.read().await, Ok(Some(row)) if row.holder == holder) {
            leadership.extend_term(asked_at + VALIDITY);
        }
        sleep(slack.max(READ_INTERVAL)).await;
    }
}
