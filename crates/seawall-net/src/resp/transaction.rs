//! Queues the commands between `MULTI` and `EXEC`, which the system then runs as a whole.
//!
//! Clients pipeline `MULTI`, the commands and `EXEC` without waiting for replies. So once a command cannot be queued,
//! the block stays open and `EXEC` aborts it, as in Redis. Client and server then agree on where it ends.

use seawall_policy::priority::Priority;

use super::builtin::{Builtin, BuiltinContext};
use super::command::{Order, Spec};
use super::decoder::Command;
use super::encoder::{Protocol, Reply};
use super::server::Commands;

/// Maximum commands in a block. Their total size is limited like that of one command.
const COMMANDS_MAX: usize = 10_000;

const UNSUPPORTED: &str =
    "ERR transactions are not supported, so this command was not run; send it without MULTI";
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

const COMMON: Spec = Spec { group: "transactions", flags: &["noscript", "loading", "stale"], ..Spec::NONE };
pub(super) const MULTI: Spec = Spec { name: "multi", summary: "Starts a transaction", ..COMMON };
pub(super) const DISCARD: Spec = Spec { name: "discard", summary: "Discards a transaction", ..COMMON };
pub(super) const EXEC: Spec =
    Spec { name: "exec", summary: "Runs the commands of a transaction", order: Order::Alone, ..COMMON };
/// The `EXEC` of a block with a write is authorized and shed as a write.
pub(super) const EXEC_WRITES: Spec = Spec { order: Order::Write, priority: Priority::P1, ..EXEC };
pub(super) const SPECS: &[Spec] = &[MULTI, EXEC, DISCARD];

/// One command of a transaction.
#[derive(Debug)]
pub enum Queued {
    /// One of the system's commands, for a [`Decoder`](super::Decoder). Its arity and access have been checked.
    Command(Vec<u8>),
    /// The encoded reply to a built-in command that has no effect, such as `PING`.
    Reply(Vec<u8>),
}

/// The commands since `MULTI`.
#[derive(Debug, Default)]
pub(super) struct Block {
    commands: Vec<Queued>,
    bytes: usize,
    pub(super) has_writes: bool,
    is_aborted: bool,
}

impl Block {
    /// Makes the open block's `EXEC` fail, if there is one.
    pub(super) fn abort(open: &mut Option<Box<Block>>) {
        if let Some(block) = open {
            **block = Block { is_aborted: true, ..Block::default() };
        }
    }
}

impl<C: Commands> BuiltinContext<'_, C> {
    pub(super) fn multi(&mut self, reply: &mut Reply<'_>) {
        if self.session.block.is_some() {
            return reply.error("ERR MULTI calls can not be nested");
        }
        self.session.block = Some(Box::default());
        reply.ok();
    }

    pub(super) fn discard(&mut self, reply: &mut Reply<'_>) {
        if self.session.block.take().is_none() {
            return reply.error("ERR DISCARD without MULTI");
        }
        self.port.commands.discard(self.state);
        reply.ok();
    }

    /// Ends the open block. Returns the deferred transaction, or writes an error.
    pub(super) fn exec(&mut self, moment: &C::Moment, reply: &mut Reply<'_>) -> Option<C::Later> {
        let block = self.session.block.take().filter(|block| !block.is_aborted);
        let deferred = block.and_then(|block| self.port.commands.exec(block.commands, moment, self.state));
        if deferred.is_none() {
            self.port.commands.discard(self.state);
            reply.error(ABORTED);
        }
        deferred
    }

    /// Adds a command to the open block. `builtin` is `None` for one of the system's.
    pub(super) fn enqueue(
        &mut self,
        builtin: Option<Builtin>,
        spec: &Spec,
        command: &Command<'_>,
        reply: &mut Reply<'_>,
    ) {
        let mut bytes = Vec::new();
        match builtin {
            _ if !self.port.commands.has_transactions() => return self.refuse(UNSUPPORTED, reply),
            Some(Builtin::Hello | Builtin::Auth | Builtin::Client | Builtin::TraceParent) => {
                return self.refuse("ERR Command not allowed inside a transaction", reply);
            }
            Some(builtin) => {
                self.execute(builtin, command, &mut Reply::new(&mut bytes, reply.protocol()));
            }
            None => {
                let mut frame = Reply::new(&mut bytes, Protocol::Two);
                frame.array(command.len());
                command.from(0).for_each(|argument| frame.bulk(argument));
            }
        }

        let bytes_max = self.port.limits.request.request_max;
        if let Some(block) = self.session.block.as_mut().filter(|block| !block.is_aborted) {
            block.bytes += bytes.len();
            if block.bytes > bytes_max || block.commands.len() == COMMANDS_MAX {
                let limits = format!("{COMMANDS_MAX} commands and {bytes_max} bytes");
                return self.refuse(&format!("ERR a transaction takes at most {limits}"), reply);
            }
            block.has_writes |= spec.order == Order::Write;
            block.commands.push(if builtin.is_some() {
                Queued::Reply(bytes)
            } else {
                Queued::Command(bytes)
            });
        }
        reply.simple("QUEUED");
    }

    fn refuse(&mut self, message: &str, reply: &mut Reply<'_>) {
        Block::abort(&mut self.session.block);
        reply.error(message);
    }
}
