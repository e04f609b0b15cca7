//! The record to learn from: who turned to whom, and when.

/// Most interactions that are read: about 250 MB of them.
pub const INTERACTIONS_MAX: usize = 10_000_000;

/// Somebody turned to somebody else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interaction {
    /// Who did.
    pub from: u64,
    /// To whom.
    pub to: u64,
    /// When, in seconds since 1970.
    pub at: u32,
}
