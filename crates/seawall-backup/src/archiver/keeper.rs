//! Renews the claim, publishes the head, and notices when the series no longer counts. It has its own thread, so that
//! it neither delays an upload nor waits for one.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_policy::Mono;
use seawall_store::claim::RENEW_INTERVAL;
use seawall_store::objects::Location;

use super::FailureLog;
use super::series::Shared;
use crate::Error;
use crate::catalog::{Manifest, Series};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often the head object is written while there are changes.
const BUSY_HEAD_INTERVAL: Duration = Duration::from_secs(10);
/// The same without changes. In between, the claim has the head.
const IDLE_HEAD_INTERVAL: Duration = Duration::from_secs(3600);

struct Keeper<'a> {
    shared: &'a Shared,
    renewed_at: Mono,
    /// The checkpoint in the head object, and when it was written.
    written: Option<(u64, Mono)>,
}

/// Returns `Ok` after the series has ended, and an error as soon as it has lost its claim or its snapshot.
pub(super) fn run(shared: &Shared) -> Result<(), Error> {
    let Shared { context, repository, .. } = shared;
    let mut keeper = Keeper { shared, renewed_at: context.clock.now(), written: None };
    let mut failures = FailureLog::new("cannot renew the claim on the backup location");
    loop {
        let is_last = !shared.ended.sleep(POLL_INTERVAL);
        let result = keeper.step(is_last);
        shared.is_unconfirmed.store(!matches!(result, Ok(true)), Ordering::Relaxed);
        match result {
            Ok(true) => _ = failures.clear(),
            Ok(false) => {
                shared.ended.request();
                return Err(Error::Refused(format!(
                    "{} was taken over by another copy, or its backups were deleted",
                    repository.location()
                )));
            }
            Err(error) => {
                shared.metrics.archive_failures.inc();
                failures.record(&error, &*context.clock);
            }
        }
        if is_last {
            return Ok(());
        }
    }
}

impl Keeper<'_> {
    /// Returns whether the series may go on.
    fn step(&mut self, is_last: bool) -> Result<bool, Error> {
        let Shared { context, repository, term, .. } = self.shared;
        let now = context.clock.now();
        let head = *self.shared.head.lock();
        let due_head = head.filter(|head| is_last || self.is_head_due(head.checkpoint, now));

        // Reading a directory costs nothing.
        let is_free = matches!(repository.location(), Location::Directory(_));
        if is_free && !term.is_current(repository)? {
            return Ok(false);
        }
        if (is_free || due_head.is_some()) && !self.has_snapshot()? {
            return Ok(false);
        }

        if let Some(head) = due_head {
            repository.put(&Series::head_key(term.series()), &head)?;
        }
        if due_head.is_some() || now.since(self.renewed_at) >= RENEW_INTERVAL {
            if !term.renew(repository, head.filter(|_| !is_last))? {
                return Ok(false);
            }
            self.renewed_at = now;
        }
        self.written = due_head.map(|head| (head.checkpoint, now)).or(self.written);
        Ok(true)
    }

    fn is_head_due(&self, checkpoint: u64, now: Mono) -> bool {
        self.written.is_none_or(|(written, at)| {
            now.since(at) >= if written == checkpoint { IDLE_HEAD_INTERVAL } else { BUSY_HEAD_INTERVAL }
        })
    }

    fn has_snapshot(&self) -> Result<bool, Error> {
        let Some(key) = self.shared.newest_manifest.lock().clone() else { return Ok(true) };
        match self.shared.repository.get::<Manifest>(&key) {
            Ok(Some(_)) => Ok(true),
            // Pruning may have deleted it in favour of one that was stored since.
            Ok(None) | Err(Error::Damaged { .. }) => Ok(*self.shared.newest_manifest.lock() != Some(key)),
            Err(error) => Err(error),
        }
    }
}
