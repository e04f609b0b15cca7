//! Tokens in a file that a running server may read at any moment.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use seawall_net::access::{Token, TokenFile};
use seawall_net::file::{Durability, Replacement, unique_temporary};

use super::Store;
use crate::exit::Failure;
use crate::input::read_text;

pub(super) struct FileStore {
    path: PathBuf,
    text: String,
    /// Locked, so that concurrent commands do not lose each other's changes. The file itself gets replaced.
    _directory: File,
}

impl FileStore {
    pub(super) fn open(path: &Path, may_create: bool) -> Result<FileStore, Failure> {
        let failed = |error| Failure::Failed(format!("cannot open {}: {error}", path.display()));
        // Replace the target of a symbolic link, not the link.
        let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path)).map_err(failed)?;
        let directory = File::open(parent(&path)).map_err(failed)?;
        directory.lock().map_err(failed)?;
        let text = if may_create && !path.exists() { String::new() } else { read_text(&path)? };
        Ok(FileStore { path, text, _directory: directory })
    }

    /// Keeps the owner and permissions, since root may edit a file that the server's user reads.
    fn replace(&self) -> io::Result<()> {
        let new = Replacement::private(unique_temporary(&self.path)?)?;
        new.file().write_all(self.text.as_bytes())?;
        if let Ok(old) = fs::metadata(&self.path) {
            fchown(new.file(), Some(old.uid()), Some(old.gid()))?;
            new.file().set_permissions(old.permissions())?;
        }
        new.commit(&self.path, Durability::Durable)
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

impl Store for FileStore {
    fn list(&mut self) -> Result<Vec<Token>, Failure> {
        let parsed = TokenFile::parse(&self.text);
        Ok(parsed.map_err(|error| Failure::Failed(format!("{}, {error}", self.path.display())))?.tokens)
    }

    fn put(&mut self, token: &Token) -> Result<(), Failure> {
        let holds_token = |line: &str| {
            TokenFile::parse(line)
                .is_ok_and(|parsed| parsed.tokens.iter().any(|old| old.sha256 == token.sha256))
        };
        // Other lines keep their place, because a token in clear is named after its line.
        let rewrite = |line| if holds_token(line) { token.to_line() } else { format!("{line}\n") };
        let mut text: String = self.text.lines().map(rewrite).collect();
        if !self.text.lines().any(holds_token) {
            text += &token.to_line();
        }
        self.text = text;
        self.replace()
            .map_err(|error| Failure::Failed(format!("cannot write {}: {error}", self.path.display())))
    }
}
