//! Restores lost lookup rows after a shard has started a new history. Without them, a channel or a membership that
//! another shard still has could not be found.
//!
//! The scan sends one query at a time and runs beside normal traffic. Repeating it is harmless, so a file in the data
//! directory is enough to remember that it is done.

use std::path::PathBuf;
use std::time::Duration;

use seawall_cluster::ownership::Range;
use seawall_net::host::chain;

use super::Client;
use super::actors::AttemptError;
use super::limits::WRITE_TIMEOUT;
use super::term::OwnershipTerm;
use crate::error::ApiError;
use crate::storage::LookupScan;

/// Holds the history for which the last scan was completed.
const MARKER: &str = "lookups-verified";
/// Delay before a failed step is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Scans if necessary, once this process owns the first range. Histories change only with a restart, so once is
/// enough.
pub(crate) async fn repair_lookups(client: Client, data_dir: PathBuf) {
    let (tasks, marker) = (&client.0.tasks, data_dir.join(crate::config::NAME).join(MARKER));
    let (mut scan, mut restored) = (LookupScan::default(), 0);
    let history = client.0.storage.shards.topology().history();
    let text = format!("{history:016x}\n");
    // A single shard loses a lookup row only together with its target, which is written later.
    if history == 0 || client.0.storage.shards.len() == 1 {
        return;
    }
    let reading = marker.clone();
    if matches!(tasks.blocking(move || std::fs::read_to_string(reading)).await, Ok(Ok(found)) if found == text)
    {
        return;
    }
    loop {
        client.wait_for_ownership(true).await;
        let step = match client.term(Range::FIRST) {
            Some(term) => repair_page(&term, &scan, &mut restored).await,
            None => Err(AttemptError::NotOwner),
        };
        match step {
            Ok(Some(next)) => scan = next,
            Ok(None) => break,
            Err(error) => {
                tracing::debug!(?error, "cannot check the lookup rows; retrying");
                if !tasks.sleep(RETRY_DELAY).await {
                    return;
                }
            }
        }
    }
    tracing::info!(restored, "lookup rows verified");
    if let Ok(Err(error)) = tasks.blocking(move || std::fs::write(marker, text)).await {
        tracing::warn!(error = chain(&error), "cannot record that; the next start will verify them again");
    }
}

/// Returns where to continue; `None` at the end.
async fn repair_page(
    term: &OwnershipTerm,
    scan: &LookupScan,
    restored: &mut u64,
) -> Result<Option<LookupScan>, AttemptError> {
    let page = term.storage.missing_lookups(scan).await.map_err(ApiError::from)?;
    let Some((missing, next)) = page else { return Ok(None) };
    for (hk, put) in missing {
        match term.write_lookup(hk, put, term.clock.now() + WRITE_TIMEOUT).await {
            Ok(_) => *restored += 1,
            // The name or code has just been taken.
            Err(AttemptError::Retry) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Some(next))
}
