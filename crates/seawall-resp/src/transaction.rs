//! Queues the commands between `MULTI` and `EXEC`, which the system then runs as a whole.
//!
//! Clients pipeline `MULTI`, the commands and `EXEC` without waiting for replies. So once a command cannot be queued,
//! the block stays open and `EXEC` aborts it, as in Redis. Client and server then agree on where it ends.

use seawall_policy::priority::Priority;

use crate::command::{Order, Spec};
use crate::service::Queued;

const COMMON: Spec = Spec { group: "transactions", flags: &["noscript", "loading", "stale"], ..Spec::NONE };
pub(crate) const MULTI: Spec = Spec { name: "multi", summary: "Starts a transaction", ..COMMON };
pub(crate) const DISCARD: Spec = Spec { name: "discard", summary: "Discards a transaction", ..COMMON };
pub(crate) const EXEC: Spec =
    Spec { name: "exec", summary: "Runs the commands of a transaction", order: Order::Alone, ..COMMON };
/// The `EXEC` of a block with a write is authorized and shed as a write.
pub const EXEC_WRITES: Spec = Spec { order: Order::Write, priority: Priority::P1, ..EXEC };
pub(crate) const SPECS: &[Spec] = &[MULTI, EXEC, DISCARD];

/// The commands since `MULTI`.
#[derive(Debug, Default)]
pub struct Block {
    pub(crate) commands: Vec<Queued>,
    pub(crate) bytes: usize,
    pub has_writes: bool,
    pub(crate) is_aborted: bool,
}

impl Block {
    /// Makes the open block's `EXEC` fail, if there is one.
    pub fn abort(open: &mut Option<Box<Block>>) {
        if let Some(block) = open {
            **block = Block { is_aborted: true, ..Block::default() };
        }
    }
}
