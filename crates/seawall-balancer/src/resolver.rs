//! Resolves backends' host names with the system's resolver, so that `/etc/hosts` and search domains apply.
//!
//! That interface gives no TTL, so names are resolved at a fixed interval. A failed lookup keeps the last
//! addresses: an outage of DNS must not become an outage of the service.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use seawall_net::tasks::Tasks;
use tokio::sync::{Semaphore, mpsc, watch};

/// Concurrent lookups. Each blocks a thread.
const LOOKUPS_MAX: usize = 16;
const RESULTS_MAX: usize = 256;

/// Returns a name's addresses. It may block.
pub(crate) type Lookup = fn(&str) -> io::Result<Vec<IpAddr>>;

pub(crate) fn system_lookup(name: &str) -> io::Result<Vec<IpAddr>> {
    Ok((name, 0).to_socket_addrs()?.map(|addr| addr.ip()).collect())
}

/// A name with its addresses, sorted; `None` if the lookup failed.
pub(crate) type Resolved = (String, Option<Vec<IpAddr>>);

pub(crate) struct Resolver {
    tasks: Tasks,
    lookup: Lookup,
    permits: Arc<Semaphore>,
    /// Each name's interval. Dropping the sender ends its task.
    names: BTreeMap<String, watch::Sender<Duration>>,
    results: (mpsc::Sender<Resolved>, mpsc::Receiver<Resolved>),
}

impl Resolver {
    pub(crate) fn new(tasks: Tasks, lookup: Lookup) -> Resolver {
        let (permits, results) = (Arc::new(Semaphore::new(LOOKUPS_MAX)), mpsc::channel(RESULTS_MAX));
        Resolver { tasks, lookup, permits, names: BTreeMap::new(), results }
    }

    /// Resolves exactly these names from now on. Returns the new ones.
    pub(crate) fn watch(&mut self, names: &BTreeSet<&str>, interval: Duration) -> BTreeSet<String> {
        self.names.retain(|name, _| names.contains(name.as_str()));
        for current in self.names.values().filter(|current| *current.borrow() != interval) {
            current.send_replace(interval);
        }
        let new: BTreeSet<String> = names
            .iter()
            .filter(|name| !self.names.contains_key(**name))
            .map(|name| (*name).to_owned())
            .collect();
        for name in &new {
            let (sender, interval) = watch::channel(interval);
            self.names.insert(name.clone(), sender);
            self.tasks.connection("balancer-resolve", self.resolve_repeatedly(name.clone(), interval));
        }
        new
    }

    /// The next lookup's result.
    pub(crate) async fn next(&mut self) -> Option<Resolved> {
        self.results.1.recv().await
    }

    fn resolve_repeatedly(
        &self,
        name: String,
        mut interval: watch::Receiver<Duration>,
    ) -> impl Future<Output = ()> + use<> {
        let (tasks, lookup, permits, results) =
            (self.tasks.clone(), self.lookup, self.permits.clone(), self.results.0.clone());
        async move {
            let mut was_failing = false;
            loop {
                let (host, permit) = (name.clone(), permits.acquire().await);
                let Ok(result) = tasks.blocking(move || lookup(&host)).await else { return };
                drop(permit);
                match (&result, std::mem::replace(&mut was_failing, result.is_err())) {
                    (Err(error), false) => {
                        tracing::warn!(name, %error, "cannot resolve a backend, keeping its last addresses")
                    }
                    (Ok(_), true) => tracing::info!(name, "backend name resolves again"),
                    _ => {}
                }
                let addresses = result.ok().map(|all| BTreeSet::from_iter(all).into_iter().collect());
                let pause = *interval.borrow_and_update();
                if results.send((name.clone(), addresses)).await.is_err()
                    || matches!(tokio::time::timeout(pause, interval.changed()).await, Ok(Err(_)))
                {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::*;

    #[tokio::test]
    async fn names_are_resolved_again_and_failures_are_not_addresses() {
        static CALLS: AtomicU8 = AtomicU8::new(0);
        let lookup: Lookup = |_| match CALLS.fetch_add(1, Ordering::Relaxed) {
            1 => Err(io::Error::other("timed out")),
            n => Ok(vec![[10, 0, 0, 9].into(), [10, 0, 0, n].into(), [10, 0, 0, 9].into()]),
        };
        let mut resolver = Resolver::new(seawall_testkit::host("balancer").tasks, lookup);
        assert_eq!(resolver.watch(&["a.test"].into(), Duration::from_millis(1)).len(), 1);
        for expected in [Some(0), None, Some(2)] {
            let expected = expected.map(|n| vec![[10, 0, 0, n].into(), [10, 0, 0, 9].into()]);
            assert_eq!(resolver.next().await.unwrap(), ("a.test".to_owned(), expected));
        }
    }
}
