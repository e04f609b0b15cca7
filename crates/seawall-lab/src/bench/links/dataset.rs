//! The links, and the browsers that visit them.

use std::net::Ipv4Addr;

/// The `Host` of every request: the default host of short links.
pub(super) const HOST: &str = "links.localhost";

/// Codes have the length of generated ones, but no capitals, because nginx ignores case.
const ALPHABET: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
const CODE_LEN: u32 = 7;
/// Has no factor in common with 36, so its multiples give distinct codes.
const SCRAMBLE: u64 = 48_431_716_943;

pub(super) const USER_AGENTS: [&str; 8] = [
    "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/126.0.0.0 Safari/537.36",
    "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/126.0.0.0 Safari/537.36 Edg/126.0.0.0",
    "Mozilla/5.0 (Windows NT 10.0; Win64; x64; rv:127.0) Gecko/20100101 Firefox/127.0",
    "Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7) AppleWebKit/605.1.15 (KHTML, like Gecko) Version/17.5 Safari/605.1.15",
    "Mozilla/5.0 (X11; Linux x86_64; rv:127.0) Gecko/20100101 Firefox/127.0",
    "Mozilla/5.0 (iPhone; CPU iPhone OS 17_5 like Mac OS X) AppleWebKit/605.1.15 (KHTML, like Gecko) Version/17.5 Mobile/15E148 Safari/604.1",
    "Mozilla/5.0 (iPad; CPU OS 17_5 like Mac OS X) AppleWebKit/605.1.15 (KHTML, like Gecko) CriOS/126.0.6478.54 Mobile/15E148 Safari/604.1",
    "Mozilla/5.0 (Linux; Android 10; K) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/126.0.0.0 Mobile Safari/537.36",
];
const ACCEPT: &str = "Accept: text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8\r\n\
                      Accept-Language: en-US,en;q=0.9\r\nAccept-Encoding: gzip, deflate, br";
const REFERRERS: usize = 16;
const ADDRESSES: u32 = 4096;

/// A path, with its `/`, and its target.
pub(super) type Link = (String, String);

pub(super) struct Dataset {
    pub links: Vec<Link>,
    visited: usize,
}

impl Dataset {
    pub(super) fn generate(links: usize, visited: usize) -> Dataset {
        let link = |i: u64| {
            let digit = |place| ALPHABET[(i * SCRAMBLE / 36_u64.pow(place) % 36) as usize];
            let code: String = (0..CODE_LEN).map(digit).map(char::from).collect();
            (format!("/{code}"), format!("https://example.org/articles/{i}/read"))
        };
        Dataset { links: (1..=links as u64).map(link).collect(), visited }
    }

    /// Their codes are spread over all of a server's index.
    pub(super) fn visited(&self) -> &[Link] {
        &self.links[..self.visited]
    }

    pub(super) fn unvisited(&self) -> &[Link] {
        &self.links[self.visited..]
    }
}

/// A request has one entry of each list. The second names the client as a proxy on this machine would.
pub(super) fn headers() -> [Vec<String>; 2] {
    let browser =
        |agent| referrers().map(move |from| format!("User-Agent: {agent}\r\n{ACCEPT}\r\nReferer: {from}"));
    let clients = (0..ADDRESSES).map(|n| format!("X-Forwarded-For: {}", address(n)));
    [USER_AGENTS.into_iter().flat_map(browser).collect(), clients.collect()]
}

pub(super) fn referrers() -> impl Iterator<Item = String> {
    (0..REFERRERS).map(|n| format!("https://www.site-{n}.example/"))
}

/// In 198.18.0.0/15, which is reserved for benchmarks (RFC 2544).
pub(super) fn address(n: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(0xc612_0000 | (n.wrapping_mul(31) & 0x1_ffff))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn codes_are_distinct_whatever_their_case() {
        let links = Dataset::generate(50_000, 1).links;
        let codes: HashSet<_> = links.iter().map(|(path, _)| path.to_ascii_lowercase()).collect();
        assert_eq!(codes.len(), links.len());
    }
}
