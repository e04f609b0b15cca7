//! Chat's workload: many small guilds, each with one channel, one writer and a session for every member.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Method;
use parking_lot::Mutex;
use seawall_policy::{Clock, Mono};
use seawall_rig::Endpoint;
use serde_json::{Value as Json, json};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::super::POLL_INTERVAL;
use super::super::api::{self, number};
use super::pacer::{Caller, Work, for_each, with_header};
use crate::chat::listener::Listener;
use crate::chat::sender::MessageSender;
use crate::chat::tally::tally;
use crate::scenario::{DrillError, Repeat, RunContext, Target, Value};

pub(in crate::scenario) const MEMBERS: usize = 10;

pub(in crate::scenario) const LOST: Target =
    Target::at_most("messages missed", 0.0, "deliveries", "RPO 0, also for acknowledged sends");
pub(in crate::scenario) const WRONG: Target = Target::at_most(
    "wrong deliveries",
    0.0,
    "deliveries",
    "repeated, out of order, not committed, or after a gap",
);
pub(in crate::scenario) const SESSIONS_LOST: Target =
    Target::at_most("sessions lost", 0.0, "sessions", "every session resumes instead of identifying again");
pub(in crate::scenario) const DELIVERIES: Target =
    Target::informational("deliveries checked", "deliveries", "against the history");

/// Only keeps a broken build from hanging the drill.
pub(in crate::scenario) const WAIT_MAX: Duration = Duration::from_secs(60);

pub(super) struct Guild {
    channel: u64,
    /// The first is the writer's.
    pub(super) tokens: Vec<String>,
    /// The id of each acknowledged message, and when it was due.
    pub(super) sent: Mutex<Vec<(u64, Mono)>>,
}

pub(in crate::scenario) struct Guilds {
    pub(super) all: Vec<Guild>,
    next_nonce: AtomicU64,
}

impl Guilds {
    pub(in crate::scenario) async fn create(
        admin: &Endpoint,
        count: usize,
    ) -> Result<Arc<Guilds>, DrillError> {
        let create = async |caller: &mut Caller, guild: usize| {
            let post = |path, body| api::request(Method::POST, path, &body);
            let (mut ids, mut tokens) = (Vec::new(), Vec::new());
            for member in 0..MEMBERS {
                let user = json!({"username": format!("drill-{guild}-{member}"), "bot": true});
                let user = caller.require(post("/api/admin/users", user)).await?;
                ids.push(number(&user["user"]["id"]).unwrap_or_default());
                tokens.push(user["token"].as_str().unwrap_or_default().to_owned());
            }
            let guild = json!({"name": "drill", "owner_id": ids[0].to_string()});
            let guild = caller.require(post("/api/admin/guilds", guild)).await?;
            for id in &ids[1..] {
                let path =
                    format!("/api/admin/guilds/{}/members/{id}", number(&guild["id"]).unwrap_or_default());
                caller.require(api::request(Method::PUT, &path, &Json::Null)).await?;
            }
            let channel = number(&guild["system_channel_id"]).unwrap_or_default();
            Ok(Guild { channel, tokens, sent: Mutex::default() })
        };
        Ok(Arc::new(Guilds { all: for_each(admin, count, create).await?, next_nonce: AtomicU64::new(0) }))
    }

    /// Opens a session for each of `members` of every guild, on `runtime` if given, and waits until all are live.
    pub(in crate::scenario) async fn connect(
        &self,
        ctx: &RunContext,
        endpoint: Endpoint,
        members: std::ops::Range<usize>,
        runtime: Option<&Handle>,
    ) -> Result<Sessions, DrillError> {
        let mut sessions =
            Sessions { by_guild: Vec::new(), endpoint: endpoint.clone(), clock: ctx.clock.clone() };
        for guild in &self.all {
            let listen = |token: &String| {
                let _entered = runtime.map(Handle::enter);
                let seed = ctx.seed ^ seawall_policy::placement::hash::of(token.as_bytes());
                Listener::start(endpoint.clone(), token.clone(), seed, ctx.clock.clone())
            };
            sessions.by_guild.push(guild.tokens[members.clone()].iter().map(listen).collect());
            sleep(Duration::from_millis(20)).await;
        }
        let live = sessions.wait_for(|_, listener| listener.live_since().is_some()).await;
        live.ok_or_else(|| DrillError::not_serving("not every session was ready", WAIT_MAX))?;
        Ok(sessions)
    }
}

