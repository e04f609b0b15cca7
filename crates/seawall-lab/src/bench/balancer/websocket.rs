//! A WebSocket echo server and its client, both on the load generator's thread.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use futures_util::stream::FuturesUnordered;
use futures_util::{SinkExt, StreamExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{self, Message};
use tokio_tungstenite::{WebSocketStream, accept_async_with_config, client_async_with_config};

use super::{HOST, PATH, client};
use crate::LabError;

const MESSAGE_BYTES: usize = 128;

/// tungstenite clears its read buffer before each read, which at the default size would slow the load.
fn config() -> WebSocketConfig {
    WebSocketConfig::default().read_buffer_size(1024)
}

pub(super) struct Echo {
    listener: TcpListener,
    pub address: SocketAddr,
}

impl Echo {
    pub(super) async fn bind() -> Result<Echo, LabError> {
        let failed = || LabError::io("start the echo server");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(failed())?;
        Ok(Echo { address: listener.local_addr().map_err(failed())?, listener })
    }

    /// Serves until accepting fails.
    pub(super) async fn serve(&self) -> LabError {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, _)) => connections.push(echo(stream)),
                    Err(error) => return LabError::io("accept at the echo server")(error),
                },
                // Health probes and the end of a round close abruptly. The client reports real failures.
                Some(_) = connections.next() => {}
            }
        }
    }
}

async fn echo(stream: TcpStream) -> tungstenite::Result<()> {
    stream.set_nodelay(true)?;
    let mut socket = accept_async_with_config(stream, Some(config())).await?;
    while let Some(message) = socket.next().await {
        socket.send(message?).await?;
    }
    Ok(())
}

pub(super) struct Client {
    socket: WebSocketStream<TcpStream>,
    sent: u64,
}

impl Client {
    pub(super) async fn connect(address: SocketAddr) -> io::Result<Client> {
        let (url, stream) = (format!("ws://{HOST}{PATH}"), client::connect(address).await?);
        let (socket, _) =
            client_async_with_config(url, stream, Some(config())).await.map_err(io::Error::other)?;
        Ok(Client { socket, sent: 0 })
    }

    /// Sends a numbered message and fails unless the same one comes back. Returns its size.
    pub(super) async fn echo(&mut self) -> io::Result<usize> {
        self.sent += 1;
        let message = Message::binary(self.sent.to_be_bytes().repeat(MESSAGE_BYTES / size_of::<u64>()));
        self.socket.send(message.clone()).await.map_err(io::Error::other)?;
        match self.socket.next().await {
            Some(Ok(echoed)) if echoed == message => Ok(MESSAGE_BYTES),
            other => Err(io::Error::other(format!("{other:?} instead of the echo"))),
        }
    }
}
