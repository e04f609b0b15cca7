//! Lets a delegate have a request served by the process's own registry.

use http::request::Parts;
use seawall_net::access::Grant;
use seawall_net::admission::Admitted;
use seawall_net::exchange::InlineResponse;

use super::Api;
use super::access::Access;
use super::error::ApiError;
use super::parse::parse;

impl Api {
    /// Serves the request `head` with `query` in place of its own.
    pub(crate) async fn respond(
        &self,
        head: &Parts,
        query: &str,
        body: Vec<u8>,
        grant: &Grant,
    ) -> Result<InlineResponse, ApiError> {
        let request = parse(head.method.as_str(), head.uri.path(), query, body, &self.options)?;
        let access = Access { grant, registry: &self.registry };
        Box::pin(self.execute(request, &access, head.extensions.get::<Admitted>())).await
    }
}
