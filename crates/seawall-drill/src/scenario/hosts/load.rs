//! The load on all six systems, at rates that an unoptimised build sustains on two cores.
//!
//! Requests go through the balancers on an open-loop schedule. The exception is the graph's RESP port, which has
//! no balancer in front: its workers move to another node themselves, and count towards correctness only.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::Method;
use seawall_policy::{Clock, Rng};
use seawall_rig::hosts::Host;
use seawall_rig::{Client, Endpoint};
use serde_json::Value as Json;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::api::{self, Item};
use super::cluster::Cluster;
use super::journal::{DELIVERY, Error, Journal, Phase, System};
use super::setup::{CHAT_PORT, RESP_PORT};
use super::{NODES, POLL_INTERVAL};
use crate::chat::listener::{Listener, SessionLog};
use crate::chat::sender::MessageSender;
use crate::graph::client::GraphClient;
use crate::graph::worker::{Shared, Worker, WorkerReport};
use crate::load::{self, Call, CallFuture, Failure, Operation, Schedule, Stopper, Workload};
use crate::scenario::chat_process_kill::{create_fixture, wait_all_live};
use crate::scenario::common::{LOAD_MAX, join_load, start_schedule};
use crate::scenario::feed_process_kill::{self, User};
use crate::scenario::graph_process_kill::merge_report;
use crate::scenario::traffic::{Api, CREATE, Links, RESEND, TIMEOUT, Traffic};
use crate::scenario::{DrillError, RunContext};

/// Requests per second. Outages are measured by operation, so each needs a few requests per second.
const LINKS_RATE: f64 = 12.0;
const ITEMS_RATE: f64 = 5.0;
const OPERATION_RATE: f64 = 2.0;
/// Requests in flight, in seconds of their rate; further arrivals are skipped. Each timeout costs a new TLS handshake,
/// so without a limit one stall can keep an unoptimised build overloaded for good.
const IN_FLIGHT_SECONDS: f64 = 2.0;
/// Weights of read, create and resend.
pub(super) const MIX: [u32; 3] = [50, 45, 5];
const RESP_WORKERS: usize = 2;
const RESP_PAUSE_MS_MAX: u64 = 500;
/// Time for an acknowledged chat message to reach every session.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for a system that is ready to serve through every balancer, and for a worker's last write.
const SERVING_TIMEOUT: Duration = Duration::from_secs(30);

/// A system with a ledger of its writes.
pub(super) struct Store {
    pub(super) system: System,
    pub(super) api: Arc<dyn Api>,
    pub(super) traffic: Arc<Traffic>,
    pub(super) endpoint: Endpoint,
    token: String,
}

impl Store {
    /// The system through the balancer of `node` only.
    pub(super) fn endpoint_on(&self, cluster: &Cluster<'_>, node: &Host) -> Endpoint {
        cluster.setup.balanced(node, self.system.name()).with_token(&self.token)
    }

    /// Waits until a write succeeds through each balancer.
    pub(super) async fn wait_serving(&self, cluster: &Cluster<'_>, rng: &mut Rng) -> Result<(), DrillError> {
        // A key that is written to one region's registry is not in another's.
        let endpoints: Vec<Endpoint> = match self.system == System::Registry && cluster.sites().is_ok() {
            true => vec![self.endpoint.clone()],
            false => cluster.nodes().iter().map(|node| self.endpoint_on(cluster, node)).collect(),
        };
        for endpoint in endpoints {
            write_once(self.system, &self.traffic, endpoint, rng).await?;
        }
        Ok(())
    }
}

