//! The RESP API, for Redis clients.
//!
//! ```text
//! seawall_net::resp ── Command ──▶ table: look up ──▶ parse: ReadCommand or WriteCommand
//!        ▲                                                   │
//!        └──── Reply ── encode ◀──── cache hit ◀──── read ───┤
//!                                                            └─ write: one at a time, in order
//! ```
//!
//! A read that hits the cache needs no task and no allocation. A miss becomes a [`Deferred`] command, as does
//! every write. Their futures are boxed, because the server moves them several times.

mod encode;
mod errors;
mod parse;
mod queries;
mod read;
mod table;
mod transaction;
mod watch;
mod write;

use std::sync::Arc;

use seawall_net::admission::Admission;
use seawall_net::resp::decoder;
use seawall_net::resp::{Command, Commands, Limits, Next, Protocol, Queued, Reply, Server, Spec};
use seawall_policy::Mono;
use seawall_policy::deadline::Deadline;

use super::ids::IdFormat;
use crate::config::Config;
use crate::id::Id;
use crate::schema::Schema;
use crate::service::Service;
use crate::ticket::Ticket;

use self::encode::Format;
use self::errors::{SYNTAX, reply_error};
use self::parse::Args;
use self::read::ReadCommand;
pub use self::table::{SPECS, Verb};
use self::transaction::Block;
use self::watch::Watched;
use self::write::WriteCommand;

/// Initial buffer size for a deferred reply: enough for a typical object or association.
const REPLY_CAPACITY: usize = 256;

pub struct GraphCommands {
    service: Arc<Service>,
}

/// Builds the RESP server. It shares `admission` with the HTTP server.
#[must_use]
pub fn server(service: Arc<Service>, admission: Arc<Admission>, config: &Config) -> Server<GraphCommands> {
    let request_max = usize::try_from(config.body_max).unwrap_or(usize::MAX);
    let limits = Limits {
        connections_max: config.connections_max,
        request: decoder::Limits { request_max, ..decoder::Limits::default() },
        deadline: config.listener.deadline,
        ..Limits::default()
    };
    Server { commands: GraphCommands { service }, admission, limits }
}

/// Per-connection state.
pub struct Session {
    /// What the connection wrote, so that it reads its own writes.
    ticket: Ticket,
    library_ids: IdFormat,
    /// Set by `GRAPH.IDS`. It takes precedence, because some libraries announce themselves after their first
    /// commands.
    chosen_ids: Option<IdFormat>,
    watched: Watched,
}

impl Default for Session {
    fn default() -> Session {
        Session {
            ticket: Ticket::local(),
            library_ids: IdFormat::default(),
            chosen_ids: None,
            watched: Watched::default(),
        }
    }
}

impl Session {
    #[inline]
    fn ids(&self) -> IdFormat {
        self.chosen_ids.unwrap_or(self.library_ids)
    }

    /// `GRAPH.IDS [STRING | INTEGER]`.
    fn choose_ids(&mut self, command: &Command<'_>, reply: &mut Reply<'_>) {
        let mut args = Args::new(command);
        self.chosen_ids = Some(match args.remaining() {
            0 => return reply.simple(if self.ids() == IdFormat::String { "string" } else { "integer" }),
            1 if args.accept("string") => IdFormat::String,
            1 if args.accept("integer") => IdFormat::Integer,
            _ => return reply.error(SYNTAX),
        });
        reply.ok();
    }
}

/// State shared by the commands of one pipelined batch.
pub struct BatchContext {
    schema: Arc<Schema>,
    deadline: Deadline,
}

/// A command that cannot complete synchronously.
pub enum Deferred {
    /// A read that missed or bypasses the cache.
    Read(ReadCommand, Deadline),
    Write(WriteCommand, Arc<Schema>, Deadline),
    Sync(Deadline),
    Watch(Vec<Id>, Deadline),
    Exec(Block),
}

impl Commands for GraphCommands {
    type Verb = Verb;
    type Memory = Session;
    type Moment = BatchContext;
    type Later = Deferred;

    fn name(&self) -> (&'static str, &'static str) {
        ("seawall", env!("CARGO_PKG_VERSION"))
    }

