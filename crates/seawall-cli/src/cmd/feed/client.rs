//! HTTP client for the feed API. Selects the token for each request.

use std::path::PathBuf;

use bytes::Bytes;
use http::{HeaderValue, Method, Response};
use seawall_feed::model::Timeline;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cmd::http::{ApiClient, ServerArgs, bearer, bearer_from_file, decode, encode_segment};
use crate::exit::Failure;

/// Environment variable with a user's token, used when no flag gives one.
const TOKEN_VARIABLE: &str = "SEAWALL_FEED_TOKEN";
const API: &str = "/api/v1";

/// How a request authenticates.
#[derive(Clone, Copy)]
pub(super) enum Auth {
    Anonymous,
    /// Send a user token if one is available.
    OptionalUser,
    User,
    /// Send the token from the flags or the API token, if any.
    Operator,
}

/// A feed server and the token to use with it.
pub(super) struct FeedClient {
    /// The client without a token.
    pub(super) api: ApiClient,
    flag_token: Option<HeaderValue>,
    api_token_file: Option<PathBuf>,
}

impl FeedClient {
    pub(super) fn new(api: ApiClient, token: Option<&str>, remote: &ServerArgs) -> Result<Self, Failure> {
        let flag_token = match (token, &remote.token_file) {
            (Some(token), _) => Some(bearer(token, "--token")?),
            (None, Some(file)) => Some(bearer_from_file(file)?),
            (None, None) => None,
        };
        Ok(FeedClient { api, flag_token, api_token_file: remote.api_token_file() })
    }

    /// Sends a JSON request and decodes the JSON response.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        auth: Auth,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<T, Failure> {
        decode(&self.send(self.token(auth)?, method, path, body).await?)
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, auth: Auth, path: &str) -> Result<T, Failure> {
        self.call(auth, Method::GET, path, None::<&()>).await
    }

    /// Reads all pages of one of the operator's lists.
    pub(super) async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, Failure> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut items = Vec::new();
        let mut after = String::new();
        loop {
            let page: Timeline<T> =
                self.get(Auth::Operator, &format!("{path}{separator}limit=100{after}")).await?;
            items.extend(page.items);
            let Some(next) = page.next else { return Ok(items) };
            after = format!("&after={}", encode_segment(&next));
        }
    }

    /// Sends a request and discards the response body.
    pub(super) async fn execute(&self, auth: Auth, method: Method, path: &str) -> Result<(), Failure> {
        self.send(self.token(auth)?, method, path, None::<&()>).await.map(drop)
    }

    /// Sends a request with an explicit token. A non-2xx status is an error.
    pub(super) async fn send(
        &self,
        token: Option<HeaderValue>,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<Response<Bytes>, Failure> {
        let prefix = if path.starts_with("/-/") { "" } else { API };
        self.api.with_token(token).send_json(method, &format!("{prefix}{path}"), None, body).await
    }

    fn token(&self, auth: Auth) -> Result<Option<HeaderValue>, Failure> {
        let from_env = || {
            let token = std::env::var(TOKEN_VARIABLE).ok();
            token.map(|token| bearer(&token, TOKEN_VARIABLE)).transpose()
        };
        let flag_token = self.flag_token.clone();
        match auth {
            Auth::Anonymous => Ok(None),
            Auth::Operator if flag_token.is_some() => Ok(flag_token),
            Auth::Operator => self.api_token_file.as_deref().map(bearer_from_file).transpose(),
            Auth::OptionalUser => flag_token.map_or_else(from_env, |token| Ok(Some(token))),
            Auth::User => match self.token(Auth::OptionalUser)? {
                None => Err(Failure::Usage(format!(
                    "no user token: pass --token-file FILE or set {TOKEN_VARIABLE}"
                ))),
                token => Ok(token),
            },
        }
    }
}
