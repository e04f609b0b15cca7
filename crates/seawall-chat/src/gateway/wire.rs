//! The binary encoding of journal entries.
//!
//! ```text
//! lsn: varint | tag: u8 | fields of the tag
//! ```
//! Ids take eight bytes, hashes and session ids are stored raw, and all other numbers are varints (seven bits
//! per byte, least significant first). Lists and payloads are length-prefixed. The journal adds checksums,
//! but the decoder still accepts arbitrary input safely: it allocates no more than the input could hold and
//! rejects truncated or trailing bytes.

use std::sync::Arc;

use bytes::Bytes;
use seawall_net::varint;
use seawall_store::Position;

use super::cursor::{ClientShard, SessionCursor};
use super::entry::{Checkpoint, Entry, EntryBody, Recipients, SessionId};
use super::view::View;
use crate::event::EventKind;
use crate::id::Id;

/// The bytes are not a valid entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed gateway journal entry")]
pub struct DecodeError;

const DISPATCH: u8 = 1;
const VIEW: u8 = 2;
const CHECKPOINT: u8 = 3;
const SESSION_ENDED: u8 = 4;
const PROGRESS: u8 = 5;

const TO_GUILD: u8 = 1;
const TO_CHANNEL: u8 = 2;
const TO_USERS: u8 = 3;
const TO_SESSION: u8 = 4;

/// An event kind is encoded as its index here. Only append; never remove or reorder.
const KINDS: [EventKind; 46] = [
    EventKind::GuildCreate,
    EventKind::GuildUpdate,
    EventKind::GuildDelete,
    EventKind::ChannelCreate,
    EventKind::ChannelUpdate,
    EventKind::ChannelDelete,
    EventKind::ChannelPinsUpdate,
    EventKind::RoleCreate,
    EventKind::RoleUpdate,
    EventKind::RoleDelete,
    EventKind::MemberAdd,
    EventKind::MemberUpdate,
    EventKind::MemberRemove,
    EventKind::MembersChunk,
    EventKind::BanAdd,
    EventKind::BanRemove,
    EventKind::InviteCreate,
    EventKind::InviteDelete,
    EventKind::PresenceUpdate,
    EventKind::MessageCreate,
    EventKind::MessageUpdate,
    EventKind::MessageDelete,
    EventKind::MessageDeleteBulk,
    EventKind::ReactionAdd,
    EventKind::ReactionRemove,
    EventKind::ReactionRemoveAll,
    EventKind::ReactionRemoveEmoji,
    EventKind::TypingStart,
    EventKind::UserUpdate,
    EventKind::Resumed,
    EventKind::RateLimited,
    EventKind::InteractionCreate,
    EventKind::InteractionSuccess,
    EventKind::ModalCreate,
    EventKind::AutocompleteResponse,
    EventKind::WebhooksUpdate,
    EventKind::ThreadCreate,
    EventKind::ThreadUpdate,
    EventKind::ThreadDelete,
    EventKind::ThreadListSync,
    EventKind::ThreadMembersUpdate,
    EventKind::MessageAck,
    EventKind::UserGuildSettingsUpdate,
    EventKind::AuditLogEntryCreate,
    EventKind::RecipientAdd,
    EventKind::RecipientRemove,
];

const fn code(t: EventKind) -> u8 {
    match t {
        EventKind::GuildCreate => 0,
        EventKind::GuildUpdate => 1,
        EventKind::GuildDelete => 2,
        EventKind::ChannelCreate => 3,
        EventKind::ChannelUpdate => 4,
        EventKind::ChannelDelete => 5,
        EventKind::ChannelPinsUpdate => 6,
        EventKind::RoleCreate => 7,
        EventKind::RoleUpdate => 8,
        EventKind::RoleDelete => 9,
        EventKind::MemberAdd => 10,
        EventKind::MemberUpdate => 11,
        EventKind::MemberRemove => 12,
        EventKind::MembersChunk => 13,
        EventKind::BanAdd => 14,
        EventKind::BanRemove => 15,
        EventKind::InviteCreate => 16,
        EventKind::InviteDelete => 17,
        EventKind::PresenceUpdate => 18,
        EventKind::MessageCreate => 19,
        EventKind::MessageUpdate => 20,
        EventKind::MessageDelete => 21,
        EventKind::MessageDeleteBulk => 22,
        EventKind::ReactionAdd => 23,
        EventKind::ReactionRemove => 24,
        EventKind::ReactionRemoveAll => 25,
        EventKind::ReactionRemoveEmoji => 26,
        EventKind::TypingStart => 27,
        EventKind::UserUpdate => 28,
        EventKind::Resumed => 29,
        EventKind::RateLimited => 30,
        EventKind::InteractionCreate => 31,
        EventKind::InteractionSuccess => 32,
        EventKind::ModalCreate => 33,
        EventKind::AutocompleteResponse => 34,
        EventKind::WebhooksUpdate => 35,
        EventKind::ThreadCreate => 36,
        EventKind::ThreadUpdate => 37,
        EventKind::ThreadDelete => 38,
        EventKind::ThreadListSync => 39,
        EventKind::ThreadMembersUpdate => 40,
        EventKind::MessageAck => 41,
        EventKind::UserGuildSettingsUpdate => 42,
        EventKind::AuditLogEntryCreate => 43,
        EventKind::RecipientAdd => 44,
        EventKind::RecipientRemove => 45,
    }
}

