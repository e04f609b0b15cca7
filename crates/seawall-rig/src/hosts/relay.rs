//! The fault proxy on a host, for delays and the other faults that the kernel may lack without netem.

use std::net::SocketAddr;
use std::sync::Arc;

use seawall_policy::Clock;
use tokio::runtime::{Builder, Runtime};

use super::{Host, RigError};
use crate::fault::proxy::Proxy;

/// A [`Proxy`] whose sockets belong to a host. On the server's own host, the server's certificate stays valid and
/// clients need only another port. It is a thread of this process, so kills and pauses of the host pass it by, and
/// it must be started again after a power loss.
#[derive(Debug)]
pub struct Relay {
    proxy: Proxy,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
}

impl Relay {
    /// Listens on `port` of `host` and forwards each connection to `server`.
    pub fn start(
        host: &Host,
        port: u16,
        server: SocketAddr,
        seed: u64,
        clock: Arc<dyn Clock>,
    ) -> Result<Relay, RigError> {
        let listen = SocketAddr::from((host.ip(), port));
        let start = || {
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
            let proxy = runtime.block_on(Proxy::start_on(listen, server, seed, clock))?;
            Ok(Relay { proxy, runtime: Some(runtime) })
        };
        host.enter(start)?.map_err(RigError::io(format!("start a proxy on {listen}")))
    }

    /// The proxy, to set and clear faults.
    #[must_use]
    pub fn proxy(&self) -> &Proxy {
        &self.proxy
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        // Dropping a runtime waits for it, which panics in async code.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
