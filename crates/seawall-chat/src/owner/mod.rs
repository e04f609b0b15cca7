//! Owners: the single writer of each guild, DM and user. Their keys are spread over the processes by hash range
//! ([`seawall_cluster::ownership`]), and the owner of a range runs one actor per key.
//!
//! Other modules reach the owners only through [`Client`], with serializable messages.
//!
//! ## Where to start reading
//!
//! Follow a message: [`Client::submit`] finds its actor (`routing`) and that actor's owner (`submit`, `remote`). There,
//! `term` queues it for the actor (`actors`, `guild_actor`, `create_message`), [`decide::messages::create`] validates
//! it, `writes` builds the batch and `pipeline` tracks it to disk. Every gateway's `feed` then reads it from the change
//! stream. Only typing and presence come from the owners (`ephemeral`, `links`), to the gateways that have an
//! [`Interest`] in them.
//!
//! ## Acknowledgements
//!
//! Acknowledged means durable: a command gets its response after its batch is on disk. An unknown outcome is
//! resolved by retrying with the same idempotency key until the caller's deadline.

mod actors;
mod audit;
mod cleanup;
mod create_message;
pub mod decide;
mod direct_access;
mod ephemeral;
mod feed;
mod feed_item;
mod former_members;
mod freshness;
mod groups;
mod guild_actor;
mod import;
mod interest;
pub mod limits;
mod links;
mod lookup_repair;
mod moved;
mod nonces;
mod pipeline;
mod plan_bots;
mod plan_threads;
mod planning;
pub mod presences;
mod recent_messages;
pub mod remote;
mod routing;
mod submit;
mod term;
mod terms;
mod user_actor;
mod writes;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use seawall_cluster::ownership::{Ownership, Range, Settings};
use seawall_net::client::Client as Http;
use seawall_net::host::{Fault, Host};
use seawall_net::tasks::Tasks;
use seawall_policy::Clock;
use tokio::sync::{Notify, watch};

pub(crate) use self::cleanup::{HistoryJob, deletion_json};
use self::ephemeral::Publisher;
pub use self::feed::Subscription;
pub(crate) use self::feed::any as any_changed;
pub use self::feed_item::FeedItem;
use self::freshness::Silence;
pub(crate) use self::freshness::mark_stale;
pub use self::interest::Interest;
use self::limits::Limits;
pub(crate) use self::lookup_repair::repair_lookups;
use self::nonces::NonceAges;
use self::term::Metrics;
use self::terms::Terms;
use crate::id::IdGenerator;
use crate::storage::{OWNERSHIP, Storage};

/// A handle to the owners, whether local or remote.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

/// What all terms of this process share.
struct Shared {
    storage: Arc<Storage>,
    ownership: Ownership,
    /// Weak, because each term holds a [`Client`].
    terms: Weak<Terms>,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    http: Http,
    seed: u64,
    limits: Limits,
    metrics: Metrics,
    panic_failpoint: bool,
    /// False in a copy of a backup, where retention would delete what the user came to see.
    runs_cleanup: bool,
    id_generator: Mutex<IdGenerator>,
    nonce_ages: NonceAges,
    actor_count: AtomicUsize,
    publisher: Publisher,
    /// Wakes the clean-up jobs.
    cleanup_wake: watch::Sender<()>,
    /// One for each shard.
    silences: Vec<Silence>,
    /// For each shard, tells the feed of a commit by another process.
    polls_due: Vec<Notify>,
}

/// Joins the processes that share the store, and runs actors for the ranges that this one is given. `own_address` is
/// where the others reach [`remote::routes`]. The only process owns all ranges on return.
///
/// # Errors
/// The operating system provides no random bytes.
pub async fn start(
    storage: Arc<Storage>,
    limits: Limits,
    host: &Host,
    own_address: SocketAddr,
) -> Result<Client, Fault> {
    let ownership = Ownership::new(host)?;
    join(ownership, storage, limits, host, own_address, false).await
}

/// Like [`start`]. With `is_follower_only` the process is given no ranges.
pub(crate) async fn join(
    ownership: Ownership,
    storage: Arc<Storage>,
    limits: Limits,
    host: &Host,
    own_address: SocketAddr,
    is_follower_only: bool,
) -> Result<Client, Fault> {
    let mut settings =
        Settings::new(crate::config::NAME, &storage.shards, OWNERSHIP, reachable(own_address).to_string());
    if storage.tier().is_some_and(|tier| !tier.config.move_back) {
        settings = settings.with_capability(crate::storage::tier::CAPABILITY);
    }
    let terms = Arc::new_cyclic(|terms| {
        Terms::new(Client(Arc::new(Shared {
            silences: (0..storage.shards()).map(|_| Silence::new(host.clock.clone())).collect(),
            polls_due: (0..storage.shards()).map(|_| Notify::new()).collect(),
            storage,
            ownership: ownership.clone(),
            terms: terms.clone(),
            clock: ownership.clock(),
            tasks: host.tasks.clone(),
            http: Http::for_peers(host),
            seed: host.seed,
            limits,
            metrics: Metrics::new(&host.metrics),
            panic_failpoint: host.plants.has("panic"),
            runs_cleanup: !host.node().is_isolated,
            id_generator: Mutex::new(IdGenerator::new(0)),
            nonce_ages: NonceAges::default(),
            actor_count: AtomicUsize::new(0),
            publisher: Publisher::new(),
            cleanup_wake: watch::Sender::new(()),
        })))
    });
    let client = terms.client.clone();
    ownership.start(settings.follower_only(is_follower_only), terms, host).await?;
    if client.0.storage.tier().is_none() {
        cleanup::watch_for_tier(&client).await;
    }
    host.tasks.critical("chat-owner-presences", ephemeral::keep_publishing(client.clone()));
    Ok(client)
}

impl Client {
    /// The processes and their ranges. A guild's range is `Range::of(hk_guild(guild))`.
    #[must_use]
    pub fn ownership(&self) -> &Ownership {
        &self.0.ownership
    }

    /// Gives up this process's lease, so that no other need wait for it to expire. Call it after the last connection
    /// has drained; it also happens automatically before the grace period ends.
    pub async fn release(&self) {
        self.0.ownership.resign().await;
    }

    /// Whether this process owns [`Range::FIRST`], and so does the work that only one process may do.
    #[must_use]
    pub fn is_owner(&self) -> bool {
        self.0.ownership.view().term(Range::FIRST).is_some()
    }

    /// Waits until [`Client::is_owner`] equals `owner`.
    pub async fn wait_for_ownership(&self, owner: bool) {
        let mut view = self.0.ownership.subscribe();
        drop(view.wait_for(|view| view.term(Range::FIRST).is_some() == owner).await);
    }

    pub(crate) fn has_regions(&self) -> bool {
        self.0.storage.has_regions()
    }

    /// Whether this process knows an owner for every range.
    #[must_use]
    pub fn has_owner(&self) -> bool {
        let view = self.0.ownership.view();
        Range::all().all(|range| view.owner(range).is_some())
    }
}

/// An address at which other processes on this machine can connect.
fn reachable(own: SocketAddr) -> SocketAddr {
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
