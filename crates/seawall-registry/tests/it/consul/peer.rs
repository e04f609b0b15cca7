//! A real Consul on loopback.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use seawall_testkit::wait::eventually;
use seawall_testkit::{free_ports, http};

pub(crate) struct Consul {
    process: Child,
    pub(crate) address: SocketAddr,
    _data: tempfile::TempDir,
}

/// Consul's binary, which only `cargo xtask verify consul` provides.
pub(crate) fn binary() -> Option<OsString> {
    std::env::var_os("SEAWALL_CONSUL")
}

impl Consul {
    /// One server, named like the registry's default node. `settings` is further configuration in HCL.
    pub(crate) async fn start(binary: &std::ffi::OsStr, settings: &str) -> Consul {
        let (data, ports) = (tempfile::tempdir().unwrap(), free_ports(3).unwrap());
        let config = format!(
            "disable_update_check=true ports{{http={} serf_lan={} server={} dns=-1 serf_wan=-1}} \
             performance{{raft_multiplier=1}}",
            ports[0], ports[1], ports[2]
        );
        let mut command = Command::new(binary);
        command.args(["agent", "-server", "-bootstrap", "-node=registry-1", "-bind=127.0.0.1"]);
        command.args(["-hcl", &config, "-hcl", settings]);
        let process = command.arg("-data-dir").arg(data.path()).stdout(Stdio::null()).spawn().unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], ports[0]));
        let consul = Consul { process, address, _data: data };
        eventually("Consul has listed itself with its tagged addresses", async || {
            std::net::TcpStream::connect(address).is_ok()
                && http::request(address, "GET", "/v1/health/service/consul", "", b"")
                    .await
                    .text()
                    .contains("lan_ipv4")
        })
        .await;
        consul
    }
}

impl Drop for Consul {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
