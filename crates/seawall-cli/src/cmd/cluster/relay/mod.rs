//! `seawall cluster relay`: gives Patroni, which takes one Consul address, whichever registry server is ready.
//!
//! It copies bytes, so TLS and the token pass from Patroni to the registry, and the relay holds no secret. Every
//! server's certificate is valid for 127.0.0.1. It is a process of its own, because it must outlast this host's Seawall.

mod probe;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use seawall_deploy::relay::ADDRESS;
use seawall_net::transport::detect_silence;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::probe::Prober;
use crate::config::Log;
use crate::exit::Failure;

/// Patroni gives a request 2 s, which must cover a second server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Each takes two of a service's 1,024 descriptors. One Patroni opens up to 10.
const CONNECTIONS_MAX: usize = 400;
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// The servers that connections may use, the preferred one first.
type Usable = Vec<SocketAddr>;

#[derive(Args)]
pub(crate) struct RelayArgs {
    /// File with one HOST:PORT per line, the preferred server first; changes apply at once
    #[arg(long, value_name = "FILE", default_value = "/etc/patroni/registries")]
    registries_file: PathBuf,
    /// PEM file with the CAs of the servers' certificates
    #[arg(long, value_name = "FILE", default_value = "/etc/patroni/ca.pem")]
    ca_file: PathBuf,
    /// Loopback address to listen on
    #[arg(long, value_name = "ADDR", default_value = ADDRESS)]
    listen: SocketAddr,
}

/// Returns only if it cannot start.
pub(super) fn run(args: &RelayArgs) -> Result<(), Failure> {
    if !args.listen.ip().is_loopback() {
        return Err(Failure::Usage(format!(
            "--listen {}: use a loopback address, or the registry would take other hosts' requests for this host's",
            args.listen
        )));
    }
    crate::up::init_logging(&Log::default())?;

    let runtime = Builder::new_current_thread().enable_all().build().map_err(Failure::internal)?;
    runtime.block_on(async {
        let prober = Prober::new(args)?;
        let listener = TcpListener::bind(args.listen)
            .await
            .map_err(|error| Failure::Failed(format!("cannot listen on {}: {error}", args.listen)))?;
        let (sender, usable) = watch::channel(Usable::new());
        tokio::join!(prober.run(sender), serve(listener, usable));
        Ok(())
    })
}

async fn serve(listener: TcpListener, mut usable: watch::Receiver<Usable>) {
    // Until the first probes have ended, connections wait in the backlog.
    _ = usable.changed().await;

    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((client, _)) => connections.push(relay(client, usable.clone())),
                Err(_) => sleep(ACCEPT_RETRY).await,
            },
            Some(()) = connections.next() => {}
        }
    }
}

/// Closes the connection once its server is no longer usable, so that the client's retry reaches another.
async fn relay(mut client: TcpStream, mut usable: watch::Receiver<Usable>) {
    let candidates = usable.borrow().clone();
    for address in candidates {
        let Ok(Ok(mut server)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await else {
            continue;
        };
        // The connection works without these options.
        _ = client.set_nodelay(true).and(server.set_nodelay(true)).and(detect_silence(&server));

        tokio::select! {
            _ = copy_bidirectional(&mut client, &mut server) => {}
            _ = usable.wait_for(|usable| !usable.contains(&address)) => {}
        }
        return;
    }
}
