//! Writes a response around records whose data was encoded ahead of time. hickory's `Message` would clone and
//! compress every name for each query.

use hickory_proto::op::{Edns, Header};
use hickory_proto::rr::DNSClass;
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder};

/// Length of a message's header.
pub const HEADER_BYTES: usize = 12;
/// Length of an OPT record without options.
pub const OPT_BYTES: usize = 11;

/// Appends one record. `data` must be shorter than 64 KiB.
pub fn write_record(out: &mut Vec<u8>, owner: &[u8], kind: u16, ttl: u32, data: &[u8]) {
    out.extend_from_slice(owner);
    out.extend_from_slice(&kind.to_be_bytes());
    out.extend_from_slice(&u16::from(DNSClass::IN).to_be_bytes());
    out.extend_from_slice(&ttl.to_be_bytes());
    out.extend_from_slice(&(data.len() as u16).to_be_bytes());
    out.extend_from_slice(data);
}

/// Appends the OPT record, which `header` must not count yet, and writes the header over the first [`HEADER_BYTES`].
/// The whole must be shorter than 64 KiB.
pub fn finish(out: &mut Vec<u8>, mut header: Header, edns: Option<Edns>) {
    let end = out.len() as u32;
    let mut encoder = BinEncoder::with_offset(out, end);

    if let Some(mut edns) = edns {
        edns.set_rcode_high(header.metadata.response_code.high());
        header.counts.additionals += u16::from(edns.emit(&mut encoder).is_ok());
    }

    encoder.set_offset(0);
    // Encoding fails only beyond 64 KiB.
    drop(header.emit(&mut encoder));
}
