//! Finds the code in a request's path.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

use crate::name;

/// The code in `/CODE`. A slash, punctuation or spaces may follow it: mail and chat programs often take the end of a
/// sentence for part of a link.
pub(crate) fn code_in(path: &str) -> Option<Cow<'_, str>> {
    let segment = path.strip_prefix('/')?;
    if name::is_valid(segment) {
        return Some(segment.into());
    }
    let decoded = percent_decode_str(segment).decode_utf8().ok()?;
    let (code, rest) = decoded.split_at(decoded.bytes().take_while(|b| name::is_allowed(*b)).count());
    let code = code.trim_end_matches('.');
    let is_code = name::is_valid(code) && !name::is_own_path(code) && !rest.contains(char::is_alphanumeric);
    is_code.then(|| code.to_owned().into())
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
            ["/", "//abc", "/abc/x", "/.abc", "/abc%C3%A9", "/abc%FF", "/(abc)", "/api/", "/-/ready", "*"]
        {
            assert_eq!(code_in(path), None, "{path}");
        }
    }
}
