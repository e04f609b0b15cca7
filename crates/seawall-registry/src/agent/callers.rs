//! What a caller may do with the agent's own services, checks and node.
//!
//! The agent asks the servers for the rights of the caller's token, and checks the request as a server would. It keeps
//! their last answer in the private registry, so the same rules hold while they are away, also after a restart.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use seawall_net::access::{Grant, Rules, Scope, Token, TokenError};
use seawall_net::exchange::InlineResponse;
use seawall_policy::{Mono, Wall};
use serde::{Deserialize, Serialize};

use super::Agent;
use super::cache::Key;
use super::heartbeat::Standing;
use super::upstream::Secret;
use super::writes::token_of;
use crate::api::error::ApiError;
use crate::api::route::CALLER;
use crate::machine::Command;

/// Followed by a token's hash.
const RIGHTS_PREFIX: &str = "rights/";
/// Tokens whose rights are remembered. Beyond this, the one that changed longest ago is forgotten.
pub(super) const CALLERS_MAX: usize = 4096;
/// How long a read relies on the servers' last answer.
pub(super) const READ_AGE_MAX: Duration = Duration::from_secs(2);
/// The same for a TTL update, so that most of them cost the servers nothing.
pub(super) const HEARTBEAT_AGE_MAX: Duration = Duration::from_secs(30);
/// How long either waits for a new answer if it has an old one. A silent server must not make a TTL expire.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// When the servers last confirmed the rights under each key, and the expiry under each token's hash.
pub(super) type Confirmations = quick_cache::sync::Cache<String, Mono>;

/// What the servers allow a token. The default allows nothing.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Rights {
    name: String,
    scopes: Vec<Scope>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rules: Option<Rules>,
    /// What they allow every request from this agent, whatever its token.
    anonymous: Option<Scope>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<i64>,
}

impl Rights {
    fn includes(&self, other: &Rights) -> bool {
        let Some(theirs) = other.clone().into_token() else { return true };
        self.clone().into_token().is_some_and(|own| own.includes(&theirs))
    }

    fn into_token(mut self) -> Option<Token> {
        self.scopes.extend(self.anonymous);
        let name = if self.name.is_empty() { "anonymous" } else { &self.name };
        let mut token = Token::anonymous();
        if token.name != name {
            token = Token::new(name, "", Vec::new());
        }

        token.scopes = self.scopes;
        token.rules = self.rules;
        (!token.scopes.is_empty()).then_some(token)
    }
}

enum Answer {
    Accepted(Rights),
    Refused(ApiError),
    /// Servers of release 0.2.0 accept the token without telling its scopes. They still judge each change.
    Unsupported {
        may_write: bool,
    },
}

impl Agent {
    /// The caller's rights, by an answer of the servers that is younger than `age_max` if they respond.
    ///
    /// # Errors
    /// The servers refuse the token, or they are away and it is unknown here.
    pub(super) async fn caller(
        &self,
        grant: &Grant,
        secret: &Secret,
        age_max: Duration,
    ) -> Result<Token, ApiError> {
        // What this port allows without a token says nothing about the servers.
        if let Some(token) = grant.token().filter(|_| !grant.is_open()) {
            return Ok(token.clone());
        }

        let confirmed = self.confirmations.get(&rights_key(secret));
        let is_fresh = confirmed.is_some_and(|at| self.local.now().since(at) < age_max);
        let timeout = match self.last_known(secret) {
            Some(token) if is_fresh => return Ok(token),
            Some(_) if !age_max.is_zero() => REFRESH_TIMEOUT,
            _ => ASK_TIMEOUT,
        };

        let unavailable = match tokio::time::timeout(timeout, self.ask(secret)).await {
            Ok(Ok(answer)) => return self.learn(secret, answer).await,
            Ok(Err(error)) => error,
            Err(_) => self.upstream.away_error(),
        };
        self.last_known(secret).ok_or(unavailable)
    }

