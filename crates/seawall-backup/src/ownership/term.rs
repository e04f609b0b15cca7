//! The right to write one series.

use std::path::PathBuf;

use parking_lot::Mutex;
use seawall_policy::{Clock, Mono};
use seawall_store::claim::Claim;

use super::elapsed::Elapsed;
use super::position::PositionFile;
use super::{Note, shared_store};
use crate::catalog::Head;
use crate::{Error, Repository};

/// Lasts until another term begins. Dropping it does not release the claim, so no other copy gets in between two series.
pub(crate) struct Term {
    pub(super) data: PathBuf,
    pub(super) claim: Mutex<Claim>,
    pub(super) position: PositionFile,
    /// As it was at `began`.
    pub(super) note: Note,
    pub(super) began: Mono,
}

impl Term {
    pub(crate) fn series(&self) -> &str {
        &self.note.series
    }

    /// The location's clock.
    pub(crate) fn elapsed_ms(&self, clock: &dyn Clock) -> i64 {
        self.elapsed(clock).ms
    }

    fn elapsed(&self, clock: &dyn Clock) -> Elapsed {
        self.note.elapsed.read_again(clock.now().since(self.began))
    }

    /// Records in the data directory that it has reached `checkpoint`.
    pub(crate) fn advance(&self, checkpoint: u64) -> Result<(), Error> {
        self.position.change(|position| position.checkpoint = checkpoint)
    }

    /// Must come before a checkpoint's upload, or a power cut would make the directory look like a stale clone.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.position.sync()
    }

    /// Renews the claim and publishes `head`. Returns false if the claim was taken or deleted.
    pub(crate) fn renew(&self, repository: &Repository, head: Option<Head>) -> Result<bool, Error> {
        let mut note = Note { head, elapsed: self.elapsed(&*repository.clock), ..self.note.clone() };
        note.store = shared_store(&self.data);
        self.position.change(|position| {
            position.renewals += 1;
            note.renewals = position.renewals;
        })?;
        self.position.sync()?;
        Ok(repository.block_on(self.claim.lock().update(serde_json::json!(note)))?)
    }

    /// Reads the claim.
    pub(crate) fn is_current(&self, repository: &Repository) -> Result<bool, Error> {
        let mut claim = self.claim.lock();
        repository.block_on(claim.read())?;
        Ok(claim.is_held())
    }

    pub(crate) fn release(&self, repository: &Repository) -> Result<(), Error> {
        Ok(repository.block_on(self.claim.lock().release())?)
    }
}
