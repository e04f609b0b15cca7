//! Sends alerts to Alertmanager's API v2 as Prometheus does. Every operator sends, and Alertmanager merges alerts
//! with equal labels.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use http::header::AUTHORIZATION;
use seawall_store::outbox::read_secret;
use serde_json::Value;

use super::Receiver;
use crate::alerts::evaluator::after;
use crate::alerts::{Alert, config};

const PATH: &str = "/api/v2/alerts";
const RESEND: Duration = Duration::from_secs(60);
const BATCH_MAX: usize = 64;

pub(super) struct Alertmanager {
    config: config::Alertmanager,
    /// Alertmanager resolves an alert that is not sent again within this time, which allows for three lost requests.
    validity: Duration,
}

impl Alertmanager {
    pub(super) fn new(config: &config::Alertmanager, interval: Duration) -> Alertmanager {
        Alertmanager { config: config.clone(), validity: 4 * RESEND.max(interval) }
    }

    pub(super) async fn notify(&self, receiver: &mut Receiver, alerts: &[&Alert]) -> Result<(), String> {
        let is_due = |alert: &&Alert| receiver.delivered_ago(alert).is_none_or(|ago| ago >= RESEND);
        let due: Vec<_> = alerts.iter().copied().filter(is_due).collect();
        for batch in due.chunks(BATCH_MAX) {
            let mut head = Request::post(format!(
                "{}{PATH}",
                receiver.url.path().trim_end_matches('/').trim_end_matches(PATH)
            ));
            if let Some(file) = self.config.secret_file.clone() {
                let secret = receiver.host.tasks.blocking(move || read_secret(&file)).await;
                let secret = secret.map_err(|error| error.to_string())??;
                let credentials = match &self.config.username {
                    Some(username) => format!("Basic {}", STANDARD.encode(format!("{username}:{secret}"))),
                    None => format!("Bearer {secret}"),
                };
                head = head.header(AUTHORIZATION, credentials);
            }
            let ends_at = after(receiver.host.clock.wall(), self.validity).to_string();
            let body: Value = batch.iter().map(|alert| receiver.to_json(alert, &ends_at)).collect();
            receiver.post(head, body.to_string(), batch).await?;
        }
        Ok(())
    }
}
