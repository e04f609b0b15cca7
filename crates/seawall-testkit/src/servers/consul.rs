//! Starts one Consul server as a benchmark baseline, with the settings that its documentation advises for production.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;

use seawall_rig::fault::process::free_ports;

use super::program::pinned;
use super::{Server, free_address, temp_dir};
use crate::ServerError;

/// Returns the server, pinned to `core` if given, and its DNS address. It may not have elected itself yet.
pub async fn start(binary: &Path, core: Option<u32>) -> Result<(Server, SocketAddr), ServerError> {
    let (dir, http, dns) = (temp_dir()?, free_address()?, free_address()?);
    let ports = free_ports(2).map_err(ServerError::io("find free ports"))?;
    let settings = format!(
        "disable_update_check=true log_level=\"err\" performance{{raft_multiplier=1}} \
         ports{{http={} dns={} serf_lan={} server={} serf_wan=-1}}",
        http.port(),
        dns.port(),
        ports[0],
        ports[1]
    );
    let args = ["agent", "-server", "-bootstrap", "-bind=127.0.0.1", "-hcl", &settings, "-data-dir"];
    let args = args.map(OsString::from).into_iter().chain([dir.path().join("data").into()]).collect();
    let server =
        Server::start_listening("consul", pinned(binary, args, core), dir, http, &[http, dns]).await?;
    Ok((server, dns))
}
