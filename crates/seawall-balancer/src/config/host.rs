//! The host patterns of routes.

use std::fmt;
use std::net::IpAddr;

/// Longest host name (RFC 1035).
const HOST_LEN_MAX: usize = 253;

/// The hosts that a route matches. Lower case, without a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HostPattern {
    /// Exactly this name or address.
    Exact(String),
    /// Every name with this suffix, which starts with a dot.
    Suffix(String),
    /// Every name with this prefix, which ends with a dot.
    Prefix(String),
    Any,
}

impl HostPattern {
    /// Parses `links.localhost`, `*.example.org`, `www.*` or `*`; `None` for anything else.
    #[must_use]
    pub fn parse(text: &str) -> Option<HostPattern> {
        let lower = text.to_ascii_lowercase();
        if let Some(start) = lower.strip_suffix(".*") {
            return is_host_name(start).then(|| HostPattern::Prefix(format!("{start}.")));
        }

        match lower.strip_prefix('*') {
            Some("") => Some(HostPattern::Any),
            Some(rest) => is_host_name(rest.strip_prefix('.')?).then(|| HostPattern::Suffix(rest.to_owned())),
            None => {
                let bare = lower.trim_start_matches('[').trim_end_matches(']');
                let is_address = bare.parse::<IpAddr>().is_ok();
                (is_address || is_host_name(&lower)).then(|| HostPattern::Exact(bare.to_owned()))
            }
        }
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HostPattern::Exact(host) => f.write_str(host),
            HostPattern::Suffix(suffix) => write!(f, "*{suffix}"),
            HostPattern::Prefix(prefix) => write!(f, "{prefix}*"),
            HostPattern::Any => f.write_str("*"),
        }
    }
}

pub(crate) fn is_host_name(name: &str) -> bool {
    let is_label = |l: &str| {
        (1..=63).contains(&l.len()) && l.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
    };
    name.len() <= HOST_LEN_MAX && name.split('.').all(is_label)
}
