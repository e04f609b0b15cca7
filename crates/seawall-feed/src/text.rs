//! Finds links and mentions in users' text, and the words by which people are searched.

use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;
use url::Url;

use crate::service::check_handle;

/// Characters of a word that are indexed: a whole handle.
const WORD_CHARS_MAX: usize = 30;
/// These end a URL, because no space follows it in Chinese and Japanese.
const CJK_PUNCTUATION: &str = "。，、．！？；（）「」『』【】〈〉《》〔〕［］｢｣";

/// A part of a text. Each holds the characters that the user typed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Span<'a> {
    Plain(&'a str),
    /// With its `http` or `https` URL.
    Link(&'a str, Url),
    /// With the handle, in lower case.
    Mention(&'a str, String),
}

impl Span<'_> {
    pub(crate) fn text(&self) -> &str {
        let (Span::Plain(text) | Span::Link(text, _) | Span::Mention(text, _)) = self;
        text
    }

    pub(crate) fn url(&self) -> Option<&Url> {
        if let Span::Link(_, url) = self { Some(url) } else { None }
    }

    pub(crate) fn handle(&self) -> Option<&str> {
        if let Span::Mention(_, handle) = self { Some(handle) } else { None }
    }
}

pub(crate) fn spans(text: &str) -> Vec<Span<'_>> {
    let (mut spans, mut plain_from, mut previous) = (Vec::new(), 0, ' ');
    for (at, c) in text.char_indices() {
        // Not within a word, a path or an email address.
        let is_boundary = !previous.is_ascii_alphanumeric() && !matches!(previous, '_' | '/' | '@');
        previous = c;
        let found = match c {
            _ if at < plain_from || !is_boundary => None,
            '@' => mention(&text[at..]),
            'h' | 'H' => link(&text[at..]),
            _ => None,
        };
        if let Some((len, span)) = found {
            spans.extend([Span::Plain(&text[plain_from..at]), span]);
            plain_from = at + len;
        }
    }
    spans.push(Span::Plain(&text[plain_from..]));
    spans
}

fn mention(rest: &str) -> Option<(usize, Span<'_>)> {
    let len = 1 + rest[1..].bytes().take_while(|b| b.is_ascii_alphanumeric() || *b == b'_').count();
    let handle = rest[1..len].to_ascii_lowercase();
    // `@ada@example.org` is a user of another server.
    let is_local = !rest[len..].starts_with('@') && check_handle(&handle).is_ok();
    is_local.then(|| (len, Span::Mention(&rest[..len], handle)))
}

fn link(rest: &str) -> Option<(usize, Span<'_>)> {
    let has_scheme = |scheme: &str| rest.get(..scheme.len()).is_some_and(|s| s.eq_ignore_ascii_case(scheme));
    if !has_scheme("https://") && !has_scheme("http://") {
        return None;
    }
    // A bracket belongs to the URL only if it was opened there. Direction overrides could disguise the host.
    let mut depth = 0_u32;
    let is_end = |c: char| {
        match c {
            '(' | '[' => depth += 1,
            ')' | ']' if depth == 0 => return true,
            ')' | ']' => depth -= 1,
            _ => {}
        }
        c.is_whitespace()
            || matches!(c, '<' | '>' | '"' | '“' | '”' | '…' | '«' | '»')
            || CJK_PUNCTUATION.contains(c)
            || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let end = rest.find(is_end).unwrap_or(rest.len());
    let typed = rest[..end].trim_end_matches(['.', ',', ':', ';', '!', '?', '\'', '’', '*']);
    // `https://bank.example@evil.example` reads like the wrong host.
    let url = Url::parse(typed).ok().filter(|url| url.username().is_empty() && url.password().is_none())?;
    Some((typed.len(), Span::Link(typed, url)))
}

/// The distinct handles that a text mentions, in order.
pub(crate) fn mentions(text: &str) -> Vec<String> {
    let mut handles = Vec::new();
    for span in spans(text) {
        if let Span::Mention(_, handle) = span
            && !handles.contains(&handle)
        {
            handles.push(handle);
        }
    }
    handles
}

/// The words of a name or query, in lower case and without accents.
pub(crate) fn search_words(text: &str) -> Vec<String> {
    let mut folded = String::with_capacity(text.len());
    for letter in text.nfkd().filter(|c| !is_combining_mark(*c)).flat_map(char::to_lowercase) {
        match plain_spelling(letter) {
            Some(plain) => folded.push_str(plain),
            None => folded.push(letter),
        }
    }

    let words = folded.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    words.map(|word| word.chars().take(WORD_CHARS_MAX).collect()).collect()
}

/// For the lower-case letters that Unicode does not decompose.
fn plain_spelling(letter: char) -> Option<&'static str> {
    Some(match letter {
        'æ' => "ae",
        'đ' | 'ð' => "d",
        'ħ' => "h",
        'ı' => "i",
        'ł' => "l",
        'ŋ' => "n",
        'ø' => "o",
        'œ' => "oe",
        'ß' => "ss",
        'ŧ' => "t",
        'þ' => "th",
        'ς' => "σ",
        _ => return None,
    })
}

pub(crate) fn normalize_newlines(text: &str) -> String {
    text.replace("\r\n", "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_and_mentions_end_where_a_reader_expects() {
        for (text, expected) in [
            ("see (https://example.org/a), then", "see ({https://example.org/a}), then"),
            ("https://example.org/Rust_(language).", "{https://example.org/Rust_(language)}."),
            ("HTTP://example.org/@ada?q=é!", "{HTTP://example.org/@ada?q=é}!"),
            ("https://example.org/\"><b>", "{https://example.org/}\"><b>"),
            ("「https://example.org/東京」です", "「{https://example.org/東京}」です"),
            ("@Ada, @bob_2's ü@cyd", "[@Ada], [@bob_2]'s ü[@cyd]"),
            ("a@example.org @ada@example.org @a @1x @me @", "a@example.org @ada@example.org @a @1x @me @"),
            (
                "javascript:alert(1) https:// https://a@b.example",
                "javascript:alert(1) https:// https://a@b.example",
            ),
        ] {
            let mark = |span| match span {
                Span::Plain(text) => String::from(text),
                Span::Link(text, _) => format!("{{{text}}}"),
                Span::Mention(text, _) => format!("[{text}]"),
            };
            assert_eq!(spans(text).into_iter().map(mark).collect::<String>(), expected);
        }
        assert_eq!(mentions("@Ada @bob @ada"), ["ada", "bob"]);
    }

    #[test]
    fn search_words_ignore_case_accents_and_punctuation() {
        assert_eq!(search_words("@José  O'Neil-Ωμέγα_2 %"), ["jose", "o", "neil", "ωμεγα", "2"]);
    }
}
