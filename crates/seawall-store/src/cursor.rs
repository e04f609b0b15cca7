//! Statements that change a [saved cursor](crate::Shard::cursor) in the same batch as the work done for its events, so
//! that each event has its effect once. Both halves of a split get the cursor.

use crate::{Expect, Op, Position, Sql};

const CREATE: Sql = Sql {
    name: "create a cursor",
    text: "INSERT INTO sw_cursor (name, seq) VALUES ($1, $2) ON CONFLICT (name) DO NOTHING",
};
const ADVANCE: Sql =
    Sql { name: "advance a cursor", text: "UPDATE sw_cursor SET seq = $3 WHERE name = $1 AND seq = $2" };
const DELETE: Sql = Sql { name: "delete a cursor", text: "DELETE FROM sw_cursor WHERE name = $1" };

/// Creates a cursor at `at`, unless it exists.
#[must_use]
pub fn create(name: &str, at: Position) -> Op {
    Op { sql: &CREATE, args: vec![name.into(), at.to_sql().into()], expect: Expect::Any }
}

/// Moves a cursor. The batch conflicts unless the cursor is at `from`.
#[must_use]
pub fn advance(name: &str, from: Position, to: Position) -> Op {
    let args = vec![name.into(), from.to_sql().into(), to.to_sql().into()];
    Op { sql: &ADVANCE, args, expect: Expect::Rows(1) }
}

/// Deletes a cursor, so that the shard keeps no events for it.
#[must_use]
pub fn delete(name: &str) -> Op {
    Op { sql: &DELETE, args: vec![name.into()], expect: Expect::Any }
}
