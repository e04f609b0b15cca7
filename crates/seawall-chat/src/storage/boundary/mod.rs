//! Hides from the rest of chat whether a message is in SQL or in a segment of the history tier.
//!
//! A read merges the two. A write first brings the message's segment back, so every change is an ordinary SQL commit.

mod kept;
mod mentions;
mod reads;
#[cfg(test)]
mod tests;
mod writes;

pub(super) use self::mentions::{SCHEMA, mentions_copy, mentions_delete, mentions_trim};
pub(super) use self::reads::{Order, Snapshot, Span};
