//! Builds requests in the format of Consul's HTTP API.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const KEY_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

/// The API path of a key or a prefix.
#[derive(Debug, Clone)]
pub struct KeyPath(String);

impl KeyPath {
    /// A path that keeps the key's slashes.
    #[must_use]
    pub fn new(key: &str) -> KeyPath {
        KeyPath(format!("/v1/kv/{}", utf8_percent_encode(key, KEY_ESCAPES)))
    }

    /// Escapes slashes too. A key that a user typed may contain `//`, which a proxy could normalise.
    #[must_use]
    pub fn escaped(key: &str) -> KeyPath {
        KeyPath(format!("/v1/kv/{}", utf8_percent_encode(key, NON_ALPHANUMERIC)))
    }

    /// Reads the key.
    pub fn get(&self) -> Request {
        Request::get(&self.0)
    }

    /// Writes the key.
    pub fn put(&self, value: impl Into<Bytes>) -> Request {
        Request::put(&self.0, value)
    }

    /// Deletes the key.
    pub fn delete(&self) -> Request {
        Request { method: Method::DELETE, ..self.get() }
    }
}

/// A request to a registry, without its address and token.
#[derive(Clone)]
#[must_use]
#[non_exhaustive]
pub struct Request {
    /// The HTTP method.
    pub method: Method,
    /// The encoded path and query.
    pub path: String,
    /// The request body.
    pub body: Bytes,
}

impl Request {
    /// A `GET` of an encoded path, which may have a query.
    pub fn get(path: &str) -> Request {
        Request { method: Method::GET, path: path.to_owned(), body: Bytes::new() }
    }

    /// A `PUT` to an encoded path, which may have a query.
    pub fn put(path: &str, body: impl Into<Bytes>) -> Request {
        Request { method: Method::PUT, path: path.to_owned(), body: body.into() }
    }

    /// Lists the sessions of a node.
    pub fn node_sessions(node: &str) -> Request {
        Request::get(&format!("/v1/session/node/{}", utf8_percent_encode(node, NON_ALPHANUMERIC)))
    }

    /// Reads or deletes all keys with the prefix.
    pub fn recurse(self) -> Request {
        self.with("recurse")
    }

    /// Reads only the names of the keys with the prefix.
    pub fn names(self) -> Request {
        self.with("keys")
    }

    /// Like [`Request::names`], but cuts each name after the next slash.
    pub fn child_names(self) -> Request {
        self.names().with("separator=/")
    }

    /// Reads the value alone, instead of a JSON entry.
    pub fn raw(self) -> Request {
        self.with("raw")
    }

    /// Makes a read linearizable, which takes a quorum.
    pub fn consistent(self) -> Request {
        self.with("consistent")
    }

    /// Lets any server respond to a read, even without a leader.
    pub fn stale(self) -> Request {
        self.with("stale")
    }

    /// Holds a read until the result's index exceeds `index`, for at most `wait` in whole seconds.
    pub fn blocking(self, index: u64, wait: Duration) -> Request {
        self.with(&format!("index={index}&wait={}s", wait.as_secs()))
    }

    /// Applies a write only if the key's modify index is `index`; 0 means that the key does not exist.
    pub fn cas(self, index: u64) -> Request {
        self.with(&format!("cas={index}"))
    }

    /// Stores `flags` with the value.
    pub fn flags(self, flags: u64) -> Request {
        self.with(&format!("flags={flags}"))
    }

    /// Selects a datacenter; `None` is the registry's own.
    pub fn datacenter(self, name: Option<&str>) -> Request {
        let Some(name) = name else { return self };
        self.with(&format!("dc={}", utf8_percent_encode(name, NON_ALPHANUMERIC)))
    }

    pub(super) fn with(mut self, parameter: &str) -> Request {
        if !self.path.ends_with(['?', '&']) {
            let separator = if self.path.contains('?') { '&' } else { '?' };
            self.path.push(separator);
        }
        self.path.push_str(parameter);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_escaped_and_parameters_are_joined() {
        for (request, path) in [
            (KeyPath::new("a/b?").get().recurse().consistent(), "/v1/kv/a/b%3F?recurse&consistent"),
            (KeyPath::escaped("a//&").delete().cas(0), "/v1/kv/a%2F%2F%26?cas=0"),
            (KeyPath::new("").get().datacenter(Some("a&b")).names(), "/v1/kv/?dc=a%26b&keys"),
            (Request::get("/a?b&").blocking(7, Duration::from_secs(30)), "/a?b&index=7&wait=30s"),
        ] {
            assert_eq!(request.path, path);
        }
    }
}
