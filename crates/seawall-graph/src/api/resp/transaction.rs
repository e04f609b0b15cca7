//! `EXEC`: runs the queued commands as one transaction.
//!
//! Writes and reads of objects become its operations. Other reads, such as ranges, have no rows to validate. They run
//! before or after it, so that each sees the block's earlier writes and not its later ones.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use seawall_net::resp::decoder::Limits;
use seawall_net::resp::{Command, Decoder, Order, Protocol, Queued, Reply};
use seawall_policy::deadline::Deadline;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::encode::Format;
use super::errors::{SYNTAX, reply_error};
use super::parse::{Args, ParseError, invalid};
use super::read::{Query, ReadCommand};
use super::watch::Watched;
use super::write::{WriteCommand, WriteOp, encode_result};
use super::{GraphCommands, Session, Verb};
use crate::api::builder::Builder;
use crate::call::{GraphError, Idempotency, Key};
use crate::limits::MULTI_GET_BYTES_MAX;
use crate::schema::Schema;
use crate::service::Service;
use crate::transaction::{Operation, OperationResult, Values};

/// The commands between `MULTI` and `EXEC`.
pub struct Block {
    pub(super) commands: Vec<Queued>,
    pub(super) watched: Watched,
    pub(super) schema: Arc<Schema>,
    pub(super) deadline: Deadline,
}

/// The source of a command's reply.
enum Item {
    Encoded(Vec<u8>),
    /// The index of its operation.
    One(usize),
    Many(Range<usize>),
    ReadBefore(ReadCommand),
    ReadAfter(ReadCommand),
}

/// A parsed block.
struct Plan<'a> {
    service: &'a Service,
    schema: &'a Schema,
    builder: Builder<'a>,
    items: Vec<Item>,
    /// The first `KEY`.
    key: Option<Vec<u8>>,
    fingerprint: u64,
    /// The indices of the first and last command that writes each list, or under `None` any object.
    written: HashMap<Option<Key>, (usize, usize)>,
}

impl<'a> Plan<'a> {
    /// The key decides where new objects go, and any command may carry it. So a block with one is parsed twice.
    fn new(service: &'a Service, block: &'a Block) -> Result<Plan<'a>, ParseError> {
        let plan = Plan::parse(service, block, None)?;
        let Some(key) = &plan.key else { return Ok(plan) };
        Plan::parse(service, block, Some(Service::idempotency_of(key, plan.fingerprint).map_err(invalid)?))
    }

    fn parse(
        service: &'a Service,
        block: &'a Block,
        key: Option<Idempotency>,
    ) -> Result<Plan<'a>, ParseError> {
        let mut plan = Plan {
            service,
            schema: &block.schema,
            builder: Builder::new(service.upstream(), key),
            items: Vec::new(),
            key: None,
            fingerprint: 0,
            written: HashMap::new(),
        };
        for (id, version) in &block.watched.versions {
            plan.push(Operation::Watch(*id, *version))?;
        }

        for (index, queued) in block.commands.iter().enumerate() {
            let item = match queued {
                Queued::Reply(bytes) => Item::Encoded(bytes.clone()),
                Queued::Command(frame) => {
                    plan.add(frame).map_err(|message| format!("{message} (command {})", index + 1))?
                }
            };
            plan.items.push(item);
        }
        plan.order_reads()?;
        Ok(plan)
    }

    fn add(&mut self, frame: &[u8]) -> Result<Item, ParseError> {
        self.fingerprint = xxh3_64_with_seed(frame, self.fingerprint);
        let mut decoder = Decoder::new(Limits { request_max: 2 * frame.len(), ..Limits::default() });
        decoder.set_unauthenticated(false);
        let command = decoder.decode(frame).ok().and_then(|decoded| decoded.command).ok_or(SYNTAX)?;

        match Verb::find(command.name()).ok_or(SYNTAX)? {
            Verb::ObjGet => {
                let mut args = Args::in_transaction(&command, &self.builder.references);
                let id = args.id()?;
                args.accept("critical");
                args.finish()?;
                self.push(Operation::Get(id)).map(Item::One)
            }
            Verb::ObjMGet => self.add_objects(&command),
            Verb::Unwatch => Ok(Item::Encoded(b"+OK\r\n".to_vec())),
            verb if verb.is_read() => ReadCommand::parse(verb, &command, self.schema).map(Item::ReadAfter),
            verb if verb.spec().order == Order::Write => self.add_write(verb, &command),
            _ => Err("ERR Command not allowed inside a transaction".to_owned()),
        }
    }

    fn add_objects(&mut self, command: &Command<'_>) -> Result<Item, ParseError> {
        let mut args = Args::in_transaction(command, &self.builder.references);
        let ids = (0..args.remaining()).map(|_| args.id()).collect::<Result<Vec<_>, _>>()?;

        let first = self.builder.transaction.ops.len();
        for id in &ids {
            self.push(Operation::Get(*id))?;
        }
        Ok(Item::Many(first..first + ids.len()))
    }

    fn add_write(&mut self, verb: Verb, command: &Command<'_>) -> Result<Item, ParseError> {
        let args = Args::in_transaction(command, &self.builder.references);
        let WriteCommand { op, key } = WriteCommand::parse(verb, args, self.schema, self.service)?;
        self.key = self.key.take().or(key);
        let index = self.push(match op {
            WriteOp::Encoded(write) => Operation::Write(write),
            WriteOp::Update { id, set, unset, if_version } => {
                self.builder.update(id, Values::Text(set), unset, if_version)
            }
            WriteOp::Conditional { operation, .. } => operation,
        })?;

        let item = self.items.len();
        for row in self.builder.transaction.ops[index].rows(self.schema) {
            let list = row.cache_key().filter(|key| matches!(key, Key::List(..)));
            self.written.entry(list).or_insert((item, item)).1 = item;
        }
        Ok(Item::One(index))
    }

    /// Returns the operation's index.
    fn push(&mut self, operation: Operation) -> Result<usize, ParseError> {
        self.builder.push(self.items.len() + 1, operation).map_err(invalid)?;
        Ok(self.builder.transaction.ops.len() - 1)
    }

    /// Moves the reads that a later write affects before the transaction.
    fn order_reads(&mut self) -> Result<(), ParseError> {
        for (index, item) in self.items.iter_mut().enumerate() {
            let Item::ReadAfter(read) = item else { continue };
            let writes: Vec<_> =
                sources(&read.query).iter().filter_map(|key| self.written.get(key).copied()).collect();
            if writes.iter().all(|(_, last)| *last < index) {
                continue;
            }
            if writes.iter().any(|(first, _)| *first < index) {
                let position = index + 1;
                return Err(format!(
                    "ERR this read must come before or after all writes that affect it (command {position})"
                ));
            }
            *item = Item::ReadBefore(read.clone());
        }
        Ok(())
    }
}

