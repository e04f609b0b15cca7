//! The journal in PostgreSQL, which any machine can read.
//!
//! ```text
//! stream:  record*            framed as in a file, and cut into rows at any byte
//! record:  (tag | item)*      applied entirely or not at all
//! item:    segment header | entry | backlog
//! ```
//! [`Writer`] only buffers. The gateway's `committer` writes the buffer and then releases its entries to the
//! sessions. A segment starts with one record per group of checkpoints. Each row names the newest segment whose
//! checkpoints are complete and each header the previous segment, so a [`Reader`] loads older entries only for a
//! session that needs them.
//!
//! Entries hold their payloads. A reference to the change stream would be smaller, but that is kept for only a
//! minute.

mod reader;
mod writer;

use bytes::Bytes;
use seawall_net::varint;

pub(in crate::gateway) use reader::{ReadError, Reader};
pub(in crate::gateway) use writer::Writer;

use super::format::{SegmentHeader, put_entry};
use crate::gateway::backlog::Backlog;
use crate::gateway::entry::Entry;
use crate::gateway::wire::{DecodeError, Decoder};

const HEADER: u64 = 1;
const ENTRY: u64 = 2;
const BACKLOG: u64 = 3;

enum Item {
    /// Its `index` is the offset of the previous segment, or its own if it is the first.
    Header(SegmentHeader),
    Entry(Entry),
    /// Belongs to the checkpoint in the next item.
    Backlog(Backlog),
}

fn put_header_item(out: &mut Vec<u8>, header: &SegmentHeader) {
    let mut bytes = Vec::new();
    header.encode(&mut bytes);
    varint::put(out, HEADER);
    varint::put(out, bytes.len() as u64);
    out.extend_from_slice(&bytes);
}

fn put_entry_item(out: &mut Vec<u8>, entry: &Entry) {
    varint::put(out, ENTRY);
    put_entry(out, entry);
}

fn put_backlog_item(out: &mut Vec<u8>, backlog: &Backlog) {
    varint::put(out, BACKLOG);
    backlog.encode(out);
}

fn decode_items(payload: &Bytes, items: &mut Vec<Item>) -> Result<(), DecodeError> {
    let mut decoder = Decoder::new(payload);
    while decoder.expect_end().is_err() {
        items.push(match decoder.varint()? {
            HEADER => Item::Header(SegmentHeader::decode(&decoder.bytes()?)?),
            ENTRY => Item::Entry(Entry::decode(&decoder.bytes()?)?),
            BACKLOG => Item::Backlog(Backlog::decode(&mut decoder)?),
            _ => return Err(DecodeError),
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
