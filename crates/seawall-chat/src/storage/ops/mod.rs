//! Writes as data: each function builds the statement for one change, with its expected row count.
//!
//! All statements of a batch must be on one shard; each doc comment names the shard key. `RETURNING` yields
//! the id of a created row, so that a retry with the same idempotency key gets the original id.

mod directs;
mod guilds;
mod invites;
mod messages;
mod users;

pub use directs::{direct_claim, direct_close, direct_put, location_put};
pub use guilds::{
    ban_delete, ban_put, channel_contents_delete, channel_delete, channel_put, guild_delete, guild_insert,
    guild_update, member_delete, member_put, role_delete, role_put, timeout_set,
};
pub use invites::{invite_delete, invite_lookup_delete, invite_lookup_put, invite_put, invite_use};
pub use messages::{
    message_delete, message_insert, message_pin, message_update, reaction_add, reaction_remove,
    reactions_remove_all, reactions_remove_emoji,
};
pub use users::{
    name_claim, name_release, name_take_over, token_put, tokens_revoke, user_guild_delete, user_guild_put,
    user_insert, user_update,
};

use seawall_store::Rows;

use crate::id::Id;

/// The id that statement `op` returned, in this attempt or in an earlier one with the same key. `None` if it
/// returns no id.
#[must_use]
pub fn returned_id(rows: &[Rows], op: usize) -> Option<Id> {
    let id = rows.get(op)?.first()?.int(0).ok()?;
    Some(Id(id.cast_unsigned()))
}
