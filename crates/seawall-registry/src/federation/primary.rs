//! Carries the ACL requests to the primary datacenter.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::Method;
use http::request::Parts;
use seawall_net::exchange::InlineResponse;

use super::forward::{TIMEOUT, blocking_timeout, hop_headers, rewrite, with_tokens};
use super::link::{self, Link};
use crate::api::Primary;
use crate::api::error::ApiError;

#[async_trait]
impl Primary for Link {
    fn name(&self) -> &str {
        &self.name
    }

    async fn fetch(&self, target: &str, wait: Duration) -> Result<Bytes, ApiError> {
        let response =
            self.send(&self.registries(), Method::GET, target, Bytes::new(), blocking_timeout(wait)).await?;
        link::body(&response).map_err(ApiError::internal)?;
        Ok(response.into_body())
    }

    async fn pass_on(&self, head: &Parts, parameter: &str, body: Bytes) -> InlineResponse {
        // An index of this datacenter means nothing there.
        let query = rewrite(head, &format!("dc={}&{parameter}", self.name), &["dc", "index"]);
        let target = format!("{}?{query}", head.uri.path());

        let registries = with_tokens(self, head, hop_headers());
        self.relay(self.call(&registries, head.method.clone(), &target, body, TIMEOUT).await)
    }
}
