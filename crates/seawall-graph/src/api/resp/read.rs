//! Reads: what is asked, from memory at once or by waiting.

use seawall_net::resp::{Command, Reply};
use seawall_policy::deadline::Deadline;

use super::encode::Format;
use super::errors::{SYNTAX, refuse};
use super::parse::{TimeUnit, Words, Wrong, shown};
use super::table::Verb;
use super::{Client, Graph, encode};
use crate::call::{AssocType, Key, Refusal, Time};
use crate::follower::View;
use crate::id::Id;
use crate::limits::{MANY_BYTES_MAX, MANY_MAX, POINTS_MAX};
use crate::schema::{AssocKind, Schema};
use crate::service::Place;
use crate::ticket::Ticket;

/// A read, understood.
#[derive(Debug, Clone, PartialEq)]
pub struct Read {
    pub(super) what: What,
    /// The source itself has to be asked.
    pub(super) is_critical: bool,
    unit: TimeUnit,
}

/// The options that end a read, in any order.
#[derive(Default)]
struct Options {
    is_critical: bool,
    with_data: bool,
    unit: TimeUnit,
}

impl Options {
    fn of_range(words: &mut Words<'_>) -> Options {
        let mut options = Options::default();
        loop {
            match () {
                () if words.skip("withdata") => options.with_data = true,
                () if words.skip("critical") => options.is_critical = true,
                () if words.skip("micros") => options.unit = TimeUnit::Micros,
                () => return options,
            }
        }
    }
}

/// What is asked for.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum What {
    Object(Id),
    Objects(Vec<Id>),
    Count { id1: Id, atype: AssocType },
    Counts { id1s: Vec<Id>, atype: AssocType },
    Range { id1: Id, atype: AssocType, pos: u32, limit: u32, with_data: bool },
    TimeRange { id1: Id, atype: AssocType, high: Time, low: Time, limit: u32, with_data: bool },
    Points { id1: Id, atype: AssocType, id2s: Ends, high: Time, low: Time },
    Version(Place, Key),
}

/// The ends a point read names: nearly always one, and that takes no allocation.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Ends {
    One([Id; 1]),
    Many(Vec<Id>),
}

impl Ends {
    fn all(&self) -> &[Id] {
        match self {
            Ends::One(one) => one,
            Ends::Many(many) => many,
        }
    }
}

impl Read {
    /// `OBJ.GET id`.
    #[inline]
    pub(super) fn object(command: &Command<'_>) -> Result<Read, Wrong> {
        let id = Words::of(command).id()?;
        Ok(Read { what: What::Object(id), is_critical: false, unit: TimeUnit::Seconds })
    }

    /// Any of those for which [`Verb::is_read`] holds.
    pub(super) fn parse(verb: Verb, command: &Command<'_>, schema: &Schema) -> Result<Read, Wrong> {
        let mut words = Words::of(command);
        let mut options = Options::default();
        let what = match verb {
            Verb::ObjGet => What::Object(words.id()?),
            Verb::ObjMGet => {
                if words.left() > MANY_MAX {
                    return Err(format!("ERR more than {MANY_MAX} ids"));
                }
                let mut ids = Vec::with_capacity(words.left());
                while words.left() > 0 {
                    ids.push(words.id()?);
                }
                What::Objects(ids)
            }
            Verb::AssocCount => {
                let (id1, kind) = (words.id()?, words.assoc(schema)?);
                What::Count { id1, atype: kind.atype }
            }
            Verb::AssocMCount => {
                let kind = words.assoc(schema)?;
                What::Counts { id1s: words.ids(MANY_MAX)?, atype: kind.atype }
            }
            Verb::AssocRange => {
                let (id1, kind, pos) = (words.id()?, words.assoc(schema)?, words.small()?);
                let limit = limit(&mut words, kind)?;
                options = Options::of_range(&mut words);
                What::Range { id1, atype: kind.atype, pos, limit, with_data: options.with_data }
            }
            Verb::AssocTimeRange => {
                let (id1, kind) = (words.id()?, words.assoc(schema)?);
                let (high, low) = (words.bound()?, words.bound()?);
                let limit = limit(&mut words, kind)?;
                options = Options::of_range(&mut words);
                let (high, low) = (options.unit.high(high)?, options.unit.low(low)?);
                What::TimeRange { id1, atype: kind.atype, high, low, limit, with_data: options.with_data }
            }
            Verb::AssocGet => return Read::points(words, schema),
            Verb::GraphVersion => version(&mut words, schema)?,
            _ => return Err(SYNTAX.to_owned()),
        };
        // A multi-get ends with its ids.
        let is_critical = options.is_critical || words.skip("critical");
        words.end()?;
        Ok(Read { what, is_critical, unit: options.unit })
    }

