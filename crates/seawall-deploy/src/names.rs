//! Validates the domain and the list of hosts.

use seawall_net::systems::{self, SHARDED};
use seawall_operator::regions::topology::names::{HOSTS_MAX, NAME_LEN_MAX, dns_name};
pub use seawall_operator::regions::topology::names::{host, is_loopback};

use crate::error::Error;

/// The systems that the balancer serves, each as `NAME.DOMAIN`.
pub const PUBLIC: [&str; SHARDED.len() + 2] = systems::names_callers_first(&[], &["registry", "operator"]);

pub fn domain(text: &str) -> Result<String, String> {
    let fits = |domain: &String| PUBLIC.iter().all(|system| system.len() + 1 + domain.len() <= NAME_LEN_MAX);
    dns_name(text).filter(fits).ok_or_else(|| "use a DNS name, such as example.org".into())
}

/// Checks that the hosts can form one cluster.
pub fn check(hosts: &[String]) -> Result<(), Error> {
    let refuse = |message: String| Err(Error::Usage(message));
    if hosts.len() > HOSTS_MAX {
        return refuse(format!("a cluster has at most {HOSTS_MAX} hosts"));
    }
    for (index, host) in hosts.iter().enumerate() {
        if hosts[..index].contains(host) {
            return refuse(format!("{host} would be in the cluster twice"));
        }
        if host == crate::patroni::DIRECTORY {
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
