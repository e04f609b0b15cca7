//! Builds and sends one request to a receiver. Its URL's path may be a secret, and is in no name or error.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use http::{Request, Response, StatusCode, Uri};
use parking_lot::Mutex;
use seawall_net::endpoint::retry_after;
use seawall_net::host::{Fault, Host, chain};
use seawall_policy::Wall;
use seawall_store::outbox::{Endpoint, Failure, SigningKeys, read_secret};

use super::{alertmanager, chat, pagerduty};
use crate::Context;
use crate::alerts::evaluator::after;
use crate::alerts::webhook::Format;
use crate::alerts::{Alert, Config};

/// For one request, as in Prometheus.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) enum Kind {
    Alertmanager {
        username: Option<String>,
        /// Alertmanager resolves an alert that is not sent again within this time.
        validity: Duration,
    },
    Webhook {
        format: Format,
        repeat_interval: Duration,
    },
}

#[derive(Debug, thiserror::Error)]
pub(in crate::alerts) enum SendError {
    #[error("{0}")]
    Request(String),
    #[error("no response within {:?}", TIMEOUT)]
    Timeout,
    #[error(transparent)]
    Unreachable(Failure),
    #[error(transparent)]
    Rejected(Failure),
    #[error("{failure}")]
    Throttled { failure: Failure, retry_after: Duration },
}

pub(in crate::alerts) struct Receiver {
    pub(in crate::alerts) name: String,
    pub(in crate::alerts) last_error: Mutex<Option<String>>,
    pub(super) kind: Kind,
    host: Host,
    endpoint: Endpoint,
    url: Uri,
    secret_file: Option<PathBuf>,
    /// The address of this operator's console.
    console: String,
}

impl Receiver {
    pub(super) fn all(config: &Config, context: &Context) -> Result<Vec<Arc<Receiver>>, Fault> {
        let mut receivers = Vec::new();
        for (index, own) in config.alertmanagers.iter().enumerate() {
            // Allows for three lost requests.
            let validity = 4 * alertmanager::RESEND.max(config.interval);
            let kind = Kind::Alertmanager { username: own.username.clone(), validity };
            receivers.push(Receiver::open(kind, index, &own.url, &own.secret_file, &own.ca_file, context)?);
        }

        for (index, own) in config.webhooks.iter().enumerate() {
            let invalid = |error| Fault::new(format!("operator.alerts.webhooks[{index}].{error}"));
            let (url, format) = own.destination().map_err(invalid)?;
            let kind = Kind::Webhook { format, repeat_interval: own.repeat_interval };
            receivers.push(Receiver::open(kind, index, &url, &own.secret_file, &own.ca_file, context)?);
        }
        Ok(receivers)
    }

    fn open(
        kind: Kind,
        index: usize,
        url: &str,
        secret_file: &Option<PathBuf>,
        ca_file: &Option<PathBuf>,
        context: &Context,
    ) -> Result<Arc<Receiver>, Fault> {
        let key = match kind {
            Kind::Alertmanager { .. } => "alertmanager",
            Kind::Webhook { .. } => "webhook",
        };
        let invalid = |reason: String| Fault::new(format!("operator.alerts.{key}s: {reason}"));

        let host = &context.host;
        let endpoint = Endpoint::new(url, ca_file.clone(), host).map_err(|fault| invalid(chain(&fault)))?;
        let url = url.parse::<Uri>().map_err(|error| invalid(error.to_string()))?;
        Ok(Arc::new(Receiver {
            name: format!(
                "{key} {} ({})",
                index + 1,
                url.authority().map_or("", |authority| authority.as_str())
            ),
            last_error: Mutex::default(),
            kind,
            host: host.clone(),
            endpoint,
            url,
            secret_file: secret_file.clone(),
            console: format!("{}://{}", host.node().scheme(), context.lease.name()),
        }))
    }

