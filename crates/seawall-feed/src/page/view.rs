//! View helpers for templates: post cards, avatars and relative times.

use seawall_policy::Wall;
use url::Url;

use super::context::PageContext;
use crate::id::Id;
use crate::model::{Author, CachedItem, Item, Reaction};
use crate::service::ShareDetails;
use crate::text::{Span, spans};

/// Length limits of a post in a list. The full text is on the post's own page.
const PREVIEW_CHARS: usize = 700;
const PREVIEW_LINES: usize = 14;

/// Formats a short relative time. Takes references because templates pass numbers that way.
pub(super) fn relative_time(at: &u32, now: &u32) -> String {
    match now.saturating_sub(*at) {
        0..60 => "now".to_owned(),
        seconds @ 60..3_600 => format!("{} min", seconds / 60),
        seconds @ 3_600..86_400 => format!("{} h", seconds / 3_600),
        seconds @ 86_400..604_800 => format!("{} d", seconds / 86_400),
        _ => rfc3339(at)[..10].to_owned(),
    }
}

/// Formats a time for the `datetime` attribute.
pub(super) fn rfc3339(at: &u32) -> String {
    Wall(i64::from(*at) * 1000).to_string()
}

/// What `face.html` shows for a user.
pub(super) struct Face<'a> {
    pub(super) avatar: Option<&'a str>,
    pub(super) initial: String,
}

impl Author {
    pub(super) fn face(&self) -> Face<'_> {
        Face { avatar: self.avatar_url.as_deref().map(picture_path), initial: self.initial() }
    }

    fn initial(&self) -> String {
        let letter =
            self.name.chars().chain(self.handle.chars()).find(|c| c.is_alphanumeric()).unwrap_or('?');
        letter.to_uppercase().to_string()
    }

    /// The avatar colour: one of eight in `page.css`.
    pub(super) fn hue(&self) -> u64 {
        // Ids are structured, so mix all their bits into the top three (Fibonacci hashing).
        self.id.get().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 61
    }
}

/// A post as rendered on a page.
pub(super) struct Card<'a> {
    pub(super) item: &'a Item,
    pub(super) viewer: Option<Id>,
    pub(super) now: u32,
    /// Shows the untruncated text, as on the post's own page.
    pub(super) is_full_text: bool,
    pub(super) is_shared_by_me: bool,
    pub(super) may_moderate: bool,
    /// When the post was written. For a share, that is unknown while the graph is unavailable.
    pub(super) posted_at: Option<u32>,
}

impl<'a> Card<'a> {
    fn new(item: &'a Item, viewer: Option<Id>, now: u32, shares: &ShareDetails) -> Card<'a> {
        let sharer = item.shared_by.as_ref().map(|sharer| sharer.id);
        let is_shared_by_me = shares.by_viewer.contains(&item.id) || (sharer.is_some() && sharer == viewer);
        let posted_at = sharer.map_or(Some(item.at), |_| shares.posted_at.get(&item.id).copied());
        Card { item, viewer, now, is_full_text: false, is_shared_by_me, may_moderate: false, posted_at }
    }

    pub(super) fn is_mine(&self) -> bool {
        self.viewer == Some(self.item.author.id)
    }

    pub(super) fn text(&self) -> &'a str {
        let text = self.item.text.as_str();
        if self.is_full_text {
            return text;
        }
        let by_lines = text.match_indices('\n').nth(PREVIEW_LINES - 1).map(|(at, _)| at);
        let by_chars = text.char_indices().nth(PREVIEW_CHARS).map(|(at, _)| at);
        let Some(end) = [by_lines, by_chars].into_iter().flatten().min() else { return text };
        // Half a link or mention would lead somewhere else.
        let mut start = 0;
        for span in spans(text) {
            let next = start + span.text().len();
            if (start..next).contains(&end) && !matches!(span, Span::Plain(_)) {
                return &text[..next];
            }
            start = next;
        }
        &text[..end]
    }

    pub(super) fn is_truncated(&self) -> bool {
        self.text().len() < self.item.text.len()
    }