impl Work for Guilds {
    /// There is one worker for each guild.
    fn call<'a>(&'a self, caller: &'a mut Caller, worker: usize, _: u64, due: Mono) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (guild, nonce) =
                (&self.all[worker], self.next_nonce.fetch_add(1, Ordering::Relaxed).to_string());
            let body = json!({"content": nonce, "nonce": nonce, "enforce_nonce": true});
            let request =
                api::request(Method::POST, &format!("/api/v10/channels/{}/messages", guild.channel), &body);
            let message =
                caller.json(with_header(request, "authorization", &format!("Bot {}", guild.tokens[0]))).await;
            guild.sent.lock().extend(message.and_then(|message| Some((number(&message["id"])?, due))));
        })
    }
}

pub(in crate::scenario) struct Sessions {
    pub(in crate::scenario) by_guild: Vec<Vec<Listener>>,
    endpoint: Endpoint,
    clock: Arc<dyn Clock>,
}

impl Sessions {
    /// Returns when `condition` has held for every session, given its guild's index. `None` after [`WAIT_MAX`].
    pub(super) async fn wait_for(&self, condition: impl Fn(usize, &Listener) -> bool) -> Option<Mono> {
        let deadline = self.clock.now() + WAIT_MAX;
        let with_guild =
            self.by_guild.iter().enumerate().flat_map(|(guild, all)| all.iter().map(move |one| (guild, one)));
        let mut waiting: Vec<_> = with_guild.collect();
        while self.clock.now() < deadline {
            waiting.retain(|(guild, listener)| !condition(*guild, listener));
            if waiting.is_empty() {
                return Some(self.clock.now());
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Returns when every session has received a message that was due after `since`.
    pub(in crate::scenario) async fn wait_for_delivery(&self, guilds: &Guilds, since: Mono) -> Option<Mono> {
        let has_received = |guild: usize, listener: &Listener| {
            let sent = guilds.all[guild].sent.lock();
            let first = sent.get(sent.partition_point(|(_, due)| *due < since));
            first.is_some_and(|(id, _)| listener.last_id() >= *id)
        };
        self.wait_for(has_received).await
    }

    /// Compares what each session received with the history. The sessions must be older than the first message.
    /// Returns the first anomalies.
    pub(in crate::scenario) async fn check(
        self,
        guilds: &Guilds,
        repeat: &mut Repeat,
    ) -> Result<Vec<String>, DrillError> {
        let last_sent = |guild: usize| guilds.all[guild].sent.lock().last().map_or(0, |(id, _)| *id);
        self.wait_for(|guild, listener| listener.last_id() >= last_sent(guild)).await;
        let (mut counts, mut examples) = ([0; 4], Vec::new());
        for (guild, listeners) in guilds.all.iter().zip(self.by_guild) {
            let history = MessageSender::new(self.endpoint.clone(), guild.tokens[0].clone())
                .history(guild.channel)
                .await;
            let history = history.map_err(|problem| DrillError::not_serving(problem, WAIT_MAX))?;
            let mut logs = Vec::new();
            for listener in listeners {
                logs.push(listener.stop().await?);
            }
            let is_stored = |id: u64| history.binary_search_by_key(&id, |message| message.id).is_ok();
            let unstored = guild.sent.lock().iter().filter(|(id, _)| !is_stored(*id)).count() as u64;
            let t = tally(&history, &logs);
            let wrong = t.duplicated + t.out_of_order + t.phantom + t.gaps + t.written_twice;
            let lost_sessions = logs.iter().map(|log| u64::from(log.identified.saturating_sub(1))).sum();
            let found = [t.lost + unstored, wrong, lost_sessions, t.expected];
            counts.iter_mut().zip(found).for_each(|(count, found)| *count += found);
            examples.extend(t.examples.into_iter().take(1));
        }
        [LOST, WRONG, SESSIONS_LOST, DELIVERIES]
            .iter()
            .zip(counts)
            .for_each(|(target, n)| repeat.record(target.name, Value::Measured(n as f64)));
        examples.truncate(3);
        Ok(examples)
    }
}
