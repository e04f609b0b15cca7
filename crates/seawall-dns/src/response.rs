//! Writes a response around records whose data was encoded ahead of time. hickory's `Message` would clone and
//! compress every name for each query.

use hickory_proto::op::{EdnsFlags, Header, Metadata, ResponseCode};
use hickory_proto::rr::rdata::opt::EdnsCode;
use hickory_proto::rr::{DNSClass, RecordType};

/// Length of a message's header.
pub const HEADER_BYTES: usize = 12;
/// Length of an OPT record without options.
pub const OPT_BYTES: usize = 11;
/// An option's code and length.
const OPTION_HEADER_BYTES: usize = 4;
const FLAG_RESPONSE: u16 = 0x8000;

/// The OPT record of a response (RFC 6891). hickory's `Edns` would allocate twice for a client subnet.
#[derive(Debug, Clone, Copy)]
pub struct Opt<'a> {
    /// The longest datagram that the server accepts.
    pub udp_bytes_max: u16,
    /// The query's DO bit.
    pub dnssec_ok: bool,
    /// The value of a client subnet option (RFC 7871). The response ends with it.
    pub subnet: Option<&'a [u8]>,
}

impl Opt<'_> {
    /// Length of the whole record.
    #[must_use]
    pub fn encoded_len(self) -> usize {
        OPT_BYTES + self.subnet.map_or(0, |subnet| OPTION_HEADER_BYTES + subnet.len())
    }

    fn write(self, code: ResponseCode, out: &mut Vec<u8>) {
        let code_and_version = u16::from(code.high()) << 8;
        let flags = u16::from(EdnsFlags { dnssec_ok: self.dnssec_ok, z: 0 });
        let options_len = (self.encoded_len() - OPT_BYTES) as u16;
        let fields = [u16::from(RecordType::OPT), self.udp_bytes_max, code_and_version, flags, options_len];

        // The owner is the root.
        out.push(0);
        out.extend_from_slice(fields.map(u16::to_be_bytes).as_flattened());

        if let Some(subnet) = self.subnet {
            let fields = [u16::from(EdnsCode::Subnet), subnet.len() as u16];
            out.extend_from_slice(fields.map(u16::to_be_bytes).as_flattened());
            out.extend_from_slice(subnet);
        }
    }
}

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
pub fn finish(out: &mut Vec<u8>, mut header: Header, opt: Option<Opt<'_>>) {
    if let Some(opt) = opt {
        opt.write(header.metadata.response_code, out);
        header.counts.additionals += 1;
    }

    let Header { metadata, counts } = header;
    let flags = response_flags(metadata);
    let fields = [metadata.id, flags, counts.queries, counts.answers, counts.authorities, counts.additionals];
    out[..HEADER_BYTES].copy_from_slice(fields.map(u16::to_be_bytes).as_flattened());
}

/// The header's second field (RFC 1035 §4.1.1, RFC 4035 §3.2).
fn response_flags(metadata: Metadata) -> u16 {
    FLAG_RESPONSE
        | (u16::from(u8::from(metadata.op_code)) << 11)
        | (u16::from(metadata.authoritative) << 10)
        | (u16::from(metadata.truncation) << 9)
        | (u16::from(metadata.recursion_desired) << 8)
        | (u16::from(metadata.recursion_available) << 7)
        | (u16::from(metadata.authentic_data) << 5)
        | (u16::from(metadata.checking_disabled) << 4)
        | u16::from(metadata.response_code.low())
}
