//! A light load of keyed writes and reads on five systems, which follows the cluster's members and its CA.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::Rng;
use seawall_rig::Endpoint;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::SLOWEST;
use crate::load::{Report, Schedule, Stopper};
use crate::scenario::chaos::site::Site;
use crate::scenario::chat_process_kill::create_fixture;
use crate::scenario::common::{join_load, start_schedule};
use crate::scenario::hosts::FAILED_REQUESTS;
use crate::scenario::hosts::api::Item;
use crate::scenario::hosts::audit::{self, Findings};
use crate::scenario::hosts::journal::{Journal, System};
use crate::scenario::hosts::load::{MIX, Recorded, sign_up, write_once};
use crate::scenario::hosts::setup::{CHAT_PORT, Setup};
use crate::scenario::matrix::chain;
use crate::scenario::traffic::{Api, Links, Traffic};
use crate::scenario::{DrillError, Repeat, RunContext, Value};

/// Requests per second to each system. One that is down for longer than the pause before a retry fails some.
const RATE: f64 = 2.0;
/// The time for which a switchover may hold a request.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than a step whose commands all take their whole timeout.
const SCHEDULE_MAX: Duration = Duration::from_secs(2 * 60 * 60);

/// A system with a ledger of its writes.
struct Store {
    system: System,
    traffic: Arc<Traffic>,
    token: String,
}

impl Store {
    /// The system through the balancer of any member.
    fn endpoint(&self, site: &Site<'_>, setup: &Setup) -> Endpoint {
        let balancers =
            site.members().into_iter().map(|name| setup.balanced(site.host(&name), self.system.name()));
        Endpoint::any_of(balancers).with_token(&self.token).with_attempt_timeout(ATTEMPT_TIMEOUT)
    }

    async fn read_back(&self, endpoint: Endpoint, mut rng: Rng) -> Findings {
        match write_once(self.system, &self.traffic, endpoint.clone(), &mut rng).await {
            Ok(()) => self.traffic.verify(endpoint).await.into(),
            Err(error) => Findings::unchecked(error.to_string()),
        }
    }
}

pub(super) struct Clients<'a> {
    ctx: &'a RunContext,
    rng: Rng,
    stores: Vec<Store>,
    schedules: Vec<(Stopper, JoinSet<Report>)>,
    pub(super) journal: Arc<Journal>,
}

impl<'a> Clients<'a> {
    pub(super) async fn start(ctx: &'a RunContext, site: &Site<'_>) -> Result<Clients<'a>, DrillError> {
        let setup = site.setup()?;
        let first = site.host(&site.members()[0]);
        let chat =
            create_fixture(&setup.direct(first, CHAT_PORT).with_attempt_timeout(ATTEMPT_TIMEOUT), 0, 1)
                .await?;
        let message = Item::ChatMessage { channel: chat.channels[0], token: chat.writers[0].clone() };
        let (author, _) =
            sign_up(&setup.balanced(first, "feed").with_attempt_timeout(ATTEMPT_TIMEOUT)).await?;
        let store = |system, api: Box<dyn Api>, token: &str| Store {
            system,
            traffic: Arc::new(Traffic::with_api(api, ctx.clock.clone(), MIX)),
            token: token.to_owned(),
        };
        let stores = vec![
            store(System::Registry, Box::new(Item::RegistryKey), &setup.admin_token),
            store(System::Links, Box::new(Links), &setup.admin_token),
            store(System::Graph, Box::new(Item::GraphObject), &setup.admin_token),
            store(System::Feed, Box::new(Item::FeedPost), &author),
            store(System::Chat, Box::new(message), &chat.writers[0]),
        ];

        let mut rng = Rng::new(ctx.seed);
        for store in &stores {
            write_once(store.system, &store.traffic, store.endpoint(site, &setup), &mut rng).await?;
        }
        let mut clients = Clients { ctx, rng, stores, schedules: Vec::new(), journal: Arc::default() };
        clients.reconnect(site).await?;
        Ok(clients)
    }

    /// Moves the load, without a pause, to new connections to the current members, trusting the current `ca.pem`.
    pub(super) async fn reconnect(&mut self, site: &Site<'_>) -> Result<(), DrillError> {
        let setup = site.setup()?;
        let mut schedules = Vec::new();
        for store in &self.stores {
            let recorded = Recorded {
                system: store.system,
                workload: store.traffic.clone(),
                // No request is skipped. The rate and the timeout limit those in flight.
                permits: Semaphore::new(Semaphore::MAX_PERMITS),
                journal: self.journal.clone(),
                clock: self.ctx.clock.clone(),
            };
            let schedule = Schedule::constant(RATE, SCHEDULE_MAX, self.rng.next_u64());
            schedules.push(start_schedule(
                self.ctx,
                store.endpoint(site, &setup),
                Arc::new(recorded),
                schedule,
            )?);
        }
        self.drain().await?;
        self.schedules = schedules;
        Ok(())
    }

    async fn drain(&mut self) -> Result<(), DrillError> {
        self.schedules.iter().for_each(|(stopper, _)| stopper.stop());
        for (_, mut running) in self.schedules.drain(..) {
            join_load(&mut running).await?;
        }
        Ok(())
    }

    pub(super) async fn stop(&mut self, repeat: &mut Repeat) -> Result<(), DrillError> {
        self.drain().await?;
        repeat.record(FAILED_REQUESTS, Value::Measured(self.journal.failed_requests(|_| true) as f64));
        repeat.record(SLOWEST, Value::seconds(self.journal.slowest_success()));
        Ok(())
    }

    /// Records the audit's measures and returns lines for the timeline.
    pub(super) async fn audit(&mut self, site: &Site<'_>, repeat: &mut Repeat) -> Vec<String> {
        let mut parts = vec![Findings::wrong_responses(&self.journal)];
        match site.restart_without_caches().await.and_then(|()| site.setup()) {
            Ok(setup) => {
                let reads = self.stores.iter().map(|store| {
                    let reading =
                        store.read_back(store.endpoint(site, &setup), Rng::new(self.rng.next_u64()));
                    audit::within(audit::TIMEOUT_FULL, store.system.name(), reading)
                });
                parts.extend(join_all(reads).await);
            }
            Err(error) => {
                parts.push(Findings::unchecked(format!("the cluster did not start again: {}", chain(&error))))
            }
        }
        audit::record(parts, repeat)
    }
}
