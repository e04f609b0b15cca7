//! Starts Debian's nats-server with a WebSocket listener.
//!
//! TLS, compression, authentication and logging are off, so that the benchmark baseline runs at its best. The
//! buffer for a slow subscriber keeps its default of 64 MiB, so none is disconnected here.

use std::net::SocketAddr;

use super::program::{NATS, pinned};
use super::{Server, free_address, temp_dir, write};
use crate::ServerError;

/// Starts it on free ports, pinned to `core` if given. The server's address is the WebSocket listener; the
/// second address is for NATS clients.
pub async fn start(core: Option<u32>) -> Result<(Server, SocketAddr), ServerError> {
    let binary = NATS.find()?;
    let (websocket, clients) = (free_address()?, free_address()?);
    let dir = temp_dir()?;
    let file = dir.path().join("nats.conf");
    write(&file, &configuration(websocket, clients))?;
    let command = pinned(&binary, vec!["-c".into(), file.into()], core);
    let server = Server::start_listening("nats", command, dir, websocket, &[websocket, clients]).await?;
    Ok((server, clients))
}

fn configuration(websocket: SocketAddr, clients: SocketAddr) -> String {
    let (host, port) = (websocket.ip(), websocket.port());
    format!(
        "listen: \"{clients}\"\nmax_connections: 65536\n\
         websocket {{ host: \"{host}\", port: {port}, no_tls: true, compression: false }}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn websocket_listener_is_separate_and_has_no_tls() {
        let text = configuration("127.0.0.1:81".parse().unwrap(), "127.0.0.1:82".parse().unwrap());
        assert!(
            text.contains("listen: \"127.0.0.1:82\"") && text.contains("port: 81, no_tls: true"),
            "{text}"
        );
    }
}
