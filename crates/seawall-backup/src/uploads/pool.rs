//! The copies of one system's files.
//!
//! ```text
//! uploads/SYSTEM-POOL/KEYS/HA/HASH                          contents, compressed and encrypted like a snapshot
//! uploads/SYSTEM-POOL/KEYS/HA/HASH-HISTORY-ID[.thumbnail]   a reference: empty, says that a file has these contents
//! ```
//!
//! So a listing is the index, any number of processes can add to it, and pruning needs no key.
//!
//! POOL, KEYS and HASH are HMACs under the name of the file store's marker, which is random and is backed up only
//! within the shards. A plain hash would tell a reader of encrypted backups whether they hold a known file. KEYS
//! changes with the encryption keys, so that a new key can restore everything.

use std::collections::HashMap;
use std::io::{self, Read};
use std::path::Path;

use ring::hmac;
use seawall_store::uploads::object_key;

use super::DIRECTORY;
use super::session::{Directory, OBJECT_BYTES_MAX, Session, optional};
use crate::Error;
use crate::format::{Sealer, unseal};
use crate::keys::Keys;

/// The fastest. Most uploads are compressed already.
const COMPRESSION_LEVEL: i32 = 1;

pub(super) struct Pool<'a> {
    root: Directory<'a>,
    keys: &'a Keys,
    secret: hmac::Key,
    /// `uploads/SYSTEM-POOL`.
    pub(super) path: String,
    /// The directory of the configured keys.
    current: String,
}

impl<'a> Pool<'a> {
    pub(super) fn open(session: &'a Session, system: &str, marker: &str) -> Result<Pool<'a>, Error> {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, marker.as_bytes());
        let path = format!("{DIRECTORY}/{system}-{}", &hash(&secret, b"pool")[..16]);
        let current = if session.keys.encrypts() {
            format!("{path}/age-{}", &hash(&secret, session.keys.recipient_list().as_bytes())[..16])
        } else {
            format!("{path}/plain")
        };
        Ok(Pool { root: session.backups(&[])?, keys: &session.keys, secret, path, current })
    }

    pub(super) fn index(&self) -> Result<Index, Error> {
        Index::list(&self.root, &self.path)
    }

    /// Whether the object `key` of the file store has a copy for the configured keys.
    pub(super) fn has_current(&self, index: &Index, key: &str) -> bool {
        index.copies(key).any(|copy| copy.starts_with(&self.current))
    }

    /// Adds the object `key` of the file store.
    ///
    /// After a restore, `history` makes the reference a new one. That tells the ledger of a file that came back and was
    /// deleted again between two rounds.
    pub(super) fn add(&self, key: &str, history: u64, contents: &[u8]) -> Result<(), Error> {
        let hash = hash(&self.secret, contents);
        let copy = format!("{}/{}/{hash}", self.current, &hash[..2]);
        let name = key.rsplit('/').next().unwrap_or(key);

        // The reference comes first, so that pruning leaves an existing copy alone.
        self.root.write(&format!("{copy}-{history:x}-{name}"), Vec::new())?;
        if self.root.has(&copy)? {
            return Ok(());
        }
        self.root.write(&copy, seal(self.keys, &copy, contents)?)
    }

    /// Reads the object `key` of the file store from any intact copy.
    pub(super) fn get(&self, index: &Index, key: &str) -> Result<Vec<u8>, Error> {
        let mut result = Err(Error::NoCopy { key: key.to_owned() });
        for copy in index.copies(key) {
            result = result.or_else(|_| self.read_copy(copy));
        }
        result
    }

    fn read_copy(&self, copy: &str) -> Result<Vec<u8>, Error> {
        let contents = open(self.keys, copy, &self.root.read(copy)?)?;
        if !copy.ends_with(&hash(&self.secret, &contents)) {
            return Err(Error::damaged(copy, "it has other contents than its name says"));
        }
        Ok(contents)
    }
}

/// A listing of a pool, or of a directory in it.
#[derive(Default)]
pub(super) struct Index {
    /// The stored size of each copy, by its key.
    pub(super) sizes: HashMap<String, u64>,
    /// By file id.
    pub(super) references: HashMap<String, Vec<Reference>>,
}

/// The key of a reference.
pub(super) struct Reference(pub(super) String);

impl Reference {
    /// The key of the copy.
    pub(super) fn copy(&self) -> &str {
        self.0.rsplitn(3, '-').last().unwrap_or_default()
    }

    /// The key in the file store.
    pub(super) fn object(&self) -> String {
        object_key(file_id(&self.0), self.0.ends_with(".thumbnail"))
    }
}

impl Index {
    pub(super) fn list(root: &Directory<'_>, path: &str) -> Result<Index, Error> {
        let mut index = Index::default();
        for object in optional(root.list(path))?.unwrap_or_default() {
            if object.key.rsplit('/').next().is_some_and(|name| name.contains('-')) {
                let id = file_id(&object.key).to_owned();
                index.references.entry(id).or_default().push(Reference(object.key));
            } else {
                index.sizes.insert(object.key, object.size);
            }
        }
        Ok(index)
    }

    /// The existing copies of the object `key` of the file store.
    pub(super) fn copies(&self, key: &str) -> impl Iterator<Item = &str> {
        let references = self.references.get(file_id(key)).into_iter().flatten();
        let copies = references.filter(move |reference| reference.object() == key).map(Reference::copy);
        copies.filter(|copy| self.sizes.contains_key(*copy))
    }
}

/// Changes with the set of references.
pub(super) fn checksum(references: &[Reference]) -> i64 {
    references.iter().fold(0, |sum, Reference(key)| sum ^ seawall_store::hk(key.as_bytes()))
}

/// The id in the key of a reference, or of an object of the file store.
pub(super) fn file_id(key: &str) -> &str {
    key.rsplit(['/', '-']).next().unwrap_or(key).trim_end_matches(".thumbnail")
}

fn hash(secret: &hmac::Key, data: &[u8]) -> String {
    hmac::sign(secret, data).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Compresses, checksums and encrypts the contents of the object `key`.
pub(super) fn seal(keys: &Keys, key: &str, contents: &[u8]) -> Result<Vec<u8>, Error> {
    let encode = || -> io::Result<Vec<u8>> {
        let mut sealer = Sealer::new(keys, Vec::new())?;
        zstd::stream::copy_encode(contents, &mut sealer, COMPRESSION_LEVEL)?;
        sealer.finish()
    };
    encode().map_err(|error| Error::from_io(error, Error::file("encode", Path::new(key))))
}

/// Undoes [`seal`].
pub(super) fn open(keys: &Keys, key: &str, sealed: &[u8]) -> Result<Vec<u8>, Error> {
    let mut contents = Vec::new();
    let read = unseal(keys, key, sealed)?.take(OBJECT_BYTES_MAX as u64).read_to_end(&mut contents);
    read.map_err(|error| Error::damaged(key, error))?;
    Ok(contents)
}
