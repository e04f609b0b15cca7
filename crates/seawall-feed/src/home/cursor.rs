//! Pagination cursor for home feeds: the set of posts shown so far, held by the client.
//!
//! A feed can be re-ranked between pages, and the process that served the first page may be gone. So the
//! cursor is an exclusion list with five bytes per post, not an offset. No post is repeated or skipped when
//! the order changes, and the server keeps no state.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::cache::message::fingerprint;
use crate::id::Id;

/// Maximum posts in a cursor: the length of a full feed.
pub const SHOWN_MAX: usize = 500;
/// Bytes per fingerprint.
const FINGERPRINT_LEN: usize = 5;
/// Format version, stored in the first byte.
const FORMAT: u8 = 1;

/// A position in a home feed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cursor {
    /// When the first page was requested, in Unix seconds.
    pub since: u32,
    /// Sorted fingerprints of the posts shown so far.
    pub shown: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("after: pass the `next` value of the previous page, or omit it")]
pub struct InvalidCursor;

impl Cursor {
    /// Creates the cursor for the first page.
    #[must_use]
    pub fn new(since: u32) -> Cursor {
        Cursor { since, shown: Vec::new() }
    }

    /// Marks more posts as shown.
    #[must_use]
    pub fn with_shown(mut self, posts: impl IntoIterator<Item = Id>) -> Cursor {
        self.shown.extend(posts.into_iter().map(fingerprint));
        self.shown.sort_unstable();
        self.shown.dedup();
        self
    }

    #[must_use]
    pub fn encode(&self) -> String {
        let mut bytes = Vec::with_capacity(FINGERPRINT_LEN * (1 + self.shown.len()));
        bytes.push(FORMAT);
        bytes.extend(self.since.to_be_bytes());
        for post in &self.shown {
            bytes.extend_from_slice(&post.to_be_bytes()[8 - FINGERPRINT_LEN..]);
        }
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Parses the output of [`Cursor::encode`].
    pub fn parse(text: &str) -> Result<Cursor, InvalidCursor> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| InvalidCursor)?;
        let (header, fingerprints) = bytes.split_first_chunk::<5>().ok_or(InvalidCursor)?;
        let (fingerprints, rest) = fingerprints.as_chunks::<FINGERPRINT_LEN>();
        if header[0] != FORMAT || !rest.is_empty() || fingerprints.len() > SHOWN_MAX {
            return Err(InvalidCursor);
        }
        let shown: Vec<u64> = fingerprints
            .iter()
            .map(|fingerprint| fingerprint.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
            .collect();
        if !shown.is_sorted_by(|a, b| a < b) {
            return Err(InvalidCursor);
        }
        Ok(Cursor { since: u32::from_be_bytes([header[1], header[2], header[3], header[4]]), shown })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn cursor_length_grows_with_posts_up_to_limit() {
        let ids = |n: u64| (1..=n).map(|n| Id::try_from(n << 47 | n).unwrap());
        assert_eq!(Cursor::new(1).with_shown(ids(20)).encode().len(), 140);
        assert_eq!(Cursor::new(1).with_shown(ids(500)).encode().len(), 3_340);
        assert_eq!(Cursor::parse(&Cursor::new(1).with_shown(ids(501)).encode()), Err(InvalidCursor));
    }

    #[test]
    fn malformed_cursors_are_rejected() {
        let valid = Cursor::new(7).with_shown([Id::try_from(9_u64).unwrap()]).encode();
        for invalid in ["", "x", "AQ", &valid[1..], &format!("{valid}AA"), "not base64!", "AgAAAAc"] {
            assert_eq!(Cursor::parse(invalid), Err(InvalidCursor), "{invalid}");
        }
    }

    proptest! {
        #[test]
        fn cursor_round_trips(since: u32, posts in proptest::collection::vec(1..u64::MAX / 2, 0..500)) {
            let cursor = Cursor::new(since).with_shown(posts.into_iter().map(|post| Id::try_from(post).unwrap()));
            prop_assert_eq!(Cursor::parse(&cursor.encode()), Ok(cursor));
        }

        #[test]
        fn parse_never_panics(text in ".{0,100}") {
            drop(Cursor::parse(&text));
        }
    }
}
