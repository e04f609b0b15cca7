//! Writes a response.

use std::net::IpAddr;

use hickory_proto::op::{Header, HeaderCounts, Metadata, ResponseCode};
use seawall_dns::response::{HEADER_BYTES, Opt, finish, write_record};

use super::query::Query;
use super::records::{A, AAAA, HINFO, QUESTION_NAME, SOA};
use super::responder::UDP_LEN_MAX;
use super::zones::{RecordSet, Zone};

/// This many IPv6 addresses fit 512 bytes beside the longest name.
const ADDRESSES_MAX: usize = 8;
const MINIMAL_ANY_TTL: u32 = 3600;
/// The family and the source prefix length precede the scope of a client subnet.
const SCOPE_OFFSET: usize = 3;

pub(super) struct Response<'a> {
    pub rcode: ResponseCode,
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
    pub(super) fn error(rcode: ResponseCode) -> Self {
        Response { rcode, body: Body::Empty, scope: 0 }
    }

    /// Writes into an empty `out`. Above `len_max`, it has no records and is marked as truncated.
    pub(super) fn write(&self, query: &Query<'_>, len_max: usize, out: &mut Vec<u8>) {
        out.resize(HEADER_BYTES, 0);
        if let Some(question) = query.question {
            out.extend_from_slice(question.name);
            out.extend_from_slice(&question.kind.to_be_bytes());
            out.extend_from_slice(&question.class.to_be_bytes());
        }

        let mut metadata = Metadata::response_from_request(&query.metadata);
        metadata.response_code = self.rcode;
        metadata.authoritative = !matches!(self.body, Body::Empty);

        let subnet = query.edns.and_then(|edns| edns.subnet).map(|subnet| subnet.value);
        let opt =
            query.edns.map(|edns| Opt { udp_bytes_max: UDP_LEN_MAX, dnssec_ok: edns.dnssec_ok, subnet });

        let room = len_max.saturating_sub(opt.map_or(0, Opt::encoded_len));
        let question_end = out.len();
        let mut records = self.body.write(room, out);
        if out.len() > room {
            out.truncate(question_end);
            metadata.truncation = true;
            records = [0; 3];
        }

        let [answers, authorities, additionals] = records;
        let counts =
            HeaderCounts { queries: query.question.is_some().into(), answers, authorities, additionals };
        finish(out, Header { metadata, counts }, opt);

        if let Some(subnet) = subnet {
            let scope_at = out.len() - subnet.len() + SCOPE_OFFSET;
            out[scope_at] = self.scope;
        }
    }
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
                        IpAddr::V4(v4) => write_record(out, &QUESTION_NAME, A, ttl, &v4.octets()),
                        IpAddr::V6(v6) => write_record(out, &QUESTION_NAME, AAAA, ttl, &v6.octets()),
                    }
                }
                [addresses.len().min(ADDRESSES_MAX) as u16, 0, 0]
            }
            Body::MinimalAny => {
                write_record(out, &QUESTION_NAME, HINFO, MINIMAL_ANY_TTL, b"\x07RFC8482\x00");
                [1, 0, 0]
            }
            Body::Negative(zone) => {
                // The question's name ends in the zone's, and is followed by the type and the class.
                let pointer = 0xc000 | (out.len() - 4 - zone.name.len()) as u16;
                write_record(out, &pointer.to_be_bytes(), SOA, zone.negative_ttl, &zone.soa);
                [0, 1, 0]
            }
        }
    }
}
