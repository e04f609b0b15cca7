//! The Redis baseline, with the usual graph layout: a string per object, a sorted set by time per list, and a
//! string per edge's data. Multiple writes share one `MULTI`. Nothing is durable and everything is in memory.

use std::net::SocketAddr;

use seawall_policy::Rng;

use super::dataset::{Scale, SeedData};
use super::microbench::{Microbench, random_list, random_object};
use super::op::{AssocType, Edge, Key, Op, stamp};
use super::readers::ExpectedReplies;
use super::transport::{RespValues, Transport, check_resp, encode_command, resp_end, wrong_response};
use crate::LabError;

const SIDE: &str = "Redis";
/// Pipeline depth while loading.
const LOAD_DEPTH: usize = 256;

/// One client's connection.
#[derive(Debug)]
pub(super) struct Redis {
    pub transport: Transport,
}

pub(super) fn object_key(id: u64) -> Vec<u8> {
    format!("o:{id}").into_bytes()
}

pub(super) fn edge_key(Edge { id1, kind, id2 }: Edge) -> Vec<u8> {
    format!("d:{id1}:{}:{id2}", kind.number()).into_bytes()
}

pub(super) fn list_key(id1: u64, kind: AssocType) -> Vec<u8> {
    format!("l:{id1}:{}", kind.number()).into_bytes()
}

impl Redis {
    pub(super) async fn connect(address: SocketAddr) -> Result<Redis, LabError> {
        Ok(Redis { transport: Transport::connect(address).await? })
    }

    pub(super) async fn load(&mut self, seed_data: &SeedData) -> Result<(), LabError> {
        let (mut pending, mut depth) = (0, 0);
        for op in seed_data.object_writes().chain(seed_data.edge_writes()) {
            pending += encode_op(&mut self.transport.out, &op);
            depth += 1;
            if depth == LOAD_DEPTH {
                self.await_replies(std::mem::take(&mut pending)).await?;
                depth = 0;
            }
        }
        self.await_replies(pending).await
    }

    /// Sends the queued commands and reads `responses` replies.
    pub(super) async fn await_replies(&mut self, responses: usize) -> Result<(), LabError> {
        self.transport.send().await?;
        for _ in 0..responses {
            check_resp(SIDE, "an operation of a mix", self.transport.read_response(resp_end).await?)?;
        }
        Ok(())
    }

    /// Runs one operation of a mix.
    pub(super) async fn call(&mut self, op: &Op) -> Result<(), LabError> {
        if let Op::Range { id1, kind, limit, high } = op {
            return self.range(*id1, *kind, *limit, *high).await;
        }
        let responses = encode_op(&mut self.transport.out, op);
        self.await_replies(responses).await
    }

    /// Fetches the destination ids by time, then their data.
    async fn range(
        &mut self,
        id1: u64,
        kind: AssocType,
        limit: u32,
        high: Option<u32>,
    ) -> Result<(), LabError> {
        let (key, limit) = (list_key(id1, kind), limit.to_string());
        match high {
            None => {
                let last = (limit.parse::<u32>().unwrap_or(1) - 1).to_string();
                let args: [&[u8]; 5] = [b"ZREVRANGE", &key, b"0", last.as_bytes(), b"WITHSCORES"];
                encode_command(&mut self.transport.out, &args);
            }
            Some(high) => {
                let (high, limit) = (high.to_string(), limit.as_bytes());
                let args: [&[u8]; 8] =
                    [b"ZREVRANGEBYSCORE", &key, high.as_bytes(), b"0", b"WITHSCORES", b"LIMIT", b"0", limit];
                encode_command(&mut self.transport.out, &args);
            }
        }
        self.transport.send().await?;
        let response = check_resp(SIDE, "a range", self.transport.read_response(resp_end).await?)?;
        let keys = data_keys(id1, kind, response);
        if keys.is_empty() {
            return Ok(());
        }
        encode_mget(&mut self.transport.out, &keys);
        self.await_replies(1).await
    }

    pub(super) async fn read_stamp(&mut self, key: Key) -> Result<Option<u32>, LabError> {
        let key = match key {
            Key::Object(id) => object_key(id),
            Key::Edge(edge) => edge_key(edge),
        };
        encode_command(&mut self.transport.out, &[b"GET", &key]);
        self.transport.send().await?;
        let response = check_resp(SIDE, "a read", self.transport.read_response(resp_end).await?)?;
        Ok(RespValues(response).next().and_then(stamp))
    }
}

/// Encodes one request of a read microbenchmark.
pub(super) fn encode_request(
    out: &mut Vec<u8>,
    microbench: Microbench,
    scale: Scale,
    rng: &mut Rng,
) -> ExpectedReplies {
    match microbench {
        Microbench::Get | Microbench::Pipeline => {
            let responses = if microbench == Microbench::Get { 1 } else { Microbench::BATCH_SIZE };
            (0..responses)
                .for_each(|_| encode_command(out, &[b"GET", &object_key(random_object(scale, rng))]));
            ExpectedReplies { responses, prefix: b"$150\r\n", data_of: None }
        }
        Microbench::Range | Microbench::RangeData => {
            let list = random_list(scale, rng);
            let key = list_key(list, AssocType::Entry);
            encode_command(out, &[b"ZREVRANGE", &key, b"0", b"9", b"WITHSCORES"]);
            let data_of = (microbench == Microbench::RangeData).then_some(list);
            ExpectedReplies { responses: 1, prefix: b"*20\r\n", data_of }
        }
        Microbench::MultiGet => {
            let keys: Vec<_> =
                (0..Microbench::BATCH_SIZE).map(|_| object_key(random_object(scale, rng))).collect();
            encode_mget(out, &keys);
            ExpectedReplies { responses: 1, prefix: b"*16\r\n$150\r\n", data_of: None }
        }
        Microbench::Add => unreachable!("not a read microbenchmark"),
    }
}

