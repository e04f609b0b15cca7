//! Serves one UDP socket in a task.

use std::sync::Arc;

use seawall_net::tasks::Tasks;
use tokio::net::UdpSocket;

use crate::QUERY_BYTES_MAX;

/// The response to a query over UDP.
pub enum Reply<F> {
    /// It is sent at once.
    Ready(Vec<u8>),
    /// A task waits for it. The caller limits their number and their time.
    Pending(F),
}

/// Never returns.
pub(crate) async fn serve<R, F>(socket: UdpSocket, tasks: Tasks, respond: R)
where
    R: Fn(&[u8]) -> Option<Reply<F>>,
    F: Future<Output = Vec<u8>> + Send + 'static,
{
    let socket = Arc::new(socket);
    let mut buffer = vec![0; QUERY_BYTES_MAX];
    loop {
        // An error concerns one datagram, and so does one in sending: the client asks again.
        let Ok((len, client)) = socket.recv_from(&mut buffer).await else { continue };
        let Some(reply) = respond(&buffer[..len]) else { continue };

        match reply {
            Reply::Ready(response) => drop(socket.send_to(&response, client).await),
            Reply::Pending(lookup) => {
                let socket = socket.clone();
                tasks.connection("dns query", async move {
                    let response = lookup.await;
                    // A task that waited for the socket would escape the caller's limits.
                    drop(socket.try_send_to(&response, client));
                });
            }
        }
    }
}
