//! Connects the responder to a port.

use std::future::ready;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use seawall_dns::{Port, WhenFull};
use seawall_net::host::Host;
use seawall_policy::Rng;

use super::Steering;
use super::responder::Transport;

/// Per address. A further one closes the oldest: were it refused, idle connections could lock out the resolvers that
/// the rate limit sends to TCP.
const CONNECTIONS_MAX: usize = 256;

/// Starts to serve the sockets that were bound since the last call.
pub(super) fn serve(port: &mut Port, host: &Host, steering: &Arc<Steering>, rng: &mut Rng) -> io::Result<()> {
    serve_tcp(port, steering.clone(), rng.next_u64())?;
    port.serve_udp_on_threads("geodns-udp", || udp_responder(steering.clone(), host, rng.next_u64()))
}

fn serve_tcp(port: &mut Port, steering: Arc<Steering>, seed: u64) -> io::Result<()> {
    let seed = Arc::new(AtomicU64::new(seed));
    port.serve_tcp(CONNECTIONS_MAX, WhenFull::CloseOldest, move |query: BytesMut, client: IpAddr| {
        let mut rng = Rng::new(seed.fetch_add(1, Ordering::Relaxed));
        let mut response = Vec::new();
        if let Some(snapshot) = &*steering.snapshot.load() {
            snapshot.metrics.tcp_queries.inc();
            snapshot.respond(&query, (client, Transport::Tcp), &mut rng, &mut response);
        }
        if response.is_empty() { None } else { Some(ready(response)) }
    })
}

fn udp_responder(
    steering: Arc<Steering>,
    host: &Host,
    seed: u64,
) -> impl FnMut(&[u8], IpAddr, &mut Vec<u8>) + Send + use<> {
    let clock = host.clock.clone();
    let mut rng = Rng::new(seed);
    move |query: &[u8], client: IpAddr, response: &mut Vec<u8>| {
        if let Some(snapshot) = &*steering.snapshot.load() {
            snapshot.respond(query, (client, Transport::Udp(clock.coarse())), &mut rng, response);
        }
    }
}
