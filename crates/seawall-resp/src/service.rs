//! What a system implements to serve commands.

use seawall_policy::Mono;
use seawall_policy::deadline::Deadline;

use crate::command::Spec;
use crate::decoder::Command;
use crate::encoder::{Protocol, Reply};

/// A system's RESP commands, in addition to the built-in ones.
pub trait Commands: Send + Sync + 'static {
    /// Identifies one of the system's commands.
    type Verb: Copy;
    /// Per-connection state, kept between commands.
    type Memory: Default + Send + Sync;
    /// Context computed once for all commands that arrived together.
    type Moment;
    /// A parsed, owned command that cannot be served from memory and is deferred.
    type Later: Send;

    /// The server's name and version, for `HELLO` and `INFO`.
    fn name(&self) -> (&'static str, &'static str);
    /// The system whose scopes grant its commands, as `graph` in `graph:read`.
    fn system(&self) -> &'static str {
        "all"
    }
    /// All of the system's commands, for `COMMAND`.
    fn specs(&self) -> &'static [Spec];
    /// Looks up a command by name, ignoring case.
    fn find(&self, name: &[u8]) -> Option<Self::Verb>;
    /// The metadata of a command.
    fn spec(&self, verb: Self::Verb) -> &'static Spec;
    /// Builds the context for a batch of commands that has just arrived.
    fn moment(&self, now: Mono, deadline: Deadline) -> Self::Moment;
    /// Replies from memory, or defers the command. Its arity has already been checked.
    fn answer(
        &self,
        verb: Self::Verb,
        command: &Command<'_>,
        moment: &Self::Moment,
        state: &mut Self::Memory,
        reply: &mut Reply<'_>,
    ) -> Next<Self::Later>;
    /// Runs a deferred [`Order::Free`](crate::command::Order::Free) command, concurrently with others, and returns the
    /// encoded reply.
    fn wait<'a>(
        &'a self,
        later: Self::Later,
        state: &'a Self::Memory,
        protocol: Protocol,
    ) -> impl Future<Output = Vec<u8>> + Send + 'a;
    /// Runs any other deferred command, with exclusive use of the connection, and returns the encoded reply.
    fn wait_alone<'a>(
        &'a self,
        later: Self::Later,
        state: &'a mut Self::Memory,
        protocol: Protocol,
    ) -> impl Future<Output = Vec<u8>> + Send + 'a;
    /// Receives the name from `CLIENT SETINFO LIB-NAME`, and again after `RESET` (empty if none was set).
    fn set_library(&self, _name: &str, _state: &mut Self::Memory) {}
    /// Whether it implements [`Commands::exec`]. If not, every command after `MULTI` is refused.
    fn has_transactions(&self) -> bool {
        false
    }
    /// Turns the commands between `MULTI` and `EXEC` into one for [`Commands::wait_alone`]. `None` aborts them.
    fn exec(&self, _: Vec<Queued>, _: &Self::Moment, _: &mut Self::Memory) -> Option<Self::Later> {
        None
    }
    /// A transaction has ended without being run.
    fn discard(&self, _state: &mut Self::Memory) {}
    /// The value of `DBSIZE`.
    fn size(&self) -> u64;
    /// Extra `INFO` sections: a name, and CRLF-terminated `name:value` lines.
    fn sections(&self) -> Vec<(&'static str, String)>;
}

/// The result of [`Commands::answer`].
#[derive(Debug)]
pub enum Next<L> {
    /// The reply was written.
    Answered,
    /// The command is deferred to [`Commands::wait`] or [`Commands::wait_alone`].
    Later(L),
}

/// One command of a transaction.
#[derive(Debug)]
pub enum Queued {
    /// One of the system's commands, for a [`Decoder`](crate::decoder::Decoder). Its arity and access have been checked.
    Command(Vec<u8>),
    /// The encoded reply to a built-in command that has no effect, such as `PING`.
    Reply(Vec<u8>),
}
