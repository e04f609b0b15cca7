//! Decodes queries and encodes responses.
//!
//! hickory decodes, since a query can hold anything. Responses are written here: their records are already encoded
//! and shared among queries, and a record must be dropped together with its additional records when it does not fit.

use hickory_proto::op::{
    Edns, Header, HeaderCounts, Message, MessageType, Metadata, OpCode, Query, ResponseCode,
};
use hickory_proto::rr::RecordType;
use hickory_proto::serialize::binary::BinDecodable;
use seawall_dns::QUERY_BYTES_MAX;
use seawall_dns::response::{HEADER_BYTES, OPT_BYTES, Opt, finish};

use super::records::Record;

/// The limit without EDNS, and the least that EDNS can ask for.
const UDP_BYTES_MIN: u16 = 512;
/// What HAProxy's manual recommends for service discovery.
pub(super) const UDP_BYTES_MAX: u16 = 8192;
/// A compression pointer is these two bits and an offset of 14 bits.
const POINTER: u16 = 0xc000;
/// Priority, weight and port precede the target of an SRV record.
const SRV_TARGET_OFFSET: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

#[derive(Debug, Clone)]
pub(super) struct Request {
    header: Metadata,
    pub(super) transport: Transport,
    /// The DO bit, if the query has an OPT record.
    edns: Option<bool>,
    response_bytes_max: u16,
    pub(super) question: Option<Query>,
    /// Why the question cannot be looked up.
    pub(super) error: Option<ResponseCode>,
}

impl Request {
    /// `None` if there must be no response: two servers would otherwise respond to each other forever.
    pub(super) fn decode(bytes: &[u8], transport: Transport) -> Option<Request> {
        let Header { metadata: header, counts } = Header::from_bytes(bytes).ok()?;
        if header.message_type != MessageType::Query {
            return None;
        }
        // A query needs at most an IXFR's SOA, OPT and TSIG. Anything larger is not worth decoding.
        let is_plausible =
            counts.queries <= 1 && counts.answers == 0 && counts.authorities <= 1 && counts.additionals <= 2;
        let message = is_plausible.then(|| Message::from_vec(bytes).ok()).flatten();
        let (question, edns) =
            message.map_or((None, None), |mut message| (message.queries.pop(), message.edns));
        let error = match () {
            () if header.op_code != OpCode::Query => Some(ResponseCode::NotImp),
            () if edns.as_ref().is_some_and(|edns| edns.version() > 0) => Some(ResponseCode::BADVERS),
            () => question.is_none().then_some(ResponseCode::FormErr),
        };
        let response_bytes_max = match transport {
            Transport::Udp => {
                edns.as_ref().map_or(0, |edns| edns.max_payload()).clamp(UDP_BYTES_MIN, UDP_BYTES_MAX)
            }
            Transport::Tcp => u16::MAX,
        };
        let edns = edns.map(|edns| edns.flags().dnssec_ok);
        Some(Request { header, transport, edns, response_bytes_max, question, error })
    }

    /// The query for a recursor: the client's question, flags and size limit, without its EDNS options.
    pub(super) fn to_forwarded(&self) -> Message {
        let mut message = Message::query();
        message.metadata = self.header;
        message.queries.extend(self.question.clone());
        message.edns = self.forwarded_edns();
        message
    }

    /// An OPT record with the client's DO bit, if the client sent one.
    fn forwarded_edns(&self) -> Option<Edns> {
        let mut edns = Edns::new();
        edns.set_max_payload(self.response_bytes_max).set_dnssec_ok(self.edns?);
        Some(edns)
    }

    /// A recursor's response with the client's id. `None` if it is too large for the client.
    pub(super) fn relay(&self, mut response: Vec<u8>) -> Option<Vec<u8>> {
        *response.first_chunk_mut::<2>()? = self.header.id.to_be_bytes();
        (response.len() <= usize::from(self.response_bytes_max)).then_some(response)
    }
}

/// Where a name starts in the response.
#[derive(Debug, Clone, Copy)]
pub(super) struct NameAt(usize);

impl NameAt {
    pub(super) const QUESTION: NameAt = NameAt(HEADER_BYTES);

    /// The name without its first `bytes`, which must be whole labels.
    pub(super) fn skip(self, bytes: usize) -> NameAt {
        NameAt(self.0 + bytes)
    }

    /// `None` beyond the first 16 KiB.
    fn pointer(self) -> Option<[u8; 2]> {
        u16::try_from(self.0).ok().filter(|at| at & POINTER == 0).map(|at| (POINTER | at).to_be_bytes())
    }
}