    /// Parses the post's link as a browser would, returning the URL, host and path. The service already
    /// rejects other schemes, which could run script, but the graph has other writers.
    pub(super) fn link(&self) -> Option<(Url, String, String)> {
        let url = Url::parse(self.item.url.as_deref()?).ok()?;
        let host = url.host_str().filter(|_| matches!(url.scheme(), "https" | "http"))?;
        let host = host.trim_start_matches("www.").to_owned();
        let path = if url.path() == "/" { String::new() } else { url.path().to_owned() };
        Some((url, host, path))
    }

    /// Formats a count for display next to an icon; empty for zero.
    pub(super) fn count_label(&self, number: &u32) -> String {
        if *number == 0 { String::new() } else { format!(" {number}") }
    }

    /// Returns the name and emoji of the viewer's reaction.
    pub(super) fn reaction(&self) -> Option<(&'static str, &'static str)> {
        let mine = self.item.your_reaction?;
        Reaction::ALL.iter().find(|(reaction, ..)| *reaction == mine).map(|(_, name, emoji)| (*name, *emoji))
    }
}

pub(super) async fn cards<'a>(ctx: &PageContext, items: &'a [CachedItem]) -> Vec<Card<'a>> {
    let shares = ctx.call.service().share_details(ctx.viewer, items, ctx.optional_deadline());
    let shares = shares.await.unwrap_or_default();
    let may_moderate = ctx.is_moderator();
    items
        .iter()
        .map(|item| Card { may_moderate, ..Card::new(item, ctx.viewer, ctx.now(), &shares) })
        .collect()
}

/// A picture's URL on the page's own origin, which is the only one that its policy allows.
pub(super) fn picture_path(url: &str) -> &str {
    url.rfind("/media/").map_or(url, |start| &url[start..])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(text: &str, url: Option<&str>) -> Item {
        let author = Author {
            id: 5_u64.try_into().unwrap(),
            handle: "ada".into(),
            name: "Ada".into(),
            avatar_url: None,
        };
        Item {
            pictures: Vec::new(),
            id: 7_u64.try_into().unwrap(),
            author,
            text: text.to_owned(),
            url: url.map(str::to_owned),
            at: 0,
            edited: None,
            shared_by: None,
            reactions: 0,
            comments: 0,
            shares: 0,
            locked: false,
            hidden: false,
            your_reaction: None,
        }
    }

    #[test]
    fn relative_time_uses_one_unit_then_a_date() {
        let now = 1_795_201_387;
        for (seconds, text) in [
            (0, "now"),
            (59, "now"),
            (60, "1 min"),
            (7_199, "1 h"),
            (172_800, "2 d"),
            (604_800, "2026-11-13"),
        ] {
            assert_eq!(relative_time(&(now - seconds), &now), text);
        }
        assert_eq!(relative_time(&(now + 5), &now), "now", "another process's clock may be ahead");
    }

    #[test]
    fn only_http_urls_become_links() {
        let link = |url| {
            Card::new(&item("x", Some(url)), None, 0, &ShareDetails::default())
                .link()
                .map(|(_, host, path)| (host, path))
        };
        let expected = |host: &str, path: &str| Some((host.to_owned(), path.to_owned()));
        assert_eq!(link("https://www.example.org/a?b=c"), expected("example.org", "/a"));
        assert_eq!(link("https://bank.example@evil.example"), expected("evil.example", ""));
        assert_eq!(link("https://example.org"), expected("example.org", ""));
        for invalid in
            ["javascript:alert(1)", "data:text/html,x", "//evil.example", "/x", "ftp://x/y", "", "x y"]
        {
            assert_eq!(link(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn long_post_is_truncated_by_characters_or_lines() {
        let preview = |text: &str| {
            let item = item(text, None);
            let card = Card::new(&item, None, 0, &ShareDetails::default());
            (card.text().chars().count(), card.is_truncated())
        };
        assert_eq!(preview(&"ä".repeat(PREVIEW_CHARS)), (PREVIEW_CHARS, false));
        assert_eq!(preview(&"ä".repeat(PREVIEW_CHARS + 1)), (PREVIEW_CHARS, true));
        assert_eq!(preview(&"\n".repeat(50)), (PREVIEW_LINES - 1, true));
        let link_at_the_cut = format!("{} https://example.org/ and more", "a".repeat(PREVIEW_CHARS - 12));
        assert_eq!(preview(&link_at_the_cut), (PREVIEW_CHARS + 9, true));
    }
}
