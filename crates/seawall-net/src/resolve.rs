//! Resolves `host:port` addresses with the system's resolver, and keeps the results current.
//!
//! That interface gives no TTL, so a name is looked up again at a fixed interval. Meanwhile, and after a failed
//! lookup, callers get the last addresses: an outage of DNS must not become an outage of the cluster.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::pki_types::DnsName;
use seawall_policy::{Clock, Mono};
use tokio::sync::watch;

/// How long a name's addresses are used before it is looked up again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The same for a name that has never resolved, such as that of a host which is still starting.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a caller waits for a name's first lookup, which then continues in the background.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Names kept, and so also the concurrent lookups.
const NAMES_MAX: usize = 1_024;
/// At the limit, names that have not been used for this long make room.
const UNUSED_MAX: Duration = Duration::from_secs(60);

type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// A cache of resolved names. Cheap to clone.
#[derive(Clone)]
pub struct Resolver {
    clock: Arc<dyn Clock>,
    lookup: Lookup,
    names: Arc<Mutex<HashMap<String, watch::Sender<Name>>>>,
}

#[derive(Default)]
struct Name {
    /// `None` until the first lookup ends.
    result: Option<Result<Vec<SocketAddr>, String>>,
    due: Mono,
    is_running: bool,
}

impl Resolver {
    /// Creates an empty cache.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Resolver {
        Resolver { clock, lookup: |address| Ok(address.to_socket_addrs()?.collect()), names: Arc::default() }
    }

    /// The addresses of `host:port`: at least one, IPv4 first. Only the first call for a name waits.
    ///
    /// # Errors
    /// The name has not resolved yet.
    pub async fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, String> {
        if let Ok(addr) = address.parse() {
            return Ok(vec![addr]);
        }
        let mut name = self.refresh(address)?;
        let first = tokio::time::timeout(WAIT_MAX, name.wait_for(|name| name.result.is_some())).await;
        let result = first.ok().and_then(|name| name.ok()?.result.clone());
        let result = result.unwrap_or_else(|| Err(format!("no response within {WAIT_MAX:?}")));
        result.map_err(|error| format!("cannot resolve {address}: {error}"))
    }

    /// Starts a lookup if one is due.
    fn refresh(&self, address: &str) -> Result<watch::Receiver<Name>, String> {
        let now = self.clock.now();
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() >= NAMES_MAX && !names.contains_key(address) {
            names.retain(|_, name| now.since(name.borrow().due) < UNUSED_MAX);
            if names.len() >= NAMES_MAX {
                return Err(format!("cannot resolve {address}: more than {NAMES_MAX} host names are in use"));
            }
        }
        let name = names.entry(address.to_owned()).or_default().clone();
        drop(names);
        let is_due = |name: &mut Name| now >= name.due && !std::mem::replace(&mut name.is_running, true);
        if name.send_if_modified(is_due) {
            let (this, own_name, address) = (self.clone(), name.clone(), address.to_owned());
            // Not a runtime's blocking thread: a lookup cannot be cancelled, and would hold up its shutdown.
            let thread = std::thread::Builder::new().name("resolve".into());
            if let Err(error) = thread.spawn(move || this.record(&own_name, (this.lookup)(&address))) {
                self.record(&name, Err(error));
            }
        }
        Ok(name.subscribe())
    }

    fn record(&self, name: &watch::Sender<Name>, found: io::Result<Vec<SocketAddr>>) {
        let found = found.map_err(|error| error.to_string()).and_then(|mut addrs| {
            addrs.sort_unstable();
            addrs.dedup();
            if addrs.is_empty() { Err("the name has no address".to_owned()) } else { Ok(addrs) }
        });
        name.send_modify(|name| {
            let has_resolved = found.is_ok() || matches!(name.result, Some(Ok(_)));
            if found.is_ok() || !has_resolved {
                name.result = Some(found);
            }
            name.due = self.clock.now() + if has_resolved { REFRESH_INTERVAL } else { RETRY_INTERVAL };
            name.is_running = false;
        });
    }
}

/// Whether `text` is a host name. A mistyped IPv4 address is not.
#[must_use]
pub fn is_host_name(text: &str) -> bool {
    DnsName::try_from(text).is_ok()
}

/// Whether `text` is a host name or an IP address, with a port.
#[must_use]
pub fn is_host_and_port(text: &str) -> bool {
    text.parse::<SocketAddr>().is_ok()
        || text.rsplit_once(':').is_some_and(|(host, port)| is_host_name(host) && port.parse::<u16>().is_ok())
}

/// Joins a host name or an IP address with a port.
#[must_use]
pub fn with_port(host: &str, port: u16) -> String {
    host.parse().map_or_else(|_| format!("{host}:{port}"), |ip| SocketAddr::new(ip, port).to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::*;
    use crate::clock::SystemClock;

    #[tokio::test]
    async fn name_follows_changes_and_outlasts_failed_lookups() {
        static CALLS: AtomicU8 = AtomicU8::new(0);
        let lookup: Lookup = |_| match CALLS.fetch_add(1, Ordering::Relaxed) {
            0 | 2 => Err(io::Error::other("no such host")),
            n => Ok(vec![([10, 0, 0, n], 80).into()]),
        };
        let resolver = Resolver { lookup, ..Resolver::new(Arc::new(SystemClock::new())) };
        let at = |n| Ok(vec![SocketAddr::from(([10, 0, 0, n], 80))]);
        for expected in [Err("no such host".to_owned()), at(1), at(1), at(3)] {
            let mut name = resolver.refresh("a.test:80").unwrap();
            assert_eq!(name.wait_for(|name| !name.is_running).await.unwrap().result, Some(expected));
            resolver.names.lock().unwrap()["a.test:80"].send_modify(|name| name.due = Mono(0));
        }
    }

    #[test]
    fn address_needs_a_host_and_a_port() {
        for good in ["a:1", "a.example.org.:8500", "10.0.0.1:1", "[::1]:1"] {
            assert!(is_host_and_port(good), "{good}");
        }
        for bad in ["", "a", ":1", "a:x", "a:65536", "http://a:1", "10.0.0.256:1", "::1:1", "a b:1"] {
            assert!(!is_host_and_port(bad), "{bad}");
        }
    }
}
