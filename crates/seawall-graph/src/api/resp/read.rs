//! RESP read commands: parsed, then served synchronously from the cache or asynchronously on a miss.

use seawall_net::resp::{Command, Reply};
use seawall_policy::deadline::Deadline;

use super::encode::Format;
use super::errors::{RETRY_MS, SYNTAX, reply_error};
use super::parse::{Args, ParseError, TimeUnit, echo};
use super::table::Verb;
use super::{GraphCommands, Session, encode, queries};
use crate::call::{AssocType, GraphError, Key, ObjectType, Time};
use crate::cursor::EdgeCursor;
use crate::follower::{ReadOptions, ReadResult};
use crate::id::Id;
use crate::limits::{MULTI_GET_BYTES_MAX, MULTI_GET_MAX, PAGE_DEFAULT, POINT_QUERY_MAX};
use crate::schema::{AssocKind, Schema};
use crate::service::Tier;
use crate::ticket::Ticket;
use crate::unique::UniqueKey;

#[derive(Debug, Clone, PartialEq)]
pub struct ReadCommand {
    pub(super) query: Query,
    /// Bypass the caches and read the store.
    pub(super) is_critical: bool,
    unit: TimeUnit,
}

/// A read's trailing options, in any order.
#[derive(Default)]
struct TrailingOptions {
    is_critical: bool,
    with_data: bool,
    unit: TimeUnit,
}

