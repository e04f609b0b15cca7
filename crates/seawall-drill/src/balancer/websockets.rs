//! WebSocket clients that exchange numbered messages and never reconnect.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;

use super::traffic::TIMEOUT;

const MESSAGE_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct WebSockets {
    is_stopped: watch::Sender<bool>,
    clients: JoinSet<bool>,
}

impl WebSockets {
    /// Opens `count` connections to `pool` through the balancer.
    pub(crate) async fn open(balancer: SocketAddr, pool: &str, count: usize) -> io::Result<WebSockets> {
        let (is_stopped, mut clients) = (watch::Sender::new(false), JoinSet::new());
        for client in 0..count {
            let stream = TcpStream::connect(balancer).await?;
            let handshake = tokio_tungstenite::client_async(format!("ws://{pool}/"), stream);
            let (socket, _) = timeout(TIMEOUT, handshake).await?.map_err(io::Error::other)?;
            clients.spawn(survives(socket, client, is_stopped.subscribe()));
        }
        Ok(WebSockets { is_stopped, clients })
    }

    /// Closes the connections and returns how many had broken or received a wrong message.
    pub(crate) async fn count_dropped(self) -> usize {
        self.is_stopped.send_replace(true);
        self.clients.join_all().await.into_iter().filter(|survived| !survived).count()
    }
}

async fn survives(
    mut socket: WebSocketStream<TcpStream>,
    client: usize,
    is_stopped: watch::Receiver<bool>,
) -> bool {
    for number in 0u64.. {
        // Read first, so that the last message is sent after everything that the drill did.
        let is_last = *is_stopped.borrow();
        let message = Message::text(format!("{client}-{number}"));
        let echo = async {
            socket.send(message.clone()).await.ok()?;
            socket.next().await?.ok()
        };
        if timeout(TIMEOUT, echo).await.ok().flatten() != Some(message) {
            return false;
        }
        if is_last {
            break;
        }
        sleep(MESSAGE_INTERVAL).await;
    }
    true
}
