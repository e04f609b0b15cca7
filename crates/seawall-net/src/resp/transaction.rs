//! Refuses transactions as a whole.
//!
//! Clients pipeline `MULTI`, the commands and `EXEC` without waiting for replies. If only `MULTI` and `EXEC` failed,
//! the commands between them would run while the client reports an error. So `MULTI` opens a block in which every
//! command is rejected, and `EXEC` aborts it. Redis replies the same way when it cannot queue a command, so clients
//! handle it and agree with the server on where the block ends.

use super::command::Spec;
use super::encoder::Reply;

/// The reply to each command inside a block.
pub(super) const NOT_QUEUED: &str =
    "ERR transactions are not supported, so this command was not run; send it without MULTI";

/// A command that opens or closes a block. `COMMAND` does not list these, because no transaction can succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transaction {
    Multi,
    Exec,
    Discard,
}

impl Transaction {
    pub(super) fn spec(self) -> &'static Spec {
        match self {
            Transaction::Multi => &Spec { name: "multi", ..Spec::NONE },
            Transaction::Exec => &Spec { name: "exec", ..Spec::NONE },
            Transaction::Discard => &Spec { name: "discard", ..Spec::NONE },
        }
    }

    /// Replies, and updates whether the connection is inside a block.
    pub(super) fn run(self, in_multi: &mut bool, reply: &mut Reply<'_>) {
        let was_in_multi = std::mem::replace(in_multi, self == Transaction::Multi);
        match (self, was_in_multi) {
            (Transaction::Multi, false) | (Transaction::Discard, true) => reply.ok(),
            (Transaction::Multi, true) => reply.error("ERR MULTI calls can not be nested"),
            (Transaction::Exec, true) => reply.error(
                "EXECABORT Transaction discarded because transactions are not supported; nothing was written",
            ),
            (Transaction::Exec, false) => reply.error("ERR EXEC without MULTI"),
            (Transaction::Discard, false) => reply.error("ERR DISCARD without MULTI"),
        }
    }
}
