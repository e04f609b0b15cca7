//! Divides messages into segments. The limits let one batch move a whole segment in either direction.

use super::message::encode;
use super::{Segment, StoredMessage};

/// A page then reads one or two segments, and the index has few rows.
pub(super) const MESSAGES_MAX: usize = 256;
/// Messages and reactions together. Each takes one of a batch's 1,024 statements.
pub(super) const ROWS_MAX: usize = 900;
pub(super) const BYTES_MAX: usize = 256 << 10;

/// How many of the first `messages` fit into one segment.
pub(super) fn fitting<'a>(messages: impl IntoIterator<Item = &'a StoredMessage>) -> usize {
    let mut rows = 0;
    let mut bytes = 0;
    let fits = |message: &&StoredMessage| {
        rows += 1 + message.reactions.len();
        bytes += encode(std::slice::from_ref(*message)).len();
        rows <= ROWS_MAX && bytes <= BYTES_MAX
    };
    messages.into_iter().take(MESSAGES_MAX).take_while(fits).count()
}

/// Whether a segment is worth rewriting to add later messages. Otherwise a quiet channel would get one for each pass.
pub(super) fn is_small(segment: &Segment) -> bool {
    segment.messages < MESSAGES_MAX as i64 / 2 && segment.bytes < BYTES_MAX as i64 / 2
}

/// Halves `messages` until each part fits, which leaves room for further insertions.
pub(super) fn split(messages: &[StoredMessage]) -> Vec<&[StoredMessage]> {
    if messages.len() == 1 || fitting(messages) == messages.len() {
        return vec![messages];
    }
    let (older, newer) = messages.split_at(messages.len() / 2);
    [split(older), split(newer)].concat()
}
