//! The score of a link: the sum of the weights of its signals. Pure.
//!
//! This is a heuristic. The weights are judgements, not fitted to data. They are chosen so that, at the default
//! threshold of 100, no signal holds a link alone, and an anonymous link with an unremarkable target is never held,
//! however it is created or clicked.

use percent_encoding::percent_decode_str;
use url::{Host, Url};

use crate::link::StoredLink;

/// Stored as a bit with this number, so a number must never be reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Signal {
    Anonymous = 0,
    CreatorBurst = 1,
    HostBurst = 2,
    IpAddress = 3,
    LookalikeHost = 4,
    Shortener = 5,
    Executable = 6,
    Cloaking = 7,
    TargetSwapped = 8,
    ClickSurge = 9,
}

/// Each signal's weight, and how a review names it.
const WEIGHTS: [(Signal, u32, &str); 10] = [
    // The creator is unknown, but that is the normal use of a public shortener.
    (Signal::Anonymous, 10, "anonymous creator"),
    // Spam uses a new link per message; so does a newsletter.
    (Signal::CreatorBurst, 20, "many new links by this creator"),
    (Signal::HostBurst, 20, "many new links to this host"),
    // Avoids domain reputation. Public sites have names.
    (Signal::IpAddress, 40, "target is an IP address"),
    // Has hardly any use but to imitate another name.
    (Signal::LookalikeHost, 70, "host name has look-alike letters"),
    // Hides the real target from the blocklist and the reputation service.
    (Signal::Shortener, 50, "target is another shortener"),
    (Signal::Executable, 50, "target is a program"),
    // Shows a reviewer one site and a victim another; also how links to app stores work.
    (Signal::Cloaking, 30, "rules lead to another host"),
    // A link can pass a mail filter first and turn bad afterwards.
    (Signal::TargetSwapped, 40, "target moved to another host"),
    // A mass mailing, or something popular.
    (Signal::ClickSurge, 40, "many clicks soon after creation"),
];

const SHORTENERS: &str = "adf.ly bit.ly bitly.com buff.ly clck.ru cutt.ly dub.sh goo.gl is.gd kutt.it ouo.io ow.ly \
                          rb.gy rebrand.ly s.id shorturl.at t.co t.ly tiny.cc tinyurl.com v.gd";
const PROGRAM_EXTENSIONS: &str = "apk bat cmd dmg exe hta jar lnk msi msix pif ps1 scr vbs";
/// Cyrillic letters that pass for Latin ones.
const LATIN_LOOKALIKES: &str = "асԁеһіјӏорԛѕԝху";

/// A set of signals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Signals(pub i64);

impl Signals {
    pub(super) fn with(self, signal: Signal, is_present: bool) -> Signals {
        Signals(self.0 | i64::from(is_present) << signal as u32)
    }

    pub(super) fn has(self, signal: Signal) -> bool {
        self.with(signal, true) == self
    }

    pub(super) fn score(self) -> u32 {
        WEIGHTS.iter().filter(|(signal, ..)| self.has(*signal)).map(|(_, weight, _)| weight).sum()
    }

    pub(super) fn explain(self) -> String {
        let present = WEIGHTS.iter().filter(|(signal, ..)| self.has(*signal));
        let parts: Vec<String> = present.map(|(_, weight, text)| format!("{text} ({weight})")).collect();
        format!("score {}: {}", self.score(), parts.join(", "))
    }

    /// The signals in a link's targets. `before` is the link that it replaces.
    pub(super) fn of_targets(link: &StoredLink, before: Option<&StoredLink>) -> Signals {
        let main = host(&link.url);
        let is_new =
            |host: &String| before.is_some_and(|link| link.targets().all(|url| self::host(url) != *host));
        link.targets().filter_map(|url| Url::parse(url).ok()).fold(Signals::default(), |signals, url| {
            let host = host(url.as_str());
            signals
                .with(Signal::IpAddress, !matches!(url.host(), Some(Host::Domain(_))))
                .with(Signal::LookalikeHost, is_lookalike(&host))
                .with(Signal::Shortener, SHORTENERS.split(' ').any(|known| known == host))
                .with(Signal::Executable, is_program(url.path()))
                .with(Signal::Cloaking, host != main)
                .with(Signal::TargetSwapped, is_new(&host))
        })
    }
}

