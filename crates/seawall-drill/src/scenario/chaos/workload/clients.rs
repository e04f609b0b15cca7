//! The steady load. Each client does one kind of work through one host, with one request in flight.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seawall_policy::Rng;
use seawall_rig::Endpoint;
use seawall_rig::hosts::Host;
use tokio::sync::watch;
use tokio::task::JoinError;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};

use super::caller::{Caller, TIMEOUT};
use super::history::{
    Delivery, Operation, Outcome, RegistryCall, Request, SESSION_REPLACED, Session, State, System,
};
use super::pool::Write;
use super::probes::{self, Probe};
use super::roles::{Role, Work};
use super::{Shared, credentials, items};
use crate::chat::listener::Listener;
use crate::check::linearizable::{self, key};
use crate::load::Failure;
use crate::registry::wire;
use crate::scenario::chaos::schedule::Clients;
use crate::scenario::chaos::site::Access;

/// Reads after which a reader gives up on a deletion, which a failover may have lost.
const WATCH_READS_MAX: u32 = 20;
/// Calls after which the clients contend for another key, which bounds the checker's search.
const CALLS_PER_KEY: usize = 100;
const DELIVERY_POLL: Duration = Duration::from_millis(20);
const DENSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for an acknowledged message to reach the session of a dense client.
const DENSE_DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Chat's deadline, the longest, is 10 s.
const PATIENT_TIMEOUT: Duration = Duration::from_secs(12);
const PERSISTENT_TIMEOUT: Duration = Duration::from_secs(10);

struct Client {
    shared: Arc<Shared>,
    caller: Caller,
    rng: Rng,
    ticks: Interval,
    running: watch::Receiver<()>,
}

/// Plays `role` until the sender of `running` is dropped. A request in flight is completed and recorded.
pub(super) async fn run(
    shared: Arc<Shared>,
    access: Arc<Access>,
    role: Role,
    mut rng: Rng,
    running: watch::Receiver<()>,
) -> Result<(), JoinError> {
    let endpoint = match &role.via {
        Some(host) => access.setup.balanced(host, role.system.service()),
        None => ordinary_endpoint(&shared, &access, &role),
    };
    let mut caller = Caller::new(&shared.clock, &access, role.system, role.via.as_ref(), endpoint.clone());
    if role.via.is_none() && shared.clients == Clients::Dense {
        caller.timeout = DENSE_TIMEOUT;
    }

    let period = role.period(access.members.len() > 1, shared.clients);
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    // Contenders stay in step, so that their calls overlap.
    if role.work != Work::Contend {
        ticks.reset_after(period.mul_f64(rng.unit()));
    }

    let mut client = Client { shared, caller, rng, ticks, running };
    match (role.work, &role.via) {
        (Work::Listen, via) => client.listen(via.as_ref(), endpoint).await?,
        (Work::Probe(probe), _) => client.probe(probe).await,
        (Work::Contend, Some(host)) => client.contend(&access, host).await,
        (Work::Authenticate, Some(host)) => client.authenticate(&access, host).await,
        (Work::Write, _) => client.write().await,
        _ => client.read().await,
    }
    Ok(())
}

fn ordinary_endpoint(shared: &Shared, access: &Access, role: &Role) -> Endpoint {
    let mut endpoint = access.balanced(role.system.service());
    if role.work == Work::Probe(Probe::Unrouted) {
        endpoint = endpoint.with_host("unrouted.invalid");
    }
    match shared.clients {
        Clients::Patient => endpoint.without_retry().with_attempt_timeout(PATIENT_TIMEOUT),
        Clients::Persistent => endpoint.with_attempt_timeout(PERSISTENT_TIMEOUT),
        Clients::Light | Clients::Dense if shared.retries => endpoint,
        Clients::Light | Clients::Dense => endpoint.without_retry(),
    }
}

impl Client {
    async fn next_tick(&mut self) -> bool {
        tokio::select! {
            biased;
            _ = self.running.changed() => false,
            _ = self.ticks.tick() => true,
        }
    }

