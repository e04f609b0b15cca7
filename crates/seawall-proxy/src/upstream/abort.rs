//! Ends the requests in flight on a backend that has stopped responding.
//!
//! The engine cannot tell that from a slow request, and the kernel of a stopped process still acknowledges
//! everything. So the handler, which runs the health checks, decides.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Context;
use std::time::Duration;

use seawall_policy::Mono;
use tokio::sync::Notify;

use crate::timer::NEVER;

/// An attempt subscribes only after this time, because that takes a lock which all workers share.
const SUBSCRIBE_AFTER: Duration = Duration::from_millis(250);

/// Shared by the endpoints of one backend.
#[derive(Debug, Default)]
pub struct Abort {
    generation: AtomicU64,
    notify: Notify,
}

impl Abort {
    /// Breaks the attempts, streams and tunnels that have started so far. Call it again for as long as the backend is
    /// silent, because a tunnel that has just received data is spared.
    pub fn abort_all(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
        self.notify.notify_waiters();
    }

    async fn aborted(self: Arc<Abort>, since: u64) {
        let notified = pin!(self.notify.notified());
        if self.generation.load(Ordering::SeqCst) == since {
            notified.await;
        }
    }
}

/// One attempt's view of its backend's [`Abort`].
pub(crate) struct AbortWatch {
    generation: u64,
    /// When the attempt must next be polled, at the latest.
    pub(crate) subscribe_at: Mono,
    aborted: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

impl AbortWatch {
    pub(crate) fn new(abort: Option<&Arc<Abort>>, now: Mono) -> AbortWatch {
        let (generation, subscribe_at) = abort
            .map_or((0, NEVER), |abort| (abort.generation.load(Ordering::SeqCst), now + SUBSCRIBE_AFTER));
        AbortWatch { generation, subscribe_at, aborted: None }
    }

    /// Whether the attempt is aborted. A caller without a timer passes [`NEVER`] to subscribe at once.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, abort: Option<&Arc<Abort>>, now: Mono) -> bool {
        let Some(abort) = abort else { return false };
        if self.aborted.is_none() && now >= self.subscribe_at {
            self.aborted = Some(Box::pin(abort.clone().aborted(self.generation)));
            self.subscribe_at = NEVER;
        }
        self.aborted.take_if(|aborted| aborted.as_mut().poll(cx).is_ready()).is_some()
    }
}
