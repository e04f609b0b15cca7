//! URL validation: decides which URLs may be shortened.
//!
//! A short link hides its target, so it must not point to hosts that only the visitor's machine can reach: a
//! router's admin page, a metadata service, localhost. Nor may it point to this service, where links could
//! form a redirect loop.
//!
//! ## What is checked
//!
//! The host, as a browser would parse it. 127.0.0.1 has many spellings (`2130706433`, `0x7f.1`,
//! `017700000001`, `１２７.0.0.1`, `%31%32%37.0.0.1`, `[::ffff:7f00:1]`); the `url` crate's WHATWG parser turns
//! each into an address, which is then checked. The normalized URL is stored instead of the input, so a
//! client with a different parser still goes to the host that was checked.
//!
//! ## What is not checked
//!
//! Names are not resolved. A name can start resolving to a private address at any time, and lookups would let
//! any client make this service send DNS queries. The visitor's own resolver decides.

use std::collections::HashSet;

use seawall_store::outbox::is_private_address;
use url::{Host, Url};

/// Names for the local machine, from RFC 6761 and common hosts files.
const LOCAL_NAMES: &[&str] = &[
    "localhost",
    "localhost.localdomain",
    "localhost4",
    "localhost4.localdomain4",
    "localhost6",
    "localhost6.localdomain6",
    "ip6-localhost",
    "ip6-loopback",
];

/// Why a URL was rejected. The messages are shown to clients.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// Too long, as sent or after percent-encoding.
    #[error("the URL has {len} characters, counting escapes such as %C3; at most {max} are accepted")]
    TooLong {
        /// The URL's length in characters.
        len: usize,
        max: usize,
    },
    /// Not an absolute URL.
    #[error("not a URL: {0}; write it in full, such as https://example.org/page")]
    Malformed(url::ParseError),
    /// The parser would drop it, and so join two values.
    #[error("the URL contains a tab or a line break")]
    LineBreak,
    /// Neither http nor https.
    #[error("only http and https can be shortened, not this scheme")]
    Scheme,
    /// `user:password@`.
    #[error(
        "the URL contains a user name or password, which the link would publish; remove the part before the @"
    )]
    Credentials,
    /// A host reachable only from one machine or private network.
    #[error("the host is private to a machine or network; only public hosts can be shortened")]
    PrivateTarget,
    #[error("the URL is on this service's own domain, which could cause a redirect loop")]
    OwnDomain,
}

#[derive(Debug, Clone)]
pub struct UrlRules {
    own_domains: HashSet<String>,
    len_max: usize,
}

impl UrlRules {
    /// Creates rules that reject `domains` and URLs longer than `len_max` characters.
    #[must_use]
    pub fn new<'a>(domains: impl IntoIterator<Item = &'a str>, len_max: usize) -> UrlRules {
        UrlRules { own_domains: domains.into_iter().filter_map(canonical).collect(), len_max }
    }

    /// Validates a URL and returns it normalized: ASCII, absolute and safe in a header.
    pub fn check(&self, text: &str) -> Result<String, UrlError> {
        self.check_len(text)?;
        if text.trim().contains(['\t', '\n', '\r']) {
            return Err(UrlError::LineBreak);
        }
        let url = Url::parse(text).map_err(UrlError::Malformed)?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(UrlError::Scheme);
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err(UrlError::Credentials);
        }
        // The parser guarantees a host for these two schemes.
        let host = url.host().ok_or(UrlError::Malformed(url::ParseError::EmptyHost))?;
        if self.own_domains.contains(trim_trailing_dots(&host.to_string())) {
            return Err(UrlError::OwnDomain);
        }
        if is_private(&host) {
            return Err(UrlError::PrivateTarget);
        }
        let normalized = with_typed_carets(text).unwrap_or_else(|| url.into());
        self.check_len(&normalized)?;
        Ok(normalized)
    }

    fn check_len(&self, text: &str) -> Result<(), UrlError> {
        let len = text.chars().count();
        if len > self.len_max {
            return Err(UrlError::TooLong { len, max: self.len_max });
        }
        Ok(())
    }
}

