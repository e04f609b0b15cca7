//! API errors with Discord's status and JSON error codes. Used in REST responses and between the owner
//! process and other processes.

use serde::{Deserialize, Serialize};

/// An API error. Client libraries match on its [`code`](ApiError::code).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ApiError {
    /// No valid token.
    #[error("401: Unauthorized")]
    Unauthorized,
    /// The channel does not exist, or its existence is hidden from the caller.
    #[error("Unknown Channel")]
    UnknownChannel,
    /// No such guild, or the caller is not in it.
    #[error("Unknown Guild")]
    UnknownGuild,
    /// No such invite, or it has expired.
    #[error("Unknown Invite")]
    UnknownInvite,
    #[error("Unknown Member")]
    UnknownMember,
    #[error("Unknown Message")]
    UnknownMessage,
    #[error("Unknown Role")]
    UnknownRole,
    #[error("Unknown User")]
    UnknownUser,
    #[error("Unknown Emoji")]
    UnknownEmoji,
    /// Not banned.
    #[error("Unknown Ban")]
    UnknownBan,
    #[error("Unknown Application")]
    UnknownApplication,
    #[error("Unknown Webhook")]
    UnknownWebhook,
    /// No such interaction, or it has expired.
    #[error("Unknown interaction")]
    UnknownInteraction,
    #[error("Unknown application command")]
    UnknownCommand,
    /// Also an interaction's token that has expired.
    #[error("Invalid Webhook Token")]
    InvalidWebhookToken,
    #[error("An application command with that name already exists")]
    CommandExists,
    #[error("Interaction has already been acknowledged.")]
    AlreadyAcknowledged,
    #[error("Thread is archived")]
    ThreadArchived,
    #[error("A thread has already been created for this message")]
    ThreadExists,
    #[error("Thread is locked")]
    ThreadLocked,
    /// No such route.
    #[error("404: Not Found")]
    NotFound,
    /// The route does not support this method.
    #[error("405: Method Not Allowed")]
    WrongMethod,
    /// 250 pins are in the channel.
    #[error("Maximum number of pins reached for the channel (250)")]
    TooManyPins,
    /// 20 different emoji are on the message.
    #[error("Maximum number of reactions reached (20)")]
    TooManyReactions,
    #[error("Maximum number of {what} reached ({max})")]
    TooMany { what: String, max: u64 },
    /// Rate limited by a channel's slow mode.
    #[error("You are being rate limited.")]
    SlowMode {
        /// Seconds.
        retry_after: f64,
    },
    #[error("The user is banned from this guild.")]
    Banned,
    #[error("You must transfer ownership of any owned guilds before deleting your account")]
    OwnsGuilds,
    /// One request moves several channels to other categories.
    #[error("Only one channel can have a parent_id modified at a time")]
    SeveralParents,
    /// The caller cannot view the resource.
    #[error("Missing Access")]
    MissingAccess,
    /// The caller can view the resource, but lacks the permission for this action.
    #[error("Missing Permissions")]
    MissingPermissions,
    /// The message belongs to another user.
    #[error("Cannot edit a message authored by another user")]
    NotAuthor,
    #[error("Cannot send an empty message")]
    EmptyMessage,
    /// A DM to oneself, between bots, without a common guild, or to an account that is not active.
    #[error("Cannot send messages to this user")]
    CannotMessageUser,
    /// The channel type does not support this action.
    #[error("Cannot execute action on this channel type")]
    WrongChannelType,
    /// Bulk deletion of fewer than 2, more than 100, or of messages older than two weeks.
    #[error("{0}")]
    BulkDelete(BulkDeleteError),
    #[error("The request body contains invalid JSON.")]
    BadJson,
    /// Field errors: path (`content`, `embeds.0.title`), code (`BASE_TYPE_MAX_LENGTH`) and message.
    #[error("Invalid Form Body")]
    Form(Vec<(String, String, String)>),
    #[error("Request entity too large")]
    TooLarge,
    /// The server is overloaded; the client should back off.
    #[error("API resource is currently overloaded. Try again a little later")]
    Overloaded,
    /// A region is beyond the lag bound.
    #[error("Writes are held until another region has caught up. Try again a little later")]
    Held,
    /// The history tier does not respond.
    #[error("Older messages are currently unavailable. Try again a little later")]
    HistoryUnavailable,
    /// The search index is not ready, or search is shed.
    #[error("Index not yet available. Try again later")]
    NotIndexed,
    /// The request may have been applied; a retry with the same nonce resolves it. Client libraries retry a
    /// 504 automatically.
    #[error("The outcome of this request is unknown. Retry with the same nonce")]
    #[serde(rename = "unknown")]
    OutcomeUnknown,
    /// An internal error; details are in the log.
    #[error("500: Internal Server Error")]
    Internal,
}

/// Why a bulk delete was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum BulkDeleteError {
    /// Too few or too many messages.
    #[error(
        "Provided too few or too many messages to delete. Must provide at least 2 and fewer than 100 messages to delete"
    )]
    Count,
    #[error("A message provided was too old to bulk delete")]
    TooOld,
}

