//! Parses the URL query string.

use std::time::Duration;

use percent_encoding::percent_decode_str;

use super::error::ApiError;
pub use crate::boolean::parse_bool;

/// Maximum parameters per request.
const PARAMETERS_MAX: usize = 64;
/// Default wait of a blocking query (as in Consul).
pub const WAIT_DEFAULT: Duration = Duration::from_secs(5 * 60);
/// Longer waits are capped to this (as in Consul).
pub const WAIT_MAX: Duration = Duration::from_secs(10 * 60);

/// The parameters, decoded, in order.
#[derive(Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Parses a query string.
    ///
    /// # Errors
    /// 400 for invalid percent encoding or too many parameters.
    pub fn parse(text: &str) -> Result<Query, ApiError> {
        let mut pairs = Vec::new();
        for part in text.split('&').filter(|part| !part.is_empty()) {
            if pairs.len() == PARAMETERS_MAX {
                return Err(ApiError::bad_request(format!(
                    "Too many query parameters; the maximum is {PARAMETERS_MAX}"
                )));
            }
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            // A check's output may be in any encoding, and must not cost the heartbeat.
            let value = if name == "note" {
                String::from_utf8_lossy(&decode_bytes(value, true)?).into_owned()
            } else {
                decode(value, true)?
            };
            pairs.push((decode(name, true)?, value));
        }
        Ok(Query(pairs))
    }

    #[must_use]
    pub fn pairs(&self) -> &[(String, String)] {
        &self.0
    }

    /// The first value of a parameter; empty if it is present without a value.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }

    /// The first value of a parameter, unless it is empty.
    #[must_use]
    pub fn non_empty(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// Every non-empty value of a parameter that may be repeated.
    #[must_use]
    pub fn all(&self, name: &str) -> Vec<String> {
        let matching = self.0.iter().filter(|(n, value)| n == name && !value.is_empty());
        matching.map(|(_, value)| value.clone()).collect()
    }

    /// A boolean flag: true if present with any value but false.
    #[must_use]
    pub fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| parse_bool(value) != Some(false))
    }

    /// The `passing` flag, whose value Consul validates.
    ///
    /// # Errors
    /// 400 if the value is not a boolean.
    pub fn passing(&self) -> Result<bool, ApiError> {
        match self.non_empty("passing") {
            Some(value) if parse_bool(value).is_none() => {
                Err(ApiError::bad_request("Invalid value for ?passing"))
            }
            _ => Ok(self.flag("passing")),
        }
    }

    /// A number, if present and not empty.
    ///
    /// # Errors
    /// 400 with `message` if it is not an unsigned 64-bit integer.
    pub fn number(&self, name: &str, message: &str) -> Result<Option<u64>, ApiError> {
        self.non_empty(name)
            .map(|value| value.parse().map_err(|_| ApiError::bad_request(message)))
            .transpose()
    }

    /// The maximum wait of a blocking query.
    ///
    /// # Errors
    /// 400 if `wait` is not a duration.
    pub fn wait(&self) -> Result<Duration, ApiError> {
        let Some(text) = self.non_empty("wait") else { return Ok(WAIT_DEFAULT) };
        let wait =
            seawall_policy::duration::parse(text).map_err(|_| ApiError::bad_request("Invalid wait time"))?;
        Ok(if wait.is_zero() { WAIT_DEFAULT } else { wait.min(WAIT_MAX) })
    }

    /// The index and wait, if this is a blocking query.
    ///
    /// # Errors
    /// 400 for an invalid `index` or `wait`; both are validated even if unused.
    pub fn blocking(&self) -> Result<Option<(u64, Duration)>, ApiError> {
        let wait = self.wait()?;
        let index = self.number("index", "Invalid index")?.unwrap_or(0);
        Ok((index > 0).then_some((index, wait)))
    }

    /// `node-meta=key:value`, repeated.
    #[must_use]
    pub fn node_meta(&self) -> Vec<(String, String)> {
        let pair = |text: String| match text.split_once(':') {
            Some((key, value)) => (key.to_owned(), value.to_owned()),
            None => (text, String::new()),
        };
        let mut pairs: Vec<_> = self.all("node-meta").into_iter().map(pair).collect();
        pairs.sort();
        pairs
    }
}