/// A response that never grows beyond the request's limit.
pub(super) struct Response<'a> {
    request: &'a Request,
    /// Room for the header, then the question, answer and authority sections.
    bytes: Vec<u8>,
    additional: Vec<u8>,
    /// Records in the answer, authority and additional sections.
    counts: [u16; 3],
    pub(super) is_truncated: bool,
}

impl<'a> Response<'a> {
    pub(super) fn new(request: &'a Request) -> Response<'a> {
        let mut bytes = Vec::with_capacity(UDP_BYTES_MIN.into());
        bytes.resize(HEADER_BYTES, 0);
        if let Some(question) = &request.question {
            // In the client's spelling: resolvers randomize the case to detect forged responses.
            for label in question.name.iter() {
                bytes.push(label.len() as u8);
                bytes.extend_from_slice(label);
            }
            bytes.push(0);
            bytes.extend(u16::from(question.query_type).to_be_bytes());
            bytes.extend(u16::from(question.query_class).to_be_bytes());
        }
        Response { request, bytes, additional: Vec::new(), counts: [0; 3], is_truncated: false }
    }

    /// Adds an answer and, with `with_addresses`, the addresses of its target. Returns where its data starts, or
    /// `None` if there is no room.
    pub(super) fn answer(
        &mut self,
        owner: NameAt,
        record: &Record,
        ttl: u32,
        with_addresses: bool,
    ) -> Option<NameAt> {
        let before = (self.bytes.len(), self.additional.len());
        write_record(&mut self.bytes, &owner.pointer()?, record, ttl);
        let data = NameAt(self.bytes.len() - record.data.len());
        let addresses = if with_addresses { &record.addresses[..] } else { &[] };
        for address in addresses {
            let target = record.target();
            let pointer = data.skip(record.data.len() - target.len()).pointer();
            write_record(
                &mut self.additional,
                pointer.as_ref().map_or(target, |pointer| pointer),
                address,
                ttl,
            );
        }
        self.keep_if_it_fits(before, [1, 0, addresses.len() as u16]).then_some(data)
    }

    /// Adds the SOA record of a negative answer. No answer may follow.
    pub(super) fn authority(&mut self, owner: NameAt, record: &Record, ttl: u32) {
        let before = (self.bytes.len(), self.additional.len());
        if let Some(owner) = owner.pointer() {
            write_record(&mut self.bytes, &owner, record, ttl);
            self.keep_if_it_fits(before, [0, 1, 0]);
        }
    }

    fn keep_if_it_fits(&mut self, before: (usize, usize), added: [u16; 3]) -> bool {
        let opt = if self.request.edns.is_some() { OPT_BYTES } else { 0 };
        if self.bytes.len() + self.additional.len() + opt > self.request.response_bytes_max.into() {
            self.bytes.truncate(before.0);
            self.additional.truncate(before.1);
            self.is_truncated = true;
            return false;
        }
        self.counts = std::array::from_fn(|section| self.counts[section] + added[section]);
        true
    }

    pub(super) fn finish(self, code: ResponseCode, offers_recursion: bool) -> Vec<u8> {
        let Response { request, mut bytes, additional, counts: [answers, authorities, additionals], .. } =
            self;
        bytes.extend(additional);

        let mut metadata = Metadata::response_from_request(&request.header);
        metadata.response_code = code;
        metadata.authoritative = matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
        metadata.recursion_available = offers_recursion;
        // TC tells the client to use TCP. Over TCP, resolvers take it for a broken server.
        metadata.truncation = self.is_truncated && request.transport == Transport::Udp;

        let counts =
            HeaderCounts { queries: request.question.is_some().into(), answers, authorities, additionals };
        let opt = request.edns.map(|dnssec_ok| Opt {
            udp_bytes_max: QUERY_BYTES_MAX as u16,
            dnssec_ok,
            subnet: None,
        });
        finish(&mut bytes, Header { metadata, counts }, opt);
        bytes
    }
}

impl Record {
    /// The encoded name that an SRV, NS or CNAME record leads to.
    pub(super) fn target(&self) -> &[u8] {
        if self.kind == RecordType::SRV { &self.data[SRV_TARGET_OFFSET..] } else { &self.data }
    }
}

fn write_record(out: &mut Vec<u8>, owner: &[u8], record: &Record, ttl: u32) {
    seawall_dns::response::write_record(out, owner, record.kind.into(), ttl, &record.data);
}
