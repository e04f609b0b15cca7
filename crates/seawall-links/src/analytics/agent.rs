//! Reduces a `User-Agent` to a class: a bot's name, or a form factor, an operating system and a browser.
//!
//! Classes are stored as positions in the tables below, so add entries only at their ends.

use crate::visitor::{Device, Platform};

/// A name, and the lower-case words that indicate it.
type Pattern = (&'static str, &'static [&'static str]);

const BOTS: &[Pattern] = &[
    ("other", &[]),
    ("no user agent", &[]),
    ("curl", &["curl/"]),
    ("Wget", &["wget/"]),
    (
        "HTTP library",
        &["python", "go-http-client", "java/", "okhttp", "axios", "httpie", "postman", "powershell"],
    ),
    ("Google", &["googlebot", "google-", "googleother", "googleimageproxy", "-google"]),
    ("Bing", &["bingbot", "bingpreview"]),
    // Apple's Messages names the next two as well, and Telegram names Twitterbot.
    ("Apple", &["applebot", "facebot twitterbot"]),
    ("Telegram", &["telegrambot"]),
    ("Facebook", &["facebookexternalhit", "meta-external"]),
    ("X", &["twitterbot"]),
    ("Slack", &["slackbot", "slack-imgproxy"]),
    ("Discord", &["discordbot"]),
    ("WhatsApp", &["whatsapp/"]),
    ("LinkedIn", &["linkedinbot"]),
    ("Microsoft", &["skypeuripreview", "microsoftpreview", "ms-office"]),
    ("Mastodon", &["mastodon/"]),
    ("Bluesky", &["cardyb"]),
    ("headless browser", &["headless", "phantomjs", "lighthouse"]),
];
/// The positions in [`BOTS`] of search engines and link previews.
const CRAWLERS: std::ops::RangeInclusive<usize> = 5..=17;
const CRAWLER_WORDS: &[&str] = &["bot/", "bot;", "bot)", "crawler", "spider", "preview"];
/// Words of bots that pose as browsers. No browser has a URL in its name.
const BOT_WORDS: &[&str] =
    &["bot", "crawl", "spider", "slurp", "preview", "scan", "monitor", "fetch", "http"];

/// The last match counts, because a browser also names those that it derives from.
const BROWSERS: &[Pattern] = &[
    ("unknown", &[]),
    ("Safari", &["safari/"]),
    ("Chrome", &["chrome/", "crios/"]),
    ("Firefox", &["firefox/", "fxios/"]),
    ("Edge", &["edg/", "edge/", "edga/", "edgios/"]),
    ("Opera", &["opr/", "opt/", "opera"]),
    ("Samsung Internet", &["samsungbrowser/"]),
    ("in-app", &["; wv)", "fban/", "fbav/", "instagram", "linkedinapp", "micromessenger"]),
];
const FORM_FACTORS: &[(&str, Option<Device>)] = &[
    ("unknown", None),
    ("desktop", Some(Device::Desktop)),
    ("mobile", Some(Device::Mobile)),
    ("tablet", Some(Device::Tablet)),
];
const SYSTEMS: &[(&str, Option<Device>)] = &[
    ("unknown", None),
    ("Android", Some(Device::Android)),
    ("iOS", Some(Device::Ios)),
    ("Windows", Some(Device::Windows)),
    ("macOS", Some(Device::Macos)),
    ("Linux", Some(Device::Linux)),
    ("ChromeOS", Some(Device::Chromeos)),
];

const BOT_FLAG: u16 = 1 << 15;
/// Bytes that are examined. Browsers send about 120, and those inside apps 350.
const LEN_MAX: usize = 512;

/// [`BOT_FLAG`] and a bot, or four bits each for the browser, the system and the form factor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Agent(pub(super) u16);

impl Agent {
    /// Takes a few microseconds.
    pub(super) fn of(user_agent: &[u8]) -> Agent {
        let user_agent = &user_agent[..user_agent.len().min(LEN_MAX)];
        let text = lower_case(user_agent);
        let has_any = |words: &[&str]| words.iter().any(|word| text.contains(word));
        let is_browser = (text.starts_with("mozilla/") || text.starts_with("opera/")) && !has_any(BOT_WORDS);
        let named = BOTS.iter().position(|(_, words)| has_any(words));
        if let Some(bot) = named.or(text.is_empty().then_some(1)).or((!is_browser).then_some(0)) {
            return Agent(BOT_FLAG | bot as u16);
        }
        let platform = Platform::of(user_agent);
        let browser = BROWSERS.iter().rposition(|(_, words)| has_any(words)).unwrap_or(0);
        let system = SYSTEMS.iter().position(|(_, system)| *system == platform.system).unwrap_or(0);
        let form = FORM_FACTORS.iter().position(|(_, form)| *form == platform.form_factor).unwrap_or(0);
        Agent((browser << 8 | system << 4 | form) as u16)
    }

    pub(super) fn is_bot(self) -> bool {
        self.0 & BOT_FLAG != 0
    }

    pub(super) fn bot_name(self) -> &'static str {
        name(BOTS, self.0 & !BOT_FLAG)
    }

    pub(super) fn browser(self) -> &'static str {
        name(BROWSERS, self.0 >> 8)
    }

    pub(super) fn system(self) -> &'static str {
        name(SYSTEMS, self.0 >> 4 & 15)
    }

    pub(super) fn form_factor(self) -> &'static str {
        name(FORM_FACTORS, self.0 & 15)
    }
}