/// Percent-decodes `text`. With `plus_is_space`, as in a query string, `+` becomes a space.
///
/// # Errors
/// 400 for a `%` without two hex digits, or invalid UTF-8.
pub fn decode(text: &str, plus_is_space: bool) -> Result<String, ApiError> {
    if !text.bytes().any(|byte| matches!(byte, b'%' | b'+')) {
        return Ok(text.to_owned());
    }
    String::from_utf8(decode_bytes(text, plus_is_space)?)
        .map_err(|_| ApiError::bad_request("The URL does not decode to UTF-8 text"))
}

fn decode_bytes(text: &str, plus_is_space: bool) -> Result<Vec<u8>, ApiError> {
    let bytes = text.as_bytes();
    for (at, _) in bytes.iter().enumerate().filter(|(_, byte)| **byte == b'%') {
        let digits = bytes.get(at + 1..at + 3).unwrap_or_default();
        if digits.len() < 2 || !digits.iter().all(u8::is_ascii_hexdigit) {
            let escape = String::from_utf8_lossy(&bytes[at..(at + 3).min(bytes.len())]).into_owned();
            return Err(ApiError::bad_request(format!("Invalid URL escape {escape:?}")));
        }
    }
    let spaced = if plus_is_space { text.replace('+', " ") } else { text.to_owned() };
    Ok(percent_decode_str(&spaced).collect())
}

pub(super) fn consistency(query: &Query) -> Result<&'static str, ApiError> {
    let (stale, consistent) = (query.flag("stale"), query.flag("consistent"));
    if stale && consistent {
        return Err(ApiError::bad_request("Cannot specify ?stale with ?consistent, conflicting semantics."));
    }
    if consistent && query.flag("cached") {
        return Err(ApiError::bad_request("Cannot specify ?cached with ?consistent, conflicting semantics."));
    }
    let max_stale = query.non_empty("max_stale");
    if let Some(text) = max_stale.filter(|text| seawall_policy::duration::parse(text).is_err()) {
        return Err(ApiError::bad_request(format!("Invalid max_stale value {text:?}")));
    }
    // A read through the leader satisfies any `max_stale`.
    Ok(match (stale && max_stale.is_none(), consistent) {
        (true, _) => "stale",
        (_, true) => "consistent",
        _ => "leader",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(text: &str) -> Query {
        Query::parse(text).unwrap()
    }

    #[test]
    fn flag_is_true_when_present() {
        for (text, on) in [("passing", true), ("passing=1", true), ("passing=true", true), ("a=b", false)] {
            assert_eq!(query(text).passing(), Ok(on), "{text}");
        }
        for off in ["passing=false", "passing=0"] {
            assert_eq!(query(off).passing(), Ok(false));
        }
        assert_eq!(query("passing=maybe").passing().unwrap_err().status.as_u16(), 400);
    }

    #[test]
    fn waits_are_go_durations_with_default_and_cap() {
        for (text, seconds) in
            [("", 300), ("wait=0s", 300), ("wait=120000ms", 120), ("wait=1m30s", 90), ("wait=2h", 600)]
        {
            assert_eq!(query(text).wait().unwrap().as_secs(), seconds, "{text}");
        }
        for text in ["wait=5", "wait=soon", "wait=-1s"] {
            assert_eq!(query(text).wait().unwrap_err().message, "Invalid wait time", "{text}");
        }
    }

    #[test]
    fn index_zero_does_not_wait() {
        assert_eq!(query("index=0&wait=30s").blocking(), Ok(None));
        assert_eq!(query("index=7&wait=30s").blocking(), Ok(Some((7, Duration::from_secs(30)))));
        for text in ["index=x", "index=-1", "index=99999999999999999999"] {
            assert_eq!(query(text).blocking().unwrap_err().message, "Invalid index", "{text}");
        }
    }

    #[test]
    fn plus_decodes_to_space_and_order_is_kept() {
        let q = query("tag=a+b&tag=c%2Bd&node-meta=zone:a&tag=");
        assert_eq!(q.all("tag"), ["a b", "c+d"]);
        assert_eq!(q.node_meta(), [("zone".into(), "a".into())]);
    }
}
