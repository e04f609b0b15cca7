//! Minimal PostgreSQL client (protocol version 3) with pipelined, binary-format prepared statements.
//!
//! A driver's task and channels would use CPU on the load core, and would hide which statements share a round
//! trip.

use std::net::SocketAddr;

use super::transport::Transport;
use crate::LabError;
use seawall_testkit::servers::postgres::USER;

const SIDE: &str = "PostgreSQL";
/// Bytes of rows sent per write during `COPY`.
const COPY_CHUNK: usize = 64 << 10;

/// A parameter, sent in binary.
pub(super) enum Param<'a> {
    BigInt(i64),
    SmallInt(i16),
    Bytes(&'a [u8]),
    BigIntArray(&'a [u64]),
}

#[derive(Debug)]
pub(super) struct Connection {
    transport: Transport,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ResultRow {
    /// Zero-based index of the pipelined statement that returned it.
    pub statement: usize,
    /// Its first value: an id.
    pub first: Vec<u8>,
    /// Its last value: data.
    pub last: Vec<u8>,
}

impl Connection {
    /// Connects without preparing statements.
    pub(super) async fn connect_unprepared(address: SocketAddr) -> Result<Connection, LabError> {
        let mut transport = Transport::connect(address).await?;
        let mut startup = 196_608_u32.to_be_bytes().to_vec();
        startup.extend_from_slice(format!("user\0{USER}\0database\0postgres\0\0").as_bytes());
        transport.out.extend_from_slice(&(startup.len() as u32 + 4).to_be_bytes());
        transport.out.extend_from_slice(&startup);
        let mut connection = Connection { transport };
        connection.round_trip().await?;
        Ok(connection)
    }

    /// Connects and prepares the given (name, SQL) statements.
    pub(super) async fn connect(
        address: SocketAddr,
        statements: &[(&str, &str)],
    ) -> Result<Connection, LabError> {
        let mut connection = Connection::connect_unprepared(address).await?;
        for (name, sql) in statements {
            connection.push_message(b'P', &[name.as_bytes(), b"\0", sql.as_bytes(), b"\0\0\0"]);
        }
        connection.sync();
        connection.round_trip().await?;
        Ok(connection)
    }

    /// Runs statements without parameters through the simple query protocol.
    pub(super) async fn simple_query(&mut self, sql: &str) -> Result<(), LabError> {
        self.push_message(b'Q', &[sql.as_bytes(), b"\0"]);
        self.round_trip().await.map(|_| ())
    }

    /// Loads rows in `COPY` text format into a table.
    pub(super) async fn copy(
        &mut self,
        table: &str,
        rows: impl Iterator<Item = String>,
    ) -> Result<(), LabError> {
        self.push_message(b'Q', &[format!("COPY {table} FROM STDIN\0").as_bytes()]);
        for row in rows {
            self.push_message(b'd', &[row.as_bytes()]);
            if self.transport.out.len() >= COPY_CHUNK {
                self.transport.send().await?;
            }
        }
        self.push_message(b'c', &[]);
        self.round_trip().await.map(|_| ())
    }

    fn push_message(&mut self, kind: u8, parts: &[&[u8]]) {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        self.transport.out.push(kind);
        self.transport.out.extend_from_slice(&(length as u32 + 4).to_be_bytes());
        parts.iter().for_each(|part| self.transport.out.extend_from_slice(part));
    }

    /// Queues Bind and Execute for a prepared statement, with binary parameters and results.
    pub(super) fn bind(&mut self, statement: &str, params: &[Param<'_>]) {
        let mut body = vec![0];
        body.extend_from_slice(statement.as_bytes());
        body.extend_from_slice(&[0, 0, 1, 0, 1]);
        body.extend_from_slice(&(params.len() as u16).to_be_bytes());
        for param in params {
            let bytes = match param {
                Param::BigInt(number) => number.to_be_bytes().to_vec(),
                Param::SmallInt(number) => number.to_be_bytes().to_vec(),
                Param::Bytes(bytes) => bytes.to_vec(),
                Param::BigIntArray(numbers) => encode_array(numbers),
            };
            body.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
            body.extend_from_slice(&bytes);
        }
        body.extend_from_slice(&[0, 1, 0, 1]);
        self.push_message(b'B', &[&body]);
        self.push_message(b'E', &[&[0, 0, 0, 0, 0]]);
    }

    /// Queues a Sync, which ends the implicit transaction.
    pub(super) fn sync(&mut self) {
        self.push_message(b'S', &[]);
    }

    /// Sends the queued messages and reads until `ReadyForQuery`.
    pub(super) async fn round_trip(&mut self) -> Result<Vec<ResultRow>, LabError> {
        self.transport.send().await?;
        parse_rows(self.transport.read_response(ready_for_query_end).await?)
    }
}

/// Encodes a binary array of bigint (type OID 20).
fn encode_array(numbers: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(20 + 12 * numbers.len());
    for word in [1, 0, 20, numbers.len() as u32, 1] {
        bytes.extend_from_slice(&word.to_be_bytes());
    }
    for number in numbers {
        bytes.extend_from_slice(&8_u32.to_be_bytes());
        bytes.extend_from_slice(&number.to_be_bytes());
    }
    bytes
}

/// The type and total length of the first message.
fn parse_header(bytes: &[u8]) -> Option<(u8, usize)> {
    let length: [u8; 4] = bytes.get(1..5)?.try_into().ok()?;
    Some((bytes[0], 1 + u32::from_be_bytes(length) as usize))
}

/// The offset just past `ReadyForQuery`, once it has arrived.
fn ready_for_query_end(bytes: &[u8]) -> Option<usize> {
    let mut offset = 0;
    loop {
        let (kind, length) = parse_header(&bytes[offset..])?;
        offset += length;
        if offset > bytes.len() {
            return None;
        }
        if kind == b'Z' {
            return Some(offset);
        }
    }
}

/// Extracts the rows from a sequence of messages. A server error is returned with its SQLSTATE code first.
fn parse_rows(mut bytes: &[u8]) -> Result<Vec<ResultRow>, LabError> {
    let (mut rows, mut bind_count) = (Vec::new(), 0_usize);
    while let Some((kind, length)) = parse_header(bytes) {
        let (message, rest) = bytes.split_at(length.min(bytes.len()));
        bytes = rest;
        match kind {
            b'2' => bind_count += 1,
            b'D' => {
                let mut values = values(&message[5..]);
                if let Some(first) = values.next() {
                    let (first, last) = (first.to_vec(), values.last().unwrap_or(first).to_vec());
                    rows.push(ResultRow { statement: bind_count.saturating_sub(1), first, last });
                }
            }
            b'E' => {
                let fields = || message[5..].split(|byte| *byte == 0).filter(|field| !field.is_empty());
                let field = |name: u8| fields().find(|field| field[0] == name).map(|field| &field[1..]);
                let text = |name| String::from_utf8_lossy(field(name).unwrap_or_default()).into_owned();
                let actual = format!("{} {}", text(b'C'), text(b'M'));
                return Err(LabError::wrong_response(SIDE, "a statement", actual, "no error"));
            }
            _ => (),
        }
    }
    Ok(rows)
}

/// The values of a row; NULL is empty.
fn values(row: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = row.get(2..).unwrap_or_default();
    std::iter::from_fn(move || {
        let (length, after) = rest.split_first_chunk::<4>()?;
        let length = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0);
        let (value, after) = after.split_at_checked(length)?;
        rest = after;
        Some(value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const READY: &[u8] = b"Z\0\0\0\x05I";

    #[test]
    fn response_ends_at_ready_for_query() {
        let done = b"C\0\0\0\x0dSELECT 1\0";
        let all = [done, READY].concat();
        assert_eq!(ready_for_query_end(&all), Some(all.len()));
        for cut in 0..all.len() {
            assert_eq!(ready_for_query_end(&all[..cut]), None, "{cut}");
        }
    }

    #[test]
    fn keeps_first_and_last_column_of_row() {
        let row = b"D\0\0\0\x14\0\x02\0\0\0\x02id\0\0\0\x04data";
        let bound = b"2\0\0\0\x04";
        let rows = parse_rows(&[bound, bound, &row[..], READY].concat()).unwrap();
        assert_eq!(rows, [ResultRow { statement: 1, first: b"id".to_vec(), last: b"data".to_vec() }]);
    }

    #[test]
    fn error_starts_with_sqlstate_code() {
        let error = b"E\0\0\0\x1bSERROR\0C40P01\0Mdeadlock\0\0";
        let mut error = error.to_vec();
        error[4] = (error.len() - 1) as u8;
        let message = parse_rows(&[&error[..], READY].concat()).unwrap_err().to_string();
        assert!(message.contains("40P01 deadlock"), "{message}");
    }
}
