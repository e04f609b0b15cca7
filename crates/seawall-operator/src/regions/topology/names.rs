//! Validates the names of hosts. They become directory names, certificate names and parts of URLs.

use std::net::IpAddr;

/// Of RFC 1035.
pub const NAME_LEN_MAX: usize = 253;
const LABEL_LEN_MAX: usize = 63;
/// Every host is a Raft voter, and each further one slows writes down.
pub const HOSTS_MAX: usize = 15;
/// A Patroni member's name is its `application_name`, which PostgreSQL truncates to this length.
pub const MEMBER_LEN_MAX: usize = 63;

/// A DNS name or an IP address, in its canonical spelling.
///
/// # Errors
/// Advice for the user.
pub fn host(text: &str) -> Result<String, String> {
    match text.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() => Err("use the address of one machine".into()),
        Ok(ip) => Ok(ip.to_string()),
        Err(_) => {
            dns_name(text).ok_or_else(|| "use a DNS name or an IP address, without a user or a port".into())
        }
    }
}

/// In lower case and without a final dot.
pub fn dns_name(text: &str) -> Option<String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| {
        (1..=LABEL_LEN_MAX).contains(&label.len())
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
            && label.trim_matches('-') == label
    };
    // Such as 10.0.0.256.
    let is_numeric = name.rsplit('.').next()?.bytes().all(|b| b.is_ascii_digit());
    (name.len() <= NAME_LEN_MAX && name.split('.').all(is_label) && !is_numeric).then_some(name)
}

pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
