//! The conventional cache-aside baseline: Redis in front of PostgreSQL.
//!
//! A read tries Redis; on a miss it reads PostgreSQL and fills Redis with a TTL. A write goes to PostgreSQL
//! and then deletes the affected Redis keys. The two are not coordinated: a client that reads the old row
//! before a write and fills the cache after the delete leaves a stale value until the TTL expires. The
//! staleness check counts these.

use std::net::SocketAddr;

use super::op::{Edge, Key, Op, stamp};
use super::postgres::Postgres;
use super::redis::{self, Redis, edge_key, encode_mget, list_key, object_key};
use super::transport::{RespValues, check_resp, encode_command, resp_end};
use crate::LabError;

/// The same as our follower's cache TTL.
const TTL_SECONDS: &[u8] = b"60";
/// Cached for rows that PostgreSQL does not have, so that they are not queried again.
const NEGATIVE_ENTRY: &[u8] = b"-";

/// One client's two connections.
#[derive(Debug)]
pub(super) struct CacheAside {
    cache: Redis,
    database: Postgres,
}

impl CacheAside {
    pub(super) async fn connect(cache: SocketAddr, database: SocketAddr) -> Result<CacheAside, LabError> {
        Ok(CacheAside { cache: Redis::connect(cache).await?, database: Postgres::connect(database).await? })
    }

    /// Runs one operation of a mix and returns the number of PostgreSQL retries.
    pub(super) async fn call(&mut self, op: &Op) -> Result<u64, LabError> {
        if op.is_read() {
            return self.read(op).await.map(|_| 0);
        }
        let retries = self.database.call(op).await?;
        let mut invalidated = Vec::new();
        invalidated_keys(op, &mut invalidated);
        let args: Vec<&[u8]> =
            std::iter::once(&b"DEL"[..]).chain(invalidated.iter().map(Vec::as_slice)).collect();
        encode_command(&mut self.cache.transport.out, &args);
        self.cache.await_replies(1).await?;
        Ok(retries)
    }

    /// Returns a read's values, in the order of its keys.
    async fn read(&mut self, op: &Op) -> Result<Vec<Vec<u8>>, LabError> {
        let Some(keys) = cache_keys(op) else {
            self.database.execute(op).await?;
            return Ok(Vec::new());
        };
        encode_mget(&mut self.cache.transport.out, &keys);
        self.cache.transport.send().await?;
        let response = check_resp("Redis", "MGET", self.cache.transport.read_response(resp_end).await?)?;
        // A null reply appears as "-1", which is never a stored value.
        let mut values: Vec<Vec<u8>> = RespValues(response).map(<[u8]>::to_vec).collect();
        let missing: Vec<usize> = (0..keys.len()).filter(|index| values[*index] == b"-1").collect();
        if missing.is_empty() {
            return Ok(values);
        }
        let subset = subset_of(op, &missing);
        let mut fetched = vec![Vec::new(); missing.len()];
        for row in self.database.execute(&subset).await? {
            if let Some(index) = key_index(&subset, row.statement, &row.first) {
                fetched[index].extend_from_slice(&row.last);
            }
        }
        for (index, mut value) in missing.iter().copied().zip(fetched) {
            if value.is_empty() {
                value = NEGATIVE_ENTRY.to_vec();
            }
            let args: [&[u8]; 5] = [b"SET", &keys[index], &value, b"EX", TTL_SECONDS];
            encode_command(&mut self.cache.transport.out, &args);
            values[index] = value;
        }
        self.cache.transport.send().await?;
        for _ in &missing {
            // Ignore errors: a full cache that rejects the fill does not fail the read.
            self.cache.transport.read_response(resp_end).await?;
        }
        Ok(values)
    }

    pub(super) async fn read_stamp(&mut self, key: Key) -> Result<Option<u32>, LabError> {
        Ok(self.read(&key.read_op()).await?.first().and_then(|text| stamp(text)))
    }

    /// Cache hits and misses so far.
    pub(super) async fn cache_stats(&mut self) -> Result<(u64, u64), LabError> {
        redis::cache_stats(&mut self.cache.transport, "Redis").await
    }
}

