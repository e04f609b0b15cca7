//! The clients: each sends to a channel of its own, reads and changes its history, and never retries.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use http::Method;
use seawall_policy::{Mono, Rng};
use seawall_rig::Client;
use serde_json::{Value as Json, json};
use tokio::time::sleep;

use super::super::api::{self, number};
use super::super::scale::pacer::{Caller, with_header};
use super::model::{Model, PAGE};
use super::{FAILED_OLD, FAILED_RECENT, PAGES, REFUSED, UNCLEAR, endpoint};
use crate::scenario::{DrillError, RunContext};

/// Longer than chat's deadline.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
const TURN_PAUSE: Duration = Duration::from_millis(100);
/// A change brings a segment back to SQL, so frequent ones would keep the reads from Cassandra.
const TURNS_PER_CHANGE: u64 = 30;
/// The messages of a channel before the load starts.
const INITIAL_MESSAGES: usize = 800;
/// Failed requests of each measure that the timeline quotes.
const EXAMPLES_MAX: u32 = 3;

/// What the clients and the script share.
pub(super) struct Load<'a> {
    pub(super) ctx: &'a RunContext,
    pub(super) has_quorum: Cell<bool>,
    pub(super) is_stopped: Cell<bool>,
    pub(super) sent: Cell<u64>,
    pub(super) events: RefCell<Vec<(Mono, String)>>,
    counts: RefCell<BTreeMap<&'static str, u32>>,
}

impl<'a> Load<'a> {
    pub(super) fn new(ctx: &'a RunContext) -> Load<'a> {
        Load {
            ctx,
            has_quorum: Cell::new(true),
            is_stopped: Cell::new(false),
            sent: Cell::new(0),
            events: RefCell::default(),
            counts: RefCell::default(),
        }
    }

    pub(super) fn note(&self, event: &str) {
        tracing::info!("{event}");
        self.events.borrow_mut().push((self.ctx.clock.now(), event.to_owned()));
    }

    pub(super) fn count(&self, measure: &str) -> u32 {
        self.counts.borrow().get(measure).copied().unwrap_or(0)
    }

    pub(super) fn increment(&self, measure: &'static str) {
        *self.counts.borrow_mut().entry(measure).or_default() += 1;
    }
}

pub(super) struct Channel<'a> {
    load: &'a Load<'a>,
    client: Client,
    /// The path of its messages.
    path: String,
    authorization: String,
    rng: Rng,
    pub(super) model: Model,
}

impl<'a> Channel<'a> {
    pub(super) async fn create(load: &'a Load<'a>, index: u64) -> Result<Channel<'a>, DrillError> {
        let mut operator = Caller::new(endpoint());
        let user = json!({"username": format!("drill-{index}"), "bot": true});
        let user = operator.require(api::request(Method::POST, "/api/admin/users", &user)).await?;
        let guild = json!({"name": "drill", "owner_id": user["user"]["id"]});
        let guild = operator.require(api::request(Method::POST, "/api/admin/guilds", &guild)).await?;

        let id = number(&guild["system_channel_id"]).unwrap_or_default();
        let mut channel = Channel {
            load,
            client: Client::for_endpoint(endpoint(), REQUEST_TIMEOUT),
            path: format!("/api/v10/channels/{id}/messages"),
            authorization: format!("Bot {}", user["token"].as_str().unwrap_or_default()),
            rng: Rng::new(load.ctx.seed.wrapping_add(index)),
            model: Model::default(),
        };
        for _ in 0..INITIAL_MESSAGES {
            if channel.send().await.is_none() {
                let problem = format!("chat did not take a message ({})", channel.client.describe_attempts());
                return Err(DrillError::not_serving(problem, REQUEST_TIMEOUT));
            }
        }
        Ok(channel)
    }

    pub(super) async fn run(&mut self) {
        while !self.load.is_stopped.get() {
            self.send().await;
            self.read(None).await;

            let ids = self.model.ids();
            if let Some(&id) = ids.get(self.rng.below(ids.len().max(1) as u64) as usize) {
                if self.rng.below(TURNS_PER_CHANGE) == 0 {
                    self.change(id).await;
                }
                self.read(Some(id + 1)).await;
            }
            sleep(TURN_PAUSE).await;
        }
    }

    /// Checks every page, on a new connection.
    pub(super) async fn read_all(&mut self) {
        self.client.disconnect();
        let mut before = None;
        while let Some(oldest) = self.read(before).await {
            before = Some(oldest);
        }
    }

    async fn send(&mut self) -> Option<u64> {
        let text = self.rng.next_u64().to_string();
        let message = self.call(Method::POST, "", json!({"content": text}), FAILED_RECENT).await;
        let id = message.and_then(|message| number(&message["id"]));

        self.load.sent.set(self.load.sent.get() + 1);
        self.model.sent(id, text);
        id
    }

    /// Edits or deletes a message.
    async fn change(&mut self, id: u64) {
        let text = (self.rng.below(2) == 0).then(|| self.rng.next_u64().to_string());
        let suffix = format!("/{id}");
        let response = match &text {
            Some(text) => self.call(Method::PATCH, &suffix, json!({"content": text}), FAILED_OLD).await,
            None => self.call(Method::DELETE, &suffix, Json::Null, FAILED_OLD).await,
        };
        self.model.changed(id, text, response.is_some());
    }

    /// Checks a page, and returns the `before` of the next one.
    async fn read(&mut self, before: Option<u64>) -> Option<u64> {
        let cursor = before.map(|id| format!("&before={id}")).unwrap_or_default();
        let measure = if before.is_some() { FAILED_OLD } else { FAILED_RECENT };
        let page = self.call(Method::GET, &format!("?limit={PAGE}{cursor}"), Json::Null, measure).await?;

        let entry = |message: &Json| Some((number(&message["id"])?, message["content"].as_str()?.to_owned()));
        let page: Vec<(u64, String)> = page.as_array().into_iter().flatten().filter_map(entry).collect();
        let before = before.unwrap_or(u64::MAX);
        self.model.check(before, &page);
        self.load.increment(PAGES);
        page.last().map(|(id, _)| *id).filter(|id| *id < before)
    }

    /// A failure counts against `measure`, unless the request may have needed a quorum that was lost.
    async fn call(
        &mut self,
        method: Method,
        suffix: &str,
        body: Json,
        measure: &'static str,
    ) -> Option<Json> {
        let path = format!("{}{suffix}", self.path);
        let request =
            with_header(api::request(method.clone(), &path, &body), "authorization", &self.authorization);
        let had_quorum = self.load.has_quorum.get();
        let response = self.client.send(request, REQUEST_TIMEOUT).await.ok();
        if let Some(Ok(body)) = response.as_ref().map(api::parse) {
            return Some(body);
        }

        let measure = if measure == FAILED_RECENT || (had_quorum && self.load.has_quorum.get()) {
            measure
        } else if response.is_some_and(|response| response.status() == 503)
            && self.client.describe_attempts().contains("Older messages")
        {
            REFUSED
        } else {
            UNCLEAR
        };
        self.load.increment(measure);
        if self.load.count(measure) <= EXAMPLES_MAX {
            self.load.note(&format!("{method} {path}: {}", self.client.describe_attempts()));
        }
        None
    }
}