    fn points(mut words: Words<'_>, schema: &Schema) -> Result<Read, Wrong> {
        let (id1, kind) = (words.id()?, words.assoc(schema)?);
        let all = words.clone();
        let first = words.id()?;
        let id2s = if words.is_number() {
            words = all;
            Ends::Many(words.ids(POINTS_MAX)?)
        } else {
            Ends::One([first])
        };
        let (mut high, mut low, mut is_critical, mut unit) = (None, 0, false, TimeUnit::Seconds);
        while words.left() > 0 {
            match () {
                () if words.skip("high") => high = Some(words.bound()?),
                () if words.skip("low") => low = words.bound()?,
                () if words.skip("critical") => is_critical = true,
                () if words.skip("micros") => unit = TimeUnit::Micros,
                () => return Err(SYNTAX.to_owned()),
            }
        }
        let (high, low) = (high.map_or(Ok(Time::MAX), |high| unit.high(high))?, unit.low(low)?);
        Ok(Read { what: What::Points { id1, atype: kind.atype, id2s, high, low }, is_critical, unit })
    }
}

/// How many associations at most; above the type's cap is an error rather than a surprise.
fn limit(words: &mut Words<'_>, kind: &AssocKind) -> Result<u32, Wrong> {
    let limit = words.small()?;
    if limit > kind.range_max {
        return Err(format!("ERR a range of '{}' gives {} associations at most", kind.name, kind.range_max));
    }
    Ok(limit)
}

fn version(words: &mut Words<'_>, schema: &Schema) -> Result<What, Wrong> {
    let place = match () {
        () if words.skip("follower") => Place::Follower,
        () if words.skip("leader") => Place::Leader,
        () if words.skip("source") => Place::Source,
        () => return Err(format!("ERR no place '{}'; use FOLLOWER, LEADER or SOURCE", shown(words.word()?))),
    };
    let key = match () {
        () if words.skip("obj") => Key::Object(words.id()?),
        () if words.skip("list") => Key::List(words.id()?, words.assoc(schema)?.atype),
        () => return Err(SYNTAX.to_owned()),
    };
    Ok(What::Version(place, key))
}

