//! A TLS session cache for each peer address.
//!
//! rustls caches sessions by server name. All peers share one name, but each accepts only its own tickets, so a shared
//! cache would offer most tickets to the wrong peer.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::ClientConfig;
use rustls::client::Resumption;
use seawall_policy::Mono;

/// An address takes up to about 20 KiB. Beyond this many, an arbitrary one is evicted.
const ADDRS_MAX: usize = 1_024;
/// The size of one address's cache, of which rustls uses 8 tickets for the one name.
const SESSIONS: usize = 32;
/// A resumption verifies no certificate and yields new tickets, so without a limit an expiry would never be noticed.
const CACHE_AGE_MAX: Duration = Duration::from_secs(10 * 60);

#[derive(Default)]
pub(super) struct PeerSessions(Mutex<HashMap<SocketAddr, Cache>>);

struct Cache {
    config: Arc<ClientConfig>,
    created_at: Mono,
}

impl PeerSessions {
    /// `base` with the session cache of `addr`. `base` must be the same in every call.
    pub(super) fn config(&self, base: &ClientConfig, addr: SocketAddr, now: Mono) -> Arc<ClientConfig> {
        let is_current = |cache: &Cache| now.since(cache.created_at) < CACHE_AGE_MAX;
        let mut caches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cache) = caches.get(&addr)
            && is_current(cache)
        {
            return cache.config.clone();
        }

        caches.retain(|_, cache| is_current(cache));
        if caches.len() >= ADDRS_MAX
            && let Some(evicted) = caches.keys().next().copied()
        {
            caches.remove(&evicted);
        }

        let mut config = base.clone();
        config.resumption = Resumption::in_memory_sessions(SESSIONS);
        let config = Arc::new(config);
        caches.insert(addr, Cache { config: config.clone(), created_at: now });
        config
    }
}
