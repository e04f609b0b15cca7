//! Makes one attempt to deliver an outbox message, to a webhook or to a push service (RFC 8030).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE};
use http::request::Builder;
use http::{Request, Response};
use quick_cache::sync::Cache;
use seawall_media::cdn::Purges;
use seawall_net::host::{Fault, Host, chain};
use seawall_net::idempotency;
use seawall_policy::Outcome;
use seawall_store::outbox::{Attempt, Endpoint, Failure, Message, Sender, SigningKeys};
use sha2::{Digest, Sha256};
use tokio::sync::OnceCell;

use super::payload::Notification;
use super::vapid::Vapid;
use super::{PushConfig, TTL, encryption};
use crate::gateway::Replica;
use crate::storage::push::Subscription;
use crate::storage::{Storage, StorageError};

const SERVICE_PREFIX: &str = "webpush:";
/// Push services whose connections are kept.
const SERVICES_CACHED: usize = 256;
/// They make the 32 characters that `Topic` may have.
const TOPIC_BYTES: usize = 24;

/// A push service's name in the outbox, which gives it a breaker of its own.
pub(super) fn service_destination(origin: &str) -> String {
    format!("{SERVICE_PREFIX}{}", origin.trim_start_matches("https://"))
}

pub(super) struct Destinations {
    config: PushConfig,
    webhooks: BTreeMap<String, Webhook>,
    /// By origin.
    services: Cache<String, Arc<Endpoint>>,
    vapid: OnceCell<Vapid>,
    storage: Arc<Storage>,
    replica: Arc<Replica>,
    purges: Arc<Purges>,
    host: Host,
}

struct Webhook {
    endpoint: Endpoint,
    /// With the query.
    path: String,
    secret_file: PathBuf,
}

impl Destinations {
    pub(super) fn new(
        config: &PushConfig,
        storage: Arc<Storage>,
        replica: Arc<Replica>,
        purges: Arc<Purges>,
        host: &Host,
    ) -> Result<Destinations, Fault> {
        if let Some(problem) = config.check_files().into_iter().next() {
            return Err(Fault::new(problem));
        }
        let mut webhooks = BTreeMap::new();
        for receiver in config.receivers() {
            let ((endpoint, path), secret_file) = (receiver.endpoint(host)?, receiver.secret_file.to_owned());
            webhooks.insert(receiver.destination(), Webhook { endpoint, path, secret_file });
        }
        let (config, services, vapid) = (config.clone(), Cache::new(SERVICES_CACHED), OnceCell::new());
        Ok(Destinations { config, webhooks, services, vapid, storage, replica, purges, host: host.clone() })
    }

    pub(super) fn webhooks(&self) -> Vec<&str> {
        self.webhooks.keys().map(String::as_str).collect()
    }

    pub(super) async fn vapid(&self) -> Result<&Vapid, StorageError> {
        self.vapid.get_or_try_init(|| Vapid::load(&self.storage, &self.config.contact)).await
    }

    /// Succeeds without a request if the notification has become obsolete.
    async fn deliver(&self, message: &Message) -> Result<(), Failure> {
        let notification: Notification =
            serde_json::from_slice(&message.body).map_err(|error| Failure::permanent(&error.to_string()))?;
        let rendered = notification.render(&self.storage, &self.replica, message.created_at).await;
        let Some(json) = rendered.map_err(store_failure)? else { return Ok(()) };
        if let Some(webhook) = self.webhooks.get(&message.destination) {
            return self.call_webhook(webhook, message, json).await;
        }
        let all = self.storage.subscriptions(notification.user_id).await.map_err(store_failure)?;
        match all.iter().find(|it| Some(&it.id) == notification.subscription_id.as_ref()) {
            Some(subscription) => self.push(subscription, &notification, message, &json).await,
            None => Ok(()),
        }
    }

    async fn call_webhook(&self, webhook: &Webhook, message: &Message, json: String) -> Result<(), Failure> {
        // Read for every attempt, so that a new secret needs no signal.
        let file = webhook.secret_file.clone();
        let keys = self.host.tasks.blocking(move || SigningKeys::read(&file)).await;
        let keys = keys.unwrap_or_else(|panic| Err(panic.to_string()));
        let keys = keys.map_err(|error| Failure::new(Outcome::Failed, &error))?;
        let request = Request::post(&webhook.path).header(CONTENT_TYPE, "application/json");
        let request = keys.sign(request, &message.id, self.host.clock.wall(), json.as_bytes());
        Failure::check_status(&send(&webhook.endpoint, request, json.into()).await?, self.host.clock.wall())
    }

