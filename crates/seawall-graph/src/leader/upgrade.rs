//! Transactions during a rolling upgrade. A process of an earlier release cannot coordinate one, and its writes ignore
//! row locks. It cannot start on the migrated store, so the check ends once it has passed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_cluster::ownership::Range;
use tokio::time::timeout;

use super::Leader;
use crate::call::GraphError;
use crate::peer::Request;
use crate::transaction::{Access, RowKey, Transaction};

/// The time to connect to a member, whose response to the connection tells what it supports.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

impl Leader {
    pub(super) fn are_members_upgraded(&self) -> bool {
        self.has_upgraded_members.load(Ordering::Relaxed)
    }

    /// Fails unless every member is known to support transactions.
    pub(super) async fn require_upgraded_members(&self) -> Result<(), GraphError> {
        if self.are_members_upgraded() {
            return Ok(());
        }
        if self.ownership.view().members().is_empty() || self.has_single_leader.load(Ordering::Relaxed) {
            return Err(GraphError::Upgrading);
        }

        let others = Vec::from_iter(self.ownership.view().others().cloned());
        for member in &others {
            let link = self.peers.link(member);
            if !link.accepts_transactions() && !link.is_silent() {
                drop(timeout(PING_TIMEOUT, link.call(Request::Ping, 0, PING_TIMEOUT)).await);
            }
            if !link.accepts_transactions() {
                return Err(GraphError::Upgrading);
            }
        }
        self.has_upgraded_members.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// The range whose leader coordinates a transaction. Any is correct, but that of its home avoids conflicts.
    pub(super) fn coordinating_range(&self, transaction: &Transaction) -> Range {
        let home = transaction.home().map_or(Range::FIRST, |home| Range::of(home.hk()));
        let view = self.ownership.view();
        if self.are_members_upgraded() || view.term(home).is_some() {
            return home;
        }
        view.terms().find(|term| term.is_held()).map_or(home, |term| term.range())
    }

    /// An older process has no reason to write a unique value, an object that is being created, or its edges.
    pub(super) async fn check_locks_are_honoured(
        &self,
        transaction: &Transaction,
        locked: &[Access],
    ) -> Result<(), GraphError> {
        if self.are_members_upgraded() || are_new(transaction, locked) {
            return Ok(());
        }
        self.require_upgraded_members().await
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
