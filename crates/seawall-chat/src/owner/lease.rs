//! Chat's side of the leader election. One process per store owns the guilds, and the others send their commands to
//! it. Its term begins by claiming a new epoch on every shard, which fences the previous owner.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use seawall_cluster::election::{self, Lease};
use seawall_net::host::Host;
use tokio::sync::watch;

use super::limits::Limits;
use super::reign::{Metrics, Reign, SCOPE};
use crate::storage::{Storage, Trouble};

/// Who decides, as this process knows it.
#[derive(Clone)]
pub(super) enum Role {
    /// Nobody that we know of.
    Nobody,
    /// We do.
    Here(Arc<Reign>),
    /// Another process.
    There(Arc<Lease>),
}

pub(super) struct Candidate {
    pub(super) storage: Arc<Storage>,
    pub(super) host: Host,
    pub(super) limits: Limits,
    pub(super) metrics: Metrics,
    /// The secret that other processes must present while this one is the owner.
    pub(super) key: String,
    pub(super) role: watch::Sender<Role>,
    /// Set when the lease should be released.
    pub(super) release: watch::Receiver<bool>,
}

impl election::Candidate for Candidate {
    type Term = Arc<Reign>;
    type Error = Trouble;

    async fn read(&self) -> Result<Option<Lease>, Trouble> {
        self.storage.lease().await
    }

    async fn swap(&self, new: &Lease, seen: Option<&Lease>) -> Result<bool, Trouble> {
        self.storage.lease_take(new, seen).await
    }

    async fn delete(&self, holder: &str) -> Result<(), Trouble> {
        self.storage.lease_release(holder).await
    }

    async fn begin(&self) -> Option<Arc<Reign>> {
        let epochs = self.storage.claim(SCOPE).await;
        let epochs =
            epochs.inspect_err(|error| tracing::warn!(%error, "cannot claim the shards yet")).ok()?;
        let (limits, metrics) = (self.limits.clone(), self.metrics.clone());
        let term = Reign::new(self.storage.clone(), &self.host, limits, metrics, self.key.clone(), epochs);
        tracing::info!(epoch = term.epoch().0, "this process owns the guilds");
        self.role.send_replace(Role::Here(term.clone()));
        Some(term)
    }

    async fn fenced(&self, term: &Arc<Reign>) {
        term.lost().await;
    }

    fn end(&self, term: Arc<Reign>, is_lost: bool) {
        term.lose();
        if is_lost {
            self.metrics.lost.inc();
            self.follow(None);
        }
    }

    fn follow(&self, owner: Option<Lease>) {
        // Without the renewal time, so that a renewal does not wake the callers.
        let owner = owner.map(|owner| Lease { renewed_at: Default::default(), ..owner });
        self.role.send_if_modified(|role| {
            let is_unchanged = matches!(role, Role::There(known) if Some(&**known) == owner.as_ref());
            if !is_unchanged {
                *role = owner.map_or(Role::Nobody, |owner| Role::There(Arc::new(owner)));
            }
            !is_unchanged
        });
    }

    /// The owner resigns on request, and at shutdown if another process is connected and can take over at once.
    /// Any other process keeps competing, because it needs an owner while it drains.
    async fn resign(&self, term: Option<&Arc<Reign>>) {
        let Some(term) = term else { return std::future::pending().await };
        let mut release = self.release.clone();
        let requested = async { drop(release.wait_for(|release| *release).await) };
        let stopping = async {
            self.host.tasks.stopping().await;
            if term.remote_listeners() == 0 {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = requested => {}
            () = stopping => {}
        }
    }
}

/// An address others on this machine reach us by.
pub(super) fn reachable(own: SocketAddr) -> SocketAddr {
    let ip = match own.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, own.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn somewhere_everywhere_is_here() {
        assert_eq!(reachable("0.0.0.0:7020".parse().unwrap()), "127.0.0.1:7020".parse().unwrap());
        assert_eq!(reachable("[::]:7020".parse().unwrap()), "[::1]:7020".parse().unwrap());
        assert_eq!(reachable("127.0.0.9:1".parse().unwrap()), "127.0.0.9:1".parse().unwrap());
    }
}