impl Entry {
    /// Appends the encoded entry to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.lsn);
        match &self.body {
            EntryBody::Dispatch { origin, to, t, author, mentions, d } => {
                out.push(DISPATCH);
                put_option(out, origin.as_ref(), |out, (shard, at)| {
                    varint::put(out, u64::from(*shard));
                    varint::put(out, at.0);
                });
                put_recipients(out, to);
                out.push(code(*t));
                put_option(out, author.as_ref(), |out, id| put_id(out, *id));
                put_ids(out, mentions);
                varint::put(out, d.len() as u64);
                out.extend_from_slice(d);
            }
            EntryBody::View { user, guild, hidden } => {
                out.push(VIEW);
                put_id(out, *user);
                put_id(out, *guild);
                put_option(out, hidden.as_ref(), |out, ids| put_ids(out, ids));
            }
            EntryBody::Checkpoint(checkpoint) => {
                out.push(CHECKPOINT);
                put_checkpoint(out, checkpoint);
            }
            EntryBody::SessionEnded { session } => {
                out.push(SESSION_ENDED);
                out.extend_from_slice(&session.0);
            }
            EntryBody::Progress { positions } => {
                out.push(PROGRESS);
                put_positions(out, positions);
            }
        }
    }

    /// Decodes exactly one output of [`Entry::encode`]. The payload shares `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Entry, DecodeError> {
        let mut decoder = Decoder::new(bytes);
        let lsn = decoder.varint()?;
        let body = match decoder.byte()? {
            DISPATCH => EntryBody::Dispatch {
                origin: decoder.option(|decoder| Ok((decoder.varint_u32()?, Position(decoder.varint()?))))?,
                to: decoder.recipients()?,
                t: decoder.kind()?,
                author: decoder.option(Decoder::id)?,
                mentions: decoder.ids()?,
                d: decoder.text()?,
            },
            VIEW => EntryBody::View {
                user: decoder.id()?,
                guild: decoder.id()?,
                hidden: decoder.option(Decoder::ids)?.map(Arc::from),
            },
            CHECKPOINT => EntryBody::Checkpoint(Box::new(decoder.checkpoint()?)),
            SESSION_ENDED => EntryBody::SessionEnded { session: decoder.session()? },
            PROGRESS => EntryBody::Progress { positions: decoder.positions()? },
            _ => return Err(DecodeError),
        };
        decoder.expect_end()?;
        Ok(Entry { lsn, body })
    }
}

/// Appends one position per shard.
pub(super) fn put_positions(out: &mut Vec<u8>, positions: &[Position]) {
    varint::put(out, positions.len() as u64);
    positions.iter().for_each(|p| varint::put(out, p.0));
}

/// Appends a length-prefixed string.
pub(super) fn put_text(out: &mut Vec<u8>, text: &str) {
    varint::put(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

fn put_id(out: &mut Vec<u8>, id: Id) {
    out.extend_from_slice(&id.0.to_le_bytes());
}

fn put_ids(out: &mut Vec<u8>, ids: &[Id]) {
    varint::put(out, ids.len() as u64);
    ids.iter().for_each(|id| put_id(out, *id));
}

fn put_option<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        put(out, value);
    }
}

fn put_recipients(out: &mut Vec<u8>, to: &Recipients) {
    match to {
        Recipients::Guild(guild) => {
            out.push(TO_GUILD);
            put_id(out, *guild);
        }
        Recipients::Channel { guild, channel } => {
            out.push(TO_CHANNEL);
            put_id(out, *guild);
            put_id(out, *channel);
        }
        Recipients::Users(users) => {
            out.push(TO_USERS);
            put_ids(out, users);
        }
        Recipients::Session(session) => {
            out.push(TO_SESSION);
            out.extend_from_slice(&session.0);
        }
    }
}

fn put_checkpoint(out: &mut Vec<u8>, Checkpoint { token_hash, generation, cursor }: &Checkpoint) {
    let SessionCursor { session, user, intents, client_shard, seq, lsn, view, skip } = cursor;
    out.extend_from_slice(token_hash);
    varint::put(out, *generation);
    out.extend_from_slice(&session.0);
    put_id(out, *user);
    varint::put(out, *intents);
    client_shard.to_array().iter().for_each(|n| varint::put(out, u64::from(*n)));
    varint::put(out, *seq);
    varint::put(out, *lsn);
    varint::put(out, view.guilds().len() as u64);
    for (guild, hidden) in view.guilds() {
        put_id(out, guild);
        put_ids(out, hidden);
    }
    put_option(out, skip.as_ref(), |out, skip| put_positions(out, skip));
}