/// Whether the client says that it fetches links for a preview or an index. Scripts and `curl` act for a person.
pub(crate) fn is_crawler(user_agent: &[u8]) -> bool {
    let text = lower_case(user_agent);
    let named = BOTS[CRAWLERS].iter().flat_map(|(_, words)| words.iter());
    named.chain(CRAWLER_WORDS).any(|word| text.contains(word))
}

fn lower_case(user_agent: &[u8]) -> String {
    // Cubot makes phones.
    String::from_utf8_lossy(&user_agent[..user_agent.len().min(LEN_MAX)])
        .to_ascii_lowercase()
        .replace("cubot", "")
}

/// A newer release may have stored a position that this one lacks.
fn name<T>(table: &[(&'static str, T)], position: u16) -> &'static str {
    table.get(usize::from(position)).unwrap_or(&table[0]).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browsers_have_a_form_factor_a_system_and_a_name() {
        for (text, expected) in [
            ("(Windows NT 10.0; Win64; x64) Chrome/126.0 Safari/537.36 Edg/126.0", "desktop Windows Edge"),
            ("(X11; Linux x86_64; rv:127.0) Gecko/20100101 Firefox/127.0", "desktop Linux Firefox"),
            ("(iPhone; CPU iPhone OS 17_5 like Mac OS X) Mobile/15E148 Safari/604.1", "mobile iOS Safari"),
            ("(iPhone; CPU iPhone OS 17_5 like Mac OS X) Mobile/15E148 Instagram 334.0", "mobile iOS in-app"),
            ("(Linux; Android 10; CUBOT X30) Chrome/126.0 Mobile Safari/537.36", "mobile Android Chrome"),
            ("(PlayStation 5)", "unknown unknown unknown"),
        ] {
            let agent = Agent::of(format!("Mozilla/5.0 {text}").as_bytes());
            assert!(!agent.is_bot(), "{text}");
            assert_eq!([agent.form_factor(), agent.system(), agent.browser()].join(" "), expected);
        }
    }

    #[test]
    fn crawlers_previews_and_scripts_are_bots() {
        for (text, expected) in [
            ("", "no user agent"),
            ("curl/8.5.0", "curl"),
            ("python-requests/2.32.3", "HTTP library"),
            ("Mozilla/5.0 (compatible; Googlebot/2.1; +http://www.google.com/bot.html)", "Google"),
            (
                "Mozilla/5.0 (Macintosh) Safari/601.2.4 facebookexternalhit/1.1 Facebot Twitterbot/1.0",
                "Apple",
            ),
            ("TelegramBot (like TwitterBot)", "Telegram"),
            ("Slackbot-LinkExpanding 1.0 (+https://api.slack.com/robots)", "Slack"),
            ("WhatsApp/2.23.20.0", "WhatsApp"),
            ("Mozilla/5.0 (X11; Linux x86_64) HeadlessChrome/126.0 Safari/537.36", "headless browser"),
            ("Mozilla/5.0 (compatible; AhrefsBot/7.0)", "other"),
            ("my-script", "other"),
        ] {
            let agent = Agent::of(text.as_bytes());
            assert_eq!((agent.is_bot(), agent.bot_name()), (true, expected), "{text}");
        }
    }
}
