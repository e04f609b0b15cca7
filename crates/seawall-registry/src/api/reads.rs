//! Reads: their consistency, the wait of a blocking query, and Consul's headers.

use std::time::Duration;

use http::{HeaderValue, StatusCode};
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;

use super::access::{Access, Limited, mark_filtered};
use super::call::Read;
use super::error::ApiError;
use super::response::{CONSISTENCY, INDEX, KNOWN_LEADER, LAST_CONTACT, json, raw_value};
use super::response_cache::Response;
use super::{Api, encode};
use crate::error::RegistryError;
use crate::machine::Topic;
use crate::result::ReadQuery;

impl Api {
    pub(super) async fn blocking_read(
        &self,
        Read { query, watch, consistency, raw }: Read,
        pretty: bool,
        access: &Access<'_>,
        permit: Option<&Admitted>,
    ) -> Result<InlineResponse, ApiError> {
        self.prepare_read(consistency).await?;
        if let Some((index, wait)) = watch {
            let is_stale = consistency == "stale";
            // The client has seen a newer state than this server has; wait briefly rather than return older data.
            if is_stale && index > self.registry.index() {
                drop(self.registry.catch_up().await);
            }
            let topic = access
                .filter()
                .and_then(|filter| filter.wider_topic(&query))
                .unwrap_or_else(|| query.topic());
            self.wait(&topic, index, wait, !is_stale, permit).await?;
        }

        // The token may have been revoked or changed meanwhile.
        let current = access.current_token()?;
        let access = Access { token: current.as_deref().or(access.token), ..*access };
        access.check_read(&query)?;
        Ok(self.read(&query, consistency, raw, pretty, access.filter()))
    }

    /// Waits until this server's state satisfies the requested consistency mode.
    pub(super) async fn prepare_read(&self, consistency: &str) -> Result<(), RegistryError> {
        match consistency {
            "stale" if self.registry.can_serve_stale() => Ok(()),
            "stale" => self.registry.catch_up_briefly().await,
            _ => self.registry.catch_up().await,
        }
    }

    /// Waits until the topic's index exceeds `index`, or for `wait` plus jitter. With `needs_leader` it fails
    /// when the leader is lost, because a partitioned server cannot know that nothing has changed.
    pub(super) async fn wait(
        &self,
        topic: &Topic,
        index: u64,
        wait: Duration,
        needs_leader: bool,
        permit: Option<&Admitted>,
    ) -> Result<(), ApiError> {
        let registry = &self.registry;
        // An index ahead of ours (after a restore, say) returns at once, so the client learns the new one.
        let is_unchanged = || {
            let (current, newest) = registry.index_of(topic);
            current <= index && index <= newest
        };
        if !is_unchanged() {
            return Ok(());
        }
        // From here on the request counts against the watcher limit instead.
        if let Some(permit) = permit {
            permit.release();
        }
        let too_many = |_| {
            let message = "Too many clients are waiting for changes; try again, or use another registry node";
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message)
        };
        let timeout = registry.jittered(wait);
        registry.wait_while(topic, timeout, needs_leader, is_unchanged).await.map_err(too_many)?;
        if needs_leader && registry.has_lost_leader() {
            registry.catch_up_briefly().await?;
        }
        Ok(())
    }

    pub(super) fn read(
        &self,
        read: &ReadQuery,
        consistency: &'static str,
        raw: bool,
        pretty: bool,
        filter: Option<Limited<'_>>,
    ) -> InlineResponse {
        if raw {
            let (index, view) = self.registry.evaluate(read);
            return self.read_headers(raw_value(encode::raw(&view)), index, consistency);
        }

        // Read the index first, so a blocking query on it misses no later change.
        let wider_topic = filter.and_then(|filter| filter.wider_topic(read));
        let wider_index = wider_topic.map(|topic| self.registry.index_of(&topic).0);
        let Response { index, encoded, is_filtered } =
            self.responses.get(&self.registry, read, pretty, filter);

        // The header tells that a hidden name exists. Consul accepts that, and scopes do not.
        let is_told = is_filtered && (wider_index.is_none() || filter.is_some_and(Limited::has_rules));
        let response = InlineResponse { status: encoded.status, ..json(encoded.body) };
        self.read_headers(mark_filtered(response, filter, is_told), wider_index.unwrap_or(index), consistency)
    }

    /// Adds the headers that Consul's clients expect on every read.
    pub(super) fn read_headers(
        &self,
        mut response: InlineResponse,
        index: u64,
        consistency: &'static str,
    ) -> InlineResponse {
        let (headers, has_leader) = (&mut response.headers, self.registry.has_leader());
        headers.insert(INDEX, HeaderValue::from(index));
        // A read that just passed the read barrier is not stale.
        let contact = if consistency == "stale" { self.registry.last_contact_ms() } else { 0 };
        headers.insert(LAST_CONTACT, HeaderValue::from(contact));
        headers.insert(KNOWN_LEADER, HeaderValue::from_static(if has_leader { "true" } else { "false" }));
        headers.insert(CONSISTENCY, HeaderValue::from_static(consistency));
        response
    }
}
