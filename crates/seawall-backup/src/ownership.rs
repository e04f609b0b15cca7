//! Decides which data directory, and which user, may write to a repository.
//!
//! Two mistakes would make the wrong state the newest backup: starting on an empty disk after a loss, and starting
//! the directory that a restore has replaced. An *installation id*, which is backed up, catches the first. A *copy
//! number*, which is not, catches the second: a restored directory has none, and takes a higher one.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use seawall_store::objects::Location;
use serde::{Deserialize, Serialize};

use crate::{Error, Repository, STATE_DIR};

pub(crate) const INSTALLATION: &str = "installation.json";
const ID_FILE: &str = "installation";
const COPY_FILE: &str = "copy";

#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct Installation {
    id: String,
    /// Starts as the time in milliseconds, so that it also orders the copies for another repository.
    copy: i64,
}

impl Repository {
    /// Records `data` as the directory that writes here, unless another one does.
    pub(crate) fn take_ownership(&self, data: &Path) -> Result<(), Error> {
        let (owner, location) = (self.get::<Installation>(INSTALLATION)?, self.location());
        let id = read_or_create(data, ID_FILE, || seawall_net::random::hex_id().map_err(io::Error::other))?;
        if owner.as_ref().is_some_and(|owner| owner.id != id) {
            return Err(Error::Refused(format!(
                "{location} holds the backups of another data directory than {}; restore them with `seawall \
                 restore`, or give this one its own backup.url or backup.host",
                data.display()
            )));
        }
        let newest = owner.as_ref().map_or(0, |owner| owner.copy);
        let copy = read_or_create(data, COPY_FILE, || Ok(self.clock.wall().0.max(newest + 1).to_string()))?;
        let own = Installation { id, copy: copy.parse().unwrap_or(0) };
        if own.copy < newest {
            return Err(Error::Refused(format!(
                "a restored copy of {} has taken over {location}; start that one instead, or, to continue with this \
                 one, stop the other and delete {}",
                data.display(),
                data.join(STATE_DIR).join(COPY_FILE).display()
            )));
        }
        if owner.as_ref() == Some(&own) { Ok(()) } else { self.put(INSTALLATION, &own) }
    }

    /// Refuses root if the repository is another user's directory.
    pub(crate) fn check_user(&self) -> Result<(), Error> {
        match self.location() {
            Location::Directory(path) => check_user(path),
            _ => Ok(()),
        }
    }
}

/// Refuses root in another user's directory: the files that it created would be unreadable for that user.
pub fn check_user(directory: &Path) -> Result<(), Error> {
    match fs::metadata(directory).map(|metadata| metadata.uid()) {
        Ok(owner) if owner != 0 && rustix::process::geteuid().is_root() => Err(Error::Refused(format!(
            "{} belongs to user {owner}, who could not read files written by root; use `sudo -u '#{owner}' seawall …`",
            directory.display()
        ))),
        _ => Ok(()),
    }
}

/// Reads a file in the data directory's [`STATE_DIR`]. Of several processes that create it, one wins.
fn read_or_create(
    data: &Path,
    name: &str,
    new: impl FnOnce() -> io::Result<String>,
) -> Result<String, Error> {
    let (directory, file) = (data.join(STATE_DIR), data.join(STATE_DIR).join(name));
    let create = || {
        fs::create_dir_all(&directory)?;
        let mut temporary = tempfile::NamedTempFile::new_in(&directory)?;
        writeln!(temporary, "{}", new()?)?;
        temporary.as_file().sync_all()?;
        match temporary.persist_noclobber(&file) {
            Err(error) if error.error.kind() != ErrorKind::AlreadyExists => Err(error.error),
            _ => [&directory, data].iter().try_for_each(|directory| fs::File::open(directory)?.sync_all()),
        }
    };
    if !file.exists() {
        create().map_err(Error::file("create", &file))?;
    }
    Ok(fs::read_to_string(&file).map_err(Error::file("read", &file))?.trim().to_owned())
}
