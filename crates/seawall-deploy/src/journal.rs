//! Commits staged files so that a later command can finish the renames.
//!
//! Staging a change of hosts again would not do: it would start from files of which some have changed, and make other
//! secrets than the registries were given.
//!
//! ```text
//! DIR/.unfinished-change/new/    the files that are not in place yet
//! DIR/.unfinished-change/old/    copies of the files that they replace, to detect later edits
//! DIR/.unfinished-change/report  what the command prints at its end
//! ```

use std::path::Path;
use std::{fs, io};

use seawall_net::file::{sync_dir, sync_tree};

use crate::directory::{self, Staging};
use crate::error::Error;

pub(crate) const DIRECTORY: &str = ".unfinished-change";
const NEW: &str = "new";
const OLD: &str = "old";
const REPORT: &str = "report";

/// Makes the staged files durable, for [`finish`] to move into place. The caller holds the directory's lock.
pub fn record(staging: Staging, report: &str) -> Result<(), Error> {
    let dir = staging.target();
    let journal = Staging::new(dir)?;
    directory::write(&journal.path().join(REPORT), report)?;
    copy_predecessors(staging.path(), dir, &journal.path().join(OLD))?;

    let recorded = fs::rename(staging.path(), journal.path().join(NEW))
        .and_then(|()| sync_tree(journal.path()))
        .and_then(|()| fs::rename(journal.path(), dir.join(DIRECTORY)))
        .and_then(|()| sync_dir(dir));
    recorded.map_err(|error| Error::cannot_write(dir, error))
}

/// Moves the recorded files into place, and returns their report. `None` if nothing is recorded.
pub fn finish(dir: &Path) -> Result<Option<String>, Error> {
    let journal = dir.join(DIRECTORY);
    if !journal.exists() {
        return Ok(None);
    }

    let report = directory::read(&journal.join(REPORT))?;
    refuse_if_edited(&journal.join(NEW), dir, &journal.join(OLD))?;
    directory::merge(&journal.join(NEW), dir).map_err(|error| Error::cannot_write(dir, error))?;

    // One rename, so that a journal is never found half deleted.
    let discarded = Staging::new(dir)?;
    let moved = fs::rename(&journal, discarded.path().join(DIRECTORY)).and_then(|()| sync_dir(dir));
    moved.map_err(|error| Error::cannot_write(dir, error))?;
    Ok(Some(report))
}

fn copy_predecessors(staged: &Path, current: &Path, old: &Path) -> Result<(), Error> {
    if staged.is_dir() {
        directory::create(old)?;
        for entry in fs::read_dir(staged).map_err(|error| Error::cannot_read(staged, error))? {
            let name = entry.map_err(|error| Error::cannot_read(staged, error))?.file_name();
            copy_predecessors(&staged.join(&name), &current.join(&name), &old.join(&name))?;
        }
    } else if let Some(contents) = read_if_present(current)? {
        directory::write(old, contents)?;
    }
    Ok(())
}

/// Fails if a staged file would replace one that was created or changed after [`record`].
fn refuse_if_edited(staged: &Path, current: &Path, old: &Path) -> Result<(), Error> {
    if staged.is_dir() {
        for entry in fs::read_dir(staged).map_err(|error| Error::cannot_read(staged, error))? {
            let name = entry.map_err(|error| Error::cannot_read(staged, error))?.file_name();
            refuse_if_edited(&staged.join(&name), &current.join(&name), &old.join(&name))?;
        }
        return Ok(());
    }

    let found = read_if_present(current)?;
    if found.is_none() || found == read_if_present(old)? || found == read_if_present(staged)? {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "{} was edited during an unfinished change of hosts; move it away, run the command again, and repeat the \
         edit in the new file",
        current.display()
    )))
}

fn read_if_present(file: &Path) -> Result<Option<Vec<u8>>, Error> {
    match fs::read(file) {
        Ok(contents) => Ok(Some(contents)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::cannot_read(file, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_that_was_written_after_the_interruption_is_not_replaced() {
        for name in ["existing", "added"] {
            let dir = tempfile::tempdir().unwrap();
            let dir = dir.path();
            fs::write(dir.join("existing"), "old").unwrap();
            let staging = Staging::new(dir).unwrap();
            fs::write(staging.path().join(name), "new").unwrap();
            record(staging, "Done.").unwrap();

            let file = dir.join(name);
            fs::write(&file, "edited").unwrap();
            let error = finish(dir).unwrap_err().to_string();
            assert!(error.contains(&format!("{name} was edited")), "{error}");
            assert_eq!(fs::read_to_string(&file).unwrap(), "edited");

            fs::remove_file(&file).unwrap();
            assert_eq!(finish(dir).unwrap().as_deref(), Some("Done."));
            assert_eq!(fs::read_to_string(&file).unwrap(), "new");
            assert_eq!(finish(dir).unwrap(), None);
        }
    }
}
