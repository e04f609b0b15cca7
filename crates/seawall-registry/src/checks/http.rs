//! The HTTP check, with Consul's verdicts and output.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri, header};
use seawall_net::probe::{Fetched, fetch};

use super::outcome::Outcome;
use super::prober::Prober;
use super::url;
use crate::machine::Status;
use crate::machine::probe::{Http, Probe};

/// Requests per run, as in Go's client.
const REQUESTS_MAX: usize = 10;
/// The status decides, so a slow body only shortens the output.
const BODY_TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// Marks the request as made on another's behalf. Without it, a caller could register a check of a Seawall port on
/// loopback and gain the rights of a local operator.
const VIA: &str = "1.1 seawall";
/// Characters of a reason phrase in the output.
const REASON_MAX: usize = 64;
/// Headers whose values are not secret.
const PUBLIC_HEADERS: [&str; 4] = ["accept", "content-type", "host", "user-agent"];
/// A shorter header value is not masked in the output, where it would match by chance.
const SECRET_BYTES_MIN: usize = 6;

pub(super) async fn check(prober: &Prober, probe: &Probe, http: &Http) -> Outcome {
    let Http { method, url, .. } = http;
    let response = match follow(prober, probe, http).await {
        Ok(response) => response,
        Err(failure) => {
            return Outcome { output: format!("{method} {url:?}: {}", failure.output), ..failure };
        }
    };
    let status = match response.status {
        200..=299 => Status::Passing,
        429 => Status::Warning,
        _ => Status::Critical,
    };
    let reason: String = mask(response.reason, http).chars().take(REASON_MAX).collect();
    let body = mask(String::from_utf8_lossy(&response.body).into_owned(), http);
    let start =
        (body.len().saturating_sub(http.output_max)..body.len()).find(|at| body.is_char_boundary(*at));
    let tail = start.map_or("", |start| &body[start..]);
    Outcome::new(status, format!("HTTP {method} {url}: {} {reason} Output: {tail}", response.status))
}

/// Hides the header values that a target repeats.
fn mask(text: String, http: &Http) -> String {
    let private = http.headers.iter().filter(|(name, _)| !PUBLIC_HEADERS.contains(&name.as_str()));
    let values = private.flat_map(|(_, values)| values);
    // The last word is the token in `Bearer TOKEN`.
    let secrets = values.flat_map(|value| [value.as_str(), value.rsplit(' ').next().unwrap_or_default()]);
    secrets
        .filter(|secret| secret.len() >= SECRET_BYTES_MIN)
        .fold(text, |text, secret| text.replace(secret, "***"))
}

async fn follow(prober: &Prober, probe: &Probe, http: &Http) -> Result<Fetched, Outcome> {
    let invalid = |what: &str| Outcome::critical(format!("invalid {what}"));
    let first: Uri = http.url.parse().map_err(|_| invalid("URL"))?;
    let (mut url, mut method, mut body) = (first.clone(), http.method.as_str(), http.body.as_str());
    for _ in 0..REQUESTS_MAX {
        let request = request(http, &first, &url, method, body).map_err(|_| invalid("request"))?;
        let tls = probe.tls.as_ref().filter(|_| url::is_https(&url));
        let stream = prober.open(&url::address(&url), tls, false, probe.timeout()).await?;
        let response = fetch(stream, &request, BODY_TIMEOUT_MAX.min(probe.timeout() / 2)).await?;
        let is_redirect = http.follows_redirects && matches!(response.status, 301..=303 | 307 | 308);
        let Some(location) = response.location.as_ref().filter(|_| is_redirect) else { return Ok(response) };
        url = url::join(&url, location).ok_or_else(|| invalid("Location header"))?;
        if response.status <= 303 {
            (method, body) = (if method == "HEAD" { method } else { "GET" }, "");
        }
    }
    Err(Outcome::critical(format!("stopped after {REQUESTS_MAX} redirects")))
}

/// The check's headers follow a redirect only to the same host, and not from TLS to plain text.
fn request(http: &Http, first: &Uri, url: &Uri, method: &str, body: &str) -> http::Result<Request<Bytes>> {
    let is_trusted = url.host() == first.host() && (url::is_https(url) || !url::is_https(first));
    let own_host = http.headers.get("host").and_then(|values| values.first());
    let own_host = own_host.filter(|_| url.authority() == first.authority()).map(String::as_str);
    let host = own_host.or(url.authority().map(|authority| authority.as_str())).unwrap_or_default();
    let mut request = Request::builder().method(method).uri(url).header(header::HOST, host.as_bytes());
    for (name, values) in http.headers.iter().filter(|(name, _)| is_trusted && *name != "host") {
        request = values.iter().fold(request, |request, value| request.header(name, value.as_bytes()));
    }
    for (name, default) in [("user-agent", "Consul Health Check"), ("accept", "text/plain, text/*, */*")] {
        if !is_trusted || !http.headers.contains_key(name) {
            request = request.header(name, default);
        }
    }
    request.header(header::VIA, VIA).body(Bytes::copy_from_slice(body.as_bytes()))
}
