//! `MULTI`, `EXEC`, `DISCARD` and the commands in between.

use super::BuiltinContext;
use crate::builtin::Builtin;
use crate::command::{Order, Spec};
use crate::decoder::Command;
use crate::encoder::{Protocol, Reply};
use crate::port::Port;
use crate::service::{Commands, Queued};
use crate::transaction::Block;

/// Maximum commands in a block. Their total size is limited like that of one command.
const COMMANDS_MAX: usize = 10_000;

const UNSUPPORTED: &str =
    "ERR transactions are not supported, so this command was not run; send it without MULTI";
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

impl<C: Commands, P: Port<Commands = C>> BuiltinContext<'_, P> {
    pub(super) fn multi(&mut self, reply: &mut Reply<'_>) {
        if self.block.is_some() {
            return reply.error("ERR MULTI calls can not be nested");
        }
        *self.block = Some(Box::default());
        reply.ok();
    }

    pub(super) fn discard(&mut self, reply: &mut Reply<'_>) {
        if self.block.take().is_none() {
            return reply.error("ERR DISCARD without MULTI");
        }
        self.port.commands().discard(self.state);
        reply.ok();
    }

    /// Ends the open block. Returns the deferred transaction, or writes an error.
    pub fn exec(&mut self, moment: &C::Moment, reply: &mut Reply<'_>) -> Option<C::Later> {
        let block = self.block.take().filter(|block| !block.is_aborted);
        let deferred = block.and_then(|block| self.port.commands().exec(block.commands, moment, self.state));
        if deferred.is_none() {
            self.port.commands().discard(self.state);
            reply.error(ABORTED);
        }
        deferred
    }

    /// Adds a command to the open block. `builtin` is `None` for one of the system's.
    pub fn enqueue(
        &mut self,
        builtin: Option<Builtin>,
        spec: &Spec,
        command: &Command<'_>,
        reply: &mut Reply<'_>,
    ) {
        let mut bytes = Vec::new();
        match builtin {
            _ if !self.port.commands().has_transactions() => return self.refuse(UNSUPPORTED, reply),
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

        let bytes_max = self.port.request_max();
        if let Some(block) = self.block.as_mut().filter(|block| !block.is_aborted) {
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
        Block::abort(self.block);
        reply.error(message);
    }
}
