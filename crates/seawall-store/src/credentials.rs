//! Repeats in restored shards the revocations that a later state of them shows. Not a stable API.
//!
//! Most revocations delete a row and leave no record, so the two states are compared. A credential is never added. One
//! whose owner the later state lacks stays as it is: undoing that deletion may be the purpose of the restore.

use std::collections::HashMap;
use std::sync::Arc;

use seawall_policy::Clock;

use crate::layout::Found;
use crate::moving::MoveError;
use crate::sql::location::ShardLocation;
use crate::uploads::{Reader, Shards};
use crate::{Row, Rows, Value};

/// Rows per statement, and changes per transaction.
const PAGE_ROWS: usize = 2_000;

/// A table whose rows grant access.
#[derive(Debug, Clone, Copy)]
pub struct Credential {
    /// Its name.
    pub table: &'static str,
    /// The columns of its primary key.
    pub key: &'static [&'static str],
    /// The columns that take their later values, such as a password's hash.
    pub replaced: &'static [&'static str],
    /// Those of `replaced` that become NULL instead, because a later value would be a further credential.
    pub cleared: &'static [&'static str],
    /// What a row is deleted with.
    pub owner: Option<Owner>,
    /// A table that gets the first two key columns of each deleted row.
    pub tombstones: Option<&'static str>,
    /// Set if the rows record revocations instead. Only `table` and `key` then apply.
    pub replay: Option<Replay>,
}

/// Revocations of access that is stored elsewhere. A restore adds their later records, and the system applies them.
#[derive(Debug, Clone, Copy)]
pub struct Replay {
    /// A table with the same key that also gets each added record.
    pub pending: &'static str,
    /// A record goes to the shard where one of these tables has its first two key columns, if any does.
    pub placed_with: &'static [&'static str],
}

/// The user, channel or other row that a credential belongs to.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    /// The credential's column with the owner's id.
    pub column: &'static str,
    /// The owners' table.
    pub table: &'static str,
    /// Columns that are unique there, the last of which is the id.
    pub key: &'static [&'static str],
    /// A table, keyed by `hk` and `column`, of the owners whose deletion has begun.
    pub deletions: Option<&'static str>,
}

impl Credential {
    /// A table in which a revocation deletes the row.
    #[must_use]
    pub const fn new(table: &'static str, key: &'static [&'static str], owner: Option<Owner>) -> Credential {
        Credential { table, key, replaced: &[], cleared: &[], owner, tombstones: None, replay: None }
    }
}

/// Counts of restored credentials.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Deleted, or given their later secret.
    pub revoked: usize,
    /// Left as they were, because the later state lacks their owner or their table.
    pub unknown: usize,
}

/// Two states of a shard set. No process may be using `restored`.
pub struct Comparison<'a> {
    /// The set's name.
    pub set: &'a str,
    /// The state that is changed.
    pub restored: &'a Shards,
    /// The state that is only read.
    pub later: &'a Shards,
    /// Times the statements.
    pub clock: &'a Arc<dyn Clock>,
}

/// Rows by the [`literals`] of their key.
type Index = HashMap<String, Row>;

