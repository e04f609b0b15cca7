//! Keeps a process serving while it can read the store but not write to it, as on a full disk.
//!
//! A successor must first revoke the lease. So a read that finds the lease proves that there was none when the read
//! began. The holder relies on that for [`VALIDITY`], and its ranges move only [`TAKEOVER_DELAY`] after the revocation.
//! A read does not renew the lease, so a process that can write takes over.
//!
//! Only a local file gives that proof. A database server that was replaced in a failover may go on serving the old
//! row, and refusing writes is the only sign of it.

use std::time::Duration;

use tokio::time::sleep;

use super::table::Table;
use super::term::OwnLease;

pub(super) const TAKEOVER_DELAY: Duration = Duration::from_secs(1);
/// The difference to [`TAKEOVER_DELAY`] covers the coarse clock's lag.
const VALIDITY: Duration = Duration::from_millis(900);
const READ_INTERVAL: Duration = Duration::from_millis(100);

/// Extends the lease of `holder` whenever it is about to lapse. Runs beside the renewals, which may hang. Never
/// returns.
pub(super) async fn keep_extending(table: &Table, holder: &str, lease: &OwnLease) {
    loop {
        let asked_at = table.clock.now();
        let slack = lease.until().map_or(VALIDITY, |until| until.since(asked_at + VALIDITY));
        if slack.is_zero() && table.read().await.is_ok_and(|snapshot| snapshot.leases.contains_key(holder)) {
            lease.extend(asked_at + VALIDITY);
        }
        sleep(slack.max(READ_INTERVAL)).await;
    }
}
