//! Decodes a query (RFC 1035), with EDNS (RFC 6891) and its client subnet option (RFC 7871).
//!
//! hickory decodes it part by part. Its `Message` would decode the data of every record, accept broken options and
//! subnets, and on an error lose the question that the response repeats.

use std::net::IpAddr;

use hickory_proto::op::{EdnsFlags, Header, HeaderCounts, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::rdata::opt::{ClientSubnet, EdnsCode};
use hickory_proto::rr::{Name, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

pub(super) const NAME_LEN_MAX: usize = Name::MAX_LENGTH;
pub(super) const LABEL_LEN_MAX: usize = 63;
/// Questions and records of one query, each of which may start a long chain of compression pointers. A query needs
/// at most its question, an IXFR's SOA, OPT and TSIG.
const ENTRIES_MAX: usize = 8;

/// As much of a query as could be read.
pub(super) struct Query<'a> {
    pub metadata: Metadata,
    pub question: Option<Question<'a>>,
    pub edns: Option<Edns<'a>>,
    /// Why it gets no answer, whatever it asks.
    pub error: Option<ResponseCode>,
}

#[derive(Clone, Copy)]
pub(super) struct Question<'a> {
    /// In wire format, in the case that it was sent in.
    pub name: &'a [u8],
    pub kind: u16,
    pub class: u16,
}

#[derive(Clone, Copy)]
pub(super) struct Edns<'a> {
    pub udp_size: u16,
    version: u8,
    pub dnssec_ok: bool,
    pub subnet: Option<Subnet<'a>>,
}

#[derive(Clone, Copy)]
pub(super) struct Subnet<'a> {
    /// The option's value: family, source prefix length, scope prefix length and address.
    pub value: &'a [u8],
    /// `None` for a prefix of length 0, with which a client declines to be located.
    pub address: Option<IpAddr>,
}

impl<'a> Query<'a> {
    /// `None` if nothing may be sent back: there is no whole header, or the packet is a response, and two servers
    /// would answer each other for ever.
    pub(super) fn parse(packet: &'a [u8]) -> Option<Query<'a>> {
        let mut decoder = BinDecoder::new(packet);
        let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
        if metadata.message_type == MessageType::Response {
            return None;
        }

        let mut query = Query { metadata, question: None, edns: None, error: None };
        let entries = [counts.queries, counts.answers, counts.authorities, counts.additionals];
        let is_small = entries.into_iter().map(usize::from).sum::<usize>() <= ENTRIES_MAX;
        let is_malformed = is_small && query.read_sections(&mut decoder, counts).is_none();

        if query.edns.is_some_and(|edns| edns.version > 0) {
            query.error = Some(ResponseCode::BADVERS);
        } else if metadata.op_code != OpCode::Query && !is_malformed {
            query.error = Some(ResponseCode::NotImp);
        } else if is_malformed || query.question.is_none() {
            query.error = Some(ResponseCode::FormErr);
        }
        Some(query)
    }

    fn read_sections(&mut self, decoder: &mut BinDecoder<'a>, counts: HeaderCounts) -> Option<()> {
        for _ in 0..counts.queries {
            let question = Question::read(decoder)?;
            self.question = (counts.queries == 1).then_some(question);
        }

        let first_additional = counts.answers + counts.authorities;
        for index in 0..first_additional + counts.additionals {
            let has_root_owner = decoder.peek()?.unverified() == 0;
            if has_root_owner {
                // Most queries have an OPT record, which is not worth building a `Name` for.
                decoder.pop().ok()?;
            } else {
                Name::read(decoder).ok()?;
            }

            let kind = decoder.read_u16().ok()?.unverified();
            let class = decoder.read_u16().ok()?.unverified();
            let ttl = decoder.read_u32().ok()?.unverified();
            let data = read_with_length(decoder)?;
            if kind != u16::from(RecordType::OPT) {
                continue;
            }
            if self.edns.is_some() || !has_root_owner || index < first_additional {
                return None;
            }

            let edns = self.edns.insert(Edns {
                udp_size: class,
                version: (ttl >> 16) as u8,
                dnssec_ok: EdnsFlags::from(ttl as u16).dnssec_ok,
                subnet: None,
            });
            edns.read_options(data)?;
        }
        decoder.is_empty().then_some(())
    }
}

impl<'a> Question<'a> {
    /// Rejects a compressed name: a question has nothing to point to. Unlike a `Name`, it copies no label.
    fn read(decoder: &mut BinDecoder<'a>) -> Option<Question<'a>> {
        let start = decoder.index();
        loop {
            let label = decoder.read_character_data().ok()?.unverified();
            if label.len() > LABEL_LEN_MAX {
                return None;
            }
            if label.is_empty() {
                break;
            }
        }

        let name = decoder.slice_from(start).ok()?;
        let kind = decoder.read_u16().ok()?.unverified();
        let class = decoder.read_u16().ok()?.unverified();
        (name.len() <= NAME_LEN_MAX).then_some(Question { name, kind, class })
    }
}

impl<'a> Edns<'a> {
    fn read_options(&mut self, data: &'a [u8]) -> Option<()> {
        let mut decoder = BinDecoder::new(data);
        while self.version == 0 && !decoder.is_empty() {
            let code = EdnsCode::from(decoder.read_u16().ok()?.unverified());
            let value = read_with_length(&mut decoder)?;
            if code == EdnsCode::Subnet && self.subnet.replace(Subnet::parse(value)?).is_some() {
                return None;
            }
        }
        Some(())
    }
}

impl<'a> Subnet<'a> {
    /// Rejects what RFC 7871 §6 rules out: a scope in a query, and an address with more or fewer bits than its prefix.
    fn parse(value: &'a [u8]) -> Option<Subnet<'a>> {
        // An empty prefix may have family 0, which hickory does not know.
        if matches!(value, [0, 0..=2, 0, 0]) {
            return Some(Subnet { value, address: None });
        }

        let subnet = ClientSubnet::from_bytes(value).ok()?;
        let prefix_bits = u32::from(subnet.source_prefix());
        let padding_bits = prefix_bits.next_multiple_of(8) - prefix_bits;
        let is_valid = subnet.scope_prefix() == 0
            && value.len() == usize::from(subnet.len())
            && value.last()?.trailing_zeros() >= padding_bits;
        is_valid.then_some(Subnet { value, address: Some(subnet.addr()) })
    }
}

fn read_with_length<'a>(decoder: &mut BinDecoder<'a>) -> Option<&'a [u8]> {
    let len = decoder.read_u16().ok()?.unverified();
    Some(decoder.read_slice(usize::from(len)).ok()?.unverified())
}
