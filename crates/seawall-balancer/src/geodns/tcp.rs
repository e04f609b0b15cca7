//! Serves DNS over TCP (RFC 7766). A connection's queries are answered in order, since none of them waits.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use seawall_net::tasks::Tasks;
use seawall_policy::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{sleep, timeout};

use super::Steering;
use super::query::QUERY_LEN_MAX;
use super::responder::Transport;

/// Per address. A further one closes the oldest: were it refused, idle connections could lock out the resolvers that
/// the rate limit sends here.
const CONNECTIONS_MAX: usize = 256;
/// For a whole query to arrive and its response to be sent.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// After `accept` fails, as it does while no file descriptor is free.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Never returns. Dropping it closes its connections, each after the query that has arrived.
pub(super) async fn accept(listener: TcpListener, steering: Arc<Steering>, tasks: Tasks, mut rng: Rng) {
    let mut open = VecDeque::<oneshot::Sender<()>>::new();
    loop {
        let Ok((stream, client)) = listener.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        open.retain(|connection| !connection.is_closed());
        if open.len() == CONNECTIONS_MAX {
            open.pop_front();
        }
        let (close, mut closed) = oneshot::channel();
        open.push_back(close);
        let mut connection = Connection {
            stream,
            client: client.ip(),
            steering: steering.clone(),
            rng: Rng::new(rng.next_u64()),
        };
        tasks.connection("geodns connection", async move {
            loop {
                tokio::select! {
                    biased;
                    result = timeout(EXCHANGE_TIMEOUT, connection.exchange()) => {
                        if !matches!(result, Ok(Ok(()))) || closed.try_recv() == Err(TryRecvError::Closed) {
                            return;
                        }
                    }
                    _ = &mut closed => return,
                }
            }
        });
    }
}

struct Connection {
    stream: TcpStream,
    client: IpAddr,
    steering: Arc<Steering>,
    rng: Rng,
}

impl Connection {
    async fn exchange(&mut self) -> io::Result<()> {
        let len = usize::from(self.stream.read_u16().await?);
        if len > QUERY_LEN_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let (mut packet, mut response) = (vec![0; len], Vec::new());
        self.stream.read_exact(&mut packet).await?;
        if let Some(snapshot) = &*self.steering.snapshot.load() {
            snapshot.metrics.tcp_queries.inc();
            snapshot.respond(&packet, (self.client, Transport::Tcp), &mut self.rng, &mut response);
        }
        if response.is_empty() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        response.splice(..0, (response.len() as u16).to_be_bytes());
        self.stream.write_all(&response).await
    }
}
