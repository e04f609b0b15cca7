//! The ACL records in the KV store, and atomic changes to them.
//!
//! | key under `seawall/tokens/` | value |
//! |---|---|
//! | `SHA256` | the [`Token`] that every process checks requests against |
//! | `acl/token/SHA256` | its [`TokenInfo`], if it was created through this API |
//! | `acl/secret/SHA256` | its encrypted secret |
//! | `acl/secret/creator/SHA256` | the same, encrypted for the token that created it |
//! | `acl/KIND/ID` | a [`Record`] |
//! | `acl/bootstrap` | present once the bootstrap token was created |
//! | `acl/revision` | rewritten with compare-and-set by every client's change, which serialises them |
//! | `acl/replication` | how far the primary datacenter was copied; serialises replication with those changes |

use std::collections::{BTreeMap, BTreeSet};

use seawall_cluster::tokens::PREFIX;
use seawall_net::access::Token;
use seawall_policy::Wall;
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_128;

use super::ids::format_uuid;
use super::records::{Linked, Record, TokenInfo};
use crate::machine::Machine;
use crate::machine::transaction::{Operation, WriteOp};

pub(super) const BOOTSTRAP: &str = "acl/bootstrap";
pub(super) const REVISION: &str = "acl/revision";
pub(super) const REPLICATION: &str = "acl/replication";
pub(super) const SECRETS: &str = "acl/secret/";
const INFOS: &str = "acl/token/";

/// A snapshot of the records, and the changes to commit. Reads see the changes.
pub(super) struct Store {
    machine: Machine,
    /// This server's token file.
    file: Vec<Token>,
    pub(super) now: Wall,
    /// By key without the prefix. `None` deletes the key.
    writes: BTreeMap<String, Option<Vec<u8>>>,
    /// Bytes of the values in `writes`.
    pub(super) written: usize,
    /// The tokens that `writes` changes, and whether each is accepted afterwards.
    pub(super) changed: Vec<(Token, bool)>,
}

impl Store {
    pub(super) fn new(machine: Machine, file: Vec<Token>, now: Wall) -> Store {
        Store { machine, file, now, writes: BTreeMap::new(), written: 0, changed: Vec::new() }
    }

    pub(super) fn bytes(&self, key: &str) -> Option<Vec<u8>> {
        match self.writes.get(key) {
            Some(written) => written.clone(),
            None => self.machine.key(&format!("{PREFIX}{key}")).map(|entry| entry.value.to_vec()),
        }
    }

    /// Writes nothing if the key already has this value.
    pub(super) fn set_bytes(&mut self, key: &str, value: Option<Vec<u8>>) {
        if self.bytes(key) != value {
            self.written += value.as_ref().map_or(0, Vec::len);
            self.writes.insert(key.to_owned(), value);
        }
    }

