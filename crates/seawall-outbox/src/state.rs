//! What the workers and the cleanup share.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use seawall_net::tasks::Tasks;
use seawall_policy::Clock;
use tokio::sync::Notify;

use crate::metrics::Metrics;
use crate::throttle::Throttles;
use crate::{ExpiryDelay, Options, Sender};

pub(crate) struct Shared<T> {
    pub(crate) options: Options,
    pub(crate) sender: Arc<dyn Sender>,
    pub(crate) throttles: Arc<Throttles>,
    pub(crate) queues: Mutex<Vec<Arc<Queue<T>>>>,
    pub(crate) metrics: Metrics,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) tasks: Tasks,
}

/// One shard's messages.
pub(crate) struct Queue<T> {
    pub(crate) table: T,
    /// False if the last cleanup found no rows, and the worker has seen none since.
    pub(crate) may_have_rows: AtomicBool,
    /// This process has given a message a new due time.
    pub(crate) rescheduled: Notify,
    /// For each destination that has rows.
    pub(crate) expiries: Mutex<HashMap<String, Expiries>>,
}

/// The state of one destination's age limits.
#[derive(Default)]
pub(crate) struct Expiries {
    pub(crate) pending: ExpiryDelay,
    pub(crate) failed: ExpiryDelay,
}

impl<T> Queue<T> {
    pub(crate) fn expiries(&self) -> MutexGuard<'_, HashMap<String, Expiries>> {
        self.expiries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Shared<T> {
    pub(crate) fn queues(&self) -> Vec<Arc<Queue<T>>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