    /// Recognises the receiver after a reload. It is secret. PagerDuty's services differ only in their keys.
    pub(super) fn identity(&self) -> String {
        format!("{} {:?}", self.url, self.secret_file)
    }

    /// Sends the message `id`. `alerts` is not empty, and for PagerDuty it is one alert.
    pub(in crate::alerts) async fn send(&self, alerts: &[&Alert], id: &str) -> Result<(), SendError> {
        let (head, body) = match &self.kind {
            Kind::Alertmanager { username, validity } => {
                let ends_at = after(self.host.clock.wall(), *validity);
                let body = alertmanager::api_body(alerts, ends_at, &self.console).to_string();
                (self.alertmanager_head(username.as_deref()).await?, body)
            }
            Kind::Webhook { format, .. } => self.webhook_request(*format, alerts, id).await?,
        };
        let request = head.header(CONTENT_TYPE, "application/json").body(Bytes::from(body));
        let request = request.map_err(|error| SendError::Request(error.to_string()))?;

        let response = tokio::time::timeout(TIMEOUT, self.endpoint.send(request)).await;
        let response = response.map_err(|_| SendError::Timeout)?.map_err(SendError::Unreachable)?;
        check_status(&response, self.host.clock.wall())
    }

    async fn alertmanager_head(&self, username: Option<&str>) -> Result<Builder, SendError> {
        let prefix = self.url.path().trim_end_matches('/').trim_end_matches(alertmanager::PATH);
        let path = format!("{prefix}{}", alertmanager::PATH);
        if self.secret_file.is_none() {
            return Ok(Request::post(path));
        }

        let secret = self.secret(read_secret).await?;
        let credentials = match username {
            Some(username) => format!("Basic {}", STANDARD.encode(format!("{username}:{secret}"))),
            None => format!("Bearer {secret}"),
        };
        Ok(Request::post(path).header(AUTHORIZATION, credentials.into_bytes()))
    }

    async fn webhook_request(
        &self,
        format: Format,
        alerts: &[&Alert],
        id: &str,
    ) -> Result<(Builder, String), SendError> {
        let mut path = self.url.path_and_query().map_or("/", |path| path.as_str()).to_owned();
        // Otherwise Discord also acknowledges a message that it does not save.
        if format == Format::Discord && !path.contains("wait=") {
            path += if self.url.query().is_some() { "&wait=true" } else { "?wait=true" };
        }

        let body = match format {
            Format::Alertmanager => alertmanager::webhook_body(alerts, &self.console),
            Format::Slack => chat::slack_body(alerts, &self.console),
            Format::Discord => chat::discord_body(alerts, &self.console),
            Format::PagerDuty => pagerduty::body(alerts[0], &self.secret(read_secret).await?, &self.console),
        };
        let body = body.to_string();
        if format != Format::Alertmanager {
            return Ok((Request::post(path), body));
        }

        let keys = self.secret(SigningKeys::read).await?;
        Ok((keys.sign(Request::post(path), id, self.host.clock.wall(), body.as_bytes()), body))
    }

    /// The file is read for each request, so that it can be replaced.
    async fn secret<T: Send + 'static>(&self, read: fn(&Path) -> Result<T, String>) -> Result<T, SendError> {
        let file = self.secret_file.clone().unwrap_or_default();
        let secret = self.host.tasks.blocking(move || read(&file)).await;
        secret.map_err(|error| SendError::Request(error.to_string()))?.map_err(SendError::Request)
    }
}

pub(super) fn check_status<B>(response: &Response<B>, now: Wall) -> Result<(), SendError> {
    let Err(failure) = Failure::check_status(response, now) else { return Ok(()) };
    let delay = retry_after(response.headers(), now);
    if delay.is_some() || response.status() == StatusCode::TOO_MANY_REQUESTS {
        return Err(SendError::Throttled { failure, retry_after: delay.unwrap_or_default() });
    }
    Err(SendError::Rejected(failure))
}