impl TrailingOptions {
    fn parse_range(&mut self, args: &mut Args<'_>) {
        loop {
            match () {
                () if args.accept("withdata") => self.with_data = true,
                () if args.accept("critical") => self.is_critical = true,
                () if args.accept("micros") => self.unit = TimeUnit::Micros,
                () => return,
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Query {
    Object(Id),
    Objects(Vec<Id>),
    Count { id1: Id, atype: AssocType },
    Counts { id1s: Vec<Id>, atype: AssocType },
    Range { id1: Id, atype: AssocType, pos: u32, limit: u32, with_data: bool },
    TimeRange { id1: Id, atype: AssocType, high: Time, low: Time, limit: u32, with_data: bool },
    Points { id1: Id, atype: AssocType, id2s: Id2s, high: Time, low: Time },
    Version(Tier, Key),
    Find(UniqueKey),
    ObjectScan { otype: ObjectType, after: Option<Id>, limit: u32 },
    AssocScan { id1: Id, atype: AssocType, after: Option<EdgeCursor>, limit: u32, with_data: bool },
}

/// The `id2`s of a point query. There is nearly always one, which needs no allocation.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Id2s {
    One([Id; 1]),
    Many(Vec<Id>),
}

impl Id2s {
    fn as_slice(&self) -> &[Id] {
        match self {
            Id2s::One(one) => one,
            Id2s::Many(many) => many,
        }
    }
}

impl ReadCommand {
    /// `OBJ.GET id`.
    #[inline]
    pub(super) fn object(command: &Command<'_>) -> Result<ReadCommand, ParseError> {
        let id = Args::new(command).id()?;
        Ok(ReadCommand { query: Query::Object(id), is_critical: false, unit: TimeUnit::Seconds })
    }

    /// Parses any command for which [`Verb::is_read`] is true.
    pub(super) fn parse(
        verb: Verb,
        command: &Command<'_>,
        schema: &Schema,
    ) -> Result<ReadCommand, ParseError> {
        let mut args = Args::new(command);
        let mut options = TrailingOptions::default();
        let query = match verb {
            Verb::ObjGet => Query::Object(args.id()?),
            Verb::ObjMGet => {
                if args.remaining() > MULTI_GET_MAX {
                    return Err(format!("ERR more than {MULTI_GET_MAX} ids"));
                }
                let mut ids = Vec::with_capacity(args.remaining());
                while args.remaining() > 0 {
                    ids.push(args.id()?);
                }
                Query::Objects(ids)
            }
            Verb::AssocCount => {
                let (id1, kind) = (args.id()?, args.assoc(schema)?);
                Query::Count { id1, atype: kind.atype }
            }
            Verb::AssocMCount => {
                let kind = args.assoc(schema)?;
                Query::Counts { id1s: args.ids(MULTI_GET_MAX)?, atype: kind.atype }
            }
            Verb::AssocRange => {
                let (id1, kind, pos) = (args.id()?, args.assoc(schema)?, args.next_u32()?);
                let limit = limit(&mut args, kind)?;
                options.parse_range(&mut args);
                Query::Range { id1, atype: kind.atype, pos, limit, with_data: options.with_data }
            }
            Verb::AssocTimeRange => {
                let (id1, kind) = (args.id()?, args.assoc(schema)?);
                let (high, low) = (args.time_bound()?, args.time_bound()?);
                let limit = limit(&mut args, kind)?;
                options.parse_range(&mut args);
                let (high, low) = (options.unit.high(high)?, options.unit.low(low)?);
                Query::TimeRange { id1, atype: kind.atype, high, low, limit, with_data: options.with_data }
            }
            Verb::AssocGet => return ReadCommand::points(args, schema),
            Verb::ObjFind => Query::Find(queries::unique_key(&mut args, schema)?),
            Verb::ObjScan => object_scan(&mut args, schema)?,
            Verb::AssocScan => assoc_scan(&mut args, schema, &mut options)?,
            Verb::GraphVersion => version(&mut args, schema)?,
            _ => return Err(SYNTAX.to_owned()),
        };
        // A multi-get has no options: it consumed every argument as an id.
        let is_critical = options.is_critical || args.accept("critical");
        args.finish()?;
        Ok(ReadCommand { query, is_critical, unit: options.unit })
    }

    fn points(mut args: Args<'_>, schema: &Schema) -> Result<ReadCommand, ParseError> {
        let (id1, kind) = (args.id()?, args.assoc(schema)?);
        let checkpoint = args.clone();
        let first = args.id()?;
        let id2s = if args.is_number() {
            args = checkpoint;
            Id2s::Many(args.ids(POINT_QUERY_MAX)?)
        } else {
            Id2s::One([first])
        };
        let (mut high, mut low, mut is_critical, mut unit) = (None, 0, false, TimeUnit::Seconds);
        while args.remaining() > 0 {
            match () {
                () if args.accept("high") => high = Some(args.time_bound()?),
                () if args.accept("low") => low = args.time_bound()?,
                () if args.accept("critical") => is_critical = true,
                () if args.accept("micros") => unit = TimeUnit::Micros,
                () => return Err(SYNTAX.to_owned()),
            }
        }
        let (high, low) = (high.map_or(Ok(Time::MAX), |high| unit.high(high))?, unit.low(low)?);
        let query = Query::Points { id1, atype: kind.atype, id2s, high, low };
        Ok(ReadCommand { query, is_critical, unit })
    }
}

/// Parses `limit`. A value above the type's limit is an error instead of being clamped silently.
fn limit(args: &mut Args<'_>, kind: &AssocKind) -> Result<u32, ParseError> {
    let limit = args.next_u32()?;
    if limit > kind.range_max {
        return Err(format!(
            "ERR a range of '{}' returns at most {} associations",
            kind.name, kind.range_max
        ));
    }
    Ok(limit)
}

fn object_scan(args: &mut Args<'_>, schema: &Schema) -> Result<Query, ParseError> {
    let otype = queries::object_kind(args, schema)?.otype;
    let after = queries::cursor(args)?;
    let limit = if args.accept("count") { args.next_u32()? } else { PAGE_DEFAULT };
    Ok(Query::ObjectScan { otype, after, limit })
}

fn assoc_scan(
    args: &mut Args<'_>,
    schema: &Schema,
    options: &mut TrailingOptions,
) -> Result<Query, ParseError> {
    let id1 = args.id()?;
    let kind = args.assoc(schema)?;
    let after = queries::cursor(args)?;

    options.parse_range(args);
    let limit = if args.accept("count") { limit(args, kind)? } else { PAGE_DEFAULT.min(kind.range_max) };
    options.parse_range(args);
    if limit == 0 {
        return Err(SYNTAX.to_owned());
    }
    Ok(Query::AssocScan { id1, atype: kind.atype, after, limit, with_data: options.with_data })
}

fn version(args: &mut Args<'_>, schema: &Schema) -> Result<Query, ParseError> {
    let tier = match () {
        () if args.accept("follower") => Tier::Follower,
        () if args.accept("leader") => Tier::Leader,
        () if args.accept("source") => Tier::Source,
        () => {
            let word = echo(args.required()?);
            return Err(format!("ERR unknown tier '{word}'; use FOLLOWER, LEADER or SOURCE"));
        }
    };
    let key = match () {
        () if args.accept("obj") => Key::Object(args.id()?),
        () if args.accept("list") => Key::List(args.id()?, args.assoc(schema)?.atype),
        () => return Err(SYNTAX.to_owned()),
    };
    Ok(Query::Version(tier, key))
}

/// Writes an array with `each`'s output for every id. On a cache miss or an oversized reply it writes
/// nothing, and the asynchronous path serves the request or reports the error.
fn encode_all_cached(
    len: usize,
    mut ids: impl Iterator<Item = Id>,
    reply: &mut Reply<'_>,
    each: impl Fn(Id, &mut Reply<'_>) -> Option<()>,
) -> Option<()> {
    let start = reply.len();
    reply.array(len);
    let result = ids.try_for_each(|id| {
        each(id, reply)?;
        (reply.len() - start <= MULTI_GET_BYTES_MAX).then_some(())
    });
    if result.is_none() {
        reply.truncate(start);
    }
    result
}

impl GraphCommands {
    fn read_options<'t>(read: &ReadCommand, ticket: &'t Ticket, deadline: Deadline) -> ReadOptions<'t> {
        ReadOptions { ticket: (!ticket.is_empty()).then_some(ticket), critical: read.is_critical, deadline }
    }

    /// Serves the read from the cache. Returns `false`, with nothing written, if it cannot.
    #[inline]
    pub(super) fn try_read_cached(
        &self,
        read: &ReadCommand,
        format: Format<'_>,
        ticket: &Ticket,
        deadline: Deadline,
        reply: &mut Reply<'_>,
    ) -> bool {
        if read.is_critical {
            return false;
        }
        let follower = self.service.follower();
        let options = GraphCommands::read_options(read, ticket, deadline);
        let found = match &read.query {
            Query::Object(id) => follower.with_cached_object(*id, &options, |version, object| {
                encode::fields(version, object, format, reply)
            }),
            Query::Objects(ids) => {
                encode_all_cached(ids.len(), follower.prefetched(ids), reply, |id, reply| {
                    follower.with_cached_object(id, &options, |version, object| {
                        encode::fields(version, object, format, reply)
                    })
                })
            }
            Query::Count { id1, atype } => {
                follower.cached_count(*id1, *atype, &options).map(|count| encode::count(count, reply))
            }
            Query::Counts { id1s, atype } => {
                encode_all_cached(id1s.len(), id1s.iter().copied(), reply, |id1, reply| {
                    follower.cached_count(id1, *atype, &options).map(|count| encode::count(count, reply))
                })
            }
            Query::Range { id1, atype, pos, limit, with_data } => follower
                .cached_range(*id1, *atype, *pos, *limit, &options)
                .map(|slice| encode::edges(&slice, *atype, *with_data, read.unit, format, reply)),
            Query::TimeRange { id1, atype, high, low, limit, with_data } => follower
                .cached_time_range(*id1, *atype, *high, *low, *limit, &options)
                .map(|slice| encode::edges(&slice, *atype, *with_data, read.unit, format, reply)),
            Query::Points { id1, atype, id2s, high, low } => follower
                .cached_points(*id1, *atype, id2s.as_slice(), *high, *low, &options)
                .map(|slice| encode::edges(&slice, *atype, true, read.unit, format, reply)),
            Query::Version(..) | Query::Find(_) | Query::ObjectScan { .. } | Query::AssocScan { .. } => None,
        };
        found.is_some()
    }

    /// Serves the read, waiting for the leader if necessary.
    pub(super) async fn read(
        &self,
        read: &ReadCommand,
        session: &Session,
        deadline: Deadline,
        reply: &mut Reply<'_>,
    ) {
        // It would otherwise be refused.
        self.service.follower().wait_for_confirmations(deadline.at).await;
        if let Err(error) = self.try_read(read, session, deadline, reply).await {
            reply_error(&error, reply);
        }
    }

    /// RESP cannot mark a reply, so it refuses one that may be older than the staleness bound.
    fn unmarked<T>(&self, result: ReadResult<T>) -> Result<T, GraphError> {
        let follower = self.service.follower();
        match result.is_stale.then(|| follower.stale_shard()).flatten() {
            None => Ok(result.value),
            Some(_) if follower.problem().is_some() => Err(GraphError::Standby),
            Some(shard) => Err(GraphError::Unavailable { shard, retry_ms: RETRY_MS }),
        }
    }

    async fn try_read(
        &self,
        read: &ReadCommand,
        session: &Session,
        deadline: Deadline,
        reply: &mut Reply<'_>,
    ) -> Result<(), GraphError> {
        let follower = self.service.follower();
        let options = GraphCommands::read_options(read, &session.ticket, deadline);
        let ids = session.ids();
        // Load the schema after the data, which may be newer than the schema that the command was parsed
        // with.
        let schema = || self.service.schema();
        match &read.query {
            Query::Object(id) => {
                let state = self.unmarked(follower.object(*id, &options).await?)?;
                encode::object(&state, Format { schema: &schema(), ids }, reply);
            }
            Query::Objects(object_ids) => {
                let states = self.unmarked(follower.objects(object_ids, &options).await?)?;
                let schema = schema();
                reply.array(states.len());
                states.iter().for_each(|state| encode::object(state, Format { schema: &schema, ids }, reply));
            }
            Query::Count { id1, atype } => {
                encode::count(self.unmarked(follower.count(*id1, *atype, &options).await?)?, reply);
            }
            Query::Counts { id1s, atype } => {
                let counts = self.unmarked(follower.counts(id1s, *atype, &options).await?)?;
                reply.array(counts.len());
                counts.iter().for_each(|count| encode::count(*count, reply));
            }
            Query::Range { id1, atype, pos, limit, with_data } => {
                let slice = self.unmarked(follower.range(*id1, *atype, *pos, *limit, &options).await?)?;
                let format = Format { schema: &schema(), ids };
                encode::edges(&slice, *atype, *with_data, read.unit, format, reply);
            }
            Query::TimeRange { id1, atype, high, low, limit, with_data } => {
                let slice =
                    self.unmarked(follower.time_range(*id1, *atype, *high, *low, *limit, &options).await?)?;
                let format = Format { schema: &schema(), ids };
                encode::edges(&slice, *atype, *with_data, read.unit, format, reply);
            }
            Query::Points { id1, atype, id2s, high, low } => {
                let slice = self
                    .unmarked(follower.points(*id1, *atype, id2s.as_slice(), *high, *low, &options).await?)?;
                encode::edges(&slice, *atype, true, read.unit, Format { schema: &schema(), ids }, reply);
            }
            // These are boxed, so that the futures of other misses stay small.
            Query::Find(key) => match Box::pin(follower.find(*key, &options)).await? {
                Some(object) => encode::object_with_id(&object, Format { schema: &schema(), ids }, reply),
                None => reply.null(),
            },
            Query::ObjectScan { otype, after, limit } => {
                let upstream = self.service.upstream();
                let page =
                    Box::pin(upstream.objects_of_type(*otype, *after, *limit as usize, deadline)).await?;
                let format = Format { schema: &schema(), ids };
                queries::begin_page(page.next, reply);
                reply.array(page.objects.len());
                page.objects.iter().for_each(|object| encode::object_with_id(object, format, reply));
            }
            Query::AssocScan { id1, atype, after, limit, with_data } => {
                let reading =
                    Box::pin(follower.page(*id1, *atype, *after, (Time::MAX, Time::MIN), *limit, &options));
                let slice = self.unmarked(reading.await?)?;
                let format = Format { schema: &schema(), ids };
                queries::begin_page(EdgeCursor::after(&slice, *limit), reply);
                encode::edges(&slice, *atype, *with_data, read.unit, format, reply);
            }
            Query::Version(tier, key) => match self.service.version(*tier, *key, deadline).await? {
                Some(version) => encode::count(version.0, reply),
                None => reply.null(),
            },
        }
        Ok(())
    }
}
