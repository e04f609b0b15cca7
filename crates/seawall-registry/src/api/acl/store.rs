//! The ACL records in the KV store, and atomic changes to them.
//!
//! | key under `seawall/tokens/` | value |
//! |---|---|
//! | `SHA256` | the [`Token`] that every process checks requests against |
//! | `acl/token/SHA256` | its [`TokenInfo`], if it was created through this API |
//! | `acl/policy/ID` | a [`Policy`] |
//! | `acl/bootstrap` | present once the bootstrap token was created |
//! | `acl/revision` | rewritten with compare-and-set by every change, which serialises them |

use std::collections::BTreeMap;

use seawall_cluster::tokens::PREFIX;
use seawall_net::access::Token;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::machine::Machine;
use crate::machine::transaction::{Operation, WriteOp};

pub(super) const BOOTSTRAP: &str = "acl/bootstrap";
const REVISION: &str = "acl/revision";
const POLICIES: &str = "acl/policy/";
const INFOS: &str = "acl/token/";

pub(super) const MANAGEMENT_ID: &str = "00000000-0000-0000-0000-000000000001";
pub(super) const MANAGEMENT_NAME: &str = "global-management";

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Policy {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) description: String,
    pub(super) rules: String,
    /// Where the policy applies; empty means everywhere.
    pub(super) datacenters: Vec<String>,
}

impl Policy {
    fn management() -> Policy {
        let named = ["agent", "event", "key", "node", "query", "service", "session"]
            .map(|kind| format!("{kind}_prefix \"\" {{\n\tpolicy = \"write\"\n}}\n"));
        Policy {
            id: MANAGEMENT_ID.to_owned(),
            name: MANAGEMENT_NAME.to_owned(),
            description: "Builtin Policy that grants unlimited access".to_owned(),
            rules: format!("acl = \"write\"\noperator = \"write\"\n{}", named.concat()),
            datacenters: Vec::new(),
        }
    }
}

/// What a token's scopes are derived from. The token's name is its accessor id.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TokenInfo {
    pub(super) description: String,
    /// Policy ids.
    pub(super) policies: Vec<String>,
    pub(super) services: Vec<Identity>,
    pub(super) nodes: Vec<Identity>,
    pub(super) local: bool,
    pub(super) created_ms: i64,
}

/// A service identity or a node identity.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) name: String,
    /// Where it applies; empty means everywhere.
    pub(super) datacenters: Vec<String>,
}

/// A snapshot of the records, and the changes to commit.
pub(super) struct Store {
    machine: Machine,
    /// This server's token file.
    file: Vec<Token>,
    /// `None` deletes the key.
    writes: BTreeMap<String, Option<Vec<u8>>>,
    /// Bytes of the values in `writes`.
    pub(super) written: usize,
    /// The tokens that `writes` changes, and whether each is accepted afterwards.
    pub(super) changed: Vec<(Token, bool)>,
}

impl Store {
    pub(super) fn new(machine: Machine, file: Vec<Token>) -> Store {
        Store { machine, file, writes: BTreeMap::new(), written: 0, changed: Vec::new() }
    }

    fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_slice(&self.machine.key(&format!("{PREFIX}{key}"))?.value).ok()
    }

    fn set(&mut self, key: &str, value: Option<&impl Serialize>) {
        // Strings, numbers and lists always serialise.
        let value = value.map(|value| serde_json::to_vec(value).unwrap_or_default());
        self.written += value.as_ref().map_or(0, Vec::len);
        self.writes.insert(format!("{PREFIX}{key}"), value);
    }

    /// The indexes at which a key was created and last changed.
    pub(super) fn indexes(&self, key: &str) -> Option<(u64, u64)> {
        self.machine.key(&format!("{PREFIX}{key}")).map(|entry| (entry.created, entry.modified))
    }

    pub(super) fn policy(&self, id: &str) -> Option<Policy> {
        if id == MANAGEMENT_ID { Some(Policy::management()) } else { self.get(&policy_key(id)) }
    }

    pub(super) fn policies(&self) -> Vec<Policy> {
        let prefix = format!("{PREFIX}{POLICIES}");
        let stored =
            self.machine.keys(&prefix).filter_map(|(_, entry)| serde_json::from_slice(&entry.value).ok());
        std::iter::once(Policy::management()).chain(stored).collect()
    }

    /// Names are case-insensitive.
    pub(super) fn policy_named(&self, name: &str) -> Option<Policy> {
        self.policies().into_iter().find(|policy| policy.name.eq_ignore_ascii_case(name))
    }

    pub(super) fn set_policy(&mut self, id: &str, policy: Option<&Policy>) {
        self.set(&policy_key(id), policy);
    }

    /// Every token of the file and the registry, including the revoked ones.
    pub(super) fn tokens(&self) -> Vec<Token> {
        let records = self.machine.keys(PREFIX).filter(|(key, _)| !key[PREFIX.len()..].starts_with("acl/"));
        let shared = records.filter_map(|(_, entry)| serde_json::from_slice(&entry.value).ok());
        let mut tokens: Vec<Token> = self.file.iter().cloned().chain(shared).collect();
        // Of several records of one token, a revoked one counts.
        tokens.sort_by(|a, b| (&a.sha256, !a.revoked).cmp(&(&b.sha256, !b.revoked)));
        tokens.dedup_by(|a, b| a.sha256 == b.sha256);
        tokens
    }

    /// `None` for a token from a file or from `seawall token create`.
    pub(super) fn info(&self, token: &Token) -> Option<TokenInfo> {
        self.get(&info_key(token))
    }

    pub(super) fn set_token(&mut self, token: &Token, info: &TokenInfo) {
        self.set(&token.sha256, Some(token));
        self.set(&info_key(token), Some(info));
        self.changed.push((token.clone(), true));
    }

    pub(super) fn delete_token(&mut self, mut token: Token) {
        // A token that was created elsewhere may also be in some host's file, which only a revocation overrides.
        token.revoked = true;
        self.set(&token.sha256, self.info(&token).is_none().then_some(&token));
        self.set(&info_key(&token), None::<&TokenInfo>);
        self.changed.push((token, false));
    }

    pub(super) fn set_bootstrapped(&mut self) {
        self.set(BOOTSTRAP, Some(&true));
    }

    /// The bytes under the prefix before and after the changes.
    pub(super) fn size(&self) -> (usize, usize) {
        let (mut before, mut after) = (0, 0);
        for (key, entry) in self.machine.keys(PREFIX) {
            before += key.len() + entry.value.len();
            after += if self.writes.contains_key(key) { 0 } else { key.len() + entry.value.len() };
        }
        let written = self.writes.iter().filter_map(|(key, value)| Some(key.len() + value.as_ref()?.len()));
        (before, after + written.sum::<usize>())
    }

    /// The changes as a transaction that fails if another change came first. Each key has its own condition,
    /// because `seawall token revoke` writes a record without the revision.
    pub(super) fn transaction(&mut self) -> Vec<Operation> {
        self.set(REVISION, Some(&self.machine.index()));
        let operation = |(key, value): (String, Option<Vec<u8>>)| {
            let old = self.machine.key(&key);
            let cas = Some(old.as_ref().map_or(0, |entry| entry.modified));
            Operation::Write(match value {
                Some(value) => WriteOp::Put { key, value, flags: 0, cas },
                None => WriteOp::Delete { key, cas },
            })
        };
        std::mem::take(&mut self.writes).into_iter().map(operation).collect()
    }
}

pub(super) fn policy_key(id: &str) -> String {
    format!("{POLICIES}{id}")
}

pub(super) fn info_key(token: &Token) -> String {
    format!("{INFOS}{}", token.sha256)
}
