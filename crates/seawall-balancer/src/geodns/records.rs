//! Encodes the names and records of the configuration in wire format.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use seawall_dns::response::HEADER_BYTES;

use super::query::{LABEL_LEN_MAX, NAME_LEN_MAX};

pub(super) const A: u16 = 1;
pub(super) const NS: u16 = 2;
pub(super) const CNAME: u16 = 5;
pub(super) const SOA: u16 = 6;
pub(super) const HINFO: u16 = 13;
const MX: u16 = 15;
pub(super) const TXT: u16 = 16;
pub(super) const AAAA: u16 = 28;
const SRV: u16 = 33;
pub(super) const IXFR: u16 = 251;
pub(super) const AXFR: u16 = 252;
pub(super) const ANY: u16 = 255;
const CAA: u16 = 257;
pub(super) const CLASS_IN: u16 = 1;

/// A compression pointer to the name in the question. An answer with this owner repeats the client's case, and
/// serves a wildcard unchanged.
pub(super) const QUESTION_NAME: [u8; 2] = [0xc0, HEADER_BYTES as u8];
/// Resolvers cap longer ones (RFC 8767).
const TTL_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

pub(super) fn seconds(ttl: Duration) -> Result<u32, String> {
    let is_valid = ttl <= TTL_MAX && ttl.subsec_nanos() == 0;
    is_valid.then_some(ttl.as_secs() as u32).ok_or_else(|| "use whole seconds, at most 7 days".to_owned())
}

/// A host name, in lower case. A trailing dot is optional.
pub(super) fn name(text: &str) -> Result<Vec<u8>, String> {
    let mut wire = Vec::new();
    let push = |label: &str| {
        wire.push(label.len() as u8);
        wire.extend(label.bytes().map(|byte| byte.to_ascii_lowercase()));
        (1..=LABEL_LEN_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_valid = text.strip_suffix('.').unwrap_or(text).split('.').all(push) && wire.len() < NAME_LEN_MAX;
    wire.push(0);
    is_valid.then_some(wire).ok_or_else(|| {
        format!("invalid name {text:?}; use a full name such as \"www.example.org\", in its xn-- form if not ASCII")
    })
}

/// The name of a record, which may be a wildcard.
pub(super) fn owner(text: &str) -> Result<Vec<u8>, String> {
    text.strip_prefix("*.").map_or_else(|| name(text), |parent| Ok([b"\x01*", &name(parent)?[..]].concat()))
}

/// The name that a record points to. A single label is nearly always a relative name from a zone file.
pub(super) fn target(text: &str) -> Result<Vec<u8>, String> {
    match text.contains('.') && text.parse::<Ipv4Addr>().is_err() {
        true => name(text),
        false => Err(format!("{text:?} is not a full host name; use one such as \"www.example.org\"")),
    }
}

/// An e-mail address as the name in an SOA record. Dots before the `@` stay within the first label.
pub(super) fn mailbox(text: &str) -> Result<Vec<u8>, String> {
    let encode = |(user, domain): (&str, &str)| {
        let wire = [&[user.len() as u8][..], user.as_bytes(), &name(domain).ok()?[..]].concat();
        ((1..=LABEL_LEN_MAX).contains(&user.len()) && wire.len() <= NAME_LEN_MAX).then_some(wire)
    };
    let wire = text.rsplit_once('@').and_then(encode);
    wire.ok_or_else(|| format!("invalid address {text:?}; use one such as \"hostmaster@example.org\""))
}

/// The type and the data of a static record.
pub(super) fn data(kind: &str, value: &str) -> Result<(u16, Vec<u8>), String> {
    let (number, data, example) = match kind.to_ascii_uppercase().as_str() {
        "A" => (A, value.parse().ok().map(|ip: Ipv4Addr| ip.octets().into()), "192.0.2.1"),
        "AAAA" => (AAAA, value.parse().ok().map(|ip: Ipv6Addr| ip.octets().into()), "2001:db8::1"),
        "CNAME" => (CNAME, target(value).ok(), "www.example.org"),
        "MX" => (MX, numbers_and_target(value, 1), "10 mail.example.org"),
        "SRV" => (SRV, numbers_and_target(value, 3), "0 5 443 www.example.org"),
        // Pasted from a zone file, whose quotes are no part of the text.
        "TXT" if value.len() > 1 && value.starts_with('"') && value.ends_with('"') => {
            return Err("value: write the text as one string, without a zone file's quotes".to_owned());
        }
        "TXT" => (TXT, Some(text(value)), ""),
        "CAA" => (CAA, authority(value), "0 issue letsencrypt.org"),
        _ => return Err(format!("type: {kind:?} is not supported; use A, AAAA, CAA, CNAME, MX, SRV or TXT")),
    };
    let data =
        data.ok_or_else(|| format!("value: invalid {kind} record {value:?}; use the form {example:?}"))?;
    Ok((number, data))
}

/// The target `.` says that there is no such service.
fn numbers_and_target(value: &str, count: usize) -> Option<Vec<u8>> {
    let fields: Vec<&str> = value.split_whitespace().collect();
    let (host, numbers) = fields.split_last().filter(|(_, numbers)| numbers.len() == count)?;
    let mut data = Vec::new();
    for number in numbers {
        data.extend(number.parse::<u16>().ok()?.to_be_bytes());
    }
    data.extend(if *host == "." { vec![0] } else { target(host).ok()? });
    Some(data)
}

/// Splits the text into strings of at most 255 bytes, which SPF and DKIM clients join again.
pub(super) fn text(value: &str) -> Vec<u8> {
    let with_length = |chunk: &[u8]| [&[chunk.len() as u8], chunk].concat();
    if value.is_empty() { vec![0] } else { value.as_bytes().chunks(255).flat_map(with_length).collect() }
}

/// The data of a CAA record (RFC 8659). Its value may be in quotes, as in a zone file.
fn authority(value: &str) -> Option<Vec<u8>> {
    let (flags, rest) = value.split_once(' ')?;
    let (tag, value) = rest.trim().split_once(' ')?;
    let is_tag = tag.len() <= 15 && tag.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let head = [flags.parse().ok().filter(|_| is_tag)?, tag.len() as u8];
    Some([&head, tag.as_bytes(), value.trim().trim_matches('"').as_bytes()].concat())
}