    fn record(&self, request: Request) {
        self.shared.history.lock().requests.push(request);
    }

    async fn write(&mut self) {
        let system = self.caller.system;
        while self.next_tick().await {
            let now = self.shared.clock.now();
            let write = self.shared.pool(system).next_write(now, &mut self.rng);
            let request = match &write {
                Write::Create { number, .. } => self.shared.items.create(&mut self.caller, *number).await,
                Write::Delete(item) => self.shared.items.delete(&mut self.caller, item).await,
            };
            match (request.item(), &write) {
                (None, _) => self.shared.pool(system).failed(write),
                (Some(item), Write::Create { first_sent, .. }) => {
                    // The registry has no idempotency keys, so an earlier attempt may still land after a delete.
                    let is_only_attempt =
                        *first_sent == now && self.caller.client.describe_attempts().is_empty();
                    self.shared.pool(system).created(
                        write,
                        item,
                        is_only_attempt || system != System::Registry,
                    );
                }
                (Some(_), Write::Delete(_)) => {}
            }
            self.record(request);
        }
    }

    /// Half of the reads watch one item until it is gone, so that it is in the caches when another host deletes it.
    async fn read(&mut self) {
        let system = self.caller.system;
        let mut watched = None;
        let mut reads_left = 0;
        while self.next_tick().await {
            if system == System::Feed && self.rng.below(5) == 0 {
                let request = self.shared.items.read_home(&mut self.caller, self.rng.next_u64()).await;
                self.record(request);
                continue;
            }
            if reads_left == 0 || watched.is_none() {
                watched = self.shared.pool(system).doomed_item();
                reads_left = WATCH_READS_MAX;
            }

            let random = self.shared.pool(system).random_item(&mut self.rng);
            let Some(item) = watched.clone().filter(|_| self.rng.below(2) == 0).or(random) else { continue };
            let request = self.shared.items.read(&mut self.caller, &item).await;
            if watched == Some(item) {
                reads_left = if request.state == Some(State::Absent) { 0 } else { reads_left - 1 };
            }
            self.record(request);
        }
    }

    async fn probe(&mut self, probe: Probe) {
        while self.next_tick().await {
            let request = probes::send(&self.shared, &mut self.caller, probe, self.rng.next_u64()).await;
            self.shared.history.lock().probes.push((probe, request));
        }
    }

    async fn listen(&mut self, via: Option<&Host>, endpoint: Endpoint) -> Result<(), JoinError> {
        // Only with several servers does a listener leave a silent connection within seconds.
        let endpoint =
            if endpoint.count() > 1 { endpoint } else { Endpoint::any_of([endpoint.clone(), endpoint]) };
        let token = self.shared.items.users.listener.secret.clone();
        let seed = self.rng.next_u64();
        let listener = Listener::start(endpoint, token, seed, self.shared.clock.clone());
        while self.next_tick().await {
            self.deliver(&listener, if via.is_some() { TIMEOUT } else { DENSE_DELIVERY_TIMEOUT }).await;
        }

        let log = listener.stop().await?;
        let ends = log.identified_after.iter().copied().skip(1).chain([log.messages.len()]);
        for (start, end) in log.identified_after.iter().zip(ends) {
            let deliveries = (*start..end).filter_map(|index| {
                let message =
                    items::identify(&log.messages[index].content, log.messages[index].id.to_string())?;
                Some(Delivery { message, at: log.arrived_at[index] })
            });
            let session = Session {
                via: via.map_or("any host", Host::name).to_owned(),
                client: via.is_none().then_some(seed),
                deliveries: deliveries.collect(),
            };
            self.shared.history.lock().sessions.push(session);
        }
        Ok(())
    }

