//! Starts the background loops, and defines what a system contributes to them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use seawall_net::host::{Fault, Host};
use seawall_store::ShardSet;
use tokio::time::sleep;

use super::databases::{Databases, FIRST};
use super::membership::Membership;
use super::table::Table;
use super::terms::Terms;
use super::{Member, Ownership, Resignation, Statements, Term, links, packet_loss, read_lease};

/// How long before the end of the shutdown grace period a process that is still draining resigns; at most a quarter
/// of that period.
const RESIGN_MARGIN: Duration = Duration::from_millis(500);
/// How often subscribers are told of a problem that arose only because time passed.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// A system's reactions to gaining and losing ranges. The calls never overlap.
pub trait Hooks: Send + Sync {
    /// Runs after the previous owners are fenced and before any request is admitted: discard what was cached for these
    /// ranges. After `false`, the terms end and new ones are tried.
    fn prepare<'a>(&'a self, terms: &'a [Arc<Term>]) -> BoxFuture<'a, bool>;

    /// Runs once for every term that was passed to [`Hooks::prepare`], after it has ended. `is_lost` is false for a
    /// hand-over.
    fn ended(&self, terms: &[Arc<Term>], is_lost: bool);
}

/// What [`Ownership::start`] needs to know of a system.
pub struct Settings {
    system: &'static str,
    set: ShardSet,
    statements: &'static Statements,
    address: String,
    is_follower_only: bool,
    capabilities: String,
}

impl Settings {
    /// `address` is this process's HTTP address, and after a space each further address that members need. The process
    /// must have bound them.
    #[must_use]
    pub fn new(
        system: &'static str,
        set: &ShardSet,
        statements: &'static Statements,
        address: String,
    ) -> Settings {
        Settings {
            system,
            set: set.clone(),
            statements,
            address,
            is_follower_only: false,
            capabilities: String::new(),
        }
    }

    /// With `true`, the process is a member that never takes a range.
    #[must_use]
    pub fn follower_only(self, is_follower_only: bool) -> Settings {
        Settings { is_follower_only, ..self }
    }

    /// Announces that this process supports something; see [`Member::has_capability`]. `name` consists of letters.
    #[must_use]
    pub fn with_capability(self, name: &'static str) -> Settings {
        Settings { capabilities: format!("{}~{name}", self.capabilities), ..self }
    }
}

impl Ownership {
    /// Joins, and keeps the lease and the view current in the background. If this is the only process and the store
    /// responds, it owns all ranges on return.
    ///
    /// # Errors
    /// The operating system provides no random bytes.
    pub fn start(
        &self,
        settings: Settings,
        hooks: Arc<dyn Hooks>,
        host: &Host,
    ) -> BoxFuture<'static, Result<(), Fault>> {
        // `host` may have the cluster's clock, but the lease must report this host's own.
        let host = Host { clock: self.0.lease.clock.clone(), ..host.clone() };
        // Boxed, so that it is compiled once and not in every system.
        start(self.clone(), settings, hooks, host).boxed()
    }
}

