//! Parses and validates the fields of an active check. No error repeats a URL or a header value, which may be secret.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderName, HeaderValue, Method};
use percent_encoding::percent_decode_str;
use rustls::pki_types::ServerName;
use seawall_net::resolve::is_host_and_port;

use super::check_bodies::{invalid, millis};
use super::fields::{Fields, Result};
use super::limits::{OUTPUT_MAX, limit_len};
use crate::checks::url;
use crate::machine::probe::{Http, Probe, Target, Thresholds, Tls};

/// Maximum bytes of an HTTP check's URL, headers and body. Every server keeps them in memory.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Longer times are surely mistakes, and would overflow a deadline.
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns the check's `Type` and definition, or `None` for a TTL check. The error texts are Consul's.
pub(super) fn probe(fields: &mut Fields, has_ttl: bool) -> Result<Option<(&'static str, Probe)>> {
    let interval = fields.duration("interval")?.unwrap_or_default();
    let (http, tcp, grpc) = (fields.string("http")?, fields.string("tcp")?, fields.string("grpc")?);
    let node = limit_len("AliasNode", fields.string("aliasnode")?)?;
    let service = limit_len("AliasService", fields.string("aliasservice")?)?;
    let targets = [&http, &tcp, &grpc].into_iter().filter(|target| !target.is_empty()).count();
    let is_alias = !node.is_empty() || !service.is_empty();
    let faults = [
        (has_ttl && !interval.is_zero(), "Interval and TTL cannot both be specified"),
        (targets > 0 && interval.is_zero(), "Interval must be > 0 for Script, HTTP, or TCP checks"),
        (targets > 0 && is_alias, "Interval cannot be set for Alias checks"),
        (is_alias && has_ttl, "TTL must be not be set for Alias checks"),
        (targets == 0 && !is_alias && !has_ttl, "TTL must be > 0 for TTL checks"),
        (targets > 1, "only one of HTTP, TCP and GRPC may be set"),
    ];
    if let Some((_, fault)) = faults.into_iter().find(|(is_present, _)| *is_present) {
        return Err(invalid(fault));
    }
    if has_ttl {
        return Ok(None);
    }
    let timeout = fields.duration("timeout")?.unwrap_or_default();
    if interval.max(timeout) > DURATION_MAX {
        return Err(invalid("Interval and Timeout may be at most a year"));
    }
    let tls =
        Tls { server_name: fields.string("tlsservername")?, skip_verify: fields.flag("tlsskipverify")? };
    if !tls.server_name.is_empty() && ServerName::try_from(tls.server_name.as_str()).is_err() {
        return Err(invalid("TLSServerName must be a host name or an IP address"));
    }
    let (kind, target, uses_tls) = if is_alias {
        ("alias", Target::Alias { node, service, scopes: None }, false)
    } else if !http.is_empty() {
        ("http", Target::Http(Box::new(request(fields, &http)?)), true)
    } else if !tcp.is_empty() {
        ("tcp", Target::Tcp(address("TCP", &tcp)?), fields.flag("tcpusetls")?)
    } else {
        let (server, service) = grpc.split_once('/').unwrap_or((&grpc, ""));
        let (address, service) = (address("GRPC", server)?, limit_len("GRPC", service.to_owned())?);
        ("grpc", Target::Grpc { address, service }, fields.flag("grpcusetls")?)
    };
    let [interval_ms, timeout_ms] =
        [interval, timeout].map(|time| if time.is_zero() { 0 } else { millis(time) });
    let (tls, thresholds) = (uses_tls.then_some(tls), thresholds(fields)?);
    Ok(Some((kind, Probe { target, interval_ms, timeout_ms, tls, thresholds, origin: String::new() })))
}

fn thresholds(fields: &mut Fields) -> Result<Thresholds> {
    let mut count = |name| fields.number(name, u32::MAX.into()).map(|count| count.unwrap_or(0) as u32);
    let passing = count("successbeforepassing")?;
    let (warning, critical) = (count("failuresbeforewarning")?, count("failuresbeforecritical")?);
    if warning > critical {
        return Err(invalid("FailuresBeforeWarning can't be higher than FailuresBeforeCritical"));
    }
    Ok(Thresholds { passing, warning: if warning == 0 { critical } else { warning }, critical })
}

/// As in Go, an address without a host means this machine.
fn address(field: &str, text: &str) -> Result<String> {
    let has_no_host = text.starts_with(':');
    let address = if has_no_host { format!("localhost{text}") } else { text.to_owned() };
    if !is_host_and_port(&address) {
        return Err(invalid(format!("{field} must have the form HOST:PORT")));
    }
    Ok(address)
}

fn request(fields: &mut Fields, text: &str) -> Result<Http> {
    let (url, credentials) = url::parse(text).ok_or_else(|| invalid("HTTP must be an http or https URL"))?;
    let method = Some(fields.string("method")?).filter(|method| !method.is_empty());
    let method = limit_len("Method", method.unwrap_or_else(|| "GET".to_owned()))?;
    Method::from_bytes(method.as_bytes()).map_err(|_| invalid("Method is not an HTTP method"))?;
    let mut headers = headers(fields)?;
    if let Some(credentials) = credentials {
        let mut pair: Vec<u8> = percent_decode_str(credentials).collect();
        pair.extend((!credentials.contains(':')).then_some(b':'));
        headers.entry("authorization".to_owned()).or_insert(vec![format!("Basic {}", STANDARD.encode(pair))]);
    }
    let body = fields.string("body")?;
    let lines =
        headers.iter().flat_map(|(name, values)| values.iter().map(|value| name.len() + value.len() + 4));
    if text.len() + body.len() + lines.sum::<usize>() > REQUEST_BYTES_MAX {
        return Err(invalid(format!("HTTP, Header and Body may total at most {REQUEST_BYTES_MAX} bytes")));
    }
    let output_max = fields.number("outputmaxsize", u64::MAX)?.filter(|max| *max > 0);
    let output_max = output_max.map_or(OUTPUT_MAX, |max| max.min(OUTPUT_MAX as u64) as usize);
    Ok(Http { url, method, headers, body, follows_redirects: !fields.flag("disableredirects")?, output_max })
}

fn headers(fields: &mut Fields) -> Result<BTreeMap<String, Vec<String>>> {
    let malformed = || invalid("Header must map header names to lists of values");
    let Some(object) = fields.raw_object("header").map_err(|_| malformed())? else {
        return Ok(BTreeMap::new());
    };
    let given: BTreeMap<String, Option<Vec<String>>> =
        serde_json::from_value(object).map_err(|_| malformed())?;
    let mut headers = BTreeMap::<String, Vec<String>>::new();
    for (name, values) in given {
        let name = HeaderName::try_from(name).map_err(|_| malformed())?;
        for value in values.into_iter().flatten() {
            HeaderValue::from_bytes(value.as_bytes())
                .map_err(|_| invalid(format!("the value of the header {name} is invalid")))?;
            headers.entry(name.to_string()).or_default().push(value);
        }
    }
    Ok(headers)
}
