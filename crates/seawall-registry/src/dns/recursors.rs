//! Asks other resolvers for names outside the domain.
//!
//! Each attempt has its own socket and a random id, and accepts only a response that repeats the id and the question
//! (RFC 5452). Nothing is cached.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Header, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use seawall_net::telemetry::{Counter, Scope};
use seawall_policy::inflight::Limit;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use super::config::{DnsConfig, parse_recursor};
use super::message::{Transport, UDP_BYTES_MAX};
use super::records::Record;

/// Half of the UDP queries that may wait, so that silent recursors leave room for the domain's own names. It also ends
/// a forwarding loop.
const IN_FLIGHT_MAX: usize = 512;

pub(super) struct Recursors {
    addresses: Vec<SocketAddr>,
    timeout: Duration,
    in_flight: Limit,
    failures: Counter,
}

/// A recursor's response, with the code NOERROR or NXDOMAIN.
pub(super) struct Reply {
    pub(super) code: ResponseCode,
    is_truncated: bool,
    pub(super) bytes: Vec<u8>,
}

impl Recursors {
    /// `None` if none are configured.
    pub(super) fn new(config: &DnsConfig, metrics: &Scope) -> Option<Recursors> {
        let recursors = Recursors {
            addresses: config.recursors.iter().filter_map(|text| parse_recursor(text)).collect(),
            timeout: config.recursor_timeout,
            in_flight: Limit::new(IN_FLIGHT_MAX),
            failures: metrics
                .counter("dns_recursor_failures", "Queries to a DNS recursor that failed or timed out"),
        };
        (!recursors.addresses.is_empty()).then_some(recursors)
    }

    /// How long it can take to try them all.
    pub(super) fn total_timeout(&self) -> Duration {
        self.timeout * self.addresses.len() as u32
    }

    /// Tries the recursors in order. `None` if all fail, or too many queries are in flight.
    pub(super) async fn query(&self, mut query: Message, transport: Transport) -> Option<Reply> {
        let _permit = self.in_flight.try_acquire_owned().ok()?;
        for &recursor in &self.addresses {
            query.metadata.id = u16::from_be_bytes(seawall_net::random::bytes().ok()?);

            match tokio::time::timeout(self.timeout, exchange(recursor, &query, transport)).await {
                Ok(Ok(reply)) => return Some(reply),
                Ok(Err(error)) => tracing::debug!(%recursor, %error, "dns recursor failed"),
                Err(_) => tracing::debug!(%recursor, "dns recursor timed out"),
            }
            self.failures.inc();
        }
        None
    }

    /// The aliases that lead from the encoded `name` to its addresses, and then those, each with its TTL.
    pub(super) async fn resolve(&self, name: &[u8], kind: RecordType) -> Option<Vec<(Record, u32)>> {
        let mut owner = Name::from_bytes(name).ok()?;
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        query.add_query(Query::query(owner.clone(), kind));

        let mut reply = self.query(query.clone(), Transport::Udp).await?;
        if reply.is_truncated {
            reply = self.query(query, Transport::Tcp).await?;
        }

        let mut chain = Vec::new();
        for answer in Message::from_vec(&reply.bytes).ok()?.answers {
            let record = match &answer.data {
                _ if answer.name != owner => continue,
                RData::A(address) => Record::new(RecordType::A, address.0.octets().into()),
                RData::AAAA(address) => Record::new(RecordType::AAAA, address.0.octets().into()),
                RData::CNAME(alias) => {
                    owner = alias.0.clone();
                    Record::to_name(RecordType::CNAME, &owner.to_ascii())?
                }
                _ => continue,
            };
            chain.push((record, answer.ttl));
        }
        Some(chain)
    }
}

async fn exchange(recursor: SocketAddr, query: &Message, transport: Transport) -> io::Result<Reply> {
    let encoded = query.to_vec().map_err(io::Error::other)?;
    let reply = match transport {
        Transport::Udp => over_udp(recursor, query, &encoded).await?,
        Transport::Tcp => over_tcp(recursor, query, &encoded).await?,
    };

    match reply.code {
        ResponseCode::NoError | ResponseCode::NXDomain => Ok(reply),
        code => Err(io::Error::other(code.to_string())),
    }
}

async fn over_udp(recursor: SocketAddr, query: &Message, encoded: &[u8]) -> io::Result<Reply> {
    let any: IpAddr =
        if recursor.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(recursor).await?;
    socket.send(encoded).await?;

    // One byte more than any client accepts, so that a cut datagram is never passed on.
    let mut buffer = vec![0; usize::from(UDP_BYTES_MAX) + 1];
    loop {
        let len = socket.recv(&mut buffer).await?;
        if let Some(reply) = reply_to(query, &buffer[..len]) {
            return Ok(reply);
        }
    }
}

async fn over_tcp(recursor: SocketAddr, query: &Message, encoded: &[u8]) -> io::Result<Reply> {
    let frame = [&(encoded.len() as u16).to_be_bytes()[..], encoded].concat();
    let mut stream = TcpStream::connect(recursor).await?;
    stream.write_all(&frame).await?;

    let mut bytes = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut bytes).await?;
    reply_to(query, &bytes).ok_or_else(|| io::Error::other("the response does not match the query"))
}

/// Reads only as far as the question, so that records of any type pass unchanged.
fn reply_to(query: &Message, bytes: &[u8]) -> Option<Reply> {
    let mut decoder = BinDecoder::new(bytes);
    let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
    let question = Query::read(&mut decoder).ok()?;

    let is_match = metadata.message_type == MessageType::Response
        && metadata.id == query.metadata.id
        && counts.queries == 1
        && query.queries.contains(&question);
    is_match.then(|| Reply {
        code: metadata.response_code,
        is_truncated: metadata.truncation,
        bytes: bytes.to_vec(),
    })
}
