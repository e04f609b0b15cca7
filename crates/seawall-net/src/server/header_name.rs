//! Recognises the usual request headers in their usual spellings.
//!
//! [`HeaderName::from_bytes`] validates and lowercases byte by byte, and allocates for a name that is not standard.

use http::header::{self, HeaderName};

/// `None` if `name` is not a valid header name.
#[inline]
pub(super) fn parse(name: &str) -> Option<HeaderName> {
    Some(match name {
        "Host" | "host" => header::HOST,
        "User-Agent" | "user-agent" => header::USER_AGENT,
        "Accept" | "accept" => header::ACCEPT,
        "Accept-Encoding" | "accept-encoding" => header::ACCEPT_ENCODING,
        "Accept-Language" | "accept-language" => header::ACCEPT_LANGUAGE,
        "Authorization" | "authorization" => header::AUTHORIZATION,
        "Connection" | "connection" => header::CONNECTION,
        "Cookie" | "cookie" => header::COOKIE,
        "Referer" | "referer" => header::REFERER,
        "X-Forwarded-For" | "x-forwarded-for" => const { HeaderName::from_static("x-forwarded-for") },
        "X-Forwarded-Host" | "x-forwarded-host" => const { HeaderName::from_static("x-forwarded-host") },
        "X-Forwarded-Proto" | "x-forwarded-proto" => const { HeaderName::from_static("x-forwarded-proto") },
        _ => HeaderName::from_bytes(name.as_bytes()).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_parses_as_in_the_http_crate() {
        for name in [
            "Host",
            "User-Agent",
            "Accept",
            "Accept-Encoding",
            "Accept-Language",
            "Authorization",
            "Connection",
            "Cookie",
            "Referer",
            "X-Forwarded-For",
            "X-Forwarded-Host",
            "X-Forwarded-Proto",
            "X-Other",
            "Host ",
            "",
        ] {
            for spelling in [name.to_owned(), name.to_lowercase(), name.to_uppercase()] {
                assert_eq!(parse(&spelling), HeaderName::from_bytes(spelling.as_bytes()).ok(), "{spelling}");
            }
        }
    }
}
