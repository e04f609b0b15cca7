//! Connects the responder to a TCP listener.

use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use seawall_net::dns::{TcpServer, WhenFull};
use seawall_net::tasks::Tasks;
use seawall_policy::Rng;
use tokio::net::TcpListener;

use super::Steering;
use super::responder::Transport;

/// Per address. A further one closes the oldest: were it refused, idle connections could lock out the resolvers that
/// the rate limit sends here.
const CONNECTIONS_MAX: usize = 256;

/// Never returns. Dropping it closes its connections.
pub(super) async fn accept(listener: TcpListener, steering: Arc<Steering>, tasks: Tasks, seed: u64) {
    let seed = Arc::new(AtomicU64::new(seed));
    let respond = move |query: BytesMut, client: IpAddr| {
        let mut rng = Rng::new(seed.fetch_add(1, Ordering::Relaxed));
        let mut response = Vec::new();
        if let Some(snapshot) = &*steering.snapshot.load() {
            snapshot.metrics.tcp_queries.inc();
            snapshot.respond(&query, (client, Transport::Tcp), &mut rng, &mut response);
        }
        if response.is_empty() { None } else { Some(ready(response)) }
    };

    let server =
        TcpServer { listener, tasks, connections_max: CONNECTIONS_MAX, when_full: WhenFull::CloseOldest };
    server.run(respond).await;
}