impl Comparison<'_> {
    /// Can be repeated. Blocks, and holds one table's credentials and their owners in memory.
    pub fn repeat_revocations(&self, credentials: &[Credential]) -> Result<Outcome, MoveError> {
        let mut outcome = Outcome::default();
        for credential in credentials {
            match credential.replay {
                Some(replay) => self.add_records(credential, replay, &mut outcome)?,
                None => self.repeat(credential, &mut outcome)?,
            }
        }
        Ok(outcome)
    }

    fn repeat(&self, credential: &Credential, outcome: &mut Outcome) -> Result<(), MoveError> {
        let Credential { table, key, replaced, owner, .. } = *credential;
        let later = self.read_later(table, key, replaced)?.map(|rows| index(rows, 0..key.len()));
        let owners = owner.map(|owner| self.later_owners(owner)).transpose()?;
        let others: Vec<&str> = replaced.iter().copied().chain(owner.map(|owner| owner.column)).collect();

        self.restored.each_shard(self.set, table, self.clock, &mut |shard| {
            let mut statements = Vec::new();
            for row in self.read(shard, table, key, &others)? {
                let (values, owner_id) = row.values().split_at(key.len() + replaced.len());
                let has_owner =
                    owners.as_ref().is_none_or(|owners| owners.contains_key(&literals(owner_id, None)));
                let Some(later) = later.as_ref().filter(|_| has_owner) else {
                    outcome.unknown += 1;
                    continue;
                };

                let id = &values[..key.len()];
                match later.get(&literals(id, None)).map(Row::values) {
                    None => statements.push(delete_sql(credential, shard, id)),
                    Some(newer) => statements.extend(update_sql(credential, shard, values, newer)),
                }
            }

            self.revoke(shard, &statements, outcome)
        })
    }

    fn add_records(
        &self,
        credential: &Credential,
        replay: Replay,
        outcome: &mut Outcome,
    ) -> Result<(), MoveError> {
        let Credential { table, key, .. } = *credential;
        let later = self.read_later(table, key, &[])?.unwrap_or_default();

        self.restored.each_shard(self.set, table, self.clock, &mut |shard| {
            let known = index(self.read(shard, table, key, &[])?, 0..key.len());
            let mut owners = Index::new();
            for table in replay.placed_with {
                owners.extend(index(self.read(shard, table, &key[..2], &[])?, 0..2));
            }

            let mut statements = Vec::new();
            for id in later.iter().map(Row::values) {
                if owners.contains_key(&literals(&id[..2], None)) && !known.contains_key(&literals(id, None))
                {
                    statements.push(
                        [table, replay.pending].map(|table| insert_sql(table, key, id, shard)).concat(),
                    );
                }
            }
            self.revoke(shard, &statements, outcome)
        })
    }

    fn revoke(&self, shard: &Found, statements: &[String], outcome: &mut Outcome) -> Result<(), MoveError> {
        for batch in statements.chunks(PAGE_ROWS) {
            shard.location.control(self.clock, |shard| shard.run(&batch.concat()))?;
        }
        outcome.revoked += statements.len();
        Ok(())
    }

    fn later_owners(&self, owner: Owner) -> Result<Index, MoveError> {
        let rows = self.read_later(owner.table, owner.key, &[])?.unwrap_or_default();
        let mut owners = index(rows, owner.key.len() - 1..owner.key.len());
        if let Some(table) = owner.deletions {
            for row in self.read_later(table, &["hk", owner.column], &[])?.unwrap_or_default() {
                owners.remove(&literals(&row.values()[1..], None));
            }
        }
        Ok(owners)
    }

    /// `None` if the later state has no such table.
    fn read_later(&self, table: &str, key: &[&str], others: &[&str]) -> Result<Option<Rows>, MoveError> {
        let mut rows: Option<Rows> = None;
        self.later.each_shard(self.set, table, self.clock, &mut |shard| {
            rows.get_or_insert_default().extend(self.read(shard, table, key, others)?);
            Ok(())
        })?;
        Ok(rows)
    }

    /// Every row's `key`, followed by the columns `others`.
    fn read(&self, shard: &Found, table: &str, key: &[&str], others: &[&str]) -> Result<Rows, MoveError> {
        let columns = [key, others].concat().join(", ");
        let order = key.join(", ");
        let mut reader = Reader::open(&shard.location, self.clock)?;

        let mut rows = Rows::new();
        loop {
            let after = |last: &Row| {
                format!("WHERE ({order}) > ({})", literals(&last.values()[..key.len()], Some(shard)))
            };
            let condition = rows.last().map(after).unwrap_or_default();
            let text = format!("SELECT {columns} FROM {table} {condition} ORDER BY {order}");
            let page = reader.page(&text, &[], PAGE_ROWS, self.clock)?;
            if page.is_empty() {
                return Ok(rows);
            }
            rows.extend(page);
        }
    }
}

fn index(rows: Rows, key: std::ops::Range<usize>) -> Index {
    rows.into_iter().map(|row| (literals(&row.values()[key.clone()], None), row)).collect()
}

fn delete_sql(credential: &Credential, shard: &Found, id: &[Value]) -> String {
    let Credential { table, key, tombstones, .. } = *credential;
    let mut sql = format!("DELETE FROM {table} WHERE {};", equations(key, id, shard).join(" AND "));

    // The backup may be older than that table.
    if let Some(table) = tombstones.filter(|table| shard.tables.iter().any(|name| name == table)) {
        sql.push_str(&insert_sql(table, &key[..2], &id[..2], shard));
    }
    sql
}

fn insert_sql(table: &str, columns: &[&str], values: &[Value], shard: &Found) -> String {
    let columns = columns.join(", ");
    let values = literals(values, Some(shard));
    format!("INSERT INTO {table} ({columns}) VALUES ({values}) ON CONFLICT DO NOTHING;")
}

/// `None` if the row stays as it is.
fn update_sql(credential: &Credential, shard: &Found, restored: &[Value], later: &[Value]) -> Option<String> {
    let (id, old) = restored.split_at(credential.key.len());
    let mut new = later[id.len()..].to_vec();
    for (index, column) in credential.replaced.iter().enumerate() {
        if credential.cleared.contains(column) && new[index] != old[index] {
            new[index] = Value::Null;
        }
    }
    if new == old {
        return None;
    }

    let changes = equations(credential.replaced, &new, shard).join(", ");
    let condition = equations(credential.key, id, shard).join(" AND ");
    Some(format!("UPDATE {} SET {changes} WHERE {condition};", credential.table))
}

fn equations(columns: &[&str], values: &[Value], shard: &Found) -> Vec<String> {
    columns
        .iter()
        .zip(values)
        .map(|(column, value)| format!("{column} = {}", literal(value, Some(shard))))
        .collect()
}

/// In the SQL of `shard`, or else in SQLite's.
fn literals(values: &[Value], shard: Option<&Found>) -> String {
    values.iter().map(|value| literal(value, shard)).collect::<Vec<_>>().join(", ")
}

fn literal(value: &Value, shard: Option<&Found>) -> String {
    let is_postgres = shard.is_some_and(|shard| matches!(shard.location, ShardLocation::Schema(_)));
    let blob = |bytes: &[u8]| {
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        if is_postgres { format!("decode('{hex}', 'hex')") } else { format!("x'{hex}'") }
    };
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Int(number) => number.to_string(),
        Value::Real(number) => number.to_string(),
        Value::Bool(flag) => flag.to_string(),
        Value::Blob(bytes) => blob(bytes),
        // With `E`, the meaning of a backslash does not depend on a setting.
        Value::Text(text) if is_postgres => format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''")),
        Value::Text(text) => format!("'{}'", text.replace('\'', "''")),
    }
}