/// A read cursor over encoded bytes.
pub(super) struct Decoder<'a> {
    bytes: &'a Bytes,
    offset: usize,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(bytes: &'a Bytes) -> Decoder<'a> {
        Decoder { bytes, offset: 0 }
    }

    pub(super) fn expect_end(&self) -> Result<(), DecodeError> {
        if self.offset == self.bytes.len() { Ok(()) } else { Err(DecodeError) }
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let end = self.offset.checked_add(len).ok_or(DecodeError)?;
        let taken = self.bytes.get(self.offset..end).ok_or(DecodeError)?;
        self.offset = end;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.take(N)?.try_into().map_err(|_| DecodeError)
    }

    fn byte(&mut self) -> Result<u8, DecodeError> {
        self.array().map(|[byte]| byte)
    }

    pub(super) fn varint(&mut self) -> Result<u64, DecodeError> {
        let (number, rest) = self.bytes.get(self.offset..).and_then(varint::split).ok_or(DecodeError)?;
        self.offset = self.bytes.len() - rest.len();
        Ok(number)
    }

    fn varint_u32(&mut self) -> Result<u32, DecodeError> {
        u32::try_from(self.varint()?).map_err(|_| DecodeError)
    }

    /// Reads an item count, rejecting one that the remaining input could not hold at `item_len` bytes per
    /// item.
    fn count(&mut self, item_len: usize) -> Result<usize, DecodeError> {
        let count = usize::try_from(self.varint()?).map_err(|_| DecodeError)?;
        let remaining = self.bytes.len() - self.offset;
        if count <= remaining / item_len { Ok(count) } else { Err(DecodeError) }
    }

    fn list<T, B: FromIterator<T>>(
        &mut self,
        item_len: usize,
        mut read_item: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<B, DecodeError> {
        (0..self.count(item_len)?).map(|_| read_item(self)).collect()
    }

    fn option<T>(
        &mut self,
        read_value: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        match self.byte()? {
            0 => Ok(None),
            1 => read_value(self).map(Some),
            _ => Err(DecodeError),
        }
    }

    fn id(&mut self) -> Result<Id, DecodeError> {
        self.array().map(|bytes| Id(u64::from_le_bytes(bytes)))
    }

    fn ids(&mut self) -> Result<Box<[Id]>, DecodeError> {
        self.list(8, Decoder::id)
    }

    fn session(&mut self) -> Result<SessionId, DecodeError> {
        self.array().map(SessionId)
    }

    pub(super) fn positions(&mut self) -> Result<Box<[Position]>, DecodeError> {
        self.list(1, |decoder| decoder.varint().map(Position))
    }

    /// Reads length-prefixed bytes without copying.
    pub(super) fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let len = self.count(1)?;
        let start = self.offset;
        self.take(len)?;
        Ok(self.bytes.slice(start..start + len))
    }

    /// Reads UTF-8 text. An invalid payload would make the client close its connection.
    pub(super) fn text(&mut self) -> Result<Bytes, DecodeError> {
        let text = self.bytes()?;
        std::str::from_utf8(&text).map_err(|_| DecodeError)?;
        Ok(text)
    }

    fn kind(&mut self) -> Result<EventKind, DecodeError> {
        KINDS.get(usize::from(self.byte()?)).copied().ok_or(DecodeError)
    }

    fn recipients(&mut self) -> Result<Recipients, DecodeError> {
        Ok(match self.byte()? {
            TO_GUILD => Recipients::Guild(self.id()?),
            TO_CHANNEL => Recipients::Channel { guild: self.id()?, channel: self.id()? },
            TO_USERS => Recipients::Users(self.ids()?.into_vec()),
            TO_SESSION => Recipients::Session(self.session()?),
            _ => return Err(DecodeError),
        })
    }

    fn checkpoint(&mut self) -> Result<Checkpoint, DecodeError> {
        Ok(Checkpoint {
            token_hash: self.array()?,
            generation: self.varint()?,
            cursor: SessionCursor {
                session: self.session()?,
                user: self.id()?,
                intents: self.varint()?,
                client_shard: ClientShard::new(self.varint_u32()?, self.varint_u32()?).ok_or(DecodeError)?,
                seq: self.varint()?,
                lsn: self.varint()?,
                view: View::new(
                    self.list::<_, Vec<_>>(9, |decoder| Ok((decoder.id()?, Arc::from(decoder.ids()?))))?,
                ),
                skip: self.option(Decoder::positions)?.map(Arc::from),
            },
        })
    }
}

#[cfg(test)]
mod tests;
