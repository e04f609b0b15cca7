//! PostgreSQL's protocol (version 3): prepared statements in binary, several of them in one round trip.
//!
//! It is spoken here rather than by a driver: a client's task and channels would cost the load's core, and what is sent
//! together is plain to see.

use std::net::SocketAddr;

use super::wire::Wire;
use crate::LabError;
use seawall_testkit::servers::postgres::USER;

const SIDE: &str = "PostgreSQL";
/// Bytes of rows sent at a time while everything is put in.
const COPY_CHUNK: usize = 64 << 10;

/// A parameter, sent in binary.
pub(super) enum Param<'a> {
    Big(i64),
    Small(i16),
    Bytes(&'a [u8]),
    Bigs(&'a [u64]),
}

/// One client's connection.
#[derive(Debug)]
pub(super) struct Connection {
    wire: Wire,
}

/// A row that was read.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Found {
    /// Which of the statements sent together it answers, from 0.
    pub statement: usize,
    /// Its first value: an id.
    pub first: Vec<u8>,
    /// Its last value: data.
    pub last: Vec<u8>,
}

impl Connection {
    /// Connects, without statements.
    pub(super) async fn bare(address: SocketAddr) -> Result<Connection, LabError> {
        let mut wire = Wire::connect(address).await?;
        let mut text = 196_608_u32.to_be_bytes().to_vec();
        text.extend_from_slice(format!("user\0{USER}\0database\0postgres\0\0").as_bytes());
        wire.out.extend_from_slice(&(text.len() as u32 + 4).to_be_bytes());
        wire.out.extend_from_slice(&text);
        let mut connection = Connection { wire };
        connection.settle().await?;
        Ok(connection)
    }

    /// Connects, and prepares statements: name and text of each.
    pub(super) async fn connect(
        address: SocketAddr,
        statements: &[(&str, &str)],
    ) -> Result<Connection, LabError> {
        let mut connection = Connection::bare(address).await?;
        for (name, text) in statements {
            connection.message(b'P', &[name.as_bytes(), b"\0", text.as_bytes(), b"\0\0\0"]);
        }
        connection.sync();
        connection.settle().await?;
        Ok(connection)
    }

    /// Statements without parameters, in text.
    pub(super) async fn simple(&mut self, text: &str) -> Result<(), LabError> {
        self.message(b'Q', &[text.as_bytes(), b"\0"]);
        self.settle().await.map(|_| ())
    }

    /// Puts rows into a table, as `COPY` takes them.
    pub(super) async fn copy(
        &mut self,
        table: &str,
        rows: impl Iterator<Item = String>,
    ) -> Result<(), LabError> {
        self.message(b'Q', &[format!("COPY {table} FROM STDIN\0").as_bytes()]);
        for row in rows {
            self.message(b'd', &[row.as_bytes()]);
            if self.wire.out.len() >= COPY_CHUNK {
                self.wire.send().await?;
            }
        }
        self.message(b'c', &[]);
        self.settle().await.map(|_| ())
    }

    fn message(&mut self, kind: u8, parts: &[&[u8]]) {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        self.wire.out.push(kind);
        self.wire.out.extend_from_slice(&(length as u32 + 4).to_be_bytes());
        parts.iter().for_each(|part| self.wire.out.extend_from_slice(part));
    }

    /// Binds a statement and executes it, everything in binary.
    pub(super) fn bind(&mut self, statement: &str, params: &[Param<'_>]) {
        let mut text = vec![0];
        text.extend_from_slice(statement.as_bytes());
        text.extend_from_slice(&[0, 0, 1, 0, 1]);
        text.extend_from_slice(&(params.len() as u16).to_be_bytes());
        for param in params {
            let bytes = match param {
                Param::Big(number) => number.to_be_bytes().to_vec(),
                Param::Small(number) => number.to_be_bytes().to_vec(),
                Param::Bytes(bytes) => bytes.to_vec(),
                Param::Bigs(numbers) => array(numbers),
            };
            text.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
            text.extend_from_slice(&bytes);
        }
        text.extend_from_slice(&[0, 1, 0, 1]);
        self.message(b'B', &[&text]);
        self.message(b'E', &[&[0, 0, 0, 0, 0]]);
    }

    /// Ends what is one transaction.
    pub(super) fn sync(&mut self) {
        self.message(b'S', &[]);
    }

    /// Sends, and reads until the server is ready again.
    pub(super) async fn settle(&mut self) -> Result<Vec<Found>, LabError> {
        self.wire.send().await?;
        read(self.wire.answer(ready).await?)
    }
}

/// An array of bigint (type 20) as PostgreSQL takes it.
fn array(numbers: &[u64]) -> Vec<u8> {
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

/// Kind and length of the message at the beginning.
fn head(bytes: &[u8]) -> Option<(u8, usize)> {
    let length: [u8; 4] = bytes.get(1..5)?.try_into().ok()?;
    Some((bytes[0], 1 + u32::from_be_bytes(length) as usize))
}

/// Where `ReadyForQuery` ends.
fn ready(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        let (kind, length) = head(&bytes[at..])?;
        at += length;
        if at > bytes.len() {
            return None;
        }
        if kind == b'Z' {
            return Some(at);
        }
    }
}

/// The rows among messages; an error where there was one, its code first.
fn read(mut bytes: &[u8]) -> Result<Vec<Found>, LabError> {
    let (mut rows, mut bound) = (Vec::new(), 0_usize);
    while let Some((kind, length)) = head(bytes) {
        let (message, rest) = bytes.split_at(length.min(bytes.len()));
        bytes = rest;
        match kind {
            b'2' => bound += 1,
            b'D' => {
                let mut values = values(&message[5..]);
                if let Some(first) = values.next() {
                    let (first, last) = (first.to_vec(), values.last().unwrap_or(first).to_vec());
                    rows.push(Found { statement: bound.saturating_sub(1), first, last });
                }
            }
            b'E' => {
                let fields = || message[5..].split(|byte| *byte == 0).filter(|field| !field.is_empty());
                let field = |name: u8| fields().find(|field| field[0] == name).map(|field| &field[1..]);
                let text = |name| String::from_utf8_lossy(field(name).unwrap_or_default()).into_owned();
                return Err(LabError::WrongAnswer {
                    side: SIDE.to_owned(),
                    path: "a statement".to_owned(),
                    found: format!("{} {}", text(b'C'), text(b'M')),
                    wanted: "no error".to_owned(),
                });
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
    fn answers_end_when_the_server_is_ready() {
        let done = b"C\0\0\0\x0dSELECT 1\0";
        let all = [done, READY].concat();
        assert_eq!(ready(&all), Some(all.len()));
        for cut in 0..all.len() {
            assert_eq!(ready(&all[..cut]), None, "{cut}");
        }
    }

    #[test]
    fn the_first_and_last_value_of_a_row_are_kept() {
        let row = b"D\0\0\0\x14\0\x02\0\0\0\x02id\0\0\0\x04data";
        let bound = b"2\0\0\0\x04";
        let rows = read(&[bound, bound, &row[..], READY].concat()).unwrap();
        assert_eq!(rows, [Found { statement: 1, first: b"id".to_vec(), last: b"data".to_vec() }]);
    }

    #[test]
    fn an_error_begins_with_its_code() {
        let error = b"E\0\0\0\x1bSERROR\0C40P01\0Mdeadlock\0\0";
        let mut error = error.to_vec();
        error[4] = (error.len() - 1) as u8;
        let said = read(&[&error[..], READY].concat()).unwrap_err().to_string();
        assert!(said.contains("40P01 deadlock"), "{said}");
    }
}