/// Waits until a write succeeds.
pub(super) async fn write_once(
    system: System,
    traffic: &Traffic,
    endpoint: Endpoint,
    rng: &mut Rng,
) -> Result<(), DrillError> {
    let mut client = Traffic::connect(endpoint);
    let mut problem = String::new();
    let writing = async {
        while let Err(failure) = traffic.create(rng, &mut client).await {
            problem = format!("{} ({})", failure.kind(), client.describe_attempts());
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(SERVING_TIMEOUT, writing).await.is_err() {
        let problem = format!("{} accepted no write, last with {problem},", system.name());
        return Err(DrillError::not_serving(problem, SERVING_TIMEOUT));
    }
    Ok(())
}

pub(super) struct Load {
    pub(super) journal: Arc<Journal>,
    schedules: Vec<(Stopper, JoinSet<load::Report>)>,
    pub(super) stores: Vec<Store>,
    listeners: Arc<Vec<Listener>>,
    chat: (MessageSender, u64),
    resp_shared: Arc<Shared>,
    resp_workers: JoinSet<WorkerReport>,
    /// When writes were acknowledged that a failover was allowed to lose.
    pub(super) lossy: Vec<Phase>,
}

/// What the audit needs of a finished load.
pub(super) struct Stopped {
    pub(super) journal: Arc<Journal>,
    pub(super) stores: Vec<Store>,
    pub(super) sessions: Vec<SessionLog>,
    /// A member of the chat channel, and the channel.
    pub(super) chat: (MessageSender, u64),
    /// `None` if a worker's last write got no reply.
    pub(super) resp: Option<WorkerReport>,
    pub(super) lossy: Vec<Phase>,
}

impl Load {
    /// Creates the users, waits until every system serves through every balancer, and starts the load.
    pub(super) async fn start(ctx: &RunContext, cluster: &Cluster<'_>) -> Result<Load, DrillError> {
        let mut rng = Rng::new(ctx.seed);
        let store = |system: System, api: &dyn Fn() -> Box<dyn Api>, token: &str| Store {
            system,
            api: api().into(),
            traffic: Arc::new(Traffic::with_api(api(), ctx.clock.clone(), MIX)),
            endpoint: cluster.balanced(system.name()).with_token(token),
            token: token.to_owned(),
        };
        let admin = &cluster.setup.admin_token;
        let fixture = create_fixture(&cluster.direct(CHAT_PORT)[0], NODES, 1).await?;
        let (channel, writer) = (fixture.channels[0], &fixture.writers[0]);
        let chat =
            store(System::Chat, &|| Box::new(Item::ChatMessage { channel, token: writer.clone() }), writer);
        let (chat_traffic, chat_endpoint) = (chat.traffic.clone(), chat.endpoint.clone());
        let (author, reader) = sign_up(&cluster.balanced("feed")).await?;
        let stores = vec![
            store(System::Registry, &|| Box::new(Item::RegistryKey), admin),
            store(System::Links, &|| Box::new(Links), admin),
            store(System::Graph, &|| Box::new(Item::GraphObject), admin),
            store(System::Feed, &|| Box::new(Item::FeedPost), &author),
            chat,
        ];
        for store in &stores {
            store.wait_serving(cluster, &mut rng).await?;
        }

        let connecting = ctx.clock.now();
        let listen = |token: &String| {
            Listener::start(chat_endpoint.clone(), token.clone(), rng.next_u64(), ctx.clock.clone())
        };
        let listeners = Arc::new(fixture.listeners.iter().map(listen).collect::<Vec<_>>());
        wait_all_live(&listeners, connecting, ctx.clock.as_ref()).await?;
        let (resp_shared, resp_workers) = start_resp_workers(ctx, cluster, &mut rng).await?;

        let journal = Arc::<Journal>::default();
        let mut schedules = Vec::new();
        let mut start = |system, endpoint: Endpoint, workload: Arc<dyn Workload>, rate: f64| {
            let permits = Semaphore::new((rate * IN_FLIGHT_SECONDS) as usize);
            let recorded =
                Recorded { system, workload, permits, journal: journal.clone(), clock: ctx.clock.clone() };
            let schedule = Schedule::constant(rate, LOAD_MAX, rng.next_u64());
            start_schedule(ctx, endpoint, Arc::new(recorded), schedule).map(|running| schedules.push(running))
        };
        for Store { system, traffic, endpoint, .. } in &stores {
            let rate = if *system == System::Links { LINKS_RATE } else { ITEMS_RATE };
            start(*system, endpoint.clone(), traffic.clone(), rate)?;
        }
        let delivery = Delivery { traffic: chat_traffic, listeners: listeners.clone() };
        start(System::Chat, chat_endpoint.clone(), Arc::new(delivery), OPERATION_RATE)?;
        let home = Get { name: "home", path: "/api/v1/home", status_max: 299 };
        start(System::Feed, cluster.balanced("feed").with_token(&reader), Arc::new(home), OPERATION_RATE)?;
        // The balancer itself rejects a host without a route.
        let unrouted = Get { name: "GET without a route", path: "/", status_max: 499 };
        let balancer = cluster.balanced("links").with_host("unrouted.invalid");
        start(System::Balancer, balancer, Arc::new(unrouted), OPERATION_RATE)?;

        let chat = (MessageSender::new(chat_endpoint, writer.clone()), channel);
        Ok(Load { journal, schedules, stores, listeners, chat, resp_shared, resp_workers, lossy: Vec::new() })
    }

    /// Stops new requests and waits for those in flight, which completes the journal.
    pub(super) async fn drain(&mut self) -> Result<(), DrillError> {
        self.resp_shared.stop.store(true, Ordering::Relaxed);
        self.schedules.iter().for_each(|(stopper, _)| stopper.stop());
        for (_, mut running) in self.schedules.drain(..) {
            join_load(&mut running).await?;
        }
        Ok(())
    }

    /// How often a session lacks a stored message that is newer than the sessions. Call it after [`Load::drain`].
    pub(super) async fn missed_messages(&mut self) -> Result<usize, String> {
        let history = self.chat.0.history(self.chat.1).await?;
        let first = self.listeners.iter().flat_map(Listener::arrivals).map(|(id, _)| id).min().unwrap_or(0);
        let missed = || -> usize {
            let due = history.iter().filter(|message| message.id >= first);
            due.map(|message| self.listeners.iter().filter(|l| !l.has_received(message.id)).count()).sum()
        };
        if missed() > 0 {
            sleep(DELIVERY_TIMEOUT).await;
        }
        Ok(missed())
    }

    pub(super) async fn stop(mut self) -> Result<Stopped, DrillError> {
        self.drain().await?;
        let mut sessions = Vec::new();
        for listener in Arc::into_inner(self.listeners).expect("the workloads have ended") {
            sessions.push(listener.stop().await?);
        }
        let resp = timeout(SERVING_TIMEOUT, self.resp_workers.join_all()).await.ok().map(|reports| {
            let mut totals = WorkerReport::default();
            reports.into_iter().for_each(|report| merge_report(&mut totals, report));
            totals
        });
        Ok(Stopped {
            journal: self.journal,
            stores: self.stores,
            sessions,
            chat: self.chat,
            resp,
            lossy: self.lossy,
        })
    }
}

/// Returns the tokens of an author and of a reader that follows it.
pub(super) async fn sign_up(feed: &Endpoint) -> Result<(String, String), DrillError> {
    let sign_up = async |handle: &str| match User::sign_up(feed.clone(), handle.to_owned()).await {
        user if user.token.is_empty() => {
            let problem = format!("the feed accepted no sign-up ({})", user.describe_attempts());
            Err(DrillError::not_serving(problem, feed_process_kill::RETRY_TIMEOUT))
        }
        user => Ok(user),
    };
    let (author, mut reader) = (sign_up("author").await?, sign_up("reader").await?);
    reader.send_with_retry(Method::PUT, &format!("/users/{}/follow", author.id), None, &Json::Null).await;
    Ok((author.token, reader.token))
}

async fn start_resp_workers(
    ctx: &RunContext,
    cluster: &Cluster<'_>,
    rng: &mut Rng,
) -> Result<(Arc<Shared>, JoinSet<WorkerReport>), DrillError> {
    let endpoint = Endpoint::any_of(cluster.direct(RESP_PORT));
    let mut client = GraphClient::new(endpoint.clone());
    let command = ["OBJ.ADD", "user", "KEY", "shared", "FIELDS", "name", "shared"];
    let reply = timeout(SERVING_TIMEOUT, client.send_with_retry(&command)).await.ok().flatten();
    let Some(object) = reply.as_ref().and_then(|reply| reply.number()) else {
        let problem = format!("the graph's RESP port accepted no write ({reply:?})");
        return Err(DrillError::not_serving(problem, SERVING_TIMEOUT));
    };
    let (shared, mut workers) = (Arc::<Shared>::default(), JoinSet::new());
    // Their ledger cannot tell a write that was allowed to be lost from another.
    let is_lossy = cluster.sites().is_ok_and(|sites| sites.layout.is_lossy());
    for number in 0..if is_lossy { 0 } else { RESP_WORKERS } {
        let (clock, shared) = (ctx.clock.clone(), shared.clone());
        let worker = Worker::new(endpoint.clone(), number, true, object, rng.next_u64(), clock, shared);
        workers.spawn(worker.with_pause(RESP_PAUSE_MS_MAX).run());
    }
    Ok((shared, workers))
}

/// Records another workload's calls in the journal.
pub(super) struct Recorded {
    pub(super) system: System,
    pub(super) workload: Arc<dyn Workload>,
    pub(super) permits: Semaphore,
    pub(super) journal: Arc<Journal>,
    pub(super) clock: Arc<dyn Clock>,
}

impl Workload for Recorded {
    fn operations(&self) -> Vec<Operation> {
        self.workload.operations()
    }

    fn call<'a>(&'a self, operation: usize, call: Call, client: &'a mut Client) -> CallFuture<'a> {
        Box::pin(async move {
            let _permit = self.permits.try_acquire().map_err(|_| Failure::Timeout)?;
            // Resends are too rare to time an outage by.
            let name =
                Some(self.operations()[operation].name).filter(|name| *name != RESEND).unwrap_or(CREATE);
            let number = self.journal.begin(self.system, name, self.clock.now());
            let outcome = self.workload.call(operation, call, client).await;
            let error = outcome.as_ref().err().map(|failure| Error {
                description: format!("{} [{}]", failure.kind(), client.describe_attempts()),
                is_wrong_response: matches!(failure, Failure::WrongResponse(_)) && *failure != UNDELIVERED,
            });
            self.journal.end(number, self.clock.now(), error);
            outcome
        })
    }
}

/// A GET of which only the status is checked.
struct Get {
    name: &'static str,
    path: &'static str,
    status_max: u16,
}

impl Workload for Get {
    fn operations(&self) -> Vec<Operation> {
        vec![Operation { name: self.name, weight: 1 }]
    }

    fn call<'a>(&'a self, _operation: usize, _call: Call, client: &'a mut Client) -> CallFuture<'a> {
        Box::pin(async move {
            let response = client.send(api::get(self.path), TIMEOUT).await.map_err(|e| Failure::from(&e))?;
            let status = response.status().as_u16();
            if status <= self.status_max { Ok(()) } else { Err(Failure::Status(status)) }
        })
    }
}

const UNDELIVERED: Failure = Failure::WrongResponse("a session did not receive the message");

/// Sends a chat message and waits until every session has it.
struct Delivery {
    traffic: Arc<Traffic>,
    listeners: Arc<Vec<Listener>>,
}

impl Workload for Delivery {
    fn operations(&self) -> Vec<Operation> {
        vec![Operation { name: DELIVERY, weight: 1 }]
    }

    fn call<'a>(&'a self, _operation: usize, mut call: Call, client: &'a mut Client) -> CallFuture<'a> {
        Box::pin(async move {
            let id = self.traffic.create(&mut call.rng, client).await?.parse().unwrap_or_default();
            let arriving = async {
                while !self.listeners.iter().all(|listener| listener.has_received(id)) {
                    sleep(POLL_INTERVAL).await;
                }
            };
            timeout(DELIVERY_TIMEOUT, arriving).await.map_err(|_| UNDELIVERED)
        })
    }
}
