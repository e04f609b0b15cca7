//! Objects and associations as answers.

use seawall_net::resp::{Protocol, Reply};

use super::parse::TimeUnit;
use crate::api::ids::IdFormat;
use crate::call::{AssocType, Key, ObjectType, Time, Version};
use crate::follower::{Part, Since};
use crate::message::ObjectState;
use crate::schema::{Field, FieldType, FieldValue, Schema, value, walk};

/// What a reply depends on besides its data and the protocol version.
#[derive(Clone, Copy)]
pub(super) struct Format<'s> {
    pub(super) schema: &'s Schema,
    pub(super) ids: IdFormat,
}

/// An id, or another number that needs all 63 bits.
#[inline]
pub(super) fn id(id: i64, format: IdFormat, reply: &mut Reply<'_>) {
    match format {
        IdFormat::Integer => reply.int(id),
        IdFormat::String => reply.bulk_int(id),
    }
}

#[inline]
fn time(time: Time, unit: TimeUnit, reply: &mut Reply<'_>) {
    match unit {
        TimeUnit::Seconds => reply.int(i64::from(time.seconds())),
        TimeUnit::Micros => count(time.as_micros(), reply),
    }
}

/// A number that is never negative.
pub(super) fn count(count: u64, reply: &mut Reply<'_>) {
    reply.int(i64::try_from(count).unwrap_or(i64::MAX));
}

/// An object as a map.
pub(super) fn object(state: &ObjectState, format: Format<'_>, reply: &mut Reply<'_>) {
    let object = state.object.as_ref().map(|(otype, data)| (*otype, &data.bytes()[..]));
    fields(state.version, object, format, reply);
}

/// An object as a map: its type, its version, then its fields by name; nothing where there is none.
pub(super) fn fields(
    version: Version,
    object: Option<(ObjectType, &[u8])>,
    Format { schema, ids }: Format<'_>,
    reply: &mut Reply<'_>,
) {
    let Some((otype, data)) = object else { return reply.null() };
    let kind = schema.object_kind(otype);
    let fields = kind.map_or(&[][..], |kind| &kind.fields);
    reply.map(2 + known(fields, data).count());
    // `bulk`, made ready: every object has them.
    reply.raw(b"$4\r\ntype\r\n");
    match kind {
        Some(kind) => reply.bulk(kind.name.as_bytes()),
        // A type taken out of the schema; what is stored of it is still there.
        None => reply.bulk_int(i64::from(otype.0)),
    }
    reply.raw(b"$7\r\nversion\r\n");
    int(i64::try_from(version.0).unwrap_or(i64::MAX), reply);
    known(fields, data).for_each(|(field, raw)| pair(field, raw, ids, reply));
}

/// The fields there are that the schema knows, each with its encoded value.
fn known<'a>(fields: &'a [Field], data: &'a [u8]) -> impl Iterator<Item = (&'a Field, &'a [u8])> {
    let mut fields = fields.iter();
    let mut next = fields.next();
    walk(data).filter_map(move |(number, raw)| {
        // Both are sorted by number.
        while next.is_some_and(|field| field.number < number) {
            next = fields.next();
        }
        next.filter(|field| field.number == number).map(|field| (field, raw))
    })
}

/// What has changed: the place to ask from next time, then what changed, each as an id and the name of its list, which
/// is nothing for the object itself.
pub(super) fn since(since: &Since, Format { schema, ids }: Format<'_>, reply: &mut Reply<'_>) {
    reply.array(3);
    id(since.at.life.cast_signed(), ids, reply);
    count(since.at.number, reply);
    let Some(keys) = &since.keys else { return reply.null() };
    reply.array(2 * keys.len());
    for key in keys {
        id(key.id().to_sql(), ids, reply);
        match key {
            Key::Object(_) => reply.null(),
            Key::List(_, atype) => match schema.assoc_kind(*atype) {
                Some(kind) => reply.bulk(kind.name.as_bytes()),
                None => reply.bulk_int(i64::from(atype.0)),
            },
        }
    }
}

/// Associations: end and time of each in turn; with data, each as end, time and a map of its fields.
pub(super) fn part(
    part: &Part,
    atype: AssocType,
    with_data: bool,
    unit: TimeUnit,
    Format { schema, ids }: Format<'_>,
    reply: &mut Reply<'_>,
) {
    let edges = part.iter();
    if !with_data {
        reply.array(2 * part.len);
        edges.for_each(|edge| {
            id(edge.id2.to_sql(), ids, reply);
            time(edge.time, unit, reply);
        });
        return;
    }
    let fields = schema.assoc_kind(atype).map_or(&[][..], |kind| &kind.fields);
    reply.array(part.len);
    edges.for_each(|edge| {
        reply.array(3);
        id(edge.id2.to_sql(), ids, reply);
        time(edge.time, unit, reply);
        reply.map(known(fields, edge.data).count());
        known(fields, edge.data).for_each(|(field, raw)| pair(field, raw, ids, reply));
    });
}

#[inline]
fn pair(field: &Field, raw: &[u8], ids: IdFormat, reply: &mut Reply<'_>) {
    reply.bulk(field.name.as_bytes());
    // Bytes are bytes here: that text is UTF-8 was checked when it was written.
    if matches!(field.holds, FieldType::Text | FieldType::Bytes) {
        return reply.bulk(raw);
    }
    match value(field.holds, raw) {
        Some(FieldValue::Int(number)) if ids == IdFormat::String => reply.bulk_int(number),
        Some(FieldValue::Int(number)) => int(number, reply),
        Some(FieldValue::Real(number)) => reply.double(number),
        Some(FieldValue::Bool(is)) if reply.protocol() == Protocol::Three => reply.boolean(is),
        // What a write takes, so that what is read can be written.
        Some(FieldValue::Bool(is)) => reply.bulk(if is { b"true" } else { b"false" }),
        Some(FieldValue::Text(text)) => reply.bulk(text.as_bytes()),
        Some(FieldValue::Bytes(bytes)) => reply.bulk(bytes),
        None => reply.null(),
    }
}

/// Among values of a map: text in the older form, as HGETALL has it.
fn int(number: i64, reply: &mut Reply<'_>) {
    match reply.protocol() {
        Protocol::Two => reply.bulk_int(number),
        Protocol::Three => reply.int(number),
    }
}
