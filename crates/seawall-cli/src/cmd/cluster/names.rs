//! Validates host names and the domain. They become directory names, certificate names and parts of URLs.

use std::net::IpAddr;

use crate::exit::Failure;

/// Every host is a Raft voter, and each further one slows writes down.
const HOSTS_MAX: usize = 15;
/// Of RFC 1035.
const NAME_LEN_MAX: usize = 253;
const LABEL_LEN_MAX: usize = 63;

/// The systems that the balancer serves, each as `NAME.DOMAIN`.
pub(super) const PUBLIC: [&str; 6] = ["links", "chat", "feed", "graph", "registry", "operator"];

/// A DNS name or an IP address, in its canonical spelling.
pub(super) fn host(text: &str) -> Result<String, String> {
    match text.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() => Err("use the address of one machine".into()),
        Ok(ip) => Ok(ip.to_string()),
        Err(_) => {
            dns_name(text).ok_or_else(|| "use a DNS name or an IP address, without a user or a port".into())
        }
    }
}

pub(super) fn domain(text: &str) -> Result<String, String> {
    let fits = |domain: &String| PUBLIC.iter().all(|system| system.len() + 1 + domain.len() <= NAME_LEN_MAX);
    dns_name(text).filter(fits).ok_or_else(|| "use a DNS name, such as example.org".into())
}

fn dns_name(text: &str) -> Option<String> {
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

pub(super) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Checks that the hosts can form one cluster.
pub(super) fn check(hosts: &[String]) -> Result<(), Failure> {
    let refuse = |message: String| Err(Failure::Usage(message));
    if hosts.len() > HOSTS_MAX {
        return refuse(format!("a cluster has at most {HOSTS_MAX} hosts"));
    }
    for (index, host) in hosts.iter().enumerate() {
        if hosts[..index].contains(host) {
            return refuse(format!("{host} would be in the cluster twice"));
        }
        if host == super::patroni::DIRECTORY {
            return refuse(format!(
                "the directory {host} is for the database hosts; use the host's full name"
            ));
        }
        if hosts.len() > 1 && is_loopback(host) {
            return refuse(format!("the other hosts cannot reach {host}; use its name on the network"));
        }
    }
    Ok(())
}