/// The lists that a read depends on, or `None` for objects.
fn sources(query: &Query) -> Vec<Option<Key>> {
    match query {
        Query::Count { id1, atype }
        | Query::Range { id1, atype, .. }
        | Query::TimeRange { id1, atype, .. }
        | Query::Points { id1, atype, .. }
        | Query::AssocScan { id1, atype, .. }
        | Query::Version(_, Key::List(id1, atype)) => vec![Some(Key::List(*id1, *atype))],
        Query::Counts { id1s, atype } => id1s.iter().map(|id1| Some(Key::List(*id1, *atype))).collect(),
        _ => vec![None],
    }
}

impl GraphCommands {
    pub(super) async fn run_block(&self, block: Block, session: &mut Session, reply: &mut Reply<'_>) {
        if self.is_standby() {
            return self.reply_standby(reply);
        }
        if block.watched.failed > 0 {
            return reply.error("EXECABORT Transaction discarded because a WATCH failed.");
        }
        let Plan { builder, mut items, .. } = match Plan::new(&self.service, &block) {
            Ok(plan) => plan,
            Err(message) => return reply.error(message),
        };

        let mut reader =
            Reader { commands: self, deadline: block.deadline, protocol: reply.protocol(), bytes: 0 };
        for item in &mut items {
            if let Item::ReadBefore(read) = item {
                let bytes = reader.read(read, session).await;
                *item = Item::Encoded(bytes);
            }
        }

        let running =
            self.service.transact(&block.schema, builder.transaction, &mut session.ticket, block.deadline);
        let mut results = match running.await {
            Ok(done) => done.results,
            Err(GraphError::WatchFailed(_)) => return reply.null_array(),
            Err(error) => return reply_error(&error, reply),
        };
        // A replay has the first attempt's results, and that may have watched other objects.
        results.retain(|result| *result != OperationResult::Done);
        let watches = block.watched.versions.len();

        let format = Format { schema: &block.schema, ids: session.ids() };
        reply.array(items.len());
        for item in items {
            match item {
                Item::Encoded(bytes) => reply.raw(&bytes),
                Item::One(index) => encode_result(&results[index - watches], format, reply),
                Item::Many(indices) => {
                    reply.array(indices.len());
                    indices.for_each(|index| encode_result(&results[index - watches], format, reply));
                }
                Item::ReadBefore(read) | Item::ReadAfter(read) => {
                    reply.raw(&reader.read(&read, session).await)
                }
            }
        }
    }
}

/// Runs a block's reads outside its transaction, and limits the total size of their replies.
struct Reader<'a> {
    commands: &'a GraphCommands,
    deadline: Deadline,
    protocol: Protocol,
    bytes: usize,
}

impl Reader<'_> {
    async fn read(&mut self, read: &ReadCommand, session: &Session) -> Vec<u8> {
        let mut output = Vec::new();
        let mut reply = Reply::new(&mut output, self.protocol);
        if self.bytes > MULTI_GET_BYTES_MAX {
            reply.error(format!("ERR the reads before this one exceed {} MiB", MULTI_GET_BYTES_MAX >> 20));
        } else {
            self.commands.read(read, session, self.deadline, &mut reply).await;
        }
        self.bytes += output.len();
        output
    }
}
