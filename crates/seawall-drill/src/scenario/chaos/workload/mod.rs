//! The clients of a chaos run, and the checkers of their data.
//!
//! [`clients`] create, repeat, read and delete [`items`] in every system and through every host, and the actions end
//! [`credentials`]. They only record a [`History`]. The [`checks`] judge it afterwards, when it is known which writes
//! a failover or a restore was allowed to lose. The graph also gets [`transactions`].

mod audit;
mod caches;
mod caller;
mod checks;
mod clients;
mod credentials;
mod history;
mod items;
mod pool;
mod probes;
mod regions;
mod resp;
mod roles;
mod transactions;
mod users;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::{Mutex, MutexGuard};
use seawall_policy::{Clock, Mono, Rng};
use tokio::sync::{Notify, watch};
use tokio::task::{JoinError, JoinSet};

pub(super) use self::caches::CachedItems;
use self::caller::{Caller, retry, succeeded};
pub(super) use self::checks::check;
use self::credentials::{Credential, Purpose};
use self::history::Stored;
pub(super) use self::history::{History, Operation, Request, SESSION_REPLACED, System};
use self::items::Items;
use self::pool::Pool;
pub(super) use self::probes::Probe;
use self::resp::RespClients;
use self::roles::Role;
use self::users::Users;
use super::record::Findings;
use super::schedule::{Clients, Schedule};
use super::site::{Access, Site};
use crate::scenario::{DrillError, Mechanism, RunContext};

/// How long no request must have failed for everything to count as serving. Every client sends one in that time.
const STEADY: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Audit {
    /// After the load has stopped and the caches were emptied.
    Final,
    /// After the last backup was restored on empty disks.
    Restored,
}

struct Shared {
    clock: Arc<dyn Clock>,
    access: watch::Receiver<Arc<Access>>,
    has_regions: bool,
    /// The restores in finished rounds. Each ends the history of the contended keys.
    restores: AtomicU64,
    clients: Clients,
    /// Whether ordinary clients may try a second host.
    retries: bool,
    /// An item of each system, which the probes read. It is never deleted.
    probed: Mutex<Vec<Stored>>,
    items: Items,
    pools: [Mutex<Pool>; System::ALL.len()],
    credentials: Mutex<Vec<Credential>>,
    history: Mutex<History>,
    numbers: AtomicU64,
    stop: Notify,
}

impl Shared {
    fn pool(&self, system: System) -> MutexGuard<'_, Pool> {
        self.pools[system as usize].lock()
    }

    /// A number for a credential, a registry value or a turn of transactions.
    fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    fn admin(&self, system: System) -> Caller {
        Caller::admin(&self.clock, &self.access.borrow(), system)
    }

    /// Records a request that is not part of the steady load, and fails if it did.
    fn record_other(&self, request: Request) -> Result<Request, DrillError> {
        self.history.lock().other_requests.push(request.clone());
        succeeded(request)
    }

    /// Waits until every system has accepted a new item.
    async fn write_everywhere(&self) -> Result<Vec<Request>, DrillError> {
        let writes = System::ALL.map(async |system| {
            let mut caller = self.admin(system);
            let number = self.pool(system).next_number();
            retry(async || succeeded(self.items.create(&mut caller, number).await)).await
        });
        try_join_all(writes).await
    }
}

/// Dropping it stops the clients.
pub(super) struct Workload {
    shared: Arc<Shared>,
    supervisor: Mutex<JoinSet<Result<(), JoinError>>>,
    resp: Mutex<Option<RespClients>>,
}

impl Workload {
    /// Creates the users and credentials, and starts the clients.
    pub(super) async fn start(
        ctx: &RunContext,
        site: &Site<'_>,
        schedule: &Schedule,
    ) -> Result<Workload, DrillError> {
        let access = site.access().borrow().clone();
        let admin = |system| Caller::admin(&ctx.clock, &access, system);
        let users = Users::create(admin(System::Chat), admin(System::Feed)).await?;
        let create_token = async || {
            let name = format!("load{}", ctx.clock.now().0);
            credentials::token(site, &["create", &name, "--scope=all:write"]).await
        };
        let shared = Arc::new(Shared {
            clock: ctx.clock.clone(),
            access: site.access(),
            restores: AtomicU64::new(0),
            has_regions: site.topology.has_regions(),
            clients: schedule.clients,
            retries: !ctx.options.without.contains(&Mechanism::Retry),
            probed: Mutex::default(),
            items: Items::new(users, retry(create_token).await?),
            pools: Default::default(),
            credentials: Mutex::default(),
            history: Mutex::default(),
            numbers: AtomicU64::new(1),
            stop: Notify::new(),
        });

        // The clients have something to read and to delete from their first request on.
        for _ in 0..=pool::DOOMED_MIN {
            for create in shared.write_everywhere().await? {
                if let Some(item) = shared.record_other(create)?.item() {
                    shared.pool(item.system).add_doomed(item);
                }
            }
        }
        // Every schedule then has credentials that must stay revoked.
        retry(async || credentials::end_all(&shared, site, Purpose::Revoke).await).await?;
        for &system in Purpose::Erase.systems() {
            retry(async || credentials::prepare(&shared, site, system, Purpose::Erase).await).await?;
        }
        transactions::set_up(&shared, site).await?;
        if schedule.clients == Clients::Patient {
            let items = caches::create(&shared).await?;
            *shared.probed.lock() = items;
        }
        let resp = Mutex::new(RespClients::start(&shared, schedule).await?);

        let mut supervisor = JoinSet::new();
        supervisor.spawn(supervise(shared.clone(), Rng::new(ctx.seed)));
        Ok(Workload { shared, supervisor: Mutex::new(supervisor), resp })
    }