    /// The refusal of a token whose remembered expiry has passed, which holds while the servers are away too.
    pub(super) fn expiry(&self, secret: &Secret) -> Option<TokenError> {
        let rights = self.remembered(secret)?;
        let at = Wall(rights.expires_ms?);
        (at <= self.local.wall()).then_some(TokenError::Expired(rights.name, at))
    }

    /// Learns when a token expires that has only read through the cache, which would otherwise serve it in an outage.
    /// Also learns its rules: a new deny changes no index, so no watch would replace the cached responses.
    pub(super) async fn learn_expiry(&self, secret: &Secret) {
        // Not the key of the rights, which older servers never confirm.
        let key = hash(secret);
        let asked = self.confirmations.get(&key);
        if secret.is_none() || asked.is_some_and(|at| self.local.now().since(at) < HEARTBEAT_AGE_MAX) {
            return;
        }

        let Ok(answer) = self.ask(secret).await else { return };
        if matches!(
            answer,
            Answer::Accepted(Rights { expires_ms: Some(_), .. } | Rights { rules: Some(_), .. })
        ) {
            drop(self.learn(secret, answer).await);
        }
        self.confirmations.insert(key, self.local.now());
    }

    /// Learns the rights of the agent's own tokens, and with them what needs no token, before an outage.
    pub(super) async fn refresh_own_rights(&self) {
        for secret in
            HashSet::from([self.upstream.token(), self.upstream.default_token(), self.upstream.dns_token()])
        {
            let confirmed = self.confirmations.get(&rights_key(&secret));
            if confirmed.is_none_or(|at| self.local.now().since(at) >= HEARTBEAT_AGE_MAX)
                && let Ok(answer) = self.ask(&secret).await
            {
                drop(self.learn(&secret, answer).await);
            }
        }
    }

    async fn ask(&self, secret: &Secret) -> Result<Answer, ApiError> {
        let reading = self.ask_with(Method::GET, secret).await?;
        if reading.status == StatusCode::NOT_FOUND {
            let writing = self.ask_with(Method::PUT, secret).await?;
            return Ok(Answer::Unsupported { may_write: writing.status == StatusCode::NOT_FOUND });
        }
        if is_denial(&reading) {
            return Ok(Answer::Refused(as_error(&reading)));
        }
        if let Some(rights) = parse(&reading)? {
            return Ok(Answer::Accepted(rights));
        }

        // Anonymous reads are open, so the servers look at the token only for a write.
        let writing = self.ask_with(Method::PUT, secret).await?;
        let rights = if is_denial(&writing) { Some(Rights::default()) } else { parse(&writing)? };
        let anonymous = scope(if rights.is_some() { "read" } else { "admin" });
        Ok(Answer::Accepted(Rights { anonymous, ..rights.unwrap_or_default() }))
    }

    async fn ask_with(&self, method: Method, secret: &Secret) -> Result<InlineResponse, ApiError> {
        tokio::select! {
            biased;
            () = self.upstream.until_away(true) => Err(self.upstream.away_error()),
            sent = self.upstream.send(secret, method, CALLER, Bytes::new(), ASK_TIMEOUT) => sent,
        }
    }

    async fn learn(&self, secret: &Secret, answer: Answer) -> Result<Token, ApiError> {
        match answer {
            Answer::Accepted(rights) => {
                // Where no token is needed, any text is accepted as one, and must not displace real tokens.
                if !rights.scopes.is_empty() || self.is_known(secret) {
                    self.remember(secret, &rights).await?;
                }
                self.confirmations.insert(rights_key(secret), self.local.now());
                rights.into_token().ok_or_else(unexpected)
            }
            Answer::Refused(refusal) => {
                if self.is_known(secret) {
                    self.remember(secret, &Rights::default()).await?;
                }
                Err(refusal)
            }
            Answer::Unsupported { may_write } => {
                let level = match *self.standing.borrow() {
                    _ if !may_write => "read",
                    // Only then do they judge a `leave`, as the removal of the node.
                    Standing::Accepted(_) => "admin",
                    _ => "write",
                };
                Ok(Token::new("unknown", "", Vec::from_iter(scope(level))))
            }
        }
    }