/// An array with what `each` writes for every id, or nothing at all where one is not in memory or all together are too
/// much: then who waits for them says so.
fn all_now(
    len: usize,
    mut ids: impl Iterator<Item = Id>,
    reply: &mut Reply<'_>,
    each: impl Fn(Id, &mut Reply<'_>) -> Option<()>,
) -> Option<()> {
    let begin = reply.len();
    reply.array(len);
    let all = ids.try_for_each(|id| {
        each(id, reply)?;
        (reply.len() - begin <= MANY_BYTES_MAX).then_some(())
    });
    if all.is_none() {
        reply.cut_back(begin);
    }
    all
}

impl Graph {
    fn view<'t>(read: &Read, ticket: &'t Ticket, deadline: Deadline) -> View<'t> {
        View { ticket: (!ticket.is_empty()).then_some(ticket), critical: read.is_critical, deadline }
    }

    /// Answers from memory; false where it cannot, and then nothing was written.
    #[inline]
    pub(super) fn answer_now(
        &self,
        read: &Read,
        format: Format<'_>,
        ticket: &Ticket,
        deadline: Deadline,
        reply: &mut Reply<'_>,
    ) -> bool {
        if read.is_critical {
            return false;
        }
        let follower = self.service.follower();
        let view = Graph::view(read, ticket, deadline);
        let found = match &read.what {
            What::Object(id) => follower
                .show_now(*id, &view, |version, object| encode::fields(version, object, format, reply)),
            What::Objects(ids) => all_now(ids.len(), follower.prefetched(ids), reply, |id, reply| {
                follower.show_now(id, &view, |version, object| encode::fields(version, object, format, reply))
            }),
            What::Count { id1, atype } => {
                follower.count_now(*id1, *atype, &view).map(|count| encode::count(count, reply))
            }
            What::Counts { id1s, atype } => all_now(id1s.len(), id1s.iter().copied(), reply, |id1, reply| {
                follower.count_now(id1, *atype, &view).map(|count| encode::count(count, reply))
            }),
            What::Range { id1, atype, pos, limit, with_data } => follower
                .range_now(*id1, *atype, *pos, *limit, &view)
                .map(|part| encode::part(&part, *atype, *with_data, read.unit, format, reply)),
            What::TimeRange { id1, atype, high, low, limit, with_data } => follower
                .time_range_now(*id1, *atype, *high, *low, *limit, &view)
                .map(|part| encode::part(&part, *atype, *with_data, read.unit, format, reply)),
            What::Points { id1, atype, id2s, high, low } => follower
                .points_now(*id1, *atype, id2s.all(), *high, *low, &view)
                .map(|part| encode::part(&part, *atype, true, read.unit, format, reply)),
            What::Version(..) => None,
        };
        found.is_some()
    }

    /// Answers, however long it takes.
    pub(super) async fn read(&self, read: &Read, client: &Client, deadline: Deadline, reply: &mut Reply<'_>) {
        if let Err(refusal) = self.try_read(read, client, deadline, reply).await {
            refuse(&refusal, reply);
        }
    }

    async fn try_read(
        &self,
        read: &Read,
        client: &Client,
        deadline: Deadline,
        reply: &mut Reply<'_>,
    ) -> Result<(), Refusal> {
        let follower = self.service.follower();
        let view = Graph::view(read, &client.ticket, deadline);
        let ids = client.ids();
        // The schema is asked for behind the data, which may be younger than the one the command was read with.
        let schema = || self.service.schema();
        match &read.what {
            What::Object(id) => {
                let state = follower.object(*id, &view).await?.value;
                encode::object(&state, Format { schema: &schema(), ids }, reply);
            }
            What::Objects(wanted) => {
                let states = follower.objects(wanted, &view).await?.value;
                let schema = schema();
                reply.array(states.len());
                states.iter().for_each(|state| encode::object(state, Format { schema: &schema, ids }, reply));
            }
            What::Count { id1, atype } => {
                encode::count(follower.count(*id1, *atype, &view).await?.value, reply);
            }
            What::Counts { id1s, atype } => {
                let counts = follower.counts(id1s, *atype, &view).await?.value;
                reply.array(counts.len());
                counts.iter().for_each(|count| encode::count(*count, reply));
            }
            What::Range { id1, atype, pos, limit, with_data } => {
                let part = follower.range(*id1, *atype, *pos, *limit, &view).await?.value;
                encode::part(&part, *atype, *with_data, read.unit, Format { schema: &schema(), ids }, reply);
            }
            What::TimeRange { id1, atype, high, low, limit, with_data } => {
                let part = follower.time_range(*id1, *atype, *high, *low, *limit, &view).await?.value;
                encode::part(&part, *atype, *with_data, read.unit, Format { schema: &schema(), ids }, reply);
            }
            What::Points { id1, atype, id2s, high, low } => {
                let part = follower.points(*id1, *atype, id2s.all(), *high, *low, &view).await?.value;
                encode::part(&part, *atype, true, read.unit, Format { schema: &schema(), ids }, reply);
            }
            What::Version(place, key) => match self.service.version(*place, *key, deadline).await? {
                Some(version) => encode::count(version.0, reply),
                None => reply.null(),
            },
        }
        Ok(())
    }
}
