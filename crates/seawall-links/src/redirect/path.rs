//! Finds the code in a request's path.

use std::borrow::Cow;

use crate::name;

/// The code in `/CODE`. A slash, punctuation or spaces may follow it: mail and chat programs often take the end of a
/// sentence for part of a link.
pub(crate) fn code_in(path: &str) -> Option<Cow<'_, str>> {
    let path = path.strip_prefix('/')?;
    if name::is_plain(path) {
        return Some(path.into());
    }

    let decoded = name::from_url(path);
    let (code, rest) = decoded.split_at(decoded.find(|c| !name::is_allowed(c)).unwrap_or(decoded.len()));
    let code = code.trim_end_matches(name::is_inner);
    let continues = rest.contains(|c: char| c.is_alphanumeric() || c == char::REPLACEMENT_CHARACTER);
    let is_code = name::is_valid(code) && !name::is_own_path(code) && !continues;
    is_code.then(|| code.to_owned().into())
}

/// The code, if `path` is exactly that of its short URL and can mean no other.
#[inline]
pub(super) fn exact_code(path: &str) -> Option<Cow<'_, str>> {
    let written = path.strip_prefix('/')?;
    if name::is_plain(written) {
        return Some(written.into());
    }
    if name::is_in_own_directory(written) {
        return None;
    }
    code_in(path).filter(|code| name::in_url(code) == written && without_symbols(code).is_none())
}

/// The code to try if no link has `code`: an emoji at its end may belong to the sentence.
pub(super) fn without_symbols(code: &str) -> Option<&str> {
    let shorter = code.trim_end_matches(|c| name::is_symbol(c) || name::is_inner(c));
    // Some keyboards add a variation selector to an emoji.
    let shorter = if shorter.is_empty() { code.trim_end_matches('\u{fe0f}') } else { shorter };
    (shorter.len() < code.len() && name::is_valid(shorter)).then_some(shorter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_after_a_code_is_ignored() {
        for rest in
            ["", "/", ".", ").", "/,", "!", "%22", "%20", "%3E", "%E3%80%82", "%E2%80%9D", "%E2%80%8B", "*"]
        {
            assert_eq!(code_in(&format!("/a-b_{rest}")).as_deref(), Some("a-b_"), "{rest}");
        }
        assert_eq!(code_in("/a.pdf...)").as_deref(), Some("a.pdf"));
        assert_eq!(code_in("/ab%63").as_deref(), Some("abc"));
        for path in
            ["/", "//abc", "/abc//x", "/.abc", "/%61pi%2Fv1", "/abc%FF", "/(abc)", "/api/", "/-/ready", "*"]
        {
            assert_eq!(code_in(path), None, "{path}");
        }
    }
}