    pub(super) fn json<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_slice(&self.bytes(key)?).ok()
    }

    pub(super) fn set_json(&mut self, key: &str, value: &impl Serialize) {
        // Strings, numbers and lists always serialise.
        self.set_bytes(key, Some(serde_json::to_vec(value).unwrap_or_default()));
    }

    /// The names of the keys directly in `directory`, including those that are being deleted.
    pub(super) fn names(&self, directory: &str) -> BTreeSet<String> {
        let prefix = format!("{PREFIX}{directory}");
        let stored = self.machine.keys(&prefix).map(|(key, _)| &key[prefix.len()..]);
        let written = self.writes.keys().filter_map(|key| key.strip_prefix(directory));
        stored.chain(written).filter(|name| !name.contains('/')).map(str::to_owned).collect()
    }

    /// The indexes at which a key was created and last changed.
    pub(super) fn indexes(&self, key: &str) -> Option<(u64, u64)> {
        self.machine.key(&format!("{PREFIX}{key}")).map(|entry| (entry.created, entry.modified))
    }

    pub(super) fn get<R: Record>(&self, id: &str) -> Option<R> {
        self.json(&R::key(id)).or_else(|| R::builtin().into_iter().find(|record| record.id() == id))
    }

    /// Without the builtin records.
    pub(super) fn stored<R: Record>(&self) -> Vec<R> {
        self.names(R::DIRECTORY).iter().filter_map(|id| self.json(&R::key(id))).collect()
    }

    pub(super) fn all<R: Record>(&self) -> Vec<R> {
        R::builtin().into_iter().chain(self.stored::<R>()).collect()
    }

    /// Names are case-insensitive. One that this datacenter used before it had a primary keeps its meaning.
    pub(super) fn named<R: Linked>(&self, name: &str) -> Option<R> {
        self.all::<R>()
            .into_iter()
            .filter(|record| record.name().eq_ignore_ascii_case(name))
            .min_by_key(R::is_replica)
    }

    pub(super) fn put<R: Record>(&mut self, record: &R) {
        self.set_json(&R::key(record.id()), record);
    }

    pub(super) fn remove<R: Record>(&mut self, record: &R) {
        self.set_bytes(&R::key(record.id()), None);
    }

    /// The token with this hash, even if it is revoked or expired.
    pub(super) fn token(&self, sha256: &str) -> Option<Token> {
        let in_file = self.file.iter().filter(|token| token.sha256 == sha256).cloned();
        in_file.chain(self.json::<Token>(sha256)).min_by_key(|token| !token.revoked)
    }

    /// Every unrevoked token of the file and the registry.
    pub(super) fn tokens(&self) -> Vec<Token> {
        let shared = self.names("").into_iter().filter_map(|key| self.json::<Token>(&key));
        let mut tokens: Vec<Token> = self.file.iter().cloned().chain(shared).collect();

        // Of several records of one token, a revoked one counts.
        tokens.sort_by(|a, b| (&a.sha256, !a.revoked).cmp(&(&b.sha256, !b.revoked)));
        tokens.dedup_by(|a, b| a.sha256 == b.sha256);
        tokens.retain(|token| !token.revoked);
        tokens
    }

    /// The unrevoked tokens that were created through this API.
    pub(super) fn acl_tokens(&self) -> Vec<(Token, TokenInfo)> {
        self.tokens().into_iter().filter_map(|token| self.info(&token).map(|info| (token, info))).collect()
    }

    /// The tokens that the API shows. The anonymous one exists without being stored.
    pub(super) fn visible_tokens(&self) -> Vec<Token> {
        let mut tokens = self.tokens();
        tokens.retain(|token| !self.has_expired(token));
        if !tokens.iter().any(Token::is_anonymous) {
            tokens.push(Token::anonymous());
        }
        tokens
    }

    pub(super) fn find_token(&self, accessor: &str) -> Option<Token> {
        self.visible_tokens().into_iter().find(|token| self.accessor(token).eq_ignore_ascii_case(accessor))
    }

    pub(super) fn has_expired(&self, token: &Token) -> bool {
        token.expires_ms.is_some_and(|at| at <= self.now.0)
    }

    /// A token that was not created through this API gets a stable id that is derived from it.
    pub(super) fn accessor(&self, token: &Token) -> String {
        if token.is_anonymous() || self.bytes(&info_key(token)).is_some() {
            return token.name.clone();
        }
        // A secret that a file holds in clear may be weak, so its id must not help to guess it.
        let seed = if token.name.starts_with("line-") { &token.name } else { &token.sha256 };
        format_uuid(xxh3_128(seed.as_bytes()))
    }

    /// `None` for a token from a file or from `seawall token create`.
    pub(super) fn info(&self, token: &Token) -> Option<TokenInfo> {
        let anonymous = || TokenInfo { description: "Anonymous Token".to_owned(), ..TokenInfo::default() };
        self.json(&info_key(token)).or_else(|| token.is_anonymous().then(anonymous))
    }

    pub(super) fn is_replica(&self, token: &Token) -> bool {
        self.info(token).is_some_and(|info| info.is_replica)
    }

    pub(super) fn set_token(&mut self, token: &Token, info: &TokenInfo) {
        self.set_json(&token.sha256, token);
        self.set_json(&info_key(token), info);
        self.changed.push((token.clone(), !self.has_expired(token)));
    }

    pub(super) fn delete_token(&mut self, mut token: Token) {
        token.revoked = true;
        if self.info(&token).is_some() {
            let sha256 = &token.sha256;
            for key in [sha256.clone(), info_key(&token), secret_key(sha256), creator_copy_key(sha256)] {
                self.set_bytes(&key, None);
            }
        } else {
            // It may also be in some host's file, which only a revocation overrides.
            self.set_json(&token.sha256, &token);
        }
        self.changed.push((token, false));
    }

    /// The bytes of the records, without the secrets, before and after the changes.
    pub(super) fn size(&self) -> (usize, usize) {
        let size =
            |key: &str, value: &[u8]| if key.starts_with(SECRETS) { 0 } else { key.len() + value.len() };
        let mut before = 0;
        let mut after: usize =
            self.writes.iter().filter_map(|(key, value)| Some(size(key, value.as_deref()?))).sum();

        for (key, entry) in self.machine.keys(PREFIX) {
            let key = &key[PREFIX.len()..];
            before += size(key, &entry.value);
            after += if self.writes.contains_key(key) { 0 } else { size(key, &entry.value) };
        }
        (before, after)
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Marks the changes as a client's. A restore keeps the current ACLs once a client has changed them, which
    /// background work on a new cluster must not cause.
    pub(super) fn advance_revision(&mut self) {
        if self.has_changes() {
            self.writes.insert(REVISION.to_owned(), Some(self.machine.index().to_string().into_bytes()));
        }
    }

    /// The changes as a transaction that fails if another change came first. Each key has its own condition,
    /// because `seawall token revoke` writes a record without the revision.
    pub(super) fn transaction(&mut self) -> Vec<Operation> {
        if let Some(position) = self.bytes(REPLICATION) {
            self.writes.insert(REPLICATION.to_owned(), Some(position));
        }

        let writes = std::mem::take(&mut self.writes);
        let operation = |(key, value): (String, Option<Vec<u8>>)| {
            let cas = Some(self.indexes(&key).map_or(0, |(_, modified)| modified));
            let key = format!("{PREFIX}{key}");
            Operation::Write(match value {
                Some(value) => WriteOp::Put { key, value, flags: 0, cas },
                None => WriteOp::Delete { key, cas },
            })
        };
        writes.into_iter().map(operation).collect()
    }
}

pub(super) fn info_key(token: &Token) -> String {
    format!("{INFOS}{}", token.sha256)
}

pub(super) fn secret_key(sha256: &str) -> String {
    format!("{SECRETS}{sha256}")
}

pub(super) fn creator_copy_key(sha256: &str) -> String {
    format!("{SECRETS}creator/{sha256}")
}