    async fn deliver(&mut self, listener: &Listener, limit: Duration) {
        let mut delivery = self.caller.begin(Operation::Deliver);
        // A session need not get a message that is older than itself.
        let mut result = wait_until(|| listener.live_since().is_some(), limit, "no session").await;
        if result.is_ok() {
            let identifies = listener.identifies();
            let number = self.shared.pool(System::Chat).next_number();
            let create = self.shared.items.create(&mut self.caller, number).await;
            let id = create.id.parse();
            self.record(create);
            let Ok(id) = id else { return };
            delivery = self.caller.begin(Operation::Deliver);
            result = wait_until(|| listener.has_received(id), limit, "not delivered").await;
            if listener.identifies() == identifies + 1 {
                result = result.map_err(|_| Failure::WrongResponse(SESSION_REPLACED));
            }
        } else {
            // The host may be rebooting, and would then reset the idle connection long after its repair.
            self.caller.client.disconnect();
        }
        self.record(self.caller.finish(delivery, result.map(|()| None)));
    }

    async fn contend(&mut self, access: &Access, host: &Host) {
        let client = access.members.iter().take_while(|member| member.name() != host.name()).count() as u64;
        let registry = if self.shared.has_regions { host.name() } else { "all" };
        while self.next_tick().await {
            let is_completed =
                |call: &&RegistryCall| matches!(call.outcome, linearizable::Outcome::Completed(_));
            let completed = self.shared.history.lock().registry.iter().filter(is_completed).count();
            let restores = self.shared.restores.load(Ordering::Relaxed);
            let key = format!("drill-contended/{registry}/{restores}-{}", completed / CALLS_PER_KEY);
            let index = match self.call_registry(client, &key, key::Operation::Read).await {
                linearizable::Outcome::Completed(key::KeyResponse::Value(Some(entry))) => entry.index,
                _ => 0,
            };

            let value = self.shared.next_number();
            let update = match self.rng.below(10) {
                0 => key::Operation::Delete,
                1..4 => key::Operation::Write { value },
                _ => key::Operation::Cas { value, index },
            };
            self.call_registry(client, &key, update).await;
        }
    }

    async fn call_registry(
        &mut self,
        client: u64,
        key: &str,
        operation: key::Operation,
    ) -> linearizable::Outcome<key::KeyResponse> {
        let is_read = operation == key::Operation::Read;
        let request = self.caller.begin(if is_read { Operation::Read } else { Operation::Update });
        let token = self.shared.items.secret(System::Registry, 0);
        let call = self.caller.authorised(wire::kv_request(key, operation, ""), token);
        let (outcome, error) = wire::outcome(operation, &self.caller.client.send(call, TIMEOUT).await);

        let mut request = self.caller.finish(request, Ok(None));
        request.error = error.map(|kind| format!("{kind} [{}]", self.caller.client.describe_attempts()));
        request.outcome = match outcome {
            linearizable::Outcome::Completed(_) => Outcome::Committed,
            linearizable::Outcome::Failed => Outcome::Rejected,
            linearizable::Outcome::Unknown => Outcome::Unknown,
        };
        let call = RegistryCall {
            key: key.to_owned(),
            client,
            span: request.span(),
            operation,
            outcome: outcome.clone(),
        };
        self.shared.history.lock().registry.push(call);
        self.record(request);
        outcome
    }

    async fn authenticate(&mut self, access: &Arc<Access>, host: &Host) {
        let mut callers = credentials::callers(&self.shared, access, host);
        let mut turn = 0;
        while self.next_tick().await {
            turn += 1;
            for caller in &mut callers {
                let issued = credentials::issued(&self.shared, caller.system);
                let Some(credential) = issued.iter().cycle().nth(turn) else { continue };
                let request = credential.present(caller).await;
                self.shared.history.lock().other_requests.push(request);
            }
        }
    }
}

async fn wait_until(
    condition: impl Fn() -> bool,
    limit: Duration,
    problem: &'static str,
) -> Result<(), Failure> {
    let waiting = async move {
        while !condition() {
            sleep(DELIVERY_POLL).await;
        }
    };
    timeout(limit, waiting).await.map_err(|_| Failure::WrongResponse(problem))
}
