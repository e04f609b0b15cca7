//! Why Redis cannot be used, in words for the log and the readiness page.

use std::fmt::{self, Display};

use redis::RedisError;

const UNREACHABLE: &str = "it is not reachable";
const LOGIN: &str = "it rejected the user or the password";
const PERMISSION: &str = "the user's ACL rule lacks a permission";
const CLIENT_CERTIFICATE: &str = "it rejected the client certificate";

/// Parts of error messages, in lower case, with their causes. The cluster client passes on only the text of a
/// node's error, and Redis has no code for an ACL failure inside a script.
const CAUSES: [(&str, &str); 16] = [
    ("noauth", "it requires a password"),
    ("wrongpass", LOGIN),
    ("authentication failed", LOGIN),
    ("noperm", PERMISSION),
    ("no permissions", PERMISSION),
    ("acl failure", PERMISSION),
    ("the user executing the script", PERMISSION),
    ("switch database", "it refused the database number"),
    ("certificate expired", "its certificate has expired"),
    ("certificate not valid yet", "its certificate is not valid yet"),
    ("not valid for name", "its certificate is for another host name"),
    ("unknownissuer", "its certificate is not signed by a trusted CA; set ssl_ca_certs"),
    ("invalid peer certificate", "its certificate is not valid"),
    ("alert: certificaterequired", "it requires a client certificate; set ssl_certfile and ssl_keyfile"),
    ("alert: certificateexpired", CLIENT_CERTIFICATE),
    ("alert: unknownca", CLIENT_CERTIFICATE),
];

#[derive(Debug, Clone)]
pub(super) struct Problem {
    /// Stays the same while the fault lasts, unlike the detail.
    pub(super) cause: &'static str,
    detail: String,
}

impl Problem {
    pub(super) fn new(cause: &'static str, detail: impl Display) -> Problem {
        Problem { cause, detail: detail.to_string() }
    }

    pub(super) fn silent() -> Problem {
        Problem::new(UNREACHABLE, "no response")
    }

    pub(super) fn is_unreachable(&self) -> bool {
        self.cause == UNREACHABLE
    }

    /// Names the server that the problem is with.
    pub(super) fn at(self, server: &str) -> Problem {
        Problem::new(self.cause, format_args!("{server}: {}", self.detail))
    }

    /// Masks `secrets` in the detail.
    pub(super) fn without<'a>(mut self, secrets: impl Iterator<Item = &'a String>) -> Problem {
        for secret in secrets.filter(|secret| !secret.is_empty()) {
            self.detail = self.detail.replace(secret, "***");
        }
        self
    }
}

impl From<&RedisError> for Problem {
    fn from(error: &RedisError) -> Problem {
        // The readiness page has one line.
        let detail = error.to_string().replace(char::is_control, " ");
        let text = detail.to_ascii_lowercase();
        let other = if error.is_io_error() { UNREACHABLE } else { "it returns an error" };
        let cause = CAUSES.iter().find(|(part, _)| text.contains(part)).map_or(other, |(_, cause)| cause);
        Problem { cause, detail }
    }
}

impl Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.cause, self.detail)
    }
}
