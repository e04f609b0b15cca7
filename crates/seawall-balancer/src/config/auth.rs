//! How a route authenticates its clients.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::{HeaderChanges, Template, Timeout};

/// How many of `access`, `basic_auth` and `forward_auth` must admit a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Satisfy {
    All,
    Any,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BasicAuth {
    /// An htpasswd file. Hashes are never part of the configuration, which the registry may hold.
    pub user_file: PathBuf,
    #[serde(default = "default_realm")]
    pub realm: String,
}

fn default_realm() -> String {
    "Restricted".to_owned()
}

/// A service that decides on each request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForwardAuth {
    pub pool: String,
    /// The path and query to request.
    pub path: String,
    /// Headers of the service's 2xx response that go to the backend: `NAME`, or `NAME>NEW_NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copy_headers: Vec<String>,
    /// Whether the cookies that the service's 2xx response sets go to the client.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub copy_cookies: bool,
    /// Where to redirect a client that the service answers with 401.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<Template>,
    /// Changes to the request that the service receives.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_headers: Option<HeaderChanges>,
    /// For all attempts together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Timeout>,
}

impl ForwardAuth {
    /// Each copied header's name in the service's response, and in the request to the backend.
    pub(crate) fn copied_headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.copy_headers.iter().map(String::as_str).map(|name| name.split_once('>').unwrap_or((name, name)))
    }
}
