//! Consul's naming scheme. Names here are in lower case, without a final dot.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const LABEL_BYTES_MAX: usize = 63;
const NAME_BYTES_MAX: usize = 255;

/// What a name within the domain stands for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Subject<'a> {
    /// An empty tag selects all instances.
    Service {
        name: &'a str,
        tag: &'a str,
    },
    Node(&'a str),
    Query(&'a str),
    Address(IpAddr),
    /// A name without records that has names below it, such as `service.consul`. NXDOMAIN would tell resolvers that
    /// those do not exist either (RFC 8020).
    EmptyNonTerminal,
}

/// Joins labels with dots. A label with a dot of its own, or that is not UTF-8, matches nothing afterwards.
pub(super) fn to_text<'a>(labels: impl Iterator<Item = &'a [u8]>) -> String {
    let mut text = String::with_capacity(64);
    for label in labels {
        match std::str::from_utf8(label) {
            Ok(label) if !label.contains('.') => text.push_str(label),
            // The length stays, so that an offset in the text is also one in the message.
            _ => text.extend(label.iter().map(|_| '\0')),
        }
        text.push('.');
    }
    text.pop();
    text.make_ascii_lowercase();
    text
}

/// The wire format of a name, if it is a valid one.
pub(super) fn encode(name: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(name.len() + 2);
    for label in name.strip_suffix('.').unwrap_or(name).split('.') {
        if !(1..=LABEL_BYTES_MAX).contains(&label.len()) {
            return None;
        }
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.push(0);
    (bytes.len() <= NAME_BYTES_MAX).then_some(bytes)
}

/// The labels of a name that [`encode`] returned.
pub(super) fn labels(mut encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (len, rest) = encoded.split_first().filter(|(len, _)| **len > 0)?;
        let (label, rest) = rest.split_at_checked(usize::from(*len))?;
        encoded = rest;
        Some(label)
    })
}

/// The labels of `name` before `domain`, or `None` if it is outside the domain.
pub(super) fn within<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    let prefix = name.strip_suffix(domain)?;
    if prefix.is_empty() { Some(prefix) } else { prefix.strip_suffix('.') }
}

/// The subject and the datacenter (empty for the local one) of the labels before the domain.
pub(super) fn parse(name: &str) -> Option<(Subject<'_>, &str)> {
    let is_kind =
        |label: &str| matches!(label, "service" | "node" | "query" | "addr") || label.starts_with('_');
    let (mut rest, mut datacenter) = (name, "");
    if let (before, "dc") = split_last(rest)
        && !is_kind(split_last(before).1)
    {
        (rest, datacenter) = split_last(before);
    } else if !is_kind(split_last(rest).1) {
        (rest, datacenter) = split_last(rest);
    }
    let subject = match split_last(rest) {
        ("", kind) if kind.is_empty() || is_kind(kind) => Subject::EmptyNonTerminal,
        (labels, "service" | "query") if labels.starts_with('_') && !labels.contains('.') => {
            Subject::EmptyNonTerminal
        }
        (labels, "service") => rfc2782_service(labels).unwrap_or_else(|| {
            let (tag, name) = split_last(labels);
            Subject::Service { name, tag }
        }),
        (labels, "query") => Subject::Query(rfc2782(labels).map_or(labels, |(name, _)| name)),
        (labels, "node") => Subject::Node(labels),
        (hex, "addr") => Subject::Address(from_hex(hex)?),
        _ => rfc2782_service(rest)?,
    };
    Some((subject, datacenter))
}

fn split_last(name: &str) -> (&str, &str) {
    name.rsplit_once('.').unwrap_or(("", name))
}

/// Splits `_name._protocol`.
fn rfc2782(labels: &str) -> Option<(&str, &str)> {
    let (name, protocol) = split_last(labels);
    Some((name.strip_prefix('_')?, protocol.strip_prefix('_')?))
}

/// Any protocol but `tcp` is a tag.
fn rfc2782_service(labels: &str) -> Option<Subject<'_>> {
    let (name, tag) = rfc2782(labels).filter(|(name, _)| !name.contains('.'))?;
    Some(Subject::Service { name, tag: if tag == "tcp" { "" } else { tag } })
}

fn from_hex(hex: &str) -> Option<IpAddr> {
    let bits = u128::from_str_radix(hex, 16).ok().filter(|_| !hex.starts_with('+'))?;
    match hex.len() {
        8 => Some(Ipv4Addr::from_bits(bits as u32).into()),
        32 => Some(Ipv6Addr::from_bits(bits).into()),
        _ => None,
    }
}

pub(super) fn to_hex(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{:08x}", address.to_bits()),
        IpAddr::V6(address) => format!("{:032x}", address.to_bits()),
    }
}

/// The subject of a name in `in-addr.arpa` or `ip6.arpa`. The outer `None` means that it is in neither.
pub(super) fn parse_reverse(name: &str) -> Option<Option<Subject<'_>>> {
    let (labels, count, radix, bits) = match within(name, "in-addr.arpa") {
        Some(labels) => (labels, 4, 10, 8),
        None => (within(name, "ip6.arpa")?, 32, 16, 4),
    };
    let (mut address, mut seen) = (0_u128, 0);
    for label in labels.rsplit('.').filter(|label| !label.is_empty()) {
        match u8::from_str_radix(label, radix) {
            Ok(part) if seen < count && u32::from(part) < 1 << bits => {
                address = address << bits | u128::from(part)
            }
            _ => return Some(None),
        }
        seen += 1;
    }
    Some(Some(match count {
        _ if seen < count => Subject::EmptyNonTerminal,
        4 => Subject::Address(Ipv4Addr::from_bits(address as u32).into()),
        _ => Subject::Address(Ipv6Addr::from_bits(address).into()),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_consuls_scheme() {
        let service = |name, tag| Subject::Service { name, tag };
        for (name, subject, datacenter) in [
            ("web.service", service("web", ""), ""),
            ("v1.2.web.service.eu", service("web", "v1.2"), "eu"),
            ("service.service.eu.dc", service("service", ""), "eu"),
            ("web.service.dc", service("web", ""), "dc"),
            ("_web._tcp.service", service("web", ""), ""),
            ("_web._udp.eu", service("web", "udp"), "eu"),
            ("a.example.node", Subject::Node("a.example"), ""),
            ("_a.b._tcp.query.eu", Subject::Query("a.b"), "eu"),
            ("0a000001.addr.eu", Subject::Address([10, 0, 0, 1].into()), "eu"),
            ("service", Subject::EmptyNonTerminal, ""),
            ("_tcp.service.eu", Subject::EmptyNonTerminal, "eu"),
            ("eu.dc", Subject::EmptyNonTerminal, "eu"),
            ("dc", Subject::EmptyNonTerminal, ""),
        ] {
            assert_eq!(parse(name), Some((subject, datacenter)), "{name}");
        }
        for name in ["a.b", "web.service.a.b", "web.connect", "+a000001.addr", "0a00.addr", "a._tcp"] {
            assert_eq!(parse(name), None, "{name}");
        }
    }
}
