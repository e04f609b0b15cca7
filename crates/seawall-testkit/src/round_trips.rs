//! Counts the round trips to a server for which an operation waits, on any number of connections.
//!
//! A relay holds the server's responses and releases them in steps. A request that depends on a response is answered in a
//! later step, so the steps are an upper bound. A slow machine or background work can only raise it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::wait::eventually;

/// Steps grow by this with each attempt, until the machine keeps up with them.
const STEP_GROWTH: Duration = Duration::from_millis(10);
/// Well below the time after which the store gives up on a response.
const STEP_MAX: Duration = Duration::from_millis(200);
const CHUNK_BYTES: usize = 16 << 10;
const HELD_CHUNKS_MAX: usize = 1024;

/// The number of the current step, or `None` while responses pass freely.
type Step = Option<u32>;

/// A relay in front of a server. Dropping it closes its connections.
#[derive(Debug)]
pub struct RoundTrips {
    address: SocketAddr,
    step: watch::Sender<Step>,
    _accepting: JoinSet<()>,
}

impl RoundTrips {
    pub async fn start(server: SocketAddr) -> io::Result<RoundTrips> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let (step, steps) = watch::channel(None);

        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(relay(client, server, steps.clone()));
            }
        });
        Ok(RoundTrips { address, step, _accepting: accepting })
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Repeats `operation` until it has once taken between 1 and `budget` round trips.
    ///
    /// # Panics
    /// If it never does.
    pub async fn assert_at_most(&self, budget: u32, name: &str, mut operation: impl AsyncFnMut()) {
        let mut step = STEP_GROWTH;
        eventually(&format!("{name} takes at most {budget} round trips"), async || {
            step = STEP_MAX.min(step + STEP_GROWTH);
            // For what the last attempt has left to do in the background.
            tokio::time::sleep(step).await;
            (1..=budget).contains(&self.count(step, operation()).await)
        })
        .await;
    }

    async fn count(&self, step: Duration, operation: impl Future<Output = ()>) -> u32 {
        let mut operation = pin!(operation);
        let mut count = 0;
        self.step.send_replace(Some(count));
        while tokio::time::timeout(step, &mut operation).await.is_err() {
            count += 1;
            self.step.send_replace(Some(count));
        }
        self.step.send_replace(None);
        count
    }
}

async fn relay(mut client: TcpStream, server: SocketAddr, step: watch::Receiver<Step>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let (sender, mut held) = mpsc::channel::<(Step, Vec<u8>)>(HELD_CHUNKS_MAX);
    let mut later = step.clone();

    let hold = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let len @ 1.. = from_server.read(&mut buffer).await? {
            let arrived_in = *step.borrow();
            sender.send((arrived_in, buffer[..len].to_vec())).await.map_err(io::Error::other)?;
        }
        io::Result::Ok(())
    };
    let release = async move {
        while let Some((arrived_in, chunk)) = held.recv().await {
            drop(later.wait_for(|now| arrived_in.is_none() || *now != arrived_in).await);
            to_client.write_all(&chunk).await?;
        }
        to_client.shutdown().await
    };
    let forward = async move {
        tokio::io::copy(&mut from_client, &mut to_server).await?;
        to_server.shutdown().await
    };
    tokio::try_join!(hold, release, forward).map(drop)
}
