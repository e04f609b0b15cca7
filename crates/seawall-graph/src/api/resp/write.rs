//! RESP write commands. A connection's writes run in order, and each is recorded in its ticket.

use std::sync::Arc;

use seawall_net::resp::Reply;
use seawall_policy::deadline::Deadline;

use super::encode::Format;
use super::errors::{SYNTAX, reply_error};
use super::parse::{Args, ParseError, echo};
use super::queries::object_kind;
use super::table::Verb;
use super::{GraphCommands, Session, encode};
use crate::call::{GraphError, ObjectType, Placement, Time, Version, Write, WriteResult};
use crate::follower::ReadOptions;
use crate::id::Id;
use crate::schema::{Schema, encode_text, unset};
use crate::service::Service;
use crate::storage::EdgeKey;
use crate::ticket::Ticket;
use crate::transaction::{Increment, Operation, OperationResult, Transaction};

#[derive(Debug, Clone, PartialEq)]
pub struct WriteCommand {
    pub(super) op: WriteOp,
    pub(super) key: Option<Vec<u8>>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum WriteOp {
    Encoded(Write),
    /// A write that depends on what is stored, and so runs as a transaction.
    Conditional {
        operation: Operation,
        fingerprint: u64,
    },
    /// An update, whose fields cannot be encoded until the object's type is known.
    Update {
        id: Id,
        set: Vec<(Vec<u8>, Vec<u8>)>,
        unset: Vec<Vec<u8>>,
        if_version: Option<Version>,
    },
}

impl WriteCommand {
    pub(super) fn parse(
        verb: Verb,
        mut args: Args<'_>,
        schema: &Schema,
        service: &Service,
    ) -> Result<WriteCommand, ParseError> {
        match verb {
            Verb::ObjAdd => object_add(&mut args, schema),
            Verb::ObjUpdate => object_update(&mut args),
            Verb::ObjIncrBy => object_increment(&mut args),
            Verb::ObjDelete => object_delete(&mut args),
            Verb::AssocAdd => assoc_add(&mut args, schema, service),
            Verb::AssocDelete => {
                let (id1, kind, id2) = (args.id()?, args.assoc(schema)?, args.id()?);
                with_key_option(Write::AssocDelete { id1, atype: kind.atype, id2 }, &mut args)
            }
            Verb::AssocChangeType => {
                let (id1, from, id2) = (args.id()?, args.assoc(schema)?, args.id()?);
                let to = args.assoc(schema)?.atype;
                with_key_option(Write::AssocChangeType { id1, from: from.atype, id2, to }, &mut args)
            }
            _ => Err(SYNTAX.to_owned()),
        }
    }
}

/// Finishes parsing a command whose only option is `KEY`.
fn with_key_option(write: Write, args: &mut Args<'_>) -> Result<WriteCommand, ParseError> {
    let key = if args.accept("key") { Some(args.required()?.to_vec()) } else { None };
    args.finish()?;
    Ok(WriteCommand { op: WriteOp::Encoded(write), key })
}

fn object_add(args: &mut Args<'_>, schema: &Schema) -> Result<WriteCommand, ParseError> {
    let kind = object_kind(args, schema)?;
    let (mut placement, mut key, mut pairs) = (Placement::Anywhere, None, Vec::new());
    while args.remaining() > 0 {
        match () {
            () if placement == Placement::Anywhere && args.accept("near") => {
                placement = Placement::Near(args.id()?)
            }
            () if placement == Placement::Anywhere && args.accept("id") => {
                placement = Placement::Exactly(args.id()?)
            }
            () if args.accept("key") => key = Some(args.required()?.to_vec()),
            () if args.accept("fields") => pairs = args.pairs()?,
            () => return Err(SYNTAX.to_owned()),
        }
    }
    let data = args.encode(&kind.fields, &pairs)?;
    Ok(WriteCommand { op: WriteOp::Encoded(Write::ObjectAdd { otype: kind.otype, data, placement }), key })
}

fn object_update(args: &mut Args<'_>) -> Result<WriteCommand, ParseError> {
    let id = args.id()?;
    let (mut if_version, mut key) = (None, None);
    let (mut unset_names, mut pairs) = (Vec::new(), Vec::new());
    while args.remaining() > 0 {
        match () {
            () if args.accept("ifversion") => {
                if_version = Some(Version(args.number(1, i64::MAX)?.unsigned_abs()));
            }
            () if args.accept("key") => key = Some(args.required()?.to_vec()),
            () if args.accept("unset") => {
                let count = args.next_u32()? as usize;
                if count == 0 || count > args.remaining() {
                    return Err(SYNTAX.to_owned());
                }
                unset_names = Vec::with_capacity(count);
                for _ in 0..count {
                    unset_names.push(args.required()?.to_vec());
                }
            }
            () if args.accept("fields") => pairs = args.pairs()?,
            () => return Err(SYNTAX.to_owned()),
        }
    }
    if pairs.is_empty() && unset_names.is_empty() {
        return Err(SYNTAX.to_owned());
    }
    let set = pairs.into_iter().map(|(name, value)| (name.to_vec(), value.to_vec())).collect();
    Ok(WriteCommand { op: WriteOp::Update { id, set, unset: unset_names, if_version }, key })
}

fn object_increment(args: &mut Args<'_>) -> Result<WriteCommand, ParseError> {
    let id = args.id()?;
    let field = echo(args.required()?);
    let by = args.number(i64::MIN, i64::MAX)?;
    let mut increment = Increment { id, field, by, min: i64::MIN, max: i64::MAX };
    let mut key = None;
    while args.remaining() > 0 {
        match () {
            () if args.accept("min") => increment.min = args.number(i64::MIN, i64::MAX)?,
            () if args.accept("max") => increment.max = args.number(i64::MIN, i64::MAX)?,
            () if args.accept("key") => key = Some(args.required()?.to_vec()),
            () => return Err(SYNTAX.to_owned()),
        }
    }

    let operation = Operation::Increment(increment);
    Ok(WriteCommand { op: WriteOp::Conditional { operation, fingerprint: args.fingerprint() }, key })
}

fn object_delete(args: &mut Args<'_>) -> Result<WriteCommand, ParseError> {
    let id = args.id()?;
    let mut write = Write::ObjectDelete { id };
    let mut key = None;
    while args.remaining() > 0 {
        match () {
            () if args.accept("cascade") => write = Write::ObjectPurge { id },
            () if key.is_none() && args.accept("key") => key = Some(args.required()?.to_vec()),
            () => return Err(SYNTAX.to_owned()),
        }
    }
    Ok(WriteCommand { op: WriteOp::Encoded(write), key })
}

fn assoc_add(args: &mut Args<'_>, schema: &Schema, service: &Service) -> Result<WriteCommand, ParseError> {
    let (id1, kind, id2) = (args.id()?, args.assoc(schema)?, args.id()?);
    let (mut time, mut key, mut pairs) = (None, None, Vec::new());
    let mut if_absent = false;
    while args.remaining() > 0 {
        match () {
            () if args.accept("nx") => if_absent = true,
            () if args.accept("time") => time = Some(Time::from_seconds(args.next_u32()?)),
            () if args.accept("key") => key = Some(args.required()?.to_vec()),
            () if args.accept("fields") => pairs = args.pairs()?,
            () => return Err(SYNTAX.to_owned()),
        }
    }
    let data = args.encode(&kind.fields, &pairs)?;
    // A retry is assigned a later time, which is why the idempotency fingerprint excludes it.
    let time = time.unwrap_or_else(|| service.next_time());
    if if_absent {
        let operation = Operation::AssocAddIfAbsent(EdgeKey { id1, atype: kind.atype, id2 }, time, data);
        return Ok(WriteCommand {
            op: WriteOp::Conditional { operation, fingerprint: args.fingerprint() },
            key,
        });
    }
    let write = Write::AssocAdd { id1, atype: kind.atype, id2, time, data };
    Ok(WriteCommand { op: WriteOp::Encoded(write), key })
}

pub(super) fn encode_result(result: &OperationResult, format: Format<'_>, reply: &mut Reply<'_>) {
    match result {
        OperationResult::Write(WriteResult::ObjectAdded(id)) => encode::id(id.to_sql(), format.ids, reply),
        OperationResult::Write(WriteResult::ObjectUpdated(version)) => encode::count(version.0, reply),
        OperationResult::Write(
            WriteResult::ObjectDeleted(flag)
            | WriteResult::AssocAdded(flag)
            | WriteResult::AssocDeleted(flag)
            | WriteResult::AssocChanged(flag),
        ) => reply.int(i64::from(*flag)),
        OperationResult::Value(value) => reply.int(*value),
        OperationResult::Object(_, state) => encode::object(state, format, reply),
        OperationResult::Done => reply.ok(),
    }
}

impl GraphCommands {
    /// Executes the write and encodes its result.
    pub(super) async fn write(
        &self,
        command: WriteCommand,
        schema: &Arc<Schema>,
        session: &mut Session,
        deadline: Deadline,
        reply: &mut Reply<'_>,
    ) {
        match self.try_write(command, schema, &mut session.ticket, deadline).await {
            Ok(result) => encode_result(&result, Format { schema, ids: session.ids() }, reply),
            Err(error) => reply_error(&error, reply),
        }
    }

