//! The configured receivers and caches, and the request that delivers a message to one.

use std::collections::BTreeMap;

use seawall_media::cdn::Destination;
use seawall_net::host::{Fault, Host};
use seawall_policy::Outcome;
use seawall_store::outbox::{Attempt, Failure, Message, Sender};

use super::config::{Entry, Section, check_files};
use super::purge::Cache;
use super::{EventType, PurgeKind};
use crate::config::Config;

pub(super) struct Destinations {
    by_name: BTreeMap<String, (Destination, Role)>,
}

enum Role {
    Webhook(Vec<EventType>),
    Cache(Cache),
}

impl Destinations {
    pub(super) fn new(config: &Config, host: &Host) -> Result<Destinations, Fault> {
        if let Some(problem) = check_files(config).into_iter().next() {
            return Err(Fault::new(problem));
        }
        let mut by_name = BTreeMap::new();
        for Entry { receiver, section } in Entry::all(config) {
            let (kind, role) = match section {
                Section::Webhook(webhook) => (PurgeKind::Webhook, Role::Webhook(webhook.events.clone())),
                Section::Purge(purge) => (purge.kind, Role::Cache(Cache::new(purge, config))),
            };
            by_name.insert(receiver.destination(), (Destination::new(&receiver, kind, host)?, role));
        }
        Ok(Destinations { by_name })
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
        self.by_name.iter().filter(move |(_, (_, role))| is_wanted(role)).map(|(name, _)| name.as_str())
    }

    async fn deliver(&self, destination: &str, messages: &[Message]) -> Result<(), Failure> {
        match self.by_name.get(destination) {
            None => Err(Failure::new(Outcome::Failed, "not configured")),
            Some((receiver, Role::Webhook(_))) => {
                for message in messages {
                    receiver.post(message, message.body.clone()).await?;
                }
                Ok(())
            }
            Some((destination, Role::Cache(cache))) => cache.purge(destination, messages).await,
        }
    }
}

impl Sender for Destinations {
    fn knows(&self, destination: &str) -> bool {
        self.by_name.contains_key(destination)
    }

    fn send<'a>(&'a self, message: &'a Message) -> Attempt<'a> {
        self.send_batch(&message.destination, std::slice::from_ref(message))
    }

    fn batch_max(&self, destination: &str) -> usize {
        match self.by_name.get(destination) {
            Some((destination, Role::Cache(cache))) => destination.batch_max(cache.urls_per_code()),
            _ => 1,
        }
    }

    fn send_batch<'a>(&'a self, destination: &'a str, messages: &'a [Message]) -> Attempt<'a> {
        Box::pin(self.deliver(destination, messages))
    }
}