/// Encodes the second request of a range with data, given the reply to the first.
pub(super) fn encode_data_request(out: &mut Vec<u8>, list: u64, range: &[u8]) -> ExpectedReplies {
    encode_mget(out, &data_keys(list, AssocType::Entry, range));
    ExpectedReplies { responses: 1, prefix: b"*10\r\n$24\r\n", data_of: None }
}

/// The data keys of the edges in a range reply.
fn data_keys(id1: u64, kind: AssocType, range: &[u8]) -> Vec<Vec<u8>> {
    let list = format!("d:{id1}:{}:", kind.number());
    RespValues(range).step_by(2).map(|id2| [list.as_bytes(), id2].concat()).collect()
}

/// Cache hits and misses so far, from `INFO`. Our graph reports them in a section of its own.
pub(super) async fn cache_stats(transport: &mut Transport, side: &str) -> Result<(u64, u64), LabError> {
    encode_command(&mut transport.out, &[b"INFO"]);
    transport.send().await?;
    let response = check_resp(side, "INFO", transport.read_response(resp_end).await?)?;
    let text = String::from_utf8_lossy(response);
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    match (field("keyspace_hits:"), field("keyspace_misses:")) {
        (Some(hits), Some(misses)) => Ok((hits, misses)),
        _ => Err(wrong_response(side, "INFO", response, "keyspace_hits and keyspace_misses")),
    }
}

pub(super) fn encode_mget(out: &mut Vec<u8>, keys: &[Vec<u8>]) {
    let args: Vec<&[u8]> = std::iter::once(&b"MGET"[..]).chain(keys.iter().map(Vec::as_slice)).collect();
    encode_command(out, &args);
}

/// Encodes an operation and returns the number of replies to expect.
fn encode_op(out: &mut Vec<u8>, op: &Op) -> usize {
    let writes = match op {
        Op::WriteBatch(writes) => writes.as_slice(),
        Op::PutEdge { .. } | Op::DeleteEdge { .. } => std::slice::from_ref(op),
        _ => return encode_commands(out, op),
    };
    encode_command(out, &[b"MULTI"]);
    let queued: usize = writes.iter().map(|op| encode_commands(out, op)).sum();
    encode_command(out, &[b"EXEC"]);
    queued + 2
}

fn encode_commands(out: &mut Vec<u8>, op: &Op) -> usize {
    match op {
        Op::Get(id) => encode_command(out, &[b"GET", &object_key(*id)]),
        Op::MultiGet { objects, edges } => {
            let objects = objects.iter().map(|id| object_key(*id));
            let keys: Vec<_> = objects.chain(edges.iter().map(|edge| edge_key(*edge))).collect();
            encode_mget(out, &keys);
        }
        Op::GetEdges { id1, kind, id2s } => {
            let keys: Vec<_> =
                id2s.iter().map(|id2| edge_key(Edge { id1: *id1, kind: *kind, id2: *id2 })).collect();
            encode_mget(out, &keys);
        }
        Op::Count { id1, kind } => encode_command(out, &[b"ZCARD", &list_key(*id1, *kind)]),
        Op::Add { id, data } => encode_command(out, &[b"SET", &object_key(*id), &data.text()]),
        // `XX` updates only existing objects, like the other sides.
        Op::Update { id, data } => encode_command(out, &[b"SET", &object_key(*id), &data.text(), b"XX"]),
        Op::Delete { id, .. } => encode_command(out, &[b"DEL", &object_key(*id)]),
        Op::PutEdge { edge, time, data } => {
            let (time, text) = (time.to_string(), data.text());
            let both = [Some(*edge), edge.inverse()];
            for Edge { id1, kind, id2 } in both.into_iter().flatten() {
                let (key, id2_text) = (list_key(id1, kind), id2.to_string());
                encode_command(out, &[b"ZADD", &key, time.as_bytes(), id2_text.as_bytes()]);
                encode_command(out, &[b"SET", &edge_key(Edge { id1, kind, id2 }), &text]);
            }
            return 2 * both.iter().flatten().count();
        }
        Op::DeleteEdge { edge, .. } => {
            let both = [Some(*edge), edge.inverse()];
            for Edge { id1, kind, id2 } in both.into_iter().flatten() {
                encode_command(out, &[b"ZREM", &list_key(id1, kind), id2.to_string().as_bytes()]);
                encode_command(out, &[b"DEL", &edge_key(Edge { id1, kind, id2 })]);
            }
            return 2 * both.iter().flatten().count();
        }
        Op::Range { .. } | Op::WriteBatch(_) => return 0,
    }
    1
}
