//! Keeps key writes from undoing or erasing Seawall's own records.
//!
//! An export from release 0.2.0 contains these records, and `consul kv import` writes each back with a plain `PUT`. It
//! stops at an error, so such a write gets `false` instead, like a compare-and-set that changed nothing.

use super::Registry;
use crate::error::Result;
use crate::machine::Machine;
use crate::machine::reserved::{self, ACL, ACME, TOKENS, TokenRecord};
use crate::machine::transaction::{Operation, WriteOp};
use crate::servers::{ACME_KEYS_LEVEL, RESERVED_KEYS_LEVEL};

/// What becomes of a write to a reserved key.
pub(crate) enum ReservedPut {
    /// The key has this value already.
    Unchanged,
    Declined,
    Write {
        cas: Option<u64>,
    },
}

impl ReservedPut {
    pub(crate) fn plan(machine: &Machine, key: &str, value: &[u8], cas: Option<u64>) -> ReservedPut {
        if key.starts_with(ACL) {
            return ReservedPut::Declined;
        }
        let stored = machine.key(key);
        if cas.is_none() && stored.as_ref().is_some_and(|stored| stored.value == value) {
            return ReservedPut::Unchanged;
        }
        if !key.starts_with(TOKENS) {
            // Seawall's own processes always compare.
            return if cas.is_some() { ReservedPut::Write { cas } } else { ReservedPut::Declined };
        }

        match (stored.map(|stored| TokenRecord::of(&stored.value)), TokenRecord::of(value)) {
            (Some(TokenRecord::Revoked), _) | (_, TokenRecord::Acl) => ReservedPut::Declined,
            (_, TokenRecord::Revoked) => ReservedPut::Write { cas },
            // A revocation may arrive first.
            (None, _) if cas.unwrap_or(0) == 0 => ReservedPut::Write { cas: Some(0) },
            _ => ReservedPut::Declined,
        }
    }
}

impl Registry {
    /// Makes the recursive deletes among `operations` leave the reserved directories alone.
    ///
    /// # Errors
    /// A server runs a build that would delete records in them.
    pub(super) async fn spare_reserved(&self, operations: &mut [Operation]) -> Result<()> {
        for operation in operations {
            let Operation::Write(WriteOp::DeleteTree { prefix }) = operation else { continue };
            let directories: Vec<_> = reserved::below(prefix).collect();
            if !directories.is_empty()
                && self.can_spare(&directories, "Recursive deletes above seawall/").await?
            {
                *operation = Operation::Write(WriteOp::DeleteUserTree { prefix: std::mem::take(prefix) });
            }
        }
        Ok(())
    }

    /// Whether all servers know the commands that spare `directories`.
    ///
    /// # Errors
    /// One does not, and there are records to spare.
    pub(crate) async fn can_spare(&self, directories: &[&str], feature: &str) -> Result<bool> {
        self.catch_up().await?;
        let is_empty = |directory: &&str| self.state.machine().keys(directory).next().is_none();
        let level = if directories.contains(&ACME) { ACME_KEYS_LEVEL } else { RESERVED_KEYS_LEVEL };
        match self.require_level(level, feature).await {
            Ok(()) => Ok(true),
            Err(_) if directories.iter().all(is_empty) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