    async fn try_write(
        &self,
        command: WriteCommand,
        schema: &Arc<Schema>,
        ticket: &mut Ticket,
        deadline: Deadline,
    ) -> Result<OperationResult, GraphError> {
        let WriteCommand { op, key } = command;
        let write = match op {
            WriteOp::Encoded(write) => write,
            WriteOp::Conditional { operation, fingerprint } => {
                let key = key.map(|key| Service::idempotency_of(&key, fingerprint)).transpose()?;
                let transaction = Transaction { ops: vec![operation], key };
                let mut done = Box::pin(self.service.transact(schema, transaction, ticket, deadline)).await?;
                return done.results.pop().ok_or(GraphError::KeyReused);
            }
            WriteOp::Update { id, set, unset, if_version } => {
                self.encode_update(id, &set, &unset, if_version, ticket, deadline).await?
            }
        };
        let key = key.map(|key| Service::idempotency(&key, &write)).transpose()?;
        let changeset = self.service.write_encoded(schema, write, key, ticket, deadline).await?;
        Ok(OperationResult::Write(changeset.result))
    }

    /// Encodes an update's fields for the object's type.
    async fn encode_update(
        &self,
        id: Id,
        set: &[(Vec<u8>, Vec<u8>)],
        unset_names: &[Vec<u8>],
        if_version: Option<Version>,
        ticket: &Ticket,
        deadline: Deadline,
    ) -> Result<Write, GraphError> {
        let otype = self.type_of(id, ticket, deadline).await?;
        let schema = self.service.schema();
        let kind = schema.object_kind(otype).ok_or(GraphError::WrongType(id))?;
        let pairs: Vec<_> = set.iter().map(|(name, value)| (&name[..], &value[..])).collect();
        let set = encode_text(&kind.fields, &pairs).map_err(GraphError::Invalid)?;
        let unset_names = unset_names.iter().map(Vec::as_slice);
        let unset = unset(&kind.fields, unset_names, &set).map_err(GraphError::Invalid)?;
        Ok(Write::ObjectUpdate { id, set, unset, if_version })
    }

    /// An object's type never changes, so a cached one is correct. A cached absence is confirmed with a
    /// critical read.
    async fn type_of(&self, id: Id, ticket: &Ticket, deadline: Deadline) -> Result<ObjectType, GraphError> {
        for critical in [false, true] {
            let options = ReadOptions { ticket: (!ticket.is_empty()).then_some(ticket), critical, deadline };
            let state = self.service.follower().object(id, &options).await?.value;
            if let Some((otype, _)) = state.object {
                return Ok(otype);
            }
        }
        Err(GraphError::NoObject(id))
    }
}
