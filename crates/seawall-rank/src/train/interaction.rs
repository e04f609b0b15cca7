//! The training input: a log of timestamped interactions between users.

/// Maximum interactions read: about 250 MB.
pub const INTERACTIONS_MAX: usize = 10_000_000;

/// One user's interaction with another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interaction {
    pub from: u64,
    pub to: u64,
    /// Time, in Unix seconds.
    pub at: u32,
}
