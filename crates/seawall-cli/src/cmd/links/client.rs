//! Requests to the links API that are repeated while the server is busy, and their outcomes.

use std::fmt::Display;
use std::process::ExitCode;

use bytes::Bytes;
use http::{Method, Response};
use seawall_links::api::Link;
use seawall_links::api::bulk::{BulkOperation, BulkRequest, BulkResponse, BulkResult, OPERATIONS_MAX};
use seawall_links::edit::LinkUpdate;
use seawall_net::random;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cmd::backoff::RetryBackoff;
use crate::cmd::http::{ApiClient, decode, encode_segment};
use crate::cmd::terminal::escape;
use crate::exit::Failure;

/// Operations per request if each hashes a password, which takes the server about 30 ms.
const PASSWORD_OPERATIONS_MAX: usize = 10;
/// Operations per request if each has rules, which may be 50 KB of the 1 MiB that a request can hold.
const RULE_OPERATIONS_MAX: usize = 20;

/// A request that is safe to repeat, by nature or by its idempotency key.
pub(super) struct Call<'a> {
    method: Method,
    path: &'a str,
    body: Option<Bytes>,
    key: Option<String>,
}

impl<'a> Call<'a> {
    pub(super) fn new(method: Method, path: &'a str) -> Call<'a> {
        Call { method, path, body: None, key: None }
    }

    pub(super) fn json(self, body: &impl Serialize) -> Result<Call<'a>, Failure> {
        Ok(Call { body: Some(serde_json::to_vec(body).map_err(Failure::internal)?.into()), ..self })
    }

    pub(super) fn with_new_key(self) -> Result<Call<'a>, Failure> {
        Ok(Call { key: Some(random::hex_id().map_err(Failure::internal)?), ..self })
    }

    /// Returns the first response that does not say that the server is busy, or the last one.
    pub(super) async fn send(&self, links: &ApiClient) -> Result<Response<Bytes>, Failure> {
        let mut backoff = backoff()?;
        loop {
            let body = self.body.clone().map(|json| ("application/json", json));
            let response = links.send(self.method.clone(), self.path, self.key.as_deref(), body).await?;
            match backoff.next_delay().filter(|_| is_busy(response.status().as_u16())) {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return Ok(response),
            }
        }
    }
}

pub(super) fn backoff() -> Result<RetryBackoff, Failure> {
    Ok(RetryBackoff::new(u64::from_ne_bytes(random::bytes().map_err(Failure::internal)?)))
}

fn is_busy(status: u16) -> bool {
    matches!(status, 429 | 503 | 504)
}

pub(super) async fn get<T: DeserializeOwned>(links: &ApiClient, path: &str) -> Result<T, Failure> {
    decode(&Call::new(Method::GET, path).send(links).await?)
}

/// Appends the parameters that are set to a path.
pub(super) fn with_query(path: &str, parameters: &[(&str, Option<&str>)]) -> String {
    let mut url = path.to_owned();
    for (name, value) in parameters.iter().filter_map(|(name, value)| Some((name, (*value)?))) {
        url += &format!("{}{name}={}", if url.contains('?') { '&' } else { '?' }, encode_segment(value));
    }
    url
}

/// How many operations with these properties go into one request.
pub(super) fn batch_size(update: &LinkUpdate) -> usize {
    match (&update.password, &update.rules) {
        (Some(Some(_)), _) => PASSWORD_OPERATIONS_MAX,
        (_, Some(_)) => RULE_OPERATIONS_MAX,
        _ => OPERATIONS_MAX,
    }
}

/// Runs one batch of operations; one result for each.
pub(super) async fn bulk(
    links: &ApiClient,
    operations: Vec<BulkOperation>,
) -> Result<Vec<BulkResult>, Failure> {
    let count = operations.len();
    let call = Call::new(Method::POST, "/api/v1/bulk").json(&BulkRequest { operations })?.with_new_key()?;
    let (mut results, mut backoff) = (Vec::<BulkResult>::new(), backoff()?);
    loop {
        // The whole request is repeated, because an operation's idempotency key depends on its position.
        let earlier =
            std::mem::replace(&mut results, decode::<BulkResponse>(&call.send(links).await?)?.results);
        if results.len() != count {
            return Err(Failure::Failed("the response does not have one result per link".to_owned()));
        }
        for (result, earlier) in
            results.iter_mut().zip(earlier).filter(|(_, earlier)| !is_busy(earlier.status))
        {
            *result = earlier;
        }
        match backoff.next_delay().filter(|_| results.iter().any(|result| is_busy(result.status))) {
            Some(delay) => tokio::time::sleep(delay).await,
            None => return Ok(results),
        }
    }
}

/// Reports the links for which a command fails. They do not stop the others, but they set the exit code.
#[derive(Default)]
pub(super) struct Failures {
    has_any: bool,
}

impl Failures {
    fn report(&mut self, subject: &dyn Display, message: &str) {
        self.has_any = true;
        let line = format!("seawall: {}: {message}", escape(&subject.to_string()));
        eprintln!("{}", seawall_net::auth::redact(&line));
    }

    /// Whether an operation succeeded.
    pub(super) fn check(&mut self, subject: &dyn Display, result: &BulkResult) -> bool {
        if let Some(error) = &result.error {
            self.report(subject, &format!("{} ({})", escape(&error.message), result.status));
        }
        result.error.is_none()
    }

    /// The link in a response. An error that would be the same for every link ends the command.
    pub(super) fn link(
        &mut self,
        subject: &dyn Display,
        response: &Response<Bytes>,
    ) -> Result<Option<Link>, Failure> {
        match decode(response) {
            Err(failure) if matches!(response.status().as_u16(), 404 | 409 | 410) => {
                self.report(subject, &failure.to_string());
                Ok(None)
            }
            link => link.map(Some),
        }
    }

    pub(super) fn exit_code(&self) -> ExitCode {
        if self.has_any { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }
}
