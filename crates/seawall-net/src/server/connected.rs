//! Counts and limits the connections of a port, including upgraded ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustls::ServerConnection;
use tokio::sync::{Semaphore, SemaphorePermit};

#[derive(Debug)]
pub(super) struct Connections {
    permits: Semaphore,
    open: AtomicUsize,
}

impl Connections {
    pub(super) fn new(max: usize) -> Arc<Connections> {
        Arc::new(Connections { permits: Semaphore::new(max), open: AtomicUsize::new(0) })
    }

    /// Waits for a permit to pass to [`Connected::new`].
    pub(super) async fn acquire(&self) -> SemaphorePermit<'_> {
        match self.permits.acquire().await {
            Ok(permit) => permit,
            // The semaphore is never closed.
            Err(_) => std::future::pending().await,
        }
    }

    pub(super) fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }
}

/// A guard for one connection. Until dropped, it counts towards `connections_max` and draining waits for it.
#[derive(Debug)]
pub struct Connected {
    connections: Arc<Connections>,
    /// Carried here because `Upgraded` cannot gain a field without breaking its users.
    pub(crate) tls: Option<Box<ServerConnection>>,
}

impl Connected {
    pub(super) fn new(connections: &Arc<Connections>, permit: SemaphorePermit<'_>) -> Connected {
        // Storing the permit would take three words instead of one, and there may be 100,000 of these.
        permit.forget();
        connections.open.fetch_add(1, Ordering::Relaxed);
        Connected { connections: connections.clone(), tls: None }
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.connections.open.fetch_sub(1, Ordering::Relaxed);
        self.connections.permits.add_permits(1);
    }
}
