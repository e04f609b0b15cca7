//! Fencing with shard and owner epochs, and the allocation of commit positions.
//!
//! `UPDATE sw_shard … WHERE epoch = e` checks the fence, allocates positions and orders commits in one
//! statement. It runs first in every transaction, so the row lock serializes writers, and a writer with an
//! older epoch matches no row. The owner's epoch is checked per batch in the same transaction: a lease only
//! says which process should write, while the stored epoch decides whose write commits.

use rusqlite::{Connection, OptionalExtension, params};

use super::statements;
use crate::types::{Epoch, Expect, Op, OwnerEpoch, Position, Sql};
use crate::value::Value;

/// Allocates `n` positions for a writer at `epoch`. The inner error is the current epoch.
pub(crate) fn advance(connection: &Connection, epoch: Epoch, n: u64) -> rusqlite::Result<Result<u64, Epoch>> {
    let last_seq = connection
        .prepare_cached(statements::ADVANCE.text)?
        .query_row(params![n as i64, epoch.to_sql()], |row| row.get::<_, i64>(0))
        .optional()?;
    match last_seq {
        Some(seq) => Ok(Ok(seq as u64)),
        None => shard_epoch(connection).map(Err),
    }
}

/// The shard's current epoch.
pub(crate) fn shard_epoch(connection: &Connection) -> rusqlite::Result<Epoch> {
    connection
        .prepare_cached(statements::EPOCH.text)?
        .query_row([], |row| row.get::<_, i64>(0))
        .map(|epoch| Epoch(epoch as u64))
}

/// Checks that the owner still holds its scope. The inner error is the current epoch, or 0 if the scope was
/// never claimed.
pub(crate) fn check_owner(
    connection: &Connection,
    owner: &OwnerEpoch,
) -> rusqlite::Result<Result<(), Epoch>> {
    let current = connection
        .prepare_cached(statements::OWNER_EPOCH.text)?
        .query_row([&owner.scope], |row| row.get::<_, i64>(0))
        .optional()?
        .map(|epoch| Epoch(epoch as u64));
    Ok(match current {
        Some(epoch) if epoch == owner.epoch => Ok(()),
        other => Err(other.unwrap_or_default()),
    })
}

const CLAIM: Sql = Sql {
    name: "claim an owner's scope",
    text: "INSERT INTO sw_owner (scope, epoch) VALUES ($1, 1)
           ON CONFLICT (scope) DO UPDATE SET epoch = sw_owner.epoch + 1 RETURNING epoch",
};

/// A statement that claims a scope and returns its new epoch.
pub(crate) fn claim(scope: &str) -> Op {
    op(&CLAIM, vec![scope.into()])
}

const FENCE: Sql = Sql {
    name: "fence an owner",
    text: "INSERT INTO sw_owner (scope, epoch) VALUES ($1, $2)
           ON CONFLICT (scope) DO UPDATE SET epoch = $2 WHERE sw_owner.epoch <= $2 RETURNING epoch",
};

/// A statement that raises an owner's epoch. It matches no row if the current epoch is higher.
pub(crate) fn fence_owner(scope: &str, to: Epoch) -> Op {
    op(&FENCE, vec![scope.into(), to.to_sql().into()])
}

/// Raises the shard's epoch, but never lowers it. Needs its own transaction, or a batch sharing it would
/// commit after a fence that it never passed. The inner error is the higher current epoch.
pub(crate) fn fence_shard(connection: &Connection, to: Epoch) -> rusqlite::Result<Result<Position, Epoch>> {
    let raised = connection
        .prepare_cached(statements::RAISE_EPOCH.text)?
        .query_row([to.to_sql()], |row| row.get::<_, i64>(0))
        .optional()?;
    match raised {
        Some(seq) => Ok(Ok(Position(seq as u64))),
        None => shard_epoch(connection).map(Err),
    }
}

fn op(sql: &'static Sql, args: Vec<Value>) -> Op {
    Op { sql, args, expect: Expect::Rows(1) }
}
