//! Keeps a restored directory out of its original's registry and database while the original may only be stopped.
//!
//! Neither has a claim, and a stopped process leaves no trace in them. So a restore notes which directories hold the
//! backup location. The note goes once the copy has taken a location from them, or the user says so.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::directory::{DataDir, Presence};
use super::{Process, state};

const FILE: &str = "probation";
const REGISTRY_FILE: &str = "probation-registry";
/// Covers a reboot of the original. Shorter than a claim's expiry, because clients are not served meanwhile.
const REGISTRY_WAIT: Duration = Duration::from_secs(120);

/// A restored directory that is not known to have replaced its original. All methods block briefly.
pub struct Probation {
    data: PathBuf,
    original: Presence,
}

impl Probation {
    /// Notes that `data` was restored from the backups of `originals`.
    pub fn begin(data: &Path, originals: &[DataDir]) -> io::Result<()> {
        if Presence::of(originals) == Presence::Gone {
            return Ok(());
        }
        state::write(data, FILE, &serde_json::to_string(originals)?)
    }

    /// `None` if `data` was not restored, or has replaced its original.
    #[must_use]
    pub fn of(data: &Path) -> Option<Probation> {
        let originals = serde_json::from_str::<Vec<DataDir>>(&state::read(data, FILE)?);
        let original = originals.map_or(Presence::Unknown, |originals| Presence::of(&originals));
        (original != Presence::Gone).then(|| Probation { data: data.to_owned(), original })
    }

    pub(crate) fn end(data: &Path) -> io::Result<()> {
        state::remove(data, FILE)?;
        state::remove(data, REGISTRY_FILE)
    }

    /// The original's data directory, if it is known to exist.
    #[must_use]
    pub fn original(&self) -> Option<&str> {
        match &self.original {
            Presence::Present(path) => Some(path),
            Presence::Gone | Presence::Unknown => None,
        }
    }

    /// Notes that this process runs the registry that the directory's systems use.
    pub fn note_own_registry(&self) -> io::Result<()> {
        state::write(&self.data, REGISTRY_FILE, &serde_json::to_string(&Process::current())?)
    }

    /// Whether the directory may register a service that its original has not served for `vacant_for`.
    #[must_use]
    pub fn may_register(&self, vacant_for: Duration) -> bool {
        self.has_own_registry() || (self.original == Presence::Unknown && vacant_for >= REGISTRY_WAIT)
    }

    fn has_own_registry(&self) -> bool {
        let Some(text) = state::read(&self.data, REGISTRY_FILE) else { return false };
        // Without `/proc`, the note itself has to do.
        serde_json::from_str::<Option<Process>>(&text)
            .is_ok_and(|process| process.is_none_or(|process| process.is_alive()))
    }
}