    /// Starts the graph's transactions if the last round has installed the first release that has them.
    pub(super) async fn start_transactions(&self, site: &Site<'_>) -> Result<(), DrillError> {
        transactions::set_up(&self.shared, site).await
    }

    /// `None` once every client has succeeded lately and after `since`, and none has failed lately.
    pub(super) fn not_serving(&self, since: Mono) -> Option<String> {
        let now = self.shared.clock.now();
        let roles = Role::all(&self.shared.access.borrow(), self.shared.has_regions, self.shared.clients);
        let history = self.shared.history.lock();
        let recent = history.requests.iter().rev().take_while(|request| now.since(request.end) < STEADY);
        if let Some(error) = recent.clone().find_map(|request| succeeded(request.clone()).err()) {
            return Some(error.to_string());
        }
        if let Some(problem) = history.transactions.not_serving(since) {
            return Some(problem);
        }

        let successes: Vec<&Request> = recent.filter(|request| request.start >= since).collect();
        let waiting = roles.iter().find(|role| !role.is_among(&successes))?;
        let via = waiting.via.as_ref().map_or("any host", |host| host.name());
        Some(format!("{}: no recent response through {via}", waiting.system.name()))
    }

    /// Whether every ordinary client has succeeded lately, and none has failed for a while after `since`.
    pub(super) fn serves_ordinary_clients(&self, since: Mono) -> bool {
        let now = self.shared.clock.now();
        let mut roles = Role::all(&self.shared.access.borrow(), self.shared.has_regions, self.shared.clients);
        roles.retain(|role| role.via.is_none() && role.system != System::Files);

        let history = self.shared.history.lock();
        let recent = history.requests.iter().rev().take_while(|request| now.since(request.end) < STEADY);
        let recent = Vec::from_iter(recent.filter(|request| request.is_ordinary()));
        now >= since + STEADY
            && recent.iter().all(|request| request.error.is_none())
            && roles.iter().all(|role| role.is_among(&recent))
    }

    /// Moves the clients to a new contended key if the round had a restore.
    pub(super) fn end_round(&self, site: &Site<'_>) {
        self.shared.restores.store(site.restores().len() as u64, Ordering::Relaxed);
    }

    /// Whether the checkers have enough operations of every kind.
    pub(super) fn has_enough_operations(&self, site: &Site<'_>) -> bool {
        let history = self.shared.history.lock();
        let mut findings = Findings::default();
        checks::require_enough_operations(&history, &mut findings);
        checks::require_enough_writes(&history.registry, &site.restores(), &mut findings);
        findings.unmeasured.is_empty()
    }

    /// Revokes a registry token, a key of links, and a user's token in chat and in the feed.
    pub(super) async fn revoke(&self, site: &Site<'_>) -> Result<(), DrillError> {
        credentials::end_all(&self.shared, site, Purpose::Revoke).await
    }

    /// Deletes an account in chat and in the feed, and waits until its data is erased.
    pub(super) async fn erase(&self, site: &Site<'_>) -> Result<(), DrillError> {
        credentials::end_all(&self.shared, site, Purpose::Erase).await
    }

    /// Stops the clients and waits for their requests in flight.
    pub(super) async fn stop(&self) -> Result<(), DrillError> {
        self.shared.stop.notify_one();
        self.resp.lock().iter().for_each(RespClients::stop);
        let mut supervisor = std::mem::take(&mut *self.supervisor.lock());
        if let Some(result) = supervisor.join_next().await {
            result??;
        }
        Ok(())
    }

    /// Adds what the systems have now to the history. Call it after [`Workload::stop`].
    pub(super) async fn audit(&self, site: &Site<'_>, audit: Audit) {
        let mut found = audit::read_back(&self.shared).await;
        if found.error.is_none() {
            found.error =
                transactions::audit(&self.shared, site, audit).await.err().map(|error| error.to_string());
        }
        if audit == Audit::Final {
            self.shared.history.lock().final_state = Some(found);
            return;
        }
        if found.error.is_none() {
            found.error = self.shared.write_everywhere().await.err().map(|error| error.to_string());
        }
        self.shared.history.lock().restored_state = Some(found);
    }

    /// Compares the graph with the ledger of the RESP clients, if there are any.
    pub(super) async fn audit_resp(&self, findings: &mut Findings) {
        let resp = self.resp.lock().take();
        if let Some(resp) = resp {
            resp.audit(self.shared.clock.now(), findings).await;
        }
    }

    pub(super) fn history(&self) -> History {
        self.shared.history.lock().clone()
    }
}

/// Runs the clients, and replaces them whenever the members or the CA change.
async fn supervise(shared: Arc<Shared>, mut rng: Rng) -> Result<(), JoinError> {
    let mut changes = shared.access.clone();
    let mut clients = JoinSet::new();
    loop {
        let access = changes.borrow_and_update().clone();
        let running = watch::Sender::new(());
        for role in Role::all(&access, shared.has_regions, shared.clients) {
            let rng = Rng::new(rng.next_u64());
            clients.spawn(clients::run(shared.clone(), access.clone(), role, rng, running.subscribe()));
        }
        clients.spawn(transactions::load::run(shared.clone(), access, running.subscribe()));
        tokio::select! {
            Ok(()) = changes.changed() => {}
            () = shared.stop.notified() => break,
        }
    }
    clients.join_all().await.into_iter().collect()
}
