//! The arguments of `OBJ.FIND`, and the cursors of the scans. As with Redis's `SCAN`, the cursor `0` starts and ends one.

use std::str::FromStr;

use seawall_net::resp::Reply;

use super::parse::{Args, ParseError, echo};
use crate::cursor::InvalidCursor;
use crate::schema::{ObjectKind, Schema, encode_text};
use crate::unique::UniqueKey;

pub(super) fn object_kind<'s>(args: &mut Args<'_>, schema: &'s Schema) -> Result<&'s ObjectKind, ParseError> {
    let name = args.required()?;
    let kind = std::str::from_utf8(name).ok().and_then(|name| schema.object(name));
    kind.ok_or_else(|| format!("ERR unknown object type '{}'", echo(name)))
}

/// `type field value`.
pub(super) fn unique_key(args: &mut Args<'_>, schema: &Schema) -> Result<UniqueKey, ParseError> {
    let kind = object_kind(args, schema)?;
    let name = args.required()?;
    let value = args.required()?;

    let data = encode_text(&kind.fields, &[(name, value)]).map_err(|error| format!("ERR {error}"))?;
    UniqueKey::for_lookup(kind, &data).map_err(|error| format!("ERR {error}"))
}

pub(super) fn cursor<C: FromStr>(args: &mut Args<'_>) -> Result<Option<C>, ParseError> {
    let word = args.required()?;
    if word == b"0" {
        return Ok(None);
    }
    let cursor = std::str::from_utf8(word).ok().and_then(|text| text.parse::<C>().ok());
    cursor.map(Some).ok_or_else(|| format!("ERR {InvalidCursor}"))
}

/// Begins a scan's reply. The array of results must follow.
pub(super) fn begin_page(next: Option<impl ToString>, reply: &mut Reply<'_>) {
    reply.array(2);
    reply.bulk(next.map_or_else(|| "0".to_owned(), |next| next.to_string()).as_bytes());
}