    async fn push(
        &self,
        subscription: &Subscription,
        notification: &Notification,
        message: &Message,
        json: &str,
    ) -> Result<(), Failure> {
        let (Subscription { origin, p256dh, auth, .. }, now) = (subscription, self.host.clock.wall());
        let body = encryption::encrypt(p256dh, auth, json.as_bytes());
        let body = body.map_err(|_| Failure::permanent("cannot encrypt the notification"))?;
        let token = self.vapid().await.map_err(store_failure)?.authorization(origin, now);
        let token = token.map_err(|_| Failure::new(Outcome::Abandoned, "cannot sign the VAPID token"))?;
        let age_seconds = u64::try_from((now.0 - message.created_at.0) / 1000).unwrap_or(0);
        // The service keeps only the newest message of a topic. The secret hides the channel from it.
        let topic = Sha256::digest([&auth[..], &notification.channel_id.0.to_be_bytes()].concat());
        let request = Request::post(&subscription.path)
            .header(AUTHORIZATION, token)
            .header(CONTENT_TYPE, "application/octet-stream")
            .header(CONTENT_ENCODING, "aes128gcm")
            .header("ttl", TTL.as_secs().saturating_sub(age_seconds))
            // A phone that saves power may hold back anything less until it wakes.
            .header("urgency", "high")
            .header("topic", URL_SAFE_NO_PAD.encode(&topic[..TOPIC_BYTES]))
            // Lets the client send it again at once if the service has just closed an idle connection.
            .header(idempotency::KEY, &message.id);
        let response = send(&*self.service(origin).await?, request, body.into()).await?;
        match response.status().as_u16() {
            404 | 410 => {
                self.storage.unsubscribe(notification.user_id, &subscription.id).await.map_err(store_failure)
            }
            // Apple's response to a contact that it does not accept. It is retried, since that can be corrected.
            403 if String::from_utf8_lossy(response.body()).contains("BadJwtToken") => Err(Failure::new(
                Outcome::Failed,
                "status 403, BadJwtToken; set chat.push.contact to a public address, and check the clock",
            )),
            // The same request would get the same response.
            status @ (400 | 403 | 413) => Err(Failure::permanent(&format!("status {status}"))),
            _ => Failure::check_status(&response, self.host.clock.wall()),
        }
    }

    async fn service(&self, origin: &str) -> Result<Arc<Endpoint>, Failure> {
        if let Some(endpoint) = self.services.get(origin) {
            return Ok(endpoint);
        }
        let is_trusted = self.config.trusts(origin);
        if !is_trusted && !origin.starts_with("https://") {
            return Err(Failure::permanent("the origin is not https, and not in chat.push.trusted_origins"));
        }
        // It reads the system's CAs.
        let (url, host) = (origin.to_owned(), self.host.clone());
        let new =
            self.host.tasks.blocking(move || Endpoint::new(&url, None, &host).map_err(|e| chain(&e))).await;
        let new = new.unwrap_or_else(|panic| Err(panic.to_string()));
        let new = new.map_err(|error| Failure::new(Outcome::Failed, &error))?;
        let endpoint = Arc::new(if is_trusted { new } else { new.public_only() });
        self.services.insert(origin.to_owned(), endpoint.clone());
        Ok(endpoint)
    }
}

impl Sender for Destinations {
    fn knows(&self, destination: &str) -> bool {
        destination.starts_with(SERVICE_PREFIX)
            || self.webhooks.contains_key(destination)
            || self.purges.knows(destination)
    }

    fn send<'a>(&'a self, message: &'a Message) -> Attempt<'a> {
        if self.purges.knows(&message.destination) {
            self.purges.send(message)
        } else {
            Box::pin(self.deliver(message))
        }
    }

    fn batch_max(&self, destination: &str) -> usize {
        self.purges.batch_max(destination)
    }

    fn send_batch<'a>(&'a self, destination: &'a str, messages: &'a [Message]) -> Attempt<'a> {
        self.purges.send_batch(destination, messages)
    }
}

async fn send(endpoint: &Endpoint, request: Builder, body: Bytes) -> Result<Response<Bytes>, Failure> {
    endpoint.send(request.body(body).map_err(|error| Failure::permanent(&error.to_string()))?).await
}

/// It does not count against the receiver's breaker.
fn store_failure(error: StorageError) -> Failure {
    Failure::new(Outcome::Abandoned, &format!("cannot use the store: {error}"))
}
