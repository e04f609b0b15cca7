//! Transactions during a rolling upgrade. A process of an earlier release cannot coordinate one, and its writes ignore
//! row locks. It cannot start on the migrated store, so the check ends once it has passed.

use std::sync::atomic::Ordering;

use seawall_cluster::ownership::Range;

use super::Leader;
use crate::call::GraphError;
use crate::transaction::{Access, RowKey, Transaction};

/// The capability of a member that coordinates transactions, and whose writes wait for their locks. It is in the
/// member's lease, so it is also known of one that is dead or cut off.
pub(super) const TRANSACTIONS: &str = "transactions";

impl Leader {
    pub(super) fn are_members_upgraded(&self) -> bool {
        self.require_upgraded_members().is_ok()
    }

    /// Fails unless every member supports transactions. The caller must not hold the view.
    pub(super) fn require_upgraded_members(&self) -> Result<(), GraphError> {
        if self.has_upgraded_members.load(Ordering::Relaxed) {
            return Ok(());
        }

        let view = self.ownership.view();
        if view.members().is_empty() {
            return Err(GraphError::Standby);
        }
        if !view.members().iter().all(|member| member.has_capability(TRANSACTIONS)) {
            return Err(GraphError::Upgrading);
        }
        self.has_upgraded_members.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// The range whose leader coordinates a transaction. Any is correct, but that of its home avoids conflicts.
    pub(super) fn coordinating_range(&self, transaction: &Transaction) -> Range {
        let home = transaction.home().map_or(Range::FIRST, |home| Range::of(home.hk()));
        let are_upgraded = self.are_members_upgraded();
        let view = self.ownership.view();
        if are_upgraded || view.term(home).is_some() {
            return home;
        }
        view.terms().find(|term| term.is_held()).map_or(home, |term| term.range())
    }

    /// An older process has no reason to write a unique value, an object that is being created, or its edges.
    pub(super) fn check_locks_are_honoured(
        &self,
        transaction: &Transaction,
        locked: &[Access],
    ) -> Result<(), GraphError> {
        if self.are_members_upgraded() || are_new(transaction, locked) {
            return Ok(());
        }
        self.require_upgraded_members()
    }
}

fn are_new(transaction: &Transaction, rows: &[Access]) -> bool {
    let created = transaction.created();
    rows.iter().all(|access| match access.effect.key {
        RowKey::Object(id) => created.contains(&id),
        RowKey::Edge(edge) => created.contains(&edge.id1) || created.contains(&edge.id2),
        RowKey::Unique(_) => true,
    })
}
