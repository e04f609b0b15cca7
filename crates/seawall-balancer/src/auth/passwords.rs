//! Reads htpasswd files.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use ring::hmac;
use ring::rand::SystemRandom;

use super::Credentials;
use super::hash::Hash;
use crate::config::Config;

const FILE_BYTES_MAX: u64 = 4 << 20;

/// No variant quotes the file, which holds secrets.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is not a regular file of at most 4 MiB")]
    Unsuitable,
    #[error("line {0} is not USER:HASH with a supported hash; set the password again with `htpasswd -B`")]
    Line(usize),
    #[error("the system provides no random numbers")]
    Random,
}

/// The files that `basic_auth` names in any route.
pub(crate) fn paths(config: &Config) -> impl Iterator<Item = &PathBuf> {
    config.route.iter().filter_map(|route| Some(&route.basic_auth.as_ref()?.user_file))
}

#[derive(Clone, Default)]
pub(crate) struct PasswordFiles(HashMap<PathBuf, Arc<Passwords>>);

impl PasswordFiles {
    /// Reads the files that `config` names. One that cannot be used adds an error and is left out. Blocks.
    pub(crate) fn load(config: &Config, errors: &mut Vec<String>) -> PasswordFiles {
        let mut files = HashMap::new();
        let mut seen = BTreeSet::new();
        for (i, route) in config.route.iter().enumerate() {
            let path = route.basic_auth.as_ref().map(|basic| &basic.user_file);
            let Some(path) = path.filter(|path| seen.insert(*path)) else { continue };

            match Passwords::read(path) {
                Ok(passwords) => drop(files.insert(path.clone(), Arc::new(passwords))),
                Err(error) => errors.push(format!(
                    "balancer.route[{i}].basic_auth.user_file: cannot use {}: {error}",
                    path.display()
                )),
            }
        }
        PasswordFiles(files)
    }

    pub(crate) fn get(&self, path: &Path) -> Option<&Arc<Passwords>> {
        self.0.get(path)
    }
}

/// The users of one version of one file.
pub(crate) struct Passwords {
    users: BTreeMap<String, User>,
    cache_key: hmac::Key,
}

struct User {
    hash: Hash,
    /// The MAC of a password that has matched, since a browser sends it again with every request.
    verified: OnceLock<hmac::Tag>,
}

impl Passwords {
    fn read(path: &Path) -> Result<Passwords, LoadError> {
        // Opening a named pipe would block until it has a writer.
        let metadata = path.metadata()?;
        if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            return Err(LoadError::Unsuitable);
        }
        Passwords::parse(&io::read_to_string(File::open(path)?.take(FILE_BYTES_MAX))?)
    }

    /// As in nginx, a third field is a comment and a user's first line counts.
    pub(super) fn parse(text: &str) -> Result<Passwords, LoadError> {
        let mut users = BTreeMap::new();
        for (i, line) in text.trim_start_matches('\u{feff}').lines().map(str::trim).enumerate() {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let mut fields = line.split(':');
            let name = fields.next().filter(|name| !name.is_empty() && !name.contains(char::is_control));
            let (name, hash) = name.zip(fields.next().and_then(Hash::parse)).ok_or(LoadError::Line(i + 1))?;
            users.entry(name.to_owned()).or_insert(User { hash, verified: OnceLock::new() });
        }

        let cache_key =
            hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).map_err(|_| LoadError::Random)?;
        Ok(Passwords { users, cache_key })
    }

    pub(super) fn was_verified(&self, credentials: &Credentials) -> bool {
        let tag = self.users.get(&credentials.user).and_then(|user| user.verified.get());
        tag.is_some_and(|tag| hmac::verify(&self.cache_key, &credentials.password, tag.as_ref()).is_ok())
    }

    /// Blocks.
    pub(super) fn verify(&self, credentials: &Credentials) -> bool {
        let password = &credentials.password;
        let Some(user) = self.users.get(&credentials.user) else {
            // Takes about as long as for a known user, so that the time does not reveal the names.
            std::hint::black_box(self.users.values().next().map(|other| other.hash.verify(password)));
            return false;
        };

        let is_valid = self.was_verified(credentials) || user.hash.verify(password);
        if is_valid {
            user.verified.get_or_init(|| hmac::sign(&self.cache_key, password));
        }
        is_valid
    }
}
