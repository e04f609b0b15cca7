//! Validates the domain and the list of hosts.

use seawall_operator::regions::topology::names::{HOSTS_MAX, NAME_LEN_MAX, dns_name};
pub(super) use seawall_operator::regions::topology::names::{host, is_loopback};

use crate::exit::Failure;

/// The systems that the balancer serves, each as `NAME.DOMAIN`.
pub(super) const PUBLIC: [&str; 6] = ["links", "chat", "feed", "graph", "registry", "operator"];

pub(super) fn domain(text: &str) -> Result<String, String> {
    let fits = |domain: &String| PUBLIC.iter().all(|system| system.len() + 1 + domain.len() <= NAME_LEN_MAX);
    dns_name(text).filter(fits).ok_or_else(|| "use a DNS name, such as example.org".into())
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
