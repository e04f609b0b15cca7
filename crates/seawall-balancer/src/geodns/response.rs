//! Writes a response.

use std::net::IpAddr;

use super::query::{
    EDNS_DNSSEC_OK, Edns, FLAG_RESPONSE, HEADER_LEN, OPCODE_MASK, OPTION_SUBNET, Query, Rcode, TYPE_OPT,
};
use super::records::{self, A, AAAA, HINFO, QUESTION_NAME, SOA};
use super::responder::UDP_LEN_MAX;
use super::zones::{RecordSet, Zone};

const FLAG_AUTHORITATIVE: u16 = 0x0400;
const FLAG_TRUNCATED: u16 = 0x0200;
/// The opcode, "recursion desired" and "checking disabled".
const FLAGS_COPIED: u16 = OPCODE_MASK | 0x0100 | 0x0010;
/// This many IPv6 addresses fit 512 bytes beside the longest name.
const ADDRESSES_MAX: usize = 8;
const MINIMAL_ANY_TTL: u32 = 3600;
const OPT_LEN_MIN: usize = 11;

pub(super) struct Response<'a> {
    pub rcode: Rcode,
    pub body: Body<'a>,
    /// The scope prefix length, if the query has a client subnet.
    pub scope: u8,
}

pub(super) enum Body<'a> {
    Empty,
    Records(&'a RecordSet),
    /// Rotated to start at `first`, since many clients use only the first address.
    Addresses {
        addresses: &'a [IpAddr],
        first: usize,
        ttl: u32,
    },
    /// One made-up record in place of all the name's records (RFC 8482).
    MinimalAny,
    /// The zone's SOA record, which lets resolvers cache the absence (RFC 2308).
    Negative(&'a Zone),
}

impl Response<'_> {
    pub(super) fn error(rcode: Rcode) -> Self {
        Response { rcode, body: Body::Empty, scope: 0 }
    }

    /// Writes into an empty `out`. Above `len_max`, it has no records and is marked as truncated.
    pub(super) fn write(&self, query: &Query<'_>, len_max: usize, out: &mut Vec<u8>) {
        out.resize(HEADER_LEN, 0);
        if let Some(question) = query.question {
            out.extend_from_slice(question.name);
            out.extend_from_slice(&question.kind.to_be_bytes());
            out.extend_from_slice(&question.class.to_be_bytes());
        }
        let mut flags = FLAG_RESPONSE | query.flags & FLAGS_COPIED | self.rcode as u16 & 0xf;
        if !matches!(self.body, Body::Empty) {
            flags |= FLAG_AUTHORITATIVE;
        }
        let room = len_max.saturating_sub(query.edns.map_or(0, |edns| OPT_LEN_MIN + options_len(edns)));
        let question_end = out.len();
        let [mut answers, mut authorities, mut additionals] = self.body.write(room, out);
        if out.len() > room {
            out.truncate(question_end);
            (flags, answers, authorities) = (flags | FLAG_TRUNCATED, 0, 0);
        }
        if let Some(edns) = query.edns {
            self.write_opt(edns, out);
            additionals += 1;
        }
        let header = [query.id, flags, query.question.is_some().into(), answers, authorities, additionals];
        out[..HEADER_LEN].copy_from_slice(header.map(u16::to_be_bytes).as_flattened());
    }

    fn write_opt(&self, edns: Edns<'_>, out: &mut Vec<u8>) {
        let extended_rcode_and_version = (self.rcode as u16 >> 4) << 8;
        let (flags, len) = (edns.flags & EDNS_DNSSEC_OK, options_len(edns) as u16);
        out.push(0);
        let fields = [TYPE_OPT, UDP_LEN_MAX, extended_rcode_and_version, flags, len];
        out.extend_from_slice(fields.map(u16::to_be_bytes).as_flattened());
        if let Some(subnet) = edns.subnet {
            out.extend_from_slice(
                [OPTION_SUBNET, subnet.value.len() as u16].map(u16::to_be_bytes).as_flattened(),
            );
            let scope_at = out.len() + 3;
            out.extend_from_slice(subnet.value);
            out[scope_at] = self.scope;
        }
    }
}

fn options_len(edns: Edns<'_>) -> usize {
    edns.subnet.map_or(0, |subnet| 4 + subnet.value.len())
}

impl Body<'_> {
    /// Appends the records to the question, and returns how many each section has. Glue that would end beyond
    /// `room` is left out.
    fn write(&self, room: usize, out: &mut Vec<u8>) -> [u16; 3] {
        match *self {
            Body::Empty => [0; 3],
            Body::Records(RecordSet { answers, glue, .. }) => {
                out.extend_from_slice(&answers.bytes);
                if out.len() + glue.bytes.len() > room {
                    return [answers.count, 0, 0];
                }
                out.extend_from_slice(&glue.bytes);
                [answers.count, 0, glue.count]
            }
            Body::Addresses { addresses, first, ttl } => {
                for address in addresses[first..].iter().chain(&addresses[..first]).take(ADDRESSES_MAX) {
                    match address {
                        IpAddr::V4(v4) => records::write(out, &QUESTION_NAME, A, ttl, &v4.octets()),
                        IpAddr::V6(v6) => records::write(out, &QUESTION_NAME, AAAA, ttl, &v6.octets()),
                    }
                }
                [addresses.len().min(ADDRESSES_MAX) as u16, 0, 0]
            }
            Body::MinimalAny => {
                records::write(out, &QUESTION_NAME, HINFO, MINIMAL_ANY_TTL, b"\x07RFC8482\x00");
                [1, 0, 0]
            }
            Body::Negative(zone) => {
                // The question's name ends in the zone's, and is followed by the type and the class.
                let pointer = 0xc000 | (out.len() - 4 - zone.name.len()) as u16;
                records::write(out, &pointer.to_be_bytes(), SOA, zone.negative_ttl, &zone.soa);
                [0, 1, 0]
            }
        }
    }
}
