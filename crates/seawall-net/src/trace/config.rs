//! The `[tracing]` section.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use serde::{Deserialize, Serialize};

use crate::tls::{ClientOptions, client_config};

const TRACES_PATH: &str = "/v1/traces";
const SPANS_PER_SECOND: std::ops::RangeInclusive<u32> = 10..=100_000;

/// Where spans go, and how many. Tracing is off unless there is an endpoint.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Config {
    /// The URL of a collector's OTLP/HTTP port. `/v1/traces` is appended unless it is there.
    pub endpoint: String,
    /// The share of requests without a `traceparent` that are recorded.
    pub sample_ratio: f64,
    /// The most spans that the process records in a second, whatever callers ask for.
    pub spans_per_second_max: u32,
    /// `Name: value` lines to send to the collector. Read again for every batch.
    pub headers_file: PathBuf,
    /// The CAs of an HTTPS collector; the system's if empty.
    pub ca_file: PathBuf,
    /// A client certificate for the collector.
    pub cert_file: PathBuf,
    /// Its key, unless that is in `cert_file`.
    pub key_file: PathBuf,
    /// Resource attributes, which add to or replace the built-in ones.
    pub resource: BTreeMap<String, String>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            endpoint: String::new(),
            sample_ratio: 1.0,
            spans_per_second_max: 1_000,
            headers_file: PathBuf::new(),
            ca_file: PathBuf::new(),
            cert_file: PathBuf::new(),
            key_file: PathBuf::new(),
            resource: BTreeMap::new(),
        }
    }
}

impl Config {
    /// The invalid values, each with its key and a fix.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !self.endpoint.is_empty() {
            problems.extend(self.url().err());
        }
        if !(0.0..=1.0).contains(&self.sample_ratio) {
            problems.push(format!("tracing.sample_ratio: use 0 to 1; got {}", self.sample_ratio));
        }
        if !SPANS_PER_SECOND.contains(&self.spans_per_second_max) {
            let (min, max) = SPANS_PER_SECOND.into_inner();
            problems.push(format!("tracing.spans_per_second_max: use {min} to {max}"));
        }
        let [ca, cert, key] =
            [&self.ca_file, &self.cert_file, &self.key_file].map(|file| named(file).is_some());
        if key && !cert {
            problems.push("tracing.key_file: set cert_file too, or remove the key".to_owned());
        }
        if (ca || cert) && self.endpoint.starts_with("http://") {
            problems.push("tracing.endpoint: use https, or remove ca_file and cert_file".to_owned());
        }
        problems
    }

    /// The files that cannot be used, each with its key.
    #[must_use]
    pub fn check_files(&self) -> Vec<String> {
        let Ok(url) = self.url() else { return Vec::new() };
        let tls = (url.scheme_str() == Some("https")).then(|| client_config(&self.tls()).err()).flatten();
        self.headers().err().into_iter().chain(tls.map(|error| format!("tracing: {error}"))).collect()
    }

    pub(super) fn url(&self) -> Result<Uri, String> {
        let base = self.endpoint.trim_end_matches('/');
        let url =
            Uri::try_from(format!("{}{TRACES_PATH}", base.strip_suffix(TRACES_PATH).unwrap_or(base))).ok();
        let has_port =
            |url: &Uri| url.port().is_some() || url.authority().map(|all| all.as_str()) == url.host();
        url.filter(|url| matches!(url.scheme_str(), Some("http" | "https")) && has_port(url))
            .filter(|url| url.host().is_some_and(|host| !host.is_empty()) && !base.contains(['@', '?', '#']))
            .ok_or_else(|| {
                "tracing.endpoint: use the URL of an OTLP/HTTP port, such as \"http://localhost:4318\", without a user \
                 name or a query; credentials go in tracing.headers_file"
                    .to_owned()
            })
    }

    pub(super) fn tls(&self) -> ClientOptions {
        let identity =
            named(&self.cert_file).map(|cert| (cert.clone(), named(&self.key_file).unwrap_or(cert)));
        ClientOptions { ca_file: named(&self.ca_file), identity, ..ClientOptions::default() }
    }

    /// Reads `headers_file`. An error never quotes it, because it holds keys.
    pub(super) fn headers(&self) -> Result<HeaderMap, String> {
        let Some(file) = named(&self.headers_file) else { return Ok(HeaderMap::new()) };
        let text = std::fs::read_to_string(&file).map_err(|error| error.to_string());
        let headers = text.and_then(|text| parse_headers(&text));
        headers.map_err(|problem| format!("tracing.headers_file: {}: {problem}", file.display()))
    }
}

fn named(file: &Path) -> Option<PathBuf> {
    (!file.as_os_str().is_empty()).then(|| file.to_owned())
}

fn parse_headers(text: &str) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        let header = line.split_once(':').and_then(|(name, value)| {
            HeaderName::try_from(name.trim_end())
                .ok()
                .zip(HeaderValue::from_bytes(value.trim_start().as_bytes()).ok())
        });
        let (name, value) = header.ok_or_else(|| format!("line {number} is not `Name: value`"))?;
        if matches!(name, CONTENT_LENGTH | CONTENT_ENCODING | TRANSFER_ENCODING) {
            return Err(format!("line {number}: {name} cannot be set"));
        }
        headers.try_append(name, value).map_err(|_| "too many headers")?;
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_gets_the_path_once_or_is_refused() {
        let url = |endpoint: &str| Config { endpoint: endpoint.into(), ..Config::default() }.url().ok();
        for (endpoint, expected) in [
            ("http://localhost:4318", "http://localhost:4318/v1/traces"),
            ("https://[::1]/otlp/", "https://[::1]/otlp/v1/traces"),
            ("http://a.test/v1/traces", "http://a.test/v1/traces"),
        ] {
            assert_eq!(url(endpoint).unwrap(), expected);
        }
        for invalid in [
            "localhost:4318",
            "grpc://a",
            "http://",
            "http://:1",
            "http://a:99999",
            "http://u:p@a",
            "http://a?k",
        ] {
            assert_eq!(url(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn headers_file_takes_an_editors_text_and_errors_hide_it() {
        let headers = parse_headers("\u{feff}# vendor\r\n\r\nAuthorization : Basic a:b== \r\n").unwrap();
        assert_eq!((headers.len(), headers["authorization"].as_bytes()), (1, &b"Basic a:b=="[..]));
        assert_eq!(parse_headers("Site: Zürich").unwrap()["site"].as_bytes(), "Zürich".as_bytes());
        assert_eq!(parse_headers("a: b\nkey=secret").unwrap_err(), "line 2 is not `Name: value`");
        assert_eq!(parse_headers("Content-Length: 1").unwrap_err(), "line 1: content-length cannot be set");
    }
}
