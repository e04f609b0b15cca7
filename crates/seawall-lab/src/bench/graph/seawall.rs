//! RESP client for Seawall's graph.

use std::net::SocketAddr;

use seawall_net::resp::number::Digits;
use seawall_policy::Rng;

use super::dataset::Scale;
use super::microbench::{Microbench, random_list, random_object};
use super::op::{Edge, Key, Op, stamp};
use super::readers::ExpectedReplies;
use super::transport::{RespValues, Transport, check_resp, encode_command, resp_end, wrong_response};
use crate::LabError;

const SIDE: &str = "seawall graph";
/// Pipeline depth while loading.
const LOAD_DEPTH: usize = 64;

#[derive(Debug)]
pub(super) struct GraphClient {
    transport: Transport,
}

impl GraphClient {
    pub(super) async fn connect(address: SocketAddr) -> Result<GraphClient, LabError> {
        Ok(GraphClient { transport: Transport::connect(address).await? })
    }

    /// Sends the writes of the initial data in pipelined batches.
    pub(super) async fn load(&mut self, writes: impl Iterator<Item = Op>) -> Result<(), LabError> {
        for batch in writes.collect::<Vec<_>>().chunks(LOAD_DEPTH) {
            batch.iter().for_each(|op| encode_write(&mut self.transport.out, op));
            self.transport.send().await?;
            for _ in batch {
                check_resp(SIDE, "a write", self.transport.read_response(resp_end).await?)?;
            }
        }
        Ok(())
    }

    /// Runs one operation of a mix.
    pub(super) async fn call(&mut self, op: &Op) -> Result<(), LabError> {
        let count = match op {
            Op::WriteBatch(writes) => return self.transact(writes).await,
            Op::MultiGet { objects, edges } => {
                if !objects.is_empty() {
                    encode_multi_get(&mut self.transport.out, objects.iter().copied());
                }
                for edge in edges {
                    encode_read(&mut self.transport.out, &Key::Edge(*edge).read_op());
                }
                usize::from(!objects.is_empty()) + edges.len()
            }
            Op::Get(_) | Op::GetEdges { .. } | Op::Range { .. } | Op::Count { .. } => {
                encode_read(&mut self.transport.out, op);
                1
            }
            _ => {
                encode_write(&mut self.transport.out, op);
                1
            }
        };
        self.transport.send().await?;
        for _ in 0..count {
            let response = self.transport.read_response(resp_end).await?;
            // Updating an object that another client deleted is a valid outcome.
            if !response.starts_with(b"-NOTFOUND") {
                check_resp(SIDE, "an operation of a mix", response)?;
            }
        }
        Ok(())
    }

    /// Any error fails the benchmark, because an aborted transaction would count without its work.
    async fn transact(&mut self, writes: &[Op]) -> Result<(), LabError> {
        encode_command(&mut self.transport.out, &[b"MULTI"]);
        writes.iter().for_each(|op| encode_write(&mut self.transport.out, op));
        encode_command(&mut self.transport.out, &[b"EXEC"]);
        self.transport.send().await?;

        for _ in 0..=writes.len() {
            check_resp(SIDE, "a queued write", self.transport.read_response(resp_end).await?)?;
        }
        let response = self.transport.read_response(resp_end).await?;
        if !response.starts_with(format!("*{}\r\n", writes.len()).as_bytes()) {
            return Err(wrong_response(SIDE, "EXEC", response, "a result for each write"));
        }
        Ok(())
    }

    pub(super) async fn read_stamp(&mut self, key: Key) -> Result<Option<u32>, LabError> {
        encode_read(&mut self.transport.out, &key.read_op());
        self.transport.send().await?;
        let response = check_resp(SIDE, "a read", self.transport.read_response(resp_end).await?)?;
        Ok(parse_stamp(response))
    }

    /// Runs one operation of the write microbenchmark. The reply must be an integer.
    pub(super) async fn add_edge(&mut self, op: &Op) -> Result<(), LabError> {
        encode_write(&mut self.transport.out, op);
        match self.transport.read_response(resp_end).await? {
            [b':', ..] => Ok(()),
            response => Err(wrong_response(SIDE, Microbench::Add.name(), response, "a number")),
        }
    }

    /// Cache hits and misses so far.
    pub(super) async fn cache_stats(&mut self) -> Result<(u64, u64), LabError> {
        super::redis::cache_stats(&mut self.transport, SIDE).await
    }
}

