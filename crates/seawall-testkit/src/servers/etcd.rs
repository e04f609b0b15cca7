//! Starts a local cluster of Debian's etcd, with its default durability (writes are synced).
//!
//! TLS and compaction are off, so that the benchmark baseline runs at its best.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;

use seawall_rig::fault::process::free_ports;

use super::program::{ETCD, pinned};
use super::{Server, free_address, temp_dir};
use crate::ServerError;

/// Starts `nodes` members, pinned to `core` if given. They accept connections when this returns, and serve
/// requests once they have elected a leader.
pub async fn start(nodes: usize, core: Option<u32>) -> Result<Vec<Server>, ServerError> {
    let binary = ETCD.find()?;
    let ports = free_ports(nodes).map_err(ServerError::io("find free ports"))?;
    let mut servers = Vec::new();
    for me in 0..nodes {
        let (dir, address) = (temp_dir()?, free_address()?);
        let command = pinned(&binary, arguments(me, &ports, address, dir.path()), core);
        servers.push(Server::start_listening("etcd", command, dir, address, &[address]).await?);
    }
    Ok(servers)
}

/// The arguments of the member whose peer port is `ports[me]`.
fn arguments(me: usize, ports: &[u16], clients: SocketAddr, dir: &Path) -> Vec<OsString> {
    let peer = |port: &u16| format!("http://127.0.0.1:{port}");
    let all: Vec<String> = ports.iter().enumerate().map(|(i, port)| format!("n{i}={}", peer(port))).collect();
    let flags = [
        ("name", format!("n{me}")),
        ("data-dir", dir.join("data").display().to_string()),
        ("listen-client-urls", format!("http://{clients}")),
        ("advertise-client-urls", format!("http://{clients}")),
        ("listen-peer-urls", peer(&ports[me])),
        ("initial-advertise-peer-urls", peer(&ports[me])),
        ("initial-cluster", all.join(",")),
        ("logger", "zap".to_owned()),
        ("log-level", "error".to_owned()),
    ];
    flags.into_iter().map(|(name, value)| format!("--{name}={value}").into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_gets_its_own_port_and_all_peers() {
        let arguments = arguments(1, &[1, 2], "127.0.0.1:9".parse().unwrap(), Path::new("/f"));
        for expected in [
            "--name=n1",
            "--listen-peer-urls=http://127.0.0.1:2",
            "--initial-cluster=n0=http://127.0.0.1:1,n1=http://127.0.0.1:2",
            "--data-dir=/f/data",
        ] {
            assert!(arguments.contains(&expected.into()), "{arguments:?}");
        }
    }
}
