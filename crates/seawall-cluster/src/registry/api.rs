//! Sends requests and decodes their responses.

use bytes::Bytes;
use http::{Response, StatusCode};
use serde::de::DeserializeOwned;

use super::request::Request;

/// A connection to a registry. The implementation sets the time limits and words the errors.
pub trait RegistryApi {
    /// A failed request. A write may or may not have been applied.
    type Error;

    /// Returns the response, whatever its status.
    fn execute(&self, request: Request) -> impl Future<Output = Result<Response<Bytes>, Self::Error>>;

    /// Decodes the JSON of a successful response, or returns the registry's error.
    fn decode<T: DeserializeOwned>(response: Response<Bytes>) -> Result<T, Self::Error>;

    /// Decodes a list of entries or key names. The registry reports an empty one as status 404.
    fn decode_list<T: DeserializeOwned>(response: Response<Bytes>) -> Result<Vec<T>, Self::Error> {
        if response.status() == StatusCode::NOT_FOUND { Ok(Vec::new()) } else { Self::decode(response) }
    }

    /// Reads [entries](super::KeyValue) or key names.
    fn read<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> impl Future<Output = Result<Vec<T>, Self::Error>> {
        async move {
            let response = self.execute(request).await?;
            Self::decode_list(response)
        }
    }

    /// Writes or deletes a key. Returns false if the request's condition did not hold.
    fn write(&self, request: Request) -> impl Future<Output = Result<bool, Self::Error>> {
        async move {
            let response = self.execute(request).await?;
            Self::decode(response)
        }
    }
}

/// The index of a read's result, to pass to [`Request::blocking`].
#[must_use]
pub fn index_of(response: &Response<Bytes>) -> Option<u64> {
    response.headers().get("x-consul-index")?.to_str().ok()?.parse().ok()
}
