//! The configured receivers and caches, and the request that delivers a message to one.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use http::{Request, Response};
use seawall_net::host::{Fault, Host};
use seawall_net::tasks::Tasks;
use seawall_policy::{Clock, Outcome, Wall};
use seawall_store::outbox::{Attempt, Endpoint, Failure, Message, Sender};

use super::config::{Entry, Section};
use super::purge::Cache;
use super::secret::{self, Secret};
use super::{EventType, PurgeKind};
use crate::config::Config;

pub(super) struct Destinations {
    by_name: BTreeMap<String, Destination>,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
}

struct Destination {
    endpoint: Endpoint,
    /// With the query.
    path: String,
    secret_file: PathBuf,
    is_signed: bool,
    role: Role,
}

enum Role {
    Webhook(Vec<EventType>),
    Cache(Cache),
}

/// One attempt to deliver a message.
pub(super) struct Call<'a> {
    destination: &'a Destination,
    pub(super) message: &'a Message,
    secret: Secret,
    clock: &'a dyn Clock,
}

impl Destinations {
    pub(super) fn new(config: &Config, host: &Host) -> Result<Destinations, Fault> {
        if let Some(problem) = secret::check_files(config).into_iter().next() {
            return Err(Fault::new(problem));
        }
        let mut by_name = BTreeMap::new();
        for Entry { receiver, section } in Entry::all(config) {
            let (endpoint, path) = receiver.endpoint(host)?;
            let destination = Destination {
                endpoint,
                path,
                secret_file: receiver.secret_file.to_owned(),
                is_signed: receiver.is_signed,
                role: match section {
                    Section::Webhook(webhook) => Role::Webhook(webhook.events.clone()),
                    Section::Purge(purge) => Role::Cache(Cache::new(purge, config)),
                },
            };
            by_name.insert(receiver.destination(), destination);
        }
        Ok(Destinations { by_name, clock: host.clock.clone(), tasks: host.tasks.clone() })
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    pub(super) fn subscribers(&self, event: EventType) -> Vec<&str> {
        self.with_role(move |role| matches!(role, Role::Webhook(events) if events.contains(&event))).collect()
    }

    pub(super) fn has_webhooks(&self) -> bool {
        self.with_role(|role| matches!(role, Role::Webhook(_))).next().is_some()
    }

    pub(super) fn caches(&self) -> impl Iterator<Item = &str> {
        self.with_role(|role| matches!(role, Role::Cache(_)))
    }

    fn with_role(&self, is_wanted: impl Fn(&Role) -> bool) -> impl Iterator<Item = &str> {
        self.by_name.iter().filter(move |(_, it)| is_wanted(&it.role)).map(|(name, _)| name.as_str())
    }

    async fn deliver(&self, message: &Message) -> Result<(), Failure> {
        let destination = self.by_name.get(&message.destination);
        let destination = destination.ok_or_else(|| Failure::new(Outcome::Failed, "not configured"))?;
        // Read for every attempt, so that a new secret needs no signal.
        let (file, is_signed) = (destination.secret_file.clone(), destination.is_signed);
        let secret = self.tasks.blocking(move || Secret::read(&file, is_signed)).await;
        let secret = secret.unwrap_or_else(|panic| Err(panic.to_string()));
        let secret = secret.map_err(|error| Failure::new(Outcome::Failed, &error))?;
        let call = Call { destination, message, secret, clock: &*self.clock };
        match &destination.role {
            Role::Webhook(_) => call.post(message.body.clone()).await.map(drop),
            Role::Cache(cache) => cache.purge(&call).await,
        }
    }
}

impl Sender for Destinations {
    fn knows(&self, destination: &str) -> bool {
        self.by_name.contains_key(destination)
    }

    fn send<'a>(&'a self, message: &'a Message) -> Attempt<'a> {
        Box::pin(self.deliver(message))
    }
}

impl Call<'_> {
    /// Sends JSON to the configured URL, and returns the body of a successful response.
    pub(super) async fn post(&self, json: Bytes) -> Result<Bytes, Failure> {
        let request = Request::post(&self.destination.path).header(CONTENT_TYPE, "application/json");
        let response = self.send(request, json).await?;
        Failure::check_status(&response, self.now())?;
        Ok(response.into_body())
    }

    /// Adds the signature or the token, and sends the request.
    pub(super) async fn send(&self, request: Builder, body: Bytes) -> Result<Response<Bytes>, Failure> {
        let request = match (&self.secret, &self.destination.role) {
            (Secret::None, _) => request,
            (Secret::Keys(keys), _) => keys.sign(request, &self.message.id, self.now(), &body),
            (Secret::Token(token), Role::Cache(Cache { kind: PurgeKind::Fastly, .. })) => {
                request.header("fastly-key", token)
            }
            (Secret::Token(token), _) => request.header(AUTHORIZATION, format!("Bearer {token}")),
        };
        let request = request.body(body).map_err(|error| Failure::permanent(&error.to_string()))?;
        self.destination.endpoint.send(request).await
    }

    pub(super) fn now(&self) -> Wall {
        self.clock.wall()
    }
}
