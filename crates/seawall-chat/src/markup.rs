//! The parts of Discord's Markdown that decide what a notification does: code, escapes and spoilers.

const SPOILER: &str = "||";
const SPOILER_LABEL: &str = "[spoiler]";

/// The text with a space in place of each code span, code block and escaped character.
pub(crate) fn without_code(text: &str) -> String {
    rewrite(text, |rest| Some((literal_len(rest)?, " ")))
}

/// The text with a label in place of each spoiler.
pub(crate) fn cover_spoilers(text: &str) -> String {
    rewrite(text, |rest| match literal_len(rest) {
        Some(len) => Some((len, &rest[..len])),
        None => Some((enclosed_len(rest, SPOILER)?, SPOILER_LABEL)),
    })
}

/// Whether the text has `word`, other than as the start of a longer word.
pub(crate) fn has_word(text: &str, word: &str) -> bool {
    text.split(word).skip(1).any(|rest| !rest.starts_with(|c: char| c.is_ascii_alphanumeric()))
}

/// Copies a text. At each position, `replace` may return a length in bytes and what to write in its place.
fn rewrite<'a>(mut rest: &'a str, replace: impl Fn(&'a str) -> Option<(usize, &'a str)>) -> String {
    let mut out = String::with_capacity(rest.len());
    while let Some(first) = rest.chars().next() {
        let (len, part) = replace(rest).unwrap_or((first.len_utf8(), &rest[..first.len_utf8()]));
        out.push_str(part);
        rest = &rest[len..];
    }
    out
}

/// The length of the code or escape with which the text starts.
fn literal_len(text: &str) -> Option<usize> {
    match text.as_bytes() {
        [b'\\', escaped, ..] if escaped.is_ascii_punctuation() => Some(2),
        [b'`', b'`', ..] => enclosed_len(text, "```").or_else(|| enclosed_len(text, "``")),
        [b'`', ..] => enclosed_len(text, "`"),
        _ => None,
    }
}

/// The length of `mark`, at least one character and `mark` again, if the text starts with that.
fn enclosed_len(text: &str, mark: &str) -> Option<usize> {
    let mut inside = text.strip_prefix(mark)?.chars();
    inside.next()?;
    let (_, rest) = inside.as_str().split_once(mark)?;
    Some(text.len() - rest.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spoilers_are_covered_outside_code() {
        for (text, expected) in [
            ("é ||a\nb|| and ||é||", "é [spoiler] and [spoiler]"),
            ("`a || b` ||secret||", "`a || b` [spoiler]"),
            ("||`secret`||", "[spoiler]"),
            (r"\||a ||secret||", r"\||a [spoiler]"),
            ("a || b", "a || b"),
        ] {
            assert_eq!(cover_spoilers(text), expected);
        }
    }
}
