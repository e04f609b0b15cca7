//! Verifies backups by reading and restoring them.

use std::cell::Cell;
use std::io;
use std::path::Path;

use seawall_net::host::chain;
use seawall_policy::Wall;
use serde::Serialize;

use crate::catalog::{Catalog, Manifest, Target, VERIFIED, Verified};
use crate::restore::{Finish, Replay, Restored};
use crate::sink::Sink;
use crate::{Error, Progress, Repository};

/// How much of a repository to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// What the test restore needs. Missing objects are still found everywhere.
    Target,
    /// Every snapshot and segment as well.
    All,
}

/// The result of a verification.
#[derive(Debug, Serialize)]
pub struct Verification {
    /// Empty if the backups are good.
    pub problems: Vec<String>,
    /// The test restore, if it gave back every part.
    pub restored: Option<Restored>,
}

impl Repository {
    /// Restores `target` at `scratch`, which is replaced and then deleted. A success for the newest moment is
    /// recorded in the repository.
    pub fn verify(
        &self,
        target: &Target,
        extent: Extent,
        scratch: &Path,
        finish: Finish<'_>,
        progress: Progress<'_>,
    ) -> Result<Verification, Error> {
        let catalog = self.catalog()?;
        let mut problems = catalog.problems();
        let restored = catalog.plan(target).and_then(|plan| self.rehearse(plan, scratch, finish, progress));
        let mut restored = restored.map_err(|error| problems.push(chain(&error))).ok();
        if let Some(incomplete) = restored.take_if(|restored| !restored.finished.problems.is_empty()) {
            problems.extend(incomplete.finished.problems);
        }

        if extent == Extent::All {
            self.read_all(&catalog, &mut problems, progress)?;
        }
        let mut seen = std::collections::HashSet::new();
        problems.retain(|problem| seen.insert(problem.clone()));
        if let (Some(restored), None, None) = (&restored, target.until, &target.snapshot) {
            let (snapshot, restored_to) = (restored.snapshot.clone(), restored.restored_to);
            // Credentials that can only read are enough to verify.
            let verified = Verified { time: self.clock.wall(), snapshot, restored_to };
            if let Err(error) = self.check_user().and_then(|()| self.put(VERIFIED, &verified)) {
                tracing::warn!(%error, "cannot record the verification");
            }
        }
        Ok(Verification { problems, restored })
    }

    fn read_all(
        &self,
        catalog: &Catalog,
        problems: &mut Vec<String>,
        progress: Progress<'_>,
    ) -> Result<(), Error> {
        let (done, total) = (Cell::new(0), catalog.stored_bytes());
        let on_read = |len| {
            done.update(|done| done + len);
            progress(done.get(), total);
        };
        let segments = catalog
            .series
            .iter()
            .flat_map(|(name, series)| series.segments.iter().map(move |segment| segment.stored(name)));
        let objects: Vec<_> = catalog.snapshots.iter().map(Manifest::stored).chain(segments).collect();
        let mut locked = Vec::new();
        self.read_each(&objects, &on_read, &mut |object, records| {
            let mut replay = Replay { next: object.first, until: Wall(i64::MAX) };
            match records.and_then(|records| replay.apply(object, records, &mut Discard)) {
                // Merged or pruned since the listing, or already reported as missing.
                Err(error) if error.is_not_found() => {}
                Err(error @ Error::Storage(_)) => return Err(error),
                Err(error @ (Error::NoIdentity { .. } | Error::WrongIdentity { .. })) => locked.push(error),
                result => problems.extend(result.err().map(|error| chain(&error))),
            }
            Ok(())
        })?;
        problems.extend(locked.first().map(ToString::to_string));
        if locked.len() > 1 {
            problems.push(format!("{} more objects cannot be decrypted", locked.len() - 1));
        }
        Ok(())
    }
}

struct Discard;

impl Sink for Discard {
    fn write(&mut self, _: &str, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&mut self, _: &str, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn remove(&mut self, _: &str) -> io::Result<()> {
        Ok(())
    }
}
