//! Reports a taken port before any system starts, because their log would bury the cause.

use std::io::ErrorKind;
use std::net::SocketAddr;

use seawall_net::host::chain;
use seawall_net::listeners::{Exposure, Listeners};
use tokio::net::TcpSocket;

use crate::config::Config;
use crate::exit::Failure;

pub(super) fn check_free(config: &Config, exposure: &Exposure) -> Result<(), Failure> {
    // A document in the registry may replace the listeners.
    if !config.balancer.config_key.is_empty() {
        return Ok(());
    }

    for (key, listener) in config.balancer.listeners() {
        if listener.is_udp() || !seems_taken(listener.listen) {
            continue;
        }

        // The real bind decides: it waits for a predecessor that is exiting, and describes the holder.
        let bound = Listeners::new(exposure.clone()).tcp_group(&key, listener.listen, listener.purpose(), 1);
        if let Err(error) = bound {
            let flag = if key == "balancer.listen" { " (see --listen)" } else { "" };
            return Err(Failure::Failed(config.origin.apps.with_users_keys(&chain(&error)) + flag));
        }
    }
    Ok(())
}

/// Keeps `seawall run` from recording its application in another installation's registry while its own fails to start.
pub(super) fn check_alone(config: &Config) -> Result<(), Failure> {
    let addr = config.registry.listen;
    if !seems_taken(addr) {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "registry.listen: {addr} is taken. If Seawall runs already, add an [app.NAME] to its configuration and reload \
         it; otherwise choose another address with --set registry.listen=ADDR"
    )))
}

/// Binds without listening, so that no client connects to a socket that is about to close.
fn seems_taken(addr: SocketAddr) -> bool {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let bound = socket.and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind(addr)
    });
    bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}
