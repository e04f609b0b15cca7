//! Path normalisation, so that a route's prefix cannot be escaped or evaded.
//!
//! A path has two normal forms. The backend receives it with dot segments resolved (RFC 3986 §5.2.4) and
//! nothing else changed, because applications sign and compare paths as sent. Routes match it with escapes
//! decoded and slashes merged as well, as in nginx, because that is how most backends read it.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// The path hides a dot segment that only some backends would resolve (`..%2F`, `..\`, `..;`), or a NUL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ambiguous;

/// Resolves `.` and `..` segments, also when escaped, in a path that starts with `/`.
///
/// # Errors
/// Backends would disagree on which resource the result names.
pub fn resolve(path: &str) -> Result<Cow<'_, str>, Ambiguous> {
    let bytes = path.as_bytes();
    if !bytes.windows(2).any(|pair| matches!(pair, [b'/' | b'\\', b'.'] | [b'%', _])) {
        return Ok(Cow::Borrowed(path));
    }
    let mut resolved = String::with_capacity(path.len());
    let mut ends_in_directory = false;
    for segment in path.split('/').skip(1) {
        let decoded: Cow<'_, [u8]> = percent_decode_str(segment).into();
        ends_in_directory = matches!(&*decoded, b"." | b"..");
        match &*decoded {
            b"." => {}
            b".." => resolved.truncate(resolved.rfind('/').unwrap_or(0)),
            other if other.contains(&0) || hides_dot_segment(other) => return Err(Ambiguous),
            _ => resolved.extend(["/", segment]),
        }
    }
    if ends_in_directory {
        resolved.push('/');
    }
    Ok(if resolved == path { Cow::Borrowed(path) } else { Cow::Owned(resolved) })
}

fn hides_dot_segment(segment: &[u8]) -> bool {
    let is_dots = |part: &[u8]| matches!(part, b"." | b".." | [b'.', b';', ..] | [b'.', b'.', b';', ..]);
    segment.split(|byte| matches!(byte, b'/' | b'\\')).any(is_dots)
}

/// The form of a resolved path that routes match: escapes decoded, repeated slashes merged.
#[must_use]
pub fn match_key(path: &str) -> Cow<'_, [u8]> {
    if !path.as_bytes().windows(2).any(|pair| matches!(pair, b"//" | [b'%', _])) {
        return Cow::Borrowed(path.as_bytes());
    }
    let mut key: Vec<u8> = percent_decode_str(path).collect();
    key.dedup_by(|next, previous| *next == b'/' && *previous == b'/');
    Cow::Owned(key)
}

/// Removes the first `segments` segments of the [`match_key`] from `path`. The rest keeps its escapes and
/// starts with exactly one slash, so that it cannot be read as `//host`.
#[must_use]
pub fn strip_segments(path: &str, segments: usize) -> String {
    fn after_slash(text: &[u8]) -> Option<&[u8]> {
        match text {
            [b'/', rest @ ..] | [b'%', b'2', b'f' | b'F', rest @ ..] => Some(rest),
            _ => None,
        }
    }
    fn skip_slashes(text: &[u8]) -> &[u8] {
        std::iter::successors(Some(text), |text| after_slash(text)).last().unwrap_or(text)
    }
    let mut rest = skip_slashes(path.as_bytes());
    for _ in 0..segments {
        let end = (0..rest.len()).find(|at| after_slash(&rest[*at..]).is_some()).unwrap_or(rest.len());
        rest = skip_slashes(&rest[end..]);
    }
    format!("/{}", &path[path.len() - rest.len()..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_have_a_forwarded_and_a_matched_form() {
        for (path, forwarded, matched) in [
            ("/", "/", "/"),
            ("/a.b/.well-known/...", "/a.b/.well-known/...", "/a.b/.well-known/..."),
            ("/static/../private/b.txt", "/private/b.txt", "/private/b.txt"),
            ("/static/%2e%2E/private", "/private", "/private"),
            ("/a/./b/.", "/a/b/", "/a/b/"),
            ("/a/b/..", "/a/", "/a/"),
            ("/../../a", "/a", "/a"),
            ("/..", "/", "/"),
            ("/a//../b", "/a/b", "/a/b"),
            ("//a///b", "//a///b", "/a/b"),
            ("/caf%C3%a9/%7Ex", "/caf%C3%a9/%7Ex", "/café/~x"),
            ("/a%2Fb", "/a%2Fb", "/a/b"),
            ("/100%", "/100%", "/100%"),
            ("/%252e%252e/a", "/%252e%252e/a", "/%2e%2e/a"),
        ] {
            let resolved = resolve(path).unwrap();
            assert_eq!((&*resolved, &*match_key(&resolved)), (forwarded, matched.as_bytes()), "{path}");
        }
    }

    #[test]
    fn hidden_dot_segments_are_refused() {
        for path in
            ["/a/..%2Fb", "/a%2f..%2fb", "/a/..\\b", "/a\\..", "/a/%2e.%5Cb", "/a/..;/b", "/a/.%2Fb", "/a%00"]
        {
            assert_eq!(resolve(path), Err(Ambiguous), "{path}");
        }
    }

    #[test]
    fn stripping_counts_segments_as_routes_do() {
        for (path, segments, rest) in [
            ("/api", 1, "/"),
            ("/api/", 1, "/"),
            ("/api/v1/a%2Fb//c", 2, "/a%2Fb//c"),
            ("//%61pi//evil.test", 1, "/evil.test"),
            ("/api%2fx", 1, "/x"),
            ("/é/ü", 1, "/ü"),
            ("/a", 0, "/a"),
        ] {
            assert_eq!(strip_segments(path, segments), rest, "{path}");
        }
    }
}
