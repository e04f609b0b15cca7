//! The URLs of HTTP checks and of their redirects.

use http::Uri;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// What Go's client accepts in a path, and [`Uri`] does not.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// Splits an `http` or `https` URL into a valid [`Uri`] and its credentials.
pub(crate) fn parse(text: &str) -> Option<(String, Option<&str>)> {
    let (scheme, rest) = text.split('#').next()?.split_once("://")?;
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (credentials, server) = authority.rsplit_once('@').map_or((None, authority), |(a, b)| (Some(a), b));
    let (scheme, host) =
        (scheme.to_ascii_lowercase(), if server.starts_with(':') { "localhost" } else { "" });
    let url = format!("{scheme}://{host}{server}{}", utf8_percent_encode(path, ESCAPED));
    let uri: Uri = url.parse().ok()?;
    // `Uri` treats an invalid port as absent.
    let has_valid_port = uri.port_u16().is_some() || uri.host()? == server;
    (has_valid_port && ["http", "https"].contains(&&*scheme)).then_some((url, credentials))
}

pub(crate) fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// `host:port`.
pub(crate) fn address(url: &Uri) -> String {
    let port = url.port_u16().unwrap_or(if is_https(url) { 443 } else { 80 });
    format!("{}:{port}", url.host().unwrap_or_default())
}

/// Resolves a `Location` header (RFC 3986, section 5.2).
pub(crate) fn join(base: &Uri, location: &str) -> Option<Uri> {
    let (scheme, authority, path) = (base.scheme_str()?, base.authority()?, base.path());
    let (reference, query) = location.split_at(location.find(['?', '#']).unwrap_or(location.len()));
    let url = match reference {
        _ if reference.split('/').next()?.contains(':') => location.to_owned(),
        _ if reference.starts_with("//") => format!("{scheme}:{location}"),
        _ if reference.starts_with('/') => format!("{scheme}://{authority}{location}"),
        "" => format!("{scheme}://{authority}{path}{query}"),
        _ => {
            let mut segments: Vec<&str> = path.split('/').skip(1).collect();
            segments.pop();
            for segment in reference.split('/') {
                match segment {
                    "." => {}
                    ".." => drop(segments.pop()),
                    _ => segments.push(segment),
                }
            }
            format!("{scheme}://{authority}/{}{query}", segments.join("/"))
        }
    };
    parse(&url)?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_split_off_and_bad_urls_refused() {
        assert_eq!(
            parse("HTTP://u:p@ss@a:1/x y?b@c#d"),
            Some(("http://a:1/x%20y?b@c".into(), Some("u:p@ss")))
        );
        assert_eq!(parse("https://[::1]"), Some(("https://[::1]".into(), None)));
        for bad in ["a:80/x", "ftp://a", "http://", "http:///x", "http://a:99999", "http://a b"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn location_is_resolved_against_the_request() {
        let base = "http://a:1/b/c?q".parse().unwrap();
        for (location, expected) in [
            ("https://u:p@x/y", "https://x/y"),
            ("//x/y", "http://x/y"),
            ("/y?to=http://z", "http://a:1/y?to=http://z"),
            ("y/", "http://a:1/b/y/"),
            ("../../y", "http://a:1/y"),
            ("?r", "http://a:1/b/c?r"),
        ] {
            assert_eq!(join(&base, location).unwrap(), expected);
        }
        assert_eq!(join(&base, "file:///x"), None);
    }
}
