//! Tokens in a cluster's registry.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use seawall_cluster::discovery::KeyValue;
use seawall_cluster::tokens::PREFIX;
use seawall_net::access::Token;
use serde::Deserialize;

use super::Store;
use crate::cli::ConfigSource;
use crate::cmd::http::{ApiClient, ServerArgs, block_on, decode as decode_json};
use crate::cmd::registry::client::{RegistryClient, decode};
use crate::exit::Failure;

/// Longer than the 7 s that the registry itself waits for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct RegistryStore<'a> {
    pub(super) remote: &'a ServerArgs,
    pub(super) source: &'a ConfigSource,
}

impl RegistryStore<'_> {
    fn call(&self, method: Method, path: &str, body: Bytes) -> Result<Response<Bytes>, Failure> {
        let server = self.remote.server(self.source, |config| config.registry.listen)?;
        block_on(REQUEST_TIMEOUT, async |http| {
            RegistryClient(ApiClient::new(http, server, self.remote.token()?, false))
                .send(method, path, body)
                .await
        })
    }
}

/// The response of `/-/tokens`.
#[derive(Deserialize)]
struct LocalTokens {
    file: Vec<Token>,
    shared: bool,
}

impl Store for RegistryStore<'_> {
    /// Includes the tokens in the server's file, so that those can be revoked for the whole cluster too.
    fn list(&mut self) -> Result<Vec<Token>, Failure> {
        let LocalTokens { file: mut tokens, shared } =
            decode_json(&self.call(Method::GET, "/-/tokens", Bytes::new())?)?;
        if !shared {
            return Err(Failure::Failed(
                "this server ignores tokens in the registry; use --file FILE, or set exposure.shared_tokens = true".into(),
            ));
        }
        let response =
            self.call(Method::GET, &format!("{}?recurse", KeyValue::path(PREFIX)), Bytes::new())?;
        if response.status() != StatusCode::NOT_FOUND {
            decode(&response)?;
        }
        let entries = KeyValue::parse(&response).map_err(Failure::Failed)?;
        tokens.extend(entries.iter().filter_map(|entry| serde_json::from_slice(&entry.value).ok()));
        // Of several records of one token, a revoked one counts.
        tokens.sort_by_key(|token| (token.sha256.clone(), !token.revoked));
        tokens.dedup_by(|a, b| a.sha256 == b.sha256);
        tokens.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(tokens)
    }

    /// The key is the hash, so a new token of the same name never replaces the record of a revoked one.
    fn put(&mut self, token: &Token) -> Result<(), Failure> {
        let path = KeyValue::path(&format!("{PREFIX}{}", token.sha256));
        decode(&self.call(Method::PUT, &path, token.to_line().into())?).map(drop)
    }
}
