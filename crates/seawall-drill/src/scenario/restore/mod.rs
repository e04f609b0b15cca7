//! Drills that restore a backup, each on the embedded engine and on PostgreSQL.
//!
//! `machine` runs the `seawall` binary as an operator would. Clients write to links, chat and the graph, and keep a
//! ledger of what was acknowledged. The restored installation has only the backup directory to go by.

pub(super) mod after_loss;
mod machine;
pub(super) mod point_in_time;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use seawall_policy::{Mono, Rng};
use seawall_rig::Endpoint;
use seawall_rig::fault::process::POLL_INTERVAL;
use serde_json::Value as Json;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::machine::Machine;
use super::chat_process_kill::create_fixture;
use super::common::{LOAD_MAX, join_load, start_schedule};
use super::hosts::api::{self, Item};
use super::traffic::{Api, Links, TIMEOUT, Traffic, read_back};
use super::{DrillError, RunContext, Value};
use crate::check::ledger::Verification;
use crate::load::{self, Schedule, Stopper};

/// Requests per second to each system. It is also the resolution of the RPO.
const RATE: f64 = 25.0;
/// Weights of read, create and resend.
const MIX: [u32; 3] = [10, 85, 5];
/// Time for a system that is ready to accept a write.
const SERVING_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Engine {
    Embedded,
    Postgres,
}

/// The APIs of links, chat and the graph, in the order of [`Machine::addresses`].
struct Apis {
    channel: u64,
    token: String,
}

impl Apis {
    async fn create(machine: &Machine<'_>) -> Result<Apis, DrillError> {
        let mut fixture = create_fixture(&machine.addresses[1].into(), 0, 1).await?;
        Ok(Apis { channel: fixture.channels[0], token: fixture.writers.remove(0) })
    }

    fn all(&self) -> [Box<dyn Api>; 3] {
        let chat = Item::ChatMessage { channel: self.channel, token: self.token.clone() };
        [Box::new(Links), Box::new(chat), Box::new(Item::GraphObject)]
    }
}

/// One group of writes, with a ledger for each system.
struct Writes<'a> {
    apis: &'a Apis,
    traffic: [Arc<Traffic>; 3],
}

impl<'a> Writes<'a> {
    /// Makes `count` writes to each system, waiting for one that does not serve yet.
    async fn create(
        machine: &Machine<'_>,
        apis: &'a Apis,
        count: usize,
        rng: &mut Rng,
    ) -> Result<Self, DrillError> {
        let traffic = apis.all().map(|api| Arc::new(Traffic::with_api(api, machine.ctx.clock.clone(), MIX)));
        for (traffic, address) in traffic.iter().zip(machine.addresses) {
            let (mut client, mut problem) = (Traffic::connect(endpoint(address)), String::new());
            let writing = async {
                for _ in 0..count {
                    while let Err(failure) = traffic.create(rng, &mut client).await {
                        problem = failure.kind();
                        sleep(POLL_INTERVAL).await;
                    }
                }
            };
            if timeout(SERVING_TIMEOUT, writing).await.is_err() {
                return Err(DrillError::not_serving(
                    format!("{address} accepted no write ({problem})"),
                    SERVING_TIMEOUT,
                ));
            }
        }
        Ok(Writes { apis, traffic })
    }

    fn start_load(&self, machine: &Machine<'_>) -> Result<Load, DrillError> {
        let all = self.traffic.iter().zip(machine.addresses);
        all.map(|(traffic, address)| {
            start_schedule(
                machine.ctx,
                endpoint(address),
                traffic.clone(),
                Schedule::constant(RATE, LOAD_MAX, machine.ctx.seed),
            )
        })
        .collect::<Result<_, _>>()
        .map(Load)
    }

    /// Sends a DELETE for every item. Reading them back shows whether it worked.
    async fn delete(&self, machine: &Machine<'_>) {
        for (system, api) in self.apis.all().iter().enumerate() {
            let mut client = Traffic::connect(endpoint(machine.addresses[system]));
            for item in self.traffic[system].ledger.all_acknowledged() {
                // Only links has one path for reading and another for managing.
                let mut request = match system {
                    0 => api::request(Method::DELETE, &format!("/api/v1/links/{}", item.value), &Json::Null),
                    _ => api.read(&item.value),
                };
                *request.method_mut() = Method::DELETE;
                drop(client.send(request, TIMEOUT).await);
            }
        }
    }

    /// Reads every write back. The age of a lost one is measured up to `at`.
    async fn verify(&self, machine: &Machine<'_>, at: Mono) -> Verification {
        let mut total = Verification::default();
        for (system, api) in self.apis.all().iter().enumerate() {
            let mut client = Traffic::connect(endpoint(machine.addresses[system]));
            let ledger = &self.traffic[system].ledger;
            let part = ledger.verify(at, async |item| read_back(api.as_ref(), item, &mut client).await).await;
            total.attempted += part.attempted;
            total.acknowledged += part.acknowledged;
            total.found += part.found;
            total.lost += part.lost;
            total.duplicated += part.duplicated;
            total.unreadable += part.unreadable;
            total.unknown += part.unknown;
            total.rpo_s = total.rpo_s.max(part.rpo_s);
            total.examples.extend(part.examples.into_iter().take(1));
        }
        total
    }
}

struct Load(Vec<(Stopper, JoinSet<load::Report>)>);

impl Load {
    async fn stop(self) -> Result<(), DrillError> {
        self.0.iter().for_each(|(stopper, _)| stopper.stop());
        for (_, mut running) in self.0 {
            join_load(&mut running).await?;
        }
        Ok(())
    }
}

fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint::from(address).with_host("localhost")
}

/// `value`, unless some writes could not be read.
fn measured(verification: &Verification, value: f64) -> Value {
    match verification.unreadable {
        0 => Value::Measured(value),
        count => Value::NotMeasured(format!("{count} writes could not be read")),
    }
}

/// Not the seed's own stream, from which the load derives its keys.
fn rng(ctx: &RunContext) -> Rng {
    Rng::new(!ctx.seed)
}
