//! From PCRE to the balancer's regular expressions, which have no look-around.

use std::collections::BTreeMap;

use crate::config::Pattern;

/// Spelling one out takes the square of its length.
const LOOK_AHEAD_LEN_MAX: usize = 1024;
const IGNORE_CASE: &str = "(?i)";
const LOOK_AROUNDS: [&str; 4] = ["(?!", "(?=", "(?<!", "(?<="];
pub(super) const UNSUPPORTED: &str =
    "the regular expression needs PCRE; write it without look-around and back-references";

/// A pattern that matches the same paths.
pub(super) fn translate(source: &str, ignores_case: bool) -> Option<Pattern> {
    compile(source, ignores_case).or_else(|| compile(&expand_look_ahead(source, ignores_case)?, ignores_case))
}

/// A pattern that matches at least the same paths.
pub(super) fn widen(source: &str, ignores_case: bool) -> Option<Pattern> {
    let mut wider = String::new();
    let mut skipped_depth = None;
    for token in tokens(source) {
        match skipped_depth {
            Some(depth) if token.depth == depth => skipped_depth = None,
            Some(_) => {}
            None if !token.is_in_class
                && LOOK_AROUNDS.iter().any(|open| source[token.at..].starts_with(*open)) =>
            {
                wider.push_str("(?:)");
                skipped_depth = Some(token.depth);
            }
            None => wider.push_str(token.text),
        }
    }
    compile(&wider, ignores_case)
        .or_else(|| compile(&format!("^{}", regex::escape(&anchored_start(source))), ignores_case))
}

/// What every matching path starts with.
pub(super) fn start(pattern: &Pattern) -> String {
    anchored_start(pattern.as_str())
}

/// The same, but for case.
pub(super) fn loose_start(pattern: &Pattern) -> String {
    anchored_start(pattern.as_str().trim_start_matches(IGNORE_CASE))
}

/// False only if no path that begins with `start` matches.
pub(super) fn may_match(pattern: &Pattern, start: &str) -> bool {
    loose_start(pattern).bytes().zip(start.bytes()).all(|(a, b)| a.eq_ignore_ascii_case(&b))
}

fn anchored_start(source: &str) -> String {
    let has_alternatives =
        tokens(source).iter().any(|token| token.text == "|" && token.depth == 0 && !token.is_in_class);
    let Some(rest) = source.strip_prefix('^').filter(|_| !has_alternatives) else { return String::new() };

    let mut start = String::new();
    for token in tokens(rest) {
        let Some(c) = token.literal() else {
            if matches!(token.text, "?" | "*" | "{") {
                start.pop();
            }
            break;
        };
        start.push(c);
    }
    start
}

/// Escapes what is literal in PCRE but an operator here.
fn compile(source: &str, ignores_case: bool) -> Option<Pattern> {
    let mut text = String::from(if ignores_case { IGNORE_CASE } else { "" });
    for token in tokens(source) {
        match token.text {
            r"\<" | r"\>" => text.push_str(&token.text[1..]),
            "[" | "&" | "~" if token.is_in_class => text.extend(["\\", token.text]),
            "-" if token.is_in_class && text.ends_with('-') => text.push_str(r"\-"),
            other => text.push_str(other),
        }
    }
    Pattern::try_from(text).ok()
}

/// Spells out a final `(?!TEXT|TEXT)`, as in the common `/\.(?!well-known).*`.
fn expand_look_ahead(source: &str, ignores_case: bool) -> Option<String> {
    let source = source.strip_suffix(".*").or(source.strip_suffix(".*$")).unwrap_or(source);
    let (head, excluded) = source.strip_suffix(')')?.rsplit_once("(?!")?;
    let is_folded = ignores_case || head.starts_with(IGNORE_CASE);
    let excluded = if is_folded { excluded.to_ascii_lowercase() } else { excluded.to_owned() };

    let literal = |text: &str| tokens(text).iter().map(Token::literal).collect::<Option<String>>();
    let words: Vec<String> = excluded.split('|').map(literal).collect::<Option<_>>()?;
    if excluded.len() > LOOK_AHEAD_LEN_MAX || words.iter().any(String::is_empty) {
        return None;
    }

    // After each start of a word, the characters that continue one.
    let mut following: BTreeMap<&str, String> = BTreeMap::new();
    for word in &words {
        for (at, c) in word.char_indices() {
            following.entry(&word[..at]).or_default().push(c);
        }
    }
    following.retain(|start, _| !words.iter().any(|word| start.starts_with(word.as_str())));

    let alternatives: Vec<String> = following
        .iter()
        .map(|(start, next)| format!("{}(?:$|[^{}])", regex::escape(start), regex::escape(next)))
        .collect();
    Some(format!("{head}(?:{})", alternatives.join("|")))
}

/// A character, an escape or a POSIX class.
struct Token<'a> {
    text: &'a str,
    at: usize,
    /// The groups around it. Parentheses are outside their own group.
    depth: usize,
    is_in_class: bool,
}

impl Token<'_> {
    fn literal(&self) -> Option<char> {
        match self.text.strip_prefix('\\') {
            Some(escaped) => escaped.chars().next().filter(char::is_ascii_punctuation),
            None => self.text.chars().next().filter(|c| !".^$|?*+()[]{}".contains(*c)),
        }
    }
}

fn tokens(source: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    let mut rest = source;
    let mut depth: usize = 0;
    let mut class_start: Option<usize> = None;

    while let Some(first) = rest.chars().next() {
        let at = source.len() - rest.len();
        let is_in_class = class_start.is_some();
        let len: usize = match first {
            '\\' => rest.chars().take(2).map(char::len_utf8).sum(),
            '[' if is_in_class && rest.starts_with("[:") => rest.find(":]").map_or(1, |end| end + 2),
            _ => first.len_utf8(),
        };

        let before = depth;
        match (first, class_start) {
            ('(', None) => depth += 1,
            (')', None) => depth = depth.saturating_sub(1),
            ('[', None) => class_start = Some(at),
            (']', Some(start)) if !matches!(&source[start..at], "[" | "[^") => class_start = None,
            _ => {}
        }
        tokens.push(Token { text: &rest[..len], at, depth: depth.min(before), is_in_class });
        rest = &rest[len..];
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_is_common_to_all_matches() {
        for (source, expected) in [
            (r"^/a\.b/(c|d)", "/a.b/"),
            ("^/ab?", "/a"),
            ("^/a|/b", ""),
            ("^/a[(]|/b", ""),
            ("/a", ""),
            (r"^/\d", "/"),
        ] {
            assert_eq!(anchored_start(source), expected, "{source}");
        }
    }

    #[test]
    fn what_pcre_takes_literally_stays_literal() {
        for (source, path) in [(r"^/\<", "/<"), ("^/[a&&b]", "/a"), ("^/[[]", "/["), ("^/[[:digit:]]$", "/1")]
        {
            assert!(translate(source, false).unwrap().regex().is_match(path.as_bytes()), "{source}");
        }
    }
}