/// The normal form of a valid URL that contains a `^`. The parser would encode it in a path, but stored links keep
/// it, and a repeated import or request must match them.
fn with_typed_carets(text: &str) -> Option<String> {
    if !text.contains('^') {
        return None;
    }
    // The parser encodes neither stand-in, so the two results differ exactly where a `^` was.
    let [one, other] = ["~", "_"].map(|stand_in| Url::parse(&text.replace('^', stand_in)).ok());
    let (one, other) = (one?, other?);
    Some(
        one.as_str().chars().zip(other.as_str().chars()).map(|(a, b)| if a == b { a } else { '^' }).collect(),
    )
}

/// Normalizes a domain for comparison; `None` if it is not a valid host.
#[must_use]
pub fn canonical(domain: &str) -> Option<String> {
    let host = Host::parse(domain).ok()?.to_string();
    Some(trim_trailing_dots(&host).to_owned())
}

/// `example.org.` is the fully qualified form of `example.org`.
fn trim_trailing_dots(host: &str) -> &str {
    host.trim_end_matches('.')
}

fn is_private(host: &Host<&str>) -> bool {
    match host {
        Host::Ipv4(v4) => is_private_address((*v4).into()),
        Host::Ipv6(v6) => is_private_address((*v6).into()),
        Host::Domain(domain) => {
            let name = trim_trailing_dots(domain);
            // The parser reads `127.0.0.1.` as an address, `127.0.0.1..` as a name; some resolvers do not.
            if name.len() + 1 < domain.len()
                && let Ok(host @ (Host::Ipv4(_) | Host::Ipv6(_))) = Host::parse(name)
            {
                return match host {
                    Host::Ipv4(v4) => is_private_address(v4.into()),
                    Host::Ipv6(v6) => is_private_address(v6.into()),
                    Host::Domain(_) => false,
                };
            }
            name.is_empty() || LOCAL_NAMES.contains(&name) || name.ends_with(".localhost")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;

    use super::*;

    const PRIVATE_V4: &str = "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 169.254.0.0/16 172.16.0.0/12 \
                              192.0.0.0/24 192.168.0.0/16 198.18.0.0/15 224.0.0.0/4 240.0.0.0/4";

    fn rules() -> UrlRules {
        UrlRules::new(["links.localhost", "Short.Example"], 2048)
    }

    fn rejection(url: &str) -> UrlError {
        match rules().check(url) {
            Err(error) => error,
            Ok(normalized) => panic!("{url:?} was accepted as {normalized:?}"),
        }
    }

    #[test]
    fn public_urls_are_accepted_and_normalized() {
        for (url, normalized) in [
            ("https://example.org/a?b=c#d", "https://example.org/a?b=c#d"),
            ("HTTP://EXAMPLE.org", "http://example.org/"),
            ("https://example.org/^/../é/^a%5E~_?^#^", "https://example.org/%C3%A9/^a%5E~_?^#^"),
            ("http://example.org:80/x", "http://example.org/x"),
            ("https://example.org:8443/", "https://example.org:8443/"),
            ("  https://example.org/ ", "https://example.org/"),
            ("https://bücher.example/straße", "https://xn--bcher-kva.example/stra%C3%9Fe"),
            ("http:example.org", "http://example.org/"),
            ("http://example.org\\@10.0.0.1/", "http://example.org/@10.0.0.1/"),
            ("http://8.8.8.8/", "http://8.8.8.8/"),
            ("http://134744072/", "http://8.8.8.8/"),
            ("http://[2606:4700::1111]/", "http://[2606:4700::1111]/"),
            ("http://[::ffff:8.8.8.8]/", "http://[::ffff:808:808]/"),
            ("http://[64:ff9b::8.8.8.8]/", "http://[64:ff9b::808:808]/"),
            ("http://100.63.255.255/", "http://100.63.255.255/"),
            ("http://100.128.0.0/", "http://100.128.0.0/"),
            ("http://172.32.0.1/", "http://172.32.0.1/"),
            ("http://203.0.113.7/", "http://203.0.113.7/"),
            ("http://notlocalhost/", "http://notlocalhost/"),
            ("http://localhost.example.org/", "http://localhost.example.org/"),
            ("http://links.localhost.example.org/", "http://links.localhost.example.org/"),
        ] {
            assert_eq!(rules().check(url).as_deref(), Ok(normalized), "{url}");
        }
    }

    #[test]
    fn loopback_is_rejected_in_every_notation() {
        for host in [
            "127.0.0.1",
            "127.255.255.254",
            "127.1",
            "127.0.1",
            "2130706433",
            "0x7f000001",
            "0x7F.0x0.0x0.0x1",
            "0x7f.1",
            "017700000001",
            "0177.0.0.1",
            "0177.0x0.1",
            "127.0.0.1.",
            "127.0.0.1..",
            "127。0。0。1",
            "１２７.0.0.1",
            "①②⑦.0.0.1",
            "%31%32%37.0.0.1",
            "%31%32%37%2e0%2E0%2e1",
            "[::1]",
            "[0:0:0:0:0:0:0:1]",
            "[::ffff:127.0.0.1]",
            "[::ffff:7f00:1]",
            "[::127.0.0.1]",
            "[::ffff:0:127.0.0.1]",
            "[64:ff9b::127.0.0.1]",
            "[64:ff9b::7f00:1]",
            "[64:ff9b:1::8.8.8.8]",
            "[2002:7f00:1::]",
            "[2001:0:7f00:1::]",
            "[fe80::5efe:127.0.0.1]",
            "[2606:4700::5efe:127.0.0.1]",
            "[2606:4700::200:5efe:10.0.0.1]",
            "localhost",
            "LOCALHOST",
            "localhost.",
            "localhost..",
            "ｌｏｃａｌｈｏｓｔ",
            "loc%61lhost",
            "loc\u{ad}alhost",
            "a.localhost",
            "a.b.localhost.",
            "localhost.localdomain",
            "localhost4",
            "localhost6.localdomain6.",
            "ip6-localhost",
        ] {
            for url in [format!("http://{host}/"), format!("https://{host}:8443/x?y")] {
                assert_eq!(rejection(&url), UrlError::PrivateTarget, "{url}");
            }
        }
    }

    #[test]
    fn private_networks_are_rejected_at_both_ends() {
        for (first, last) in [
            ("0.0.0.0", "0.255.255.255"),
            ("10.0.0.0", "10.255.255.255"),
            ("100.64.0.0", "100.127.255.255"),
            ("169.254.0.0", "169.254.169.254"),
            ("172.16.0.0", "172.31.255.255"),
            ("192.0.0.0", "192.0.0.255"),
            ("192.168.0.0", "192.168.255.255"),
            ("198.18.0.0", "198.19.255.255"),
            ("224.0.0.1", "239.255.255.255"),
            ("240.0.0.0", "255.255.255.255"),
            ("[::]", "[::2]"),
            ("[fc00::]", "[fdff:ffff::1]"),
            ("[fe80::]", "[febf::1]"),
            ("[fec0::]", "[feff::1]"),
            ("[ff00::]", "[ffff::1]"),
            ("[2001:2::]", "[2001:2:0:ffff::1]"),
            ("[100::]", "[100::ffff]"),
            ("[2002:a00:1::]", "[2002:c0a8:101::1]"),
        ] {
            for host in [first, last] {
                assert_eq!(rejection(&format!("http://{host}/")), UrlError::PrivateTarget, "{host}");
            }
        }
    }

    #[test]
    fn own_domains_are_rejected_in_every_spelling() {
        for host in
            ["links.localhost", "LINKS.localhost.", "short.example:8080", "short%2eexample", "ｓhort.example"]
        {
            assert_eq!(rejection(&format!("http://{host}/x")), UrlError::OwnDomain, "{host}");
        }
    }

    #[test]
    fn non_http_and_malformed_urls_are_rejected() {
        for url in [
            "ftp://example.org/",
            "javascript:alert(1)",
            "data:text/html,x",
            "file:///etc/passwd",
            "mailto:a@b.c",
        ] {
            assert_eq!(rejection(url), UrlError::Scheme, "{url}");
        }
        for url in [
            "",
            " ",
            "example.org",
            "/path",
            "//example.org",
            "http://",
            "http://[::1",
            "http://a b/",
            "http://1.2.3.4.5/",
        ] {
            assert!(matches!(rejection(url), UrlError::Malformed(_)), "{url:?}");
        }
    }

    #[test]
    fn urls_with_credentials_are_rejected() {
        for url in ["http://user@example.org/", "http://user:pw@example.org/", "http://:pw@example.org/"] {
            assert_eq!(rejection(url), UrlError::Credentials, "{url}");
        }
    }

    #[test]
    fn length_is_checked_before_and_after_escaping() {
        let rules = UrlRules::new([], 60);
        assert!(rules.check(&format!("https://example.org/{}", "a".repeat(40))).is_ok());
        assert_eq!(
            rules.check(&format!("https://example.org/{}", "a".repeat(41))),
            Err(UrlError::TooLong { len: 61, max: 60 })
        );
        // Each of the 20 two-byte characters becomes 6 bytes of percent-escapes.
        let escaped = rules.check(&format!("https://example.org/{}", "ß".repeat(20)));
        assert_eq!(escaped, Err(UrlError::TooLong { len: 20 + 20 * 6, max: 60 }));
    }

    /// Every notation of an IPv4 address that the parser accepts.
    fn notations(v4: Ipv4Addr) -> Vec<String> {
        let [a, b, c, d] = v4.octets();
        let n = v4.to_bits();
        let low24 = n & 0xff_ffff;
        let wide = |text: String| {
            text.chars()
                .map(|c| char::from_u32(u32::from(c) + 0xFEE0).filter(|_| c.is_ascii_digit()).unwrap_or(c))
                .collect::<String>()
        };
        vec![
            v4.to_string(),
            format!("{v4}."),
            format!("{v4}.."),
            n.to_string(),
            format!("{n:#x}"),
            format!("0{n:o}"),
            format!("{a}.{low24}"),
            format!("{a:#x}.{b}.{}", n & 0xffff),
            format!("0{a:o}.0{b:o}.{c:#X}.{d}").replace("0X", "0x"),
            wide(v4.to_string()),
            v4.to_string().bytes().map(|b| format!("%{b:02x}")).collect(),
            format!("[::ffff:{v4}]"),
            format!("[::ffff:0:{v4}]"),
            format!("[64:ff9b::{v4}]"),
            format!("[2002:{:x}:{:x}::1]", n >> 16, n & 0xffff),
            format!("[2606:4700::5efe:{v4}]"),
        ]
    }

    proptest! {
        #[test]
        fn notation_never_changes_the_result(bits: u32) {
            let v4 = Ipv4Addr::from_bits(bits);
            let private = is_private_address(v4.into());
            for host in notations(v4) {
                // Sixteen notations of one address; with two trailing dots a public one parses as a name.
                let result = rules().check(&format!("http://{host}/"));
                prop_assert_eq!(result == Err(UrlError::PrivateTarget), private, "{}", host);
            }
        }

        #[test]
        fn fuzz_private_networks_in_every_notation(net in 0..PRIVATE_V4.split(' ').count(), rest: u32) {
            let (net, len) = PRIVATE_V4.split(' ').nth(net).unwrap().split_once('/').unwrap();
            let (net, len): (Ipv4Addr, u32) = (net.parse().unwrap(), len.parse().unwrap());
            let v4 = Ipv4Addr::from_bits(net.to_bits() | (rest & (u32::MAX >> len)));
            for host in notations(v4) {
                prop_assert_eq!(rules().check(&format!("http://{host}/")), Err(UrlError::PrivateTarget), "{}", host);
            }
        }

        #[test]
        fn fuzz_normalized_url_is_stable_and_header_safe(text in ".{0,80}|https?:[/\\\\]{0,3}[^ ]{0,60}") {
            if let Ok(normalized) = rules().check(&text) {
                prop_assert!(normalized.bytes().all(|b| (0x21..0x7f).contains(&b)), "{:?}", normalized);
                prop_assert_eq!(rules().check(&normalized), Ok(normalized.clone()));
            }
        }

        #[test]
        fn fuzz_accepted_host_is_never_private(host in "[0-9a-fxX.%:\\[\\]０-９。]{1,40}") {
            if let Ok(normalized) = rules().check(&format!("http://{host}/")) {
                let normalized = Url::parse(&normalized).unwrap();
                prop_assert!(!is_private(&normalized.host().unwrap()));
            }
        }
    }
}