/// The Redis keys of a read, or `None` if it is not cached (older history, 0.3 % of LinkBench's list reads).
fn cache_keys(op: &Op) -> Option<Vec<Vec<u8>>> {
    Some(match op {
        Op::Get(id) => vec![object_key(*id)],
        Op::MultiGet { objects, edges } => {
            let objects = objects.iter().map(|id| object_key(*id));
            objects.chain(edges.iter().map(|edge| edge_key(*edge))).collect()
        }
        Op::GetEdges { id1, kind, id2s } => {
            id2s.iter().map(|id2| edge_key(Edge { id1: *id1, kind: *kind, id2: *id2 })).collect()
        }
        Op::Range { id1, kind, high: None, .. } => vec![list_key(*id1, *kind)],
        Op::Count { id1, kind } => vec![count_key(&list_key(*id1, *kind))],
        _ => return None,
    })
}

fn count_key(list: &[u8]) -> Vec<u8> {
    [b"c", list].concat()
}

/// Restricts a read to the keys at `indices`.
fn subset_of(op: &Op, indices: &[usize]) -> Op {
    match op {
        Op::MultiGet { objects, edges } => Op::MultiGet {
            objects: indices.iter().filter_map(|index| objects.get(*index)).copied().collect(),
            edges: indices
                .iter()
                .filter_map(|index| index.checked_sub(objects.len()))
                .map(|index| edges[index])
                .collect(),
        },
        Op::GetEdges { id1, kind, id2s } => {
            Op::GetEdges { id1: *id1, kind: *kind, id2s: indices.iter().map(|index| id2s[*index]).collect() }
        }
        _ => op.clone(),
    }
}

/// The index of the key that a result row belongs to.
fn key_index(op: &Op, statement: usize, first: &[u8]) -> Option<usize> {
    let id = || Some(u64::from_be_bytes(first.try_into().ok()?));
    match op {
        Op::MultiGet { objects, .. } if !objects.is_empty() => match statement {
            0 => {
                let id = id()?;
                objects.iter().position(|object| *object == id)
            }
            later => Some(objects.len() + later - 1),
        },
        Op::MultiGet { .. } => Some(statement),
        Op::GetEdges { id2s, .. } => {
            let id = id()?;
            id2s.iter().position(|id2| *id2 == id)
        }
        _ => Some(0),
    }
}

/// Collects the Redis keys that a write invalidates.
fn invalidated_keys(op: &Op, into: &mut Vec<Vec<u8>>) {
    match op {
        Op::Add { id, .. } | Op::Update { id, .. } | Op::Delete { id, .. } => into.push(object_key(*id)),
        Op::PutEdge { edge, .. } | Op::DeleteEdge { edge, .. } => {
            for edge in [Some(*edge), edge.inverse()].into_iter().flatten() {
                let list = list_key(edge.id1, edge.kind);
                into.extend([edge_key(edge), count_key(&list), list]);
            }
        }
        Op::WriteBatch(writes) => writes.iter().for_each(|op| invalidated_keys(op, into)),
        _ => (),
    }
}

#[cfg(test)]
mod tests {
    use super::super::op::AssocType;
    use super::*;

    #[test]
    fn missed_keys_are_fetched_and_matched_to_rows() {
        let edge = |id2| Edge { id1: 1, kind: AssocType::Other, id2 };
        let op = Op::MultiGet { objects: vec![5, 6, 5], edges: vec![edge(7), edge(8)] };
        assert_eq!(cache_keys(&op).unwrap().len(), 5);
        let subset = subset_of(&op, &[1, 4]);
        assert_eq!(subset, Op::MultiGet { objects: vec![6], edges: vec![edge(8)] });
        assert_eq!(key_index(&subset, 0, &6_u64.to_be_bytes()), Some(0));
        assert_eq!(key_index(&subset, 1, &8_u64.to_be_bytes()), Some(1));
        let subset = subset_of(&op, &[3]);
        assert_eq!(key_index(&subset, 0, &7_u64.to_be_bytes()), Some(0));
    }

    #[test]
    fn write_invalidates_both_directions() {
        let edge = Edge { id1: 1, kind: AssocType::Both, id2: 2 };
        let mut invalidated = Vec::new();
        invalidated_keys(&Op::WriteBatch(vec![Op::DeleteEdge { edge, stamp: 0 }]), &mut invalidated);
        assert_eq!(invalidated.len(), 6);
        for read in [
            Op::Count { id1: 2, kind: AssocType::Both },
            Op::Range { id1: 1, kind: AssocType::Both, limit: 9, high: None },
            Op::GetEdges { id1: 2, kind: AssocType::Both, id2s: vec![1] },
        ] {
            assert!(invalidated.contains(&cache_keys(&read).unwrap()[0]), "{read:?}");
        }
    }
}
