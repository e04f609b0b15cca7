//! Chat's side of the leader election. One process per store owns the guilds, and the others send their commands to
//! it. Its term begins by claiming a new epoch on every shard, which fences the previous owner.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use seawall_cluster::election::{self, Lease};
use seawall_net::host::Host;
use seawall_store::Position;
use tokio::sync::watch;

use super::limits::{Limits, OUTDATED_TERM_WAIT};
use super::term::{Metrics, OwnershipTerm, SCOPE};
use crate::storage::{Storage, StorageError};

/// The current owner, as far as this process knows.
#[derive(Clone)]
pub(super) enum OwnerState {
    NoOwner,
    /// This process.
    Local(Arc<OwnershipTerm>),
    /// Another process.
    Remote(Arc<Lease>),
}

pub(super) struct Candidate {
    pub(super) storage: Arc<Storage>,
    pub(super) host: Host,
    pub(super) limits: Limits,
    pub(super) metrics: Metrics,
    /// The secret that other processes must present while this one is the owner.
    pub(super) key: String,
    pub(super) owner_state: watch::Sender<OwnerState>,
}

impl election::Candidate for Candidate {
    type Term = Arc<OwnershipTerm>;
    type Error = StorageError;

    async fn read(&self) -> Result<Option<Lease>, StorageError> {
        self.storage.lease().await
    }

    fn changes(&self) -> watch::Receiver<Position> {
        self.storage.changed(0)
    }

    async fn swap(&self, new: &Lease, seen: Option<&Lease>) -> Result<bool, StorageError> {
        self.storage.lease_acquire(new, seen).await
    }

    async fn delete(&self, holder: &str) -> Result<(), StorageError> {
        self.storage.lease_release(holder).await
    }

    fn is_local(&self) -> bool {
        self.storage.shards.get(0).is_local()
    }

    async fn outdated(&self) {
        self.storage.shards.until_outdated().await;
    }

    async fn begin_term(&self) -> Option<Arc<OwnershipTerm>> {
        let epochs = self.storage.claim(SCOPE).await;
        let epochs =
            epochs.inspect_err(|error| tracing::warn!(%error, "cannot claim the shards yet")).ok()?;
        let (limits, metrics) = (self.limits.clone(), self.metrics.clone());
        let term =
            OwnershipTerm::new(self.storage.clone(), &self.host, limits, metrics, self.key.clone(), epochs);
        tracing::info!(epoch = term.epoch().0, "this process owns the guilds");
        self.owner_state.send_replace(OwnerState::Local(term.clone()));
        Some(term)
    }

    async fn fenced(&self, term: &Arc<OwnershipTerm>) {
        term.lost().await;
    }

    fn end_term(&self, term: Arc<OwnershipTerm>, is_lost: bool) {
        if self.storage.shards.outdated().is_some() {
            // The term can start no further write. Its actors still report the outcomes of those in progress.
            self.host.tasks.critical("chat-term-end", async move {
                tokio::time::sleep(OUTDATED_TERM_WAIT).await;
                term.lose();
            });
        } else {
            term.lose();
        }
        if is_lost {
            self.metrics.terms_lost.inc();
        }
        self.follow(None);
    }

    fn follow(&self, owner: Option<Lease>) {
        // Without the renewal time, so that a renewal does not wake the callers.
        let owner = owner.map(|owner| Lease { renewed_at: Default::default(), ..owner });
        self.owner_state.send_if_modified(|owner_state| {
            let is_unchanged = match &*owner_state {
                OwnerState::Remote(known) => Some(&**known) == owner.as_ref(),
                OwnerState::NoOwner => owner.is_none(),
                OwnerState::Local(_) => false,
            };
            if !is_unchanged {
                *owner_state = owner.map_or(OwnerState::NoOwner, |owner| OwnerState::Remote(Arc::new(owner)));
            }
            !is_unchanged
        });
    }
}

/// An address at which other processes on this machine can connect.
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
    fn unspecified_address_maps_to_loopback() {
        assert_eq!(reachable("0.0.0.0:7020".parse().unwrap()), "127.0.0.1:7020".parse().unwrap());
        assert_eq!(reachable("[::]:7020".parse().unwrap()), "[::1]:7020".parse().unwrap());
        assert_eq!(reachable("127.0.0.9:1".parse().unwrap()), "127.0.0.9:1".parse().unwrap());
    }
}