async fn start(
    ownership: Ownership,
    settings: Settings,
    hooks: Arc<dyn Hooks>,
    host: Host,
) -> Result<(), Fault> {
    let Settings { system, set, statements, address, is_follower_only, capabilities } = settings;
    let namespace = network_namespace().map(|id| format!("@{id}")).unwrap_or_default();
    let restored = set.identity().filter(|identity| identity.is_restored());
    let generation = restored.map(|identity| format!("{}+", identity.generation().id)).unwrap_or_default();
    let holder = format!("{generation}{}{capabilities}{namespace}", seawall_net::random::hex_id()?);
    let key = ownership.0.key.clone();
    let region = ownership.0.region.get_or_init(|| set.get(0).region().map(str::to_owned)).clone();
    let candidate =
        Member { holder: holder.clone(), address, key, is_follower_only, region, ..Member::default() };
    // The previous incarnation saw them a moment ago, and the process should stay ready.
    ownership.0.health().has_seen_peers = crate::relay::is_relaying(system);

    let databases =
        ownership.0.databases.get_or_init(|| Arc::new(Databases::new(&set, &ownership.0.lease))).clone();
    ownership.0.view.send_modify(|view| view.observed.resize(databases.all.len(), Arc::default()));
    let table_on = |shard| Table { shard: set.get(shard).clone(), statements, clock: host.clock.clone() };
    let tables = Vec::from_iter(databases.all.iter().map(|database| table_on(database.shard)));
    let table = tables[FIRST].clone();

    let skips_fencing = host.plants.has("no-fencing");
    let begun = host.metrics.counter("range_terms", "Times this process began to serve a range");
    let terms = Terms { system, ownership: ownership.clone(), set, databases, hooks, begun, skips_fencing };
    let membership = |(database, table)| Membership::new(&terms, database, table, candidate.clone(), &host);
    let mut memberships = Vec::from_iter(tables.into_iter().enumerate().map(membership));
    join(&mut memberships, &terms).await;

    host.tasks.clone().critical("ownership", async move {
        let extending = async {
            if table.shard.is_local() {
                read_lease::keep_extending(&table, &holder, &ownership.0.lease).await;
            }
        };
        let resigning = async {
            let grace = host.tasks.stopping().await;
            sleep(grace - RESIGN_MARGIN.min(grace / 4)).await;
            ownership.resign().await;
        };
        let (probing, reporting) = (links::keep_probing(&ownership), keep_reporting(&ownership, &host));
        let measuring = packet_loss::keep_measuring(&ownership, &candidate, &host);
        let owning = async { tokio::join!(run_all(&mut memberships), terms.run(), terms.keep_completing()) };
        tokio::select! {
            biased;
            _ = terms.set.until_outdated() => {}
            _ = async { tokio::join!(owning, extending, resigning, probing, measuring, reporting) } => {}
        }
        // The lease stays, so that the next incarnation of this process inherits the ranges.
        ownership.0.health().is_retired = true;
        ownership.0.leases().for_each(|lease| lease.give_up());
        terms.end_all();
        ownership.advance(Resignation::Done);
    });
    Ok(())
}

/// Takes the leases and begins the first terms. A slow step must not cost a lease that is already held.
async fn join(memberships: &mut [Membership], terms: &Terms) {
    let (first, others) = memberships.split_at_mut(1);
    first[FIRST].poll().await;
    let rest = async {
        join_all(others.iter_mut().map(Membership::poll)).await;
        tokio::select! {
            _ = terms.step() => {}
            () = run_all(others) => {}
        }
    };
    tokio::select! {
        () = rest => {}
        () = run_all(first) => {}
    }
}

/// Never returns.
async fn run_all(memberships: &mut [Membership]) {
    join_all(memberships.iter_mut().map(Membership::run)).await;
    std::future::pending().await
}

/// Updates the gauges and publishes expiries, also while the other loops wait for a silent store. Never returns.
async fn keep_reporting(ownership: &Ownership, host: &Host) {
    let owned = host.metrics.gauge("ranges_owned", "Hash ranges that this process serves, of 256");
    let members = host.metrics.gauge("members", "Processes that share the ranges");
    let mut reported = None;
    loop {
        let problem = ownership.problem();
        ownership.0.view.send_if_modified(|view| {
            owned.set(view.terms().filter(|term| term.is_held()).count() as i64);
            members.set(view.members.len() as i64);
            std::mem::replace(&mut reported, problem) != problem
        });
        seawall_net::tick::next(REPORT_INTERVAL).await;
    }
}

/// Identifies this network namespace among those of all machines and boots.
fn network_namespace() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = std::fs::read_link("/proc/self/ns/net").ok()?;
    Some(format!("{}/{}", boot.trim(), namespace.display()))
}