/// Without `www.` and trailing dots.
pub(super) fn host(url: &str) -> String {
    let url = Url::parse(url).ok();
    let host = url.as_ref().and_then(Url::host_str).unwrap_or_default().trim_end_matches('.');
    host.strip_prefix("www.").unwrap_or(host).to_owned()
}

fn is_program(path: &str) -> bool {
    let path = percent_decode_str(path).decode_utf8_lossy().to_lowercase();
    path.rsplit_once('.').is_some_and(|(_, end)| PROGRAM_EXTENSIONS.split(' ').any(|known| known == end))
}

/// Whether a label mixes alphabets that share letter shapes, or spells a Latin word in Cyrillic under .com, .net or
/// .org. Latin beside Chinese, Japanese or Korean is ordinary.
fn is_lookalike(host: &str) -> bool {
    let alphabet = |c: char| match c {
        'a'..='z' | '\u{df}'..='\u{2af}' | '\u{1e00}'..='\u{1eff}' => 1_u8,
        '\u{370}'..='\u{3ff}' => 2,
        '\u{400}'..='\u{52f}' => 4,
        '\u{530}'..='\u{58f}' => 8,
        _ => 0,
    };
    let is_generic = [".com", ".net", ".org"].iter().any(|end| host.ends_with(end));
    url::quirks::domain_to_unicode(host).split('.').filter(|label| !label.is_ascii()).any(|label| {
        let passes_for_latin = label.chars().all(|c| c.is_ascii() || LATIN_LOOKALIKES.contains(c));
        label.chars().fold(0, |all, c| all | alphabet(c)).count_ones() > 1 || (is_generic && passes_for_latin)
    })
}

#[cfg(test)]
mod tests {
    use seawall_policy::Wall;

    use super::*;
    use crate::link::{LinkId, Rule};

    fn link(urls: &[&str]) -> StoredLink {
        let mut urls = urls.iter().map(|url| Url::parse(url).unwrap().to_string());
        let mut link = StoredLink::new(LinkId::parse("abc").unwrap(), urls.next().unwrap(), Wall(0));
        link.settings.rules =
            urls.map(|url| Rule { devices: vec![], languages: vec![], countries: vec![], url }).collect();
        link
    }

    fn all(signals: &[Signal]) -> Signals {
        signals.iter().fold(Signals::default(), |all, signal| all.with(*signal, true))
    }

    #[test]
    fn targets_have_the_expected_signals() {
        use Signal::{Cloaking, Executable, IpAddress, LookalikeHost, Shortener};
        let cases: [(&[&str], &[Signal]); 12] = [
            (&["https://example.org/a.exe/about?file=b.exe", "https://www.example.org/de"], &[]),
            (&["https://bücher.example/"], &[]),
            (&["https://пример.com/"], &[]),
            (&["https://орех.рф/"], &[]),
            (&["https://abc日本語.example/"], &[]),
            (&["https://rabbit.ly/"], &[]),
            (&["https://p\u{430}ypal.example/"], &[LookalikeHost]),
            (&["https://аррӏе.com/"], &[LookalikeHost]),
            (&["https://www.Bit.ly./x"], &[Shortener]),
            (&["http://[2001:db8::1]/"], &[IpAddress]),
            (&["http://203.0.113.7/invoice.pdf%2EEXE?a"], &[IpAddress, Executable]),
            (&["https://example.org/", "https://example.net/a.apk"], &[Cloaking, Executable]),
        ];
        for (urls, signals) in cases {
            assert_eq!(Signals::of_targets(&link(urls), None), all(signals), "{urls:?}");
        }
        let before = link(&["https://example.org/a"]);
        for (url, is_swapped) in [("https://www.example.org/b", false), ("https://example.net/a", true)] {
            assert_eq!(
                Signals::of_targets(&link(&[url]), Some(&before)).has(Signal::TargetSwapped),
                is_swapped
            );
        }
    }

    #[test]
    fn default_threshold_needs_a_suspicious_target_and_something_else() {
        let threshold = crate::abuse::Config::default().hold_score;
        let busy = all(&[Signal::Anonymous, Signal::CreatorBurst, Signal::HostBurst, Signal::ClickSurge]);
        assert!(busy.score() < threshold);
        for (signal, ..) in WEIGHTS {
            assert!(all(&[Signal::Anonymous, signal]).score() < threshold, "{signal:?}");
        }
    }
}