impl ApiError {
    /// A form error for a single field.
    #[must_use]
    pub fn field(path: &str, code: &str, message: impl Into<String>) -> ApiError {
        ApiError::Form(vec![(path.to_owned(), code.to_owned(), message.into())])
    }

    #[must_use]
    pub fn status(&self) -> u16 {
        match self {
            ApiError::Unauthorized => 401,
            ApiError::UnknownChannel
            | ApiError::UnknownGuild
            | ApiError::UnknownInvite
            | ApiError::UnknownMember
            | ApiError::UnknownMessage
            | ApiError::UnknownRole
            | ApiError::UnknownUser
            | ApiError::UnknownBan
            | ApiError::NotFound => 404,
            ApiError::UnknownApplication
            | ApiError::UnknownWebhook
            | ApiError::UnknownInteraction
            | ApiError::UnknownCommand => 404,
            ApiError::InvalidWebhookToken => 401,
            ApiError::ThreadLocked => 403,
            ApiError::CommandExists
            | ApiError::AlreadyAcknowledged
            | ApiError::ThreadArchived
            | ApiError::ThreadExists => 400,
            ApiError::WrongMethod => 405,
            ApiError::SlowMode { .. } => 429,
            ApiError::Banned
            | ApiError::MissingAccess
            | ApiError::MissingPermissions
            | ApiError::NotAuthor
            | ApiError::CannotMessageUser => 403,
            ApiError::UnknownEmoji
            | ApiError::TooManyPins
            | ApiError::TooManyReactions
            | ApiError::TooMany { .. }
            | ApiError::SeveralParents
            | ApiError::OwnsGuilds
            | ApiError::EmptyMessage
            | ApiError::WrongChannelType
            | ApiError::BulkDelete(_)
            | ApiError::BadJson
            | ApiError::Form(_) => 400,
            ApiError::TooLarge => 413,
            ApiError::Overloaded | ApiError::Held | ApiError::HistoryUnavailable => 503,
            ApiError::NotIndexed => 202,
            ApiError::OutcomeUnknown => 504,
            ApiError::Internal => 500,
        }
    }

    /// Discord's JSON error code.
    #[must_use]
    pub fn code(&self) -> u32 {
        match self {
            ApiError::Unauthorized | ApiError::NotFound | ApiError::WrongMethod => 0,
            ApiError::OutcomeUnknown | ApiError::Internal => 0,
            ApiError::UnknownChannel => 10003,
            ApiError::UnknownGuild => 10004,
            ApiError::UnknownInvite => 10006,
            ApiError::UnknownMember => 10007,
            ApiError::UnknownMessage => 10008,
            ApiError::UnknownRole => 10011,
            ApiError::UnknownUser => 10013,
            ApiError::UnknownEmoji => 10014,
            ApiError::UnknownBan => 10026,
            ApiError::UnknownApplication => 10002,
            ApiError::UnknownWebhook => 10015,
            ApiError::UnknownInteraction => 10062,
            ApiError::UnknownCommand => 10063,
            ApiError::InvalidWebhookToken => 50027,
            ApiError::CommandExists => 40041,
            ApiError::AlreadyAcknowledged => 40060,
            ApiError::ThreadArchived => 50083,
            ApiError::ThreadExists => 160_004,
            ApiError::ThreadLocked => 160_005,
            ApiError::SlowMode { .. } => 20016,
            ApiError::TooManyPins => 30003,
            ApiError::TooManyReactions => 30010,
            ApiError::TooMany { what, .. } => match what.as_str() {
                "guild roles" => 30005,
                "guild channels" | "threads" => 30013,
                "webhooks" => 30007,
                "application commands" => 30032,
                "thread participants" => 30033,
                "webhooks per guild" => 30058,
                "active threads" => 160_006,
                "bots" | "group DMs" => 0,
                "recipients" => 30004,
                "invites" => 30016,
                "guild members" => 30019,
                "permission overwrites" => 30060,
                _ => 30001,
            },
            ApiError::TooLarge => 40005,
            ApiError::Banned => 40007,
            ApiError::SeveralParents => 40009,
            ApiError::OwnsGuilds => 40011,
            ApiError::MissingAccess => 50001,
            ApiError::NotAuthor => 50005,
            ApiError::EmptyMessage => 50006,
            ApiError::CannotMessageUser => 50007,
            ApiError::MissingPermissions => 50013,
            ApiError::BulkDelete(BulkDeleteError::Count) => 50016,
            ApiError::WrongChannelType => 50024,
            ApiError::BulkDelete(BulkDeleteError::TooOld) => 50034,
            ApiError::Form(_) => 50035,
            ApiError::BadJson => 50109,
            ApiError::NotIndexed => 110_000,
            ApiError::Overloaded | ApiError::Held | ApiError::HistoryUnavailable => 130_000,
        }
    }
}
