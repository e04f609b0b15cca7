//! A bot's application commands in one scope.

use serde_json::{Value, json};

use super::{Context, extended, too_many};
use crate::bots::CommandsEdit;
use crate::bots::definition::{CHAT_INPUT, MESSAGE_COMMAND, USER_COMMAND};
use crate::error::ApiError;
use crate::id::Id;

/// Commands of each type in a scope (Discord's limits).
const COUNTS_MAX: [(i64, usize); 3] = [(CHAT_INPUT, 100), (USER_COMMAND, 15), (MESSAGE_COMMAND, 15)];

/// The JSON size of a scope's commands, which are one row.
const BYTES_MAX: usize = 512 << 10;

/// Returns the new list and the response. A command keeps its id as long as its name and type stay.
///
/// # Errors
/// An unknown command, a name that is taken, or too many commands.
pub fn edit(
    cx: &mut Context<'_>,
    guild: Option<Id>,
    before: &[Value],
    edit: CommandsEdit,
) -> Result<(Vec<Value>, Value), ApiError> {
    let is_same = |a: &Value, b: &Value| a["name"] == b["name"] && a["type"] == b["type"];
    let named = |command: &Value| before.iter().position(|other| is_same(other, command));
    let with_id = |id: Id| before.iter().position(|c| c["id"] == json!(id)).ok_or(ApiError::UnknownCommand);
    let mut after = before.to_vec();
    let reply = match edit {
        CommandsEdit::Overwrite(list) => {
            after = list.iter().map(|new| identify(cx, guild, new, named(new).map(|i| &before[i]))).collect();
            json!(after)
        }
        CommandsEdit::Put(id, new) => {
            let index = id.map(with_id).transpose()?.or_else(|| named(&new));
            let command = identify(cx, guild, &new, index.map(|i| &before[i]));
            match index {
                Some(i) => after[i] = command.clone(),
                None => after.push(command.clone()),
            }
            json!([index.is_none(), command])
        }
        CommandsEdit::Delete(id) => {
            after.remove(with_id(id)?);
            Value::Null
        }
    };
    if after.iter().enumerate().any(|(i, command)| after[..i].iter().any(|other| is_same(other, command))) {
        return Err(ApiError::CommandExists);
    }
    for (kind, max) in COUNTS_MAX {
        if after.iter().filter(|command| command["type"] == kind).count() > max {
            return Err(too_many("application commands", max));
        }
    }
    if after.iter().map(|command| command.to_string().len()).sum::<usize>() > BYTES_MAX {
        return Err(ApiError::TooLarge);
    }
    Ok((after, reply))
}

/// Adds the ids to a definition. Its version changes only if it differs from the `old` one.
fn identify(cx: &mut Context<'_>, guild: Option<Id>, new: &Value, old: Option<&Value>) -> Value {
    let version = json!((cx.ids)());
    let ids = old.map_or([&version; 2], |old| [&old["id"], &old["version"]]);
    let mut command =
        extended(new, json!({ "id": ids[0], "version": ids[1], "application_id": cx.requester }));
    if let Some(guild) = guild {
        command["guild_id"] = json!(guild);
    }
    if old != Some(&command) {
        command["version"] = version;
    }
    command
}
