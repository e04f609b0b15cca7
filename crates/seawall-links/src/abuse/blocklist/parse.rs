//! Reads a blocklist: one domain a line, a hosts file, or Adblock rules for whole domains.

use std::net::IpAddr;

use super::set::{HostSet, address_key, name_key};
use crate::safety;

/// Published lists have a few malformed lines. A file with more than one in this many is something else, such as an
/// error page, an archive or a list of URLs.
const SKIPPED_SHARE_MAX: usize = 10;

pub(super) struct Parsed {
    pub(super) hosts: HostSet,
    /// Says which lines were not understood, if any.
    pub(super) skipped: Option<String>,
}

pub(super) fn parse(file: &[u8]) -> Result<Parsed, String> {
    let file = file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(file);
    if file.contains(&0) {
        return Err("it is not UTF-8 text; unpack or convert it".to_owned());
    }
    let (mut keys, mut lines, mut skipped, mut first_skipped) = (Vec::new(), 0, 0, None);
    for (number, line) in (1_usize..).zip(file.split(|byte| *byte == b'\n')) {
        let line = line.trim_ascii();
        if matches!(line, [] | [b'#' | b'!' | b';', ..]) || line.starts_with(b"[Adblock") {
            continue;
        }
        lines += 1;
        if parse_line(&String::from_utf8_lossy(line), &mut keys).is_none() {
            skipped += 1;
            first_skipped.get_or_insert(number);
        }
    }
    let problem = first_skipped.map(|first| {
        format!("{skipped} of {lines} lines name no whole domain or address, starting with line {first}")
    });
    match problem {
        Some(problem) if skipped * SKIPPED_SHARE_MAX > lines => Err(problem),
        skipped => Ok(Parsed { hosts: HostSet::new(&keys), skipped }),
    }
}

/// Adds the line's entries to `keys`. `None` if it is not understood.
fn parse_line(line: &str, keys: &mut Vec<u64>) -> Option<()> {
    // A comment starts a word: `example.org##.banner` is an Adblock rule that must not block the site.
    let mut words = line.split_whitespace().take_while(|word| !word.starts_with(['#', ';'])).peekable();
    let first = words.next()?;
    if words.peek().is_none() {
        keys.push(parse_entry(first)?);
        return Some(());
    }
    // A hosts file. Its usual first lines, such as `fe80::1%lo0 localhost`, block nothing.
    first.split('%').next()?.parse::<IpAddr>().ok()?;
    for name in
        words.filter(|name| name.contains('.') && !matches!(*name, "localhost.localdomain" | "0.0.0.0"))
    {
        keys.push(host_key(name, false)?);
    }
    Some(())
}

fn parse_entry(word: &str) -> Option<u64> {
    if let Some(rule) = word.strip_prefix("||") {
        let (host, options) = rule.split_once('^')?;
        // Any other option limits the rule to some requests.
        let is_whole = matches!(options, "" | "|" | "$all" | "$doc" | "$document" | "$important");
        return host_key(host.strip_prefix("*.").unwrap_or(host), true).filter(|_| is_whole);
    }
    match word.strip_prefix("*.").or_else(|| word.strip_prefix('.')) {
        Some(host) => host_key(host, true),
        None => host_key(word, false),
    }
}

/// A bare word is more likely a mistake than a top-level domain, so only the wildcard forms can name one.
fn host_key(text: &str, allows_top_level: bool) -> Option<u64> {
    if let Ok(address) = text.trim_matches(['[', ']']).parse() {
        return Some(address_key(address));
    }
    let is_canonical = |name: &str| {
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        name.split('.').all(|label| !label.is_empty() && label.bytes().all(is_allowed))
    };
    let key = |name: &str| {
        let (has_parent, last) = name.rsplit_once('.').map_or((false, name), |(_, last)| (true, last));
        // A number there is a malformed address.
        let is_name = !last.starts_with(|c: char| c.is_ascii_digit()) && (has_parent || allows_top_level);
        is_name.then(|| name_key(name.as_bytes()))
    };
    // Nearly every entry is canonical already, and that check is much cheaper than IDNA.
    if is_canonical(text) {
        key(text)
    } else {
        key(&safety::canonical(text).filter(|name| is_canonical(name))?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::set::host_of;
    use super::*;

    fn blocks(file: &str, url: &str) -> bool {
        let url = url::Url::parse(url).unwrap();
        parse(file.as_bytes()).unwrap().hosts.covers(host_of(url.as_str().as_bytes()))
    }

    #[test]
    fn every_format_blocks_the_domain_and_its_subdomains_only() {
        for file in [
            "bad.example",
            "\u{feff}BAD.Example.\r\n",
            "# a list\n\n; more\n  bad.example  # phishing\n",
            "127.0.0.1 localhost\n::1 ip6-localhost\nfe80::1%lo0 localhost\n0.0.0.0 0.0.0.0\n0.0.0.0\tx.test bad.example #1",
            "[Adblock Plus 2.0]\n! Title: a list\n||bad.example^\n",
            "||bad.example^$all",
            "*.bad.example",
            ".bad.example",
        ] {
            assert_eq!(parse(file.as_bytes()).unwrap().skipped, None, "{file}");
            for url in ["http://bad.example", "https://a.b.BAD.example.:8443/x:y", "http://bad.example../"] {
                assert!(blocks(file, url), "{file}: {url}");
            }
            for url in ["http://notbad.example", "http://bad.example.org", "http://a.example/bad.example"] {
                assert!(!blocks(file, url), "{file}: {url}");
            }
        }
    }

    #[test]
    fn international_names_and_addresses_match_in_any_spelling() {
        for (file, url) in [
            ("bücher.example", "http://xn--bcher-kva.example/"),
            ("xn--bcher-kva.example", "http://www.BÜCHER.example/"),
            ("203.0.113.7", "http://3405803783:81/"),
            ("||203.0.113.7^", "http://[::ffff:203.0.113.7]/"),
            ("2001:DB8:0::1", "http://[2001:db8::1]:81/"),
            ("*.test", "http://a.test/"),
        ] {
            assert!(blocks(file, url), "{file}: {url}");
        }
        assert!(!blocks("203.0.113.7 bad.example", "http://203.0.113.7/"));
    }

    #[test]
    fn line_that_does_not_name_a_whole_domain_is_reported_and_blocks_nothing() {
        for line in [
            "https://good.example/page",
            "good.example##.banner",
            "||good.example/page^",
            "||good.example^$third-party",
            "@@||good.example^",
            "example",
            "good.example and more",
            "go*d.example",
            "203.0.113.0/24",
            "203.0.113",
            "<html>",
        ] {
            assert!(parse(line.as_bytes()).err().unwrap().contains("line 1"), "{line}");
            let file = format!("{}{line}", "bad.example\n".repeat(9));
            let parsed = parse(file.as_bytes()).unwrap();
            assert!(parsed.skipped.unwrap().ends_with("line 10"), "{line}");
            assert_eq!(parsed.hosts.len(), 1, "{line}");
        }
        assert!(parse(b"\xff\xfeb\0a\0d\0").err().unwrap().contains("UTF-8"));
    }
}
