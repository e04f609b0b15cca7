//! etcd, as it comes with Debian: a new cluster on this machine, durable as by default (what is written is synced).
//!
//! No TLS, and no history thrown away while a bench lasts: an opponent is shown at its best.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;

use seawall_drill::fault::process::free_ports;

use super::program::{ETCD, pinned};
use super::{Server, folder, free_address};
use crate::ServerError;

/// Starts `nodes` of them, tied to `core` if one is given. They accept connections when this returns, and answer once they
/// have found each other.
///
/// # Errors
/// When it is not installed, or does not get ready; then with its own words.
pub async fn start(nodes: usize, core: Option<u32>) -> Result<Vec<Server>, ServerError> {
    let binary = ETCD.find()?;
    let ports = free_ports(nodes).map_err(ServerError::io("find free ports"))?;
    let mut servers = Vec::new();
    for me in 0..nodes {
        let (folder, address) = (folder()?, free_address()?);
        let command = pinned(&binary, arguments(me, &ports, address, folder.path()), core);
        servers.push(Server::start_listening("etcd", command, folder, address, &[address]).await?);
    }
    Ok(servers)
}

/// Of the node that reaches the others at `ports[me]`.
fn arguments(me: usize, ports: &[u16], clients: SocketAddr, folder: &Path) -> Vec<OsString> {
    let peer = |port: &u16| format!("http://127.0.0.1:{port}");
    let all: Vec<String> = ports.iter().enumerate().map(|(i, port)| format!("n{i}={}", peer(port))).collect();
    let given = [
        ("name", format!("n{me}")),
        ("data-dir", folder.join("data").display().to_string()),
        ("listen-client-urls", format!("http://{clients}")),
        ("advertise-client-urls", format!("http://{clients}")),
        ("listen-peer-urls", peer(&ports[me])),
        ("initial-advertise-peer-urls", peer(&ports[me])),
        ("initial-cluster", all.join(",")),
        ("logger", "zap".to_owned()),
        ("log-level", "error".to_owned()),
    ];
    given.into_iter().map(|(name, value)| format!("--{name}={value}").into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_is_told_of_all_and_listens_at_its_own_place() {
        let arguments = arguments(1, &[1, 2], "127.0.0.1:9".parse().unwrap(), Path::new("/f"));
        for wanted in [
            "--name=n1",
            "--listen-peer-urls=http://127.0.0.1:2",
            "--initial-cluster=n0=http://127.0.0.1:1,n1=http://127.0.0.1:2",
            "--data-dir=/f/data",
        ] {
            assert!(arguments.contains(&wanted.into()), "{arguments:?}");
        }
    }
}