    fn system(&self) -> &'static str {
        "graph"
    }

    fn specs(&self) -> &'static [Spec] {
        SPECS
    }

    #[inline]
    fn find(&self, name: &[u8]) -> Option<Verb> {
        Verb::find(name)
    }

    #[inline]
    fn spec(&self, verb: Verb) -> &'static Spec {
        verb.spec()
    }

    fn moment(&self, _now: Mono, deadline: Deadline) -> BatchContext {
        BatchContext { schema: self.service.schema(), deadline }
    }

    fn answer(
        &self,
        verb: Verb,
        command: &Command<'_>,
        batch: &BatchContext,
        session: &mut Session,
        reply: &mut Reply<'_>,
    ) -> Next<Deferred> {
        let BatchContext { schema, deadline } = batch;
        let format = Format { schema, ids: session.ids() };
        let parsed = match verb {
            Verb::Ticket => {
                self.ticket(command, &mut session.ticket, reply);
                return Next::Answered;
            }
            Verb::GraphIds => {
                session.choose_ids(command, reply);
                return Next::Answered;
            }
            Verb::Watch => return session.watched.parse(command, *deadline, reply),
            Verb::Unwatch => {
                self.discard(session);
                reply.ok();
                return Next::Answered;
            }
            _ if self.is_standby() => {
                self.reply_standby(reply);
                return Next::Answered;
            }
            Verb::GraphChanges => {
                self.changes(command, format, reply);
                return Next::Answered;
            }
            Verb::GraphSync => return Next::Later(Deferred::Sync(*deadline)),
            Verb::GraphSchema => {
                reply.bulk(schema.text().as_bytes());
                return Next::Answered;
            }
            // Fast path for the most frequent command: `OBJ.GET` without options.
            Verb::ObjGet if command.len() == 2 => ReadCommand::object(command),
            _ if verb.is_read() => ReadCommand::parse(verb, command, schema),
            _ => {
                return match WriteCommand::parse(verb, Args::new(command), schema, &self.service) {
                    Ok(write) => Next::Later(Deferred::Write(write, schema.clone(), *deadline)),
                    Err(message) => {
                        reply.error(message);
                        Next::Answered
                    }
                };
            }
        };
        let read = match parsed {
            Ok(read) => read,
            Err(message) => {
                reply.error(message);
                return Next::Answered;
            }
        };
        if self.try_read_cached(&read, format, &session.ticket, *deadline, reply) {
            Next::Answered
        } else {
            Next::Later(Deferred::Read(read, *deadline))
        }
    }

    async fn wait<'a>(&'a self, deferred: Deferred, session: &'a Session, protocol: Protocol) -> Vec<u8> {
        let mut output = Vec::with_capacity(REPLY_CAPACITY);
        let mut reply = Reply::new(&mut output, protocol);
        match deferred {
            Deferred::Read(read, deadline) => Box::pin(self.read(&read, session, deadline, &mut reply)).await,
            Deferred::Write(..) | Deferred::Sync(_) | Deferred::Watch(..) | Deferred::Exec(_) => {
                reply.error("ERR this command must wait for the commands before it")
            }
        }
        output
    }

    async fn wait_alone<'a>(
        &'a self,
        deferred: Deferred,
        session: &'a mut Session,
        protocol: Protocol,
    ) -> Vec<u8> {
        let mut output = Vec::with_capacity(REPLY_CAPACITY);
        let mut reply = Reply::new(&mut output, protocol);
        match deferred {
            Deferred::Read(read, deadline) => Box::pin(self.read(&read, session, deadline, &mut reply)).await,
            Deferred::Sync(deadline) => match Box::pin(self.service.follower().sync(deadline)).await {
                Ok(()) => reply.ok(),
                Err(error) => reply_error(&error, &mut reply),
            },
            Deferred::Watch(ids, deadline) => Box::pin(self.watch(ids, session, deadline, &mut reply)).await,
            Deferred::Exec(block) => Box::pin(self.run_block(block, session, &mut reply)).await,
            Deferred::Write(write, schema, deadline) => {
                Box::pin(self.write(write, &schema, session, deadline, &mut reply)).await
            }
        }
        output
    }

    fn has_transactions(&self) -> bool {
        true
    }

    fn exec(&self, commands: Vec<Queued>, batch: &BatchContext, session: &mut Session) -> Option<Deferred> {
        let watched = std::mem::take(&mut session.watched);
        Some(Deferred::Exec(Block {
            commands,
            watched,
            schema: batch.schema.clone(),
            deadline: batch.deadline,
        }))
    }

    fn discard(&self, session: &mut Session) {
        session.watched = Watched::default();
    }

    fn set_library(&self, name: &str, session: &mut Session) {
        session.library_ids = IdFormat::for_library(name);
    }

    fn size(&self) -> u64 {
        self.service.follower().usage().items
    }

    fn sections(&self) -> Vec<(&'static str, String)> {
        let usage = self.service.follower().usage();
        let memory = format!("used_memory:{}\r\n", usage.bytes);
        let graph = format!(
            "keyspace_hits:{}\r\nkeyspace_misses:{}\r\nevicted_keys:{}\r\ncached_items:{}\r\n",
            usage.hits, usage.misses, usage.evicted, usage.items,
        );
        let mut sections = vec![("Memory", memory), ("Graph", graph)];
        if let Some(identity) = self.service.upstream().shard_set().identity() {
            sections.push(("Installation", format!("installation:{}\r\n", identity.label())));
        }
        sections
    }
}

impl GraphCommands {
    #[inline]
    fn is_standby(&self) -> bool {
        self.service.upstream().has_single_leader() || self.service.follower().problem().is_some()
    }

    #[cold]
    fn reply_standby(&self, reply: &mut Reply<'_>) {
        match self.service.single_leader(1) {
            Some(leader) => reply.error(format!("LOADING this process is a standby; the leader is {leader}")),
            None => reply.error("LOADING this process cannot confirm the change stream; try another one"),
        }
    }

    /// `GRAPH.CHANGES`: the follower's current cursor, and the keys that changed since the client's cursor.
    fn changes(&self, command: &Command<'_>, format: Format<'_>, reply: &mut Reply<'_>) {
        let mut args = Args::new(command);
        let from = match args.remaining() {
            0 => Ok(None),
            _ => args.cursor().and_then(|cursor| args.finish().map(|()| Some(cursor))),
        };
        match from.map(|from| self.service.follower().changed_since(from)) {
            Ok(Ok(changes)) => encode::changes(&changes, format, reply),
            Ok(Err(error)) => reply_error(&error, reply),
            Err(message) => reply.error(message),
        }
    }

    /// `TICKET`: returns this connection's ticket, or merges the given ticket into it.
    fn ticket(&self, command: &Command<'_>, ticket: &mut Ticket, reply: &mut Reply<'_>) {
        match command.get(1) {
            _ if command.len() > 2 => reply.error("ERR wrong number of arguments for 'ticket' command"),
            None => reply.bulk(ticket.text().as_bytes()),
            Some(text) => match std::str::from_utf8(text).ok().map(Ticket::parse) {
                Some(Ok(other)) => {
                    ticket.merge(&other, self.service.clock().wall());
                    reply.ok();
                }
                _ => reply.error("ERR invalid ticket"),
            },
        }
    }
}