    fn is_known(&self, secret: &Secret) -> bool {
        *secret == self.upstream.token()
            || self.remembered(secret).is_some()
            || !self.owned(secret).is_empty()
    }

    /// The rights without the servers, if there are any.
    pub(super) fn last_known(&self, secret: &Secret) -> Option<Token> {
        if let Some(rights) = self.remembered(secret) {
            return rights.into_token();
        }

        // An agent that has never reached its servers must still take registrations.
        let own = self.upstream.token();
        let scopes = if *secret == own { Vec::from_iter(scope("write")) } else { self.owned(secret) };
        let anonymous = self.remembered(&own).and_then(|rights| rights.anonymous);
        Rights { name: "unconfirmed".to_owned(), scopes, anonymous, ..Rights::default() }.into_token()
    }

    /// The scopes for the services that were registered with this token.
    fn owned(&self, secret: &Secret) -> Vec<Scope> {
        let machine = self.local.state.machine();
        let services = machine.services_on(&self.node.name);
        let own = services.filter(|service| secret.is_some() && token_of(&machine, &service.id) == *secret);
        own.filter_map(|service| scope(&format!("write:exact-service:{}", service.name))).collect()
    }

    fn remembered(&self, secret: &Secret) -> Option<Rights> {
        let entry = self.local.state.machine().key(&rights_key(secret))?;
        Some(serde_json::from_slice(&entry.value).unwrap_or_default())
    }

    async fn remember(&self, secret: &Secret, rights: &Rights) -> Result<(), ApiError> {
        let before = self.remembered(secret);
        if before.as_ref() == Some(rights) {
            return Ok(());
        }
        if before.is_some_and(|before| !rights.includes(&before)) {
            self.cache.forget(&hash(secret));
        }

        let value = serde_json::to_vec(rights).map_err(|_| unexpected())?;
        self.local.propose(Command::Put { key: rights_key(secret), value, flags: 0, cas: None }).await?;

        for key in self.excess_rights() {
            // Its responses must not outlast the record of its expiry.
            let token = key.trim_start_matches(RIGHTS_PREFIX);
            self.cache.forget(token);
            self.confirmations.remove(token);
            self.local.propose(Command::Delete { key, cas: None }).await?;
        }
        Ok(())
    }

    /// The keys beyond [`CALLERS_MAX`]. Those of the agent's and its services' tokens stay, or a refusal would be lost.
    fn excess_rights(&self) -> Vec<String> {
        let machine = self.local.state.machine().clone();
        let mut all: Vec<_> = machine.keys(RIGHTS_PREFIX).collect();
        let excess = all.len().saturating_sub(CALLERS_MAX);
        if excess == 0 {
            return Vec::new();
        }

        let secrets = machine.services_on(&self.node.name).map(|service| token_of(&machine, &service.id));
        let in_use: HashSet<_> =
            secrets.chain([self.upstream.token()]).map(|secret| rights_key(&secret)).collect();
        all.retain(|(key, _)| !in_use.contains(key.as_str()));
        all.sort_by_key(|(_, entry)| entry.modified);
        all.into_iter().take(excess).map(|(key, _)| key.to_string()).collect()
    }
}

fn rights_key(secret: &Secret) -> String {
    format!("{RIGHTS_PREFIX}{}", hash(secret))
}

fn hash(secret: &Secret) -> String {
    Key::new(String::new(), secret).token
}

fn scope(level: &str) -> Option<Scope> {
    format!("registry:{level}").parse().ok()
}

/// `None` if the servers admitted the request without a token.
fn parse(response: &InlineResponse) -> Result<Option<Rights>, ApiError> {
    if response.status != StatusCode::OK {
        return Err(as_error(response));
    }
    serde_json::from_slice(&response.body).map_err(|_| unexpected())
}

fn is_denial(response: &InlineResponse) -> bool {
    matches!(response.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
}

fn as_error(response: &InlineResponse) -> ApiError {
    ApiError::new(response.status, String::from_utf8_lossy(&response.body))
}

fn unexpected() -> ApiError {
    ApiError::internal("Unexpected response from the servers")
}
