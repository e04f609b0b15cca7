//! Encodes objects and associations as RESP replies.

use seawall_net::resp::{Protocol, Reply};

use super::parse::TimeUnit;
use crate::api::ids::IdFormat;
use crate::call::{AssocType, Key, Object, ObjectType, Time, Version};
use crate::edges::EdgeSlice;
use crate::follower::RecentChanges;
use crate::message::ObjectState;
use crate::schema::{Field, FieldType, FieldValue, Schema, decode_value, raw_fields};

/// JavaScript's `Number.MAX_SAFE_INTEGER`.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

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

pub(super) fn object(state: &ObjectState, format: Format<'_>, reply: &mut Reply<'_>) {
    let object = state.object.as_ref().map(|(otype, data)| (*otype, &data.bytes()[..]));
    fields(state.version, object, format, reply);
}

/// An object as a map of its type, its version and its fields by name; null if it does not exist.
pub(super) fn fields(
    version: Version,
    object: Option<(ObjectType, &[u8])>,
    format: Format<'_>,
    reply: &mut Reply<'_>,
) {
    let Some((otype, data)) = object else { return reply.null() };
    object_map(None, version, otype, data, format, reply);
}

/// Like [`fields`], with the `id` first.
pub(super) fn object_with_id(object: &Object, format: Format<'_>, reply: &mut Reply<'_>) {
    object_map(Some(object.id.to_sql()), object.version, object.otype, object.data.bytes(), format, reply);
}

#[inline]
fn object_map(
    id: Option<i64>,
    version: Version,
    otype: ObjectType,
    data: &[u8],
    format: Format<'_>,
    reply: &mut Reply<'_>,
) {
    let kind = format.schema.object_kind(otype);
    let fields = kind.map_or(&[][..], |kind| &kind.fields);
    reply.map(usize::from(id.is_some()) + 2 + known_fields(fields, data).count());
    if let Some(id) = id {
        reply.bulk(b"id");
        id_value(id, format.ids, reply);
    }
    // Pre-encoded bulk strings, because every object has these keys.
    reply.raw(b"$4\r\ntype\r\n");
    match kind {
        Some(kind) => reply.bulk(kind.name.as_bytes()),
        // The type was removed from the schema, but its stored objects remain.
        None => reply.bulk_int(i64::from(otype.0)),
    }
    reply.raw(b"$7\r\nversion\r\n");
    int(i64::try_from(version.0).unwrap_or(i64::MAX), reply);
    known_fields(fields, data).for_each(|(field, raw)| field_entry(field, raw, format, reply));
}

/// The stored fields that the schema defines, each with its encoded value.
fn known_fields<'a>(fields: &'a [Field], data: &'a [u8]) -> impl Iterator<Item = (&'a Field, &'a [u8])> {
    let mut fields = fields.iter();
    let mut next = fields.next();
    raw_fields(data).filter_map(move |(number, raw)| {
        // Both are sorted by number.
        while next.is_some_and(|field| field.number < number) {
            next = fields.next();
        }
        next.filter(|field| field.number == number).map(|field| (field, raw))
    })
}

/// The `GRAPH.CHANGES` reply: the next cursor, then each changed key as an id and a list name (null for an
/// object).
pub(super) fn changes(changes: &RecentChanges, Format { schema, ids }: Format<'_>, reply: &mut Reply<'_>) {
    reply.array(3);
    id(changes.cursor.incarnation.cast_signed(), ids, reply);
    count(changes.cursor.sequence, reply);
    let Some(keys) = &changes.keys else { return reply.null() };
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

/// Associations as a flat array of `id2` and time. With data, each is an array of `id2`, time and a field
/// map.
pub(super) fn edges(
    slice: &EdgeSlice,
    atype: AssocType,
    with_data: bool,
    unit: TimeUnit,
    format @ Format { schema, ids }: Format<'_>,
    reply: &mut Reply<'_>,
) {
    let edges = slice.iter();
    if !with_data {
        reply.array(2 * slice.len);
        edges.for_each(|edge| {
            id(edge.id2.to_sql(), ids, reply);
            time(edge.time, unit, reply);
        });
        return;
    }
    let fields = schema.assoc_kind(atype).map_or(&[][..], |kind| &kind.fields);
    reply.array(slice.len);
    edges.for_each(|edge| {
        reply.array(3);
        id(edge.id2.to_sql(), ids, reply);
        time(edge.time, unit, reply);
        reply.map(known_fields(fields, edge.data).count());
        known_fields(fields, edge.data).for_each(|(field, raw)| field_entry(field, raw, format, reply));
    });
}

#[inline]
fn field_entry(field: &Field, raw: &[u8], Format { schema, ids }: Format<'_>, reply: &mut Reply<'_>) {
    reply.bulk(field.name.as_bytes());
    // Text was validated as UTF-8 when it was written.
    if matches!(field.field_type, FieldType::Text | FieldType::Bytes) {
        return reply.bulk(raw);
    }
    match decode_value(field.field_type, raw) {
        // In a schema without `id` fields, any `int` may be an id.
        Some(FieldValue::Int(number))
            if schema.has_id_fields() && number.unsigned_abs() <= SAFE_INTEGER_MAX =>
        {
            int(number, reply)
        }
        Some(FieldValue::Int(number) | FieldValue::Id(number)) => id_value(number, ids, reply),
        Some(FieldValue::Real(number)) => reply.double(number),
        Some(FieldValue::Bool(flag)) if reply.protocol() == Protocol::Three => reply.boolean(flag),
        // Use the form that writes accept, so values round-trip.
        Some(FieldValue::Bool(flag)) => reply.bulk(if flag { b"true" } else { b"false" }),
        Some(FieldValue::Text(text)) => reply.bulk(text.as_bytes()),
        Some(FieldValue::Bytes(bytes)) => reply.bulk(bytes),
        None => reply.null(),
    }
}

/// A map value that may need all 63 bits.
fn id_value(number: i64, ids: IdFormat, reply: &mut Reply<'_>) {
    if ids == IdFormat::String { reply.bulk_int(number) } else { int(number, reply) }
}

/// An integer map value. RESP2 sends it as a string, as `HGETALL` does.
fn int(number: i64, reply: &mut Reply<'_>) {
    match reply.protocol() {
        Protocol::Two => reply.bulk_int(number),
        Protocol::Three => reply.int(number),
    }
}
