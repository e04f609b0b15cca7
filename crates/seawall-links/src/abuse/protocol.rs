//! The requests and responses of reputation services. No I/O.

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName};
use http::{Method, Request, request};
use seawall_policy::Wall;
use serde::Deserialize;
use url::form_urlencoded;

use super::config::Protocol;

/// Characters kept of a service's own words.
const REASON_LEN_MAX: usize = 200;
const THREAT_TYPES: [&str; 3] = ["MALWARE", "SOCIAL_ENGINEERING", "UNWANTED_SOFTWARE"];

/// A service's report that a URL is harmful.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Threat {
    /// One line.
    pub(super) reason: String,
    /// When the service must be asked again, if it says so.
    pub(super) expires_at: Option<Wall>,
}

impl Threat {
    fn new(text: &str, expires_at: Option<Wall>) -> Threat {
        let line: String = text.replace(char::is_control, " ").chars().take(REASON_LEN_MAX).collect();
        Threat { reason: format!("reputation service: {line}"), expires_at }
    }
}

/// `harmful` is required, so that the response of some other service is not taken for a clean result.
#[derive(Deserialize)]
struct JsonResponse {
    harmful: bool,
    reason: Option<String>,
}

/// `{}` if the URL is on no list.
#[derive(Deserialize)]
struct WebRiskResponse {
    #[serde(default)]
    threat: WebRiskThreat,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WebRiskThreat {
    threat_types: Vec<String>,
    expire_time: String,
}

impl Protocol {
    /// The header that carries an API key. Google also takes it in the query, where logs would keep it.
    pub(super) fn key_header(self, key: &str) -> (HeaderName, String) {
        match self {
            Protocol::Json => (AUTHORIZATION, format!("Bearer {key}")),
            Protocol::WebRisk => (HeaderName::from_static("x-goog-api-key"), key.to_owned()),
        }
    }

    pub(super) fn request(
        self,
        head: request::Builder,
        path: &str,
        target: &str,
    ) -> http::Result<Request<Bytes>> {
        match self {
            Protocol::Json => {
                let head = head.method(Method::POST).uri(path).header(CONTENT_TYPE, "application/json");
                head.body(serde_json::json!({ "url": target }).to_string().into())
            }
            Protocol::WebRisk => {
                let mut query = form_urlencoded::Serializer::new(String::new());
                query.extend_pairs(THREAT_TYPES.map(|name| ("threatTypes", name))).append_pair("uri", target);
                head.uri(format!("{path}?{}", query.finish())).body(Bytes::new())
            }
        }
    }

    /// `None` if the URL is clean.
    pub(super) fn parse(self, body: &[u8]) -> serde_json::Result<Option<Threat>> {
        match self {
            Protocol::Json => {
                let JsonResponse { harmful, reason } = serde_json::from_slice(body)?;
                let reason = reason.as_deref().filter(|text| !text.is_empty()).unwrap_or("harmful");
                Ok(harmful.then(|| Threat::new(reason, None)))
            }
            Protocol::WebRisk => {
                let WebRiskThreat { threat_types, expire_time } =
                    serde_json::from_slice::<WebRiskResponse>(body)?.threat;
                let expires_at =
                    expire_time.parse::<jiff::Timestamp>().ok().map(|time| Wall(time.as_millisecond()));
                Ok((!threat_types.is_empty()).then(|| Threat::new(&threat_types.join(", "), expires_at)))
            }
        }
    }
}
