//! Records an opened shard set, also if the disk is full after a split.
//!
//! Only the number of shards is new then, and no opening is checked against it, so the system starts. Backups are
//! verified against it, so the write is repeated until it succeeds or the directory is no longer in use.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use seawall_net::host::chain;

use super::{Engine, Identity, Installation, InstallationError};
use crate::layout::Layout;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// By set, its latest opening if the record lacks it. The lock is held during each write, to keep their order.
pub(super) type Unrecorded = Arc<Mutex<BTreeMap<String, OpenedSet>>>;

pub(super) struct OpenedSet {
    pub(super) engine: Engine,
    pub(super) layout: Layout,
    pub(super) identity: Identity,
}

impl Installation {
    pub(super) fn record_set(&self, set: &str, opened: OpenedSet) -> Result<(), InstallationError> {
        let mut unrecorded = self.unrecorded.lock().unwrap_or_else(PoisonError::into_inner);
        let is_retrying = !unrecorded.is_empty();
        unrecorded.remove(set);
        let Err(error) = self.write_set(set, &opened) else { return Ok(()) };

        let recorded = self.record()?.sets.remove(set);
        if !recorded.is_some_and(|old| old.engine == opened.engine && old.identity == opened.identity) {
            return Err(error);
        }

        tracing::warn!(set, error = %chain(&error), "cannot record the new number of shards; will retry");
        if !is_retrying {
            self.start_retrying().map_err(|_| error)?;
        }
        unrecorded.insert(set.to_owned(), opened);
        Ok(())
    }

    fn write_set(&self, set: &str, opened: &OpenedSet) -> Result<(), InstallationError> {
        self.update(|record| record.insert(set, opened.engine, &opened.layout, &opened.identity))
    }

    fn start_retrying(&self) -> std::io::Result<()> {
        let shared = Arc::downgrade(&self.unrecorded);
        let writer = Installation { unrecorded: Unrecorded::default(), ..self.clone() };
        let retry = move || {
            loop {
                thread::sleep(RETRY_PAUSE);
                let Some(unrecorded) = shared.upgrade() else { return };
                let mut unrecorded = unrecorded.lock().unwrap_or_else(PoisonError::into_inner);
                unrecorded.retain(|set, opened| writer.write_set(set, opened).is_err());
                if unrecorded.is_empty() {
                    return;
                }
            }
        };
        thread::Builder::new().name("store-record".to_owned()).spawn(retry).map(drop)
    }
}