/// Encodes one request of a read microbenchmark.
pub(super) fn encode_request(
    out: &mut Vec<u8>,
    microbench: Microbench,
    scale: Scale,
    rng: &mut Rng,
) -> ExpectedReplies {
    let (responses, prefix): (usize, &[u8]) = match microbench {
        Microbench::Get => {
            encode_read(out, &Op::Get(random_object(scale, rng)));
            (1, b"*6\r\n")
        }
        Microbench::Range | Microbench::RangeData => {
            let id = Digits::of(random_list(scale, rng));
            let args: [&[u8]; 6] = [b"ASSOC.RANGE", id.text(), b"entry", b"0", b"10", b"WITHDATA"];
            let with_data = microbench == Microbench::RangeData;
            encode_command(out, &args[..if with_data { 6 } else { 5 }]);
            (1, if with_data { b"*10\r\n" } else { b"*20\r\n" })
        }
        Microbench::Pipeline => {
            (0..Microbench::BATCH_SIZE).for_each(|_| encode_read(out, &Op::Get(random_object(scale, rng))));
            (Microbench::BATCH_SIZE, b"*6\r\n")
        }
        Microbench::MultiGet => {
            encode_multi_get(out, (0..Microbench::BATCH_SIZE).map(|_| random_object(scale, rng)));
            (1, b"*16\r\n*6\r\n")
        }
        Microbench::Add => unreachable!("not a read microbenchmark"),
    };
    ExpectedReplies { responses, prefix, data_of: None }
}

/// The stamp in a reply's `value` field.
fn parse_stamp(response: &[u8]) -> Option<u32> {
    let mut values = RespValues(response);
    values.find(|value| *value == b"value")?;
    stamp(values.next()?)
}

fn encode_multi_get(out: &mut Vec<u8>, ids: impl Iterator<Item = u64>) {
    let ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    let args: Vec<&[u8]> =
        std::iter::once(&b"OBJ.MGET"[..]).chain(ids.iter().map(String::as_bytes)).collect();
    encode_command(out, &args);
}

fn encode_read(out: &mut Vec<u8>, op: &Op) {
    match op {
        Op::Get(id) => encode_command(out, &[b"OBJ.GET", Digits::of(*id).text()]),
        Op::GetEdges { id1, kind, id2s } => {
            let ids: Vec<String> = id2s.iter().map(u64::to_string).collect();
            let id1 = id1.to_string();
            let first: [&[u8]; 3] = [b"ASSOC.GET", id1.as_bytes(), kind.name().as_bytes()];
            let args: Vec<&[u8]> = first.into_iter().chain(ids.iter().map(String::as_bytes)).collect();
            encode_command(out, &args);
        }
        Op::Range { id1, kind, limit, high: None } => {
            let (id1, limit) = (id1.to_string(), limit.to_string());
            let name = kind.name().as_bytes();
            encode_command(out, &[b"ASSOC.RANGE", id1.as_bytes(), name, b"0", limit.as_bytes(), b"WITHDATA"]);
        }
        Op::Range { id1, kind, limit, high: Some(high) } => {
            let (id1, limit, high) = (id1.to_string(), limit.to_string(), high.to_string());
            let name = kind.name().as_bytes();
            let (high, limit) = (high.as_bytes(), limit.as_bytes());
            encode_command(out, &[b"ASSOC.TIMERANGE", id1.as_bytes(), name, high, b"0", limit, b"WITHDATA"]);
        }
        Op::Count { id1, kind } => {
            encode_command(out, &[b"ASSOC.COUNT", id1.to_string().as_bytes(), kind.name().as_bytes()]);
        }
        _ => (),
    }
}

fn encode_write(out: &mut Vec<u8>, op: &Op) {
    match op {
        Op::Add { id, data } => {
            let (id, text) = (id.to_string(), data.text());
            encode_command(out, &[b"OBJ.ADD", b"item", b"ID", id.as_bytes(), b"FIELDS", b"value", &text]);
        }
        Op::Update { id, data } => {
            let (id, text) = (id.to_string(), data.text());
            encode_command(out, &[b"OBJ.UPDATE", id.as_bytes(), b"FIELDS", b"value", &text]);
        }
        Op::Delete { id, .. } => encode_command(out, &[b"OBJ.DELETE", id.to_string().as_bytes()]),
        Op::PutEdge { edge: Edge { id1, kind, id2 }, time, data } => {
            let (id1, id2, time) = (id1.to_string(), id2.to_string(), time.to_string());
            let (id1, name, id2, time) =
                (id1.as_bytes(), kind.name().as_bytes(), id2.as_bytes(), time.as_bytes());
            let text = data.text();
            encode_command(out, &[b"ASSOC.ADD", id1, name, id2, b"TIME", time, b"FIELDS", b"value", &text]);
        }
        Op::DeleteEdge { edge: Edge { id1, kind, id2 }, .. } => {
            let (id1, id2) = (id1.to_string(), id2.to_string());
            encode_command(out, &[b"ASSOC.DELETE", id1.as_bytes(), kind.name().as_bytes(), id2.as_bytes()]);
        }
        _ => (),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stamp_from_objects_and_edges() {
        let object =
            b"*6\r\n$4\r\ntype\r\n$4\r\nitem\r\n$7\r\nversion\r\n:3\r\n$5\r\nvalue\r\n$9\r\n000000ffx\r\n";
        assert_eq!(parse_stamp(object), Some(255));
        let edge = b"*1\r\n*3\r\n:7\r\n:1\r\n*2\r\n$5\r\nvalue\r\n$8\r\n00000002\r\n";
        assert_eq!(parse_stamp(edge), Some(2));
        assert_eq!((parse_stamp(b"*-1\r\n"), parse_stamp(b"*0\r\n")), (None, None));
    }
}
