//! Sends a decision to the user's own automation, signed as Standard Webhooks specifies.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http::header::CONTENT_TYPE;
use seawall_net::host::Host;
use seawall_policy::Wall;
use seawall_store::outbox::{Endpoint, Failure, SigningKeys};
use serde_json::json;

use super::{path_of, send};
use crate::scaling::Decision;
use crate::scaling::config::Group;

/// The pauses before the second and third attempt. After that the policy decides again, on newer metrics.
const RETRY_PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];

pub(in crate::scaling) struct Webhook {
    endpoint: Endpoint,
    path: String,
    secret_file: PathBuf,
    service: String,
    host: Host,
}

impl Webhook {
    pub(super) fn new(service: &str, group: &Group, host: &Host) -> Result<Webhook, String> {
        let secret_file = group.secret_file.clone().unwrap_or_default();
        SigningKeys::read(&secret_file)?;
        let (endpoint, path) = (super::endpoint(group, host)?, path_of(&group.url));
        Ok(Webhook { endpoint, path, secret_file, service: service.to_owned(), host: host.clone() })
    }

    /// The body has the count to reach and not a difference, so a repeated delivery changes nothing.
    pub(in crate::scaling) async fn scale(&self, decision: &Decision, keep: &[String]) -> Result<(), String> {
        let Decision { id, at, group, from, to, reason, .. } = decision;
        let data = json!({
            "group": group, "service": self.service, "current": from, "desired": to, "reason": reason, "keep": keep,
        });
        let body = json!({ "type": "group.scale", "timestamp": Wall(*at).to_string(), "data": data });
        let body = Bytes::from(body.to_string());
        let mut pauses = RETRY_PAUSES.into_iter();
        loop {
            let Err(error) = self.deliver(id, &body).await else { return Ok(()) };
            match pauses.next() {
                Some(pause) if self.host.tasks.sleep(pause).await => {}
                _ => return Err(format!("the webhook failed: {error}")),
            }
        }
    }

    async fn deliver(&self, id: &str, body: &Bytes) -> Result<(), String> {
        let (file, now) = (self.secret_file.clone(), self.host.clock.wall());
        let keys =
            self.host.tasks.blocking(move || SigningKeys::read(&file)).await.map_err(|e| e.to_string())??;
        let request = Request::post(&self.path).header(CONTENT_TYPE, "application/json");
        let response = send(&self.endpoint, keys.sign(request, id, now, body), body.clone()).await?;
        Failure::check_status(&response, now).map_err(|failure| failure.to_string())
    }
}
