//! `seawall chat user|bot|guild|channel|invite|send|tail|sessions|kick|deletions|push|import|export`.
//!
//! Operator commands call `/api/admin`, which needs no token from the same machine unless the server sets
//! `exposure.token_file`. User and bot commands use the Discord REST API and gateway with the account's
//! token, like any other client.

mod accounts;
mod client;
mod operator;
mod push;
mod retention;
mod session;
mod tail;
mod transfer;
mod user;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use seawall_policy::duration;

use crate::cmd::http::{ApiClient, ServerArgs};
use crate::config::ConfigSource;
use crate::exit::Failure;
use client::ChatClient;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const AUTH_HELP: &str = "Authentication: commands act as the user or bot whose token is in --token-file or \
     SEAWALL_CHAT_TOKEN.\nOperator commands (user, bot, guild create|add, sessions, kick, deletions, push, import, export) need no token \
     on the server's own machine.\nFrom another machine, or if the server sets exposure.token_file, pass one \
     of its tokens with --token-file or SEAWALL_TOKEN_FILE.";

#[derive(Args)]
#[command(after_help = AUTH_HELP)]
#[command(mut_arg("token_file", |file| file.help("File containing the token to authenticate with")))]
pub(crate) struct ChatArgs {
    #[command(flatten)]
    remote: ServerArgs,
    #[command(flatten)]
    source: ConfigSource,
    /// Print JSON, one object per line
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    Other(Verb),
    /// Import history from Slack, DiscordChatExporter or `chat export`; a second run adds only what is missing (operator)
    #[command(
        after_help = "  seawall chat import slack.zip --owner alice --dry-run\n  seawall chat import discord/ --owner alice --public general"
    )]
    Import(transfer::ImportArgs),
    /// Write a guild with its history and files to a directory that `chat import` reads (operator)
    #[command(after_help = "  seawall chat export 1573512735910526983 harbour --direct-messages")]
    Export(transfer::ExportArgs),
}

#[derive(Subcommand)]
enum Verb {
    /// Create, invite, list, promote, deactivate and delete users, reset their tokens and passwords, and set their retention (operator)
    #[command(subcommand)]
    User(UserVerb),
    /// Create, list, deactivate and delete bots, reset their tokens, and set their owners and retention (operator)
    #[command(subcommand)]
    Bot(BotVerb),
    /// Create guilds and add members (operator), list your guilds, or set a guild's retention
    #[command(subcommand)]
    Guild(GuildVerb),
    /// Create and list channels
    #[command(subcommand)]
    Channel(ChannelVerb),
    /// Create and accept invites
    #[command(subcommand)]
    Invite(InviteVerb),
    /// Send a message and print its id
    #[command(
        after_help = "  seawall chat send 1573512735910526984 The gate is closed\n  make test 2>&1 | tail -20 | seawall chat send 1573512735910526984 -\n  seawall chat send 1573512735910526984 --nonce deploy-118 Version 118 is live"
    )]
    Send(SendArgs),
    /// Print messages as they arrive
    ///
    /// Maintains one gateway session with heartbeats and resumes it after a lost connection, so that no
    /// message is missed or printed twice. If the session itself is lost, reports this and starts a new one.
    /// Exits on SIGINT or SIGTERM.
    #[command(
        after_help = "  seawall chat tail\n  seawall chat tail --channel 1573512735910526984 --json | jq -r .d.content\n  seawall chat tail --from-resume tail.session"
    )]
    Tail(TailArgs),
    /// List gateway sessions (operator)
    Sessions,
    /// Disconnect or invalidate a session (operator)
    #[command(
        after_help = "  seawall chat kick 3f6c… --tcp\n\n`seawall chat sessions` lists session ids. The default is --reconnect."
    )]
    Kick(KickArgs),
    /// List deleted accounts and the progress of their erasure (operator)
    Deletions {
        /// Show only the account with this id
        #[arg(value_parser = parse_id)]
        user: Option<String>,
    },
    /// Show, retry or discard undelivered push notifications (operator)
    Push {
        #[command(subcommand)]
        verb: Option<push::PushVerb>,
    },
}

#[derive(Subcommand)]
enum UserVerb {
    #[command(flatten)]
    Account(AccountVerb),
    /// Make a user a server administrator, who manages accounts in the web client
    Promote {
        /// Username or id
        name: String,
    },
    /// Make a server administrator an ordinary user
    Demote {
        /// Username or id
        name: String,
    },
    /// Print a link with which one person creates an account; it works for 7 days
    Invite,
    /// Print a link with which a user chooses a new password; it works for 24 hours
    ResetPassword {
        /// Username or id
        name: String,
    },
}

#[derive(Subcommand)]
enum BotVerb {
    #[command(flatten)]
    Account(AccountVerb),
    /// Give a bot to a person; its token stays valid
    #[command(after_help = "  seawall chat bot transfer beacon alice")]
    Transfer {
        /// Username or id of the bot
        name: String,
        /// Username or id of its new owner
        owner: String,
    },
}

#[derive(Subcommand)]
enum AccountVerb {
    /// Create an account and print its id and token; the token is shown only once
    #[command(
        after_help = "  seawall chat user create alice\n  seawall chat bot create beacon --shown Beacon"
    )]
    Create {
        /// Unique username, 2 to 32 characters
        name: String,
        /// Display name, if different from the username
        #[arg(long, value_name = "NAME")]
        shown: Option<String>,
        /// For a bot: username or id of the person who owns it
        #[arg(long, value_name = "USER")]
        owner: Option<String>,
    },
    /// List accounts, the oldest first
    List,
    /// Lock an account out, and keep its messages and memberships
    Deactivate {
        /// Username or id
        name: String,
    },
    /// Let a deactivated account log in again; its earlier tokens stay revoked
    Reactivate {
        /// Username or id
        name: String,
    },
    /// Issue a new token, and revoke all earlier tokens, logins and the password
    Token {
        /// Username or id
        name: String,
    },
    /// Delete an account with its messages, reactions and memberships; `deactivate` keeps them
    #[command(after_help = "  seawall chat user delete alice --wait\n  seawall chat user delete @me --yes")]
    Delete(retention::DeleteArgs),
    /// Show or set how long an account's messages are kept
    #[command(
        after_help = "  seawall chat user retention alice --days 30\n  seawall chat user retention @me --forever"
    )]
    Retention {
        /// Username or id; `@me` is the authenticated user, and needs no operator
        name: String,
        #[command(flatten)]
        period: retention::PeriodArgs,
    },
}

#[derive(Subcommand)]
enum GuildVerb {
    /// Create a guild with a `general` channel and print both ids
    #[command(after_help = "  seawall chat guild create \"Harbour crew\" --owner alice")]
    Create {
        /// Guild name, 2 to 100 characters
        name: String,
        /// Username or id of the owner
        #[arg(long, value_name = "USER")]
        owner: String,
    },
    /// Add a user to a guild
    Add {
        /// Guild id
        #[arg(value_parser = parse_id)]
        guild: String,
        /// Username or id
        user: String,
    },
    /// List the guilds of the authenticated user
    List,
    /// Show or set how long a guild's messages are kept; setting it needs ADMINISTRATOR
    #[command(after_help = "  seawall chat guild retention 1573512735910526983 --days 90")]
    Retention {
        /// Guild id
        #[arg(value_parser = parse_id)]
        guild: String,
        #[command(flatten)]
        period: retention::PeriodArgs,
        /// Act as the operator instead of as a member
        #[arg(long)]
        operator: bool,
    },
}

#[derive(Subcommand)]
enum ChannelVerb {
    /// Create a channel and print its id
    #[command(
        after_help = "  seawall chat channel create 1573512735910526983 night-watch --topic \"Who is on duty\""
    )]
    Create {
        /// Guild id
        #[arg(value_parser = parse_id)]
        guild: String,
        /// Channel name, 1 to 100 characters
        name: String,
        /// Channel topic
        #[arg(long)]
        topic: Option<String>,
    },
    /// List a guild's channels
    List {
        /// Guild id
        #[arg(value_parser = parse_id)]
        guild: String,
    },
}

#[derive(Subcommand)]
enum InviteVerb {
    /// Create an invite and print its code
    #[command(after_help = "  seawall chat invite create 1573512735910526984 --max-age 7d --max-uses 5")]
    Create {
        /// Id of the channel to invite to
        #[arg(value_parser = parse_id)]
        channel: String,
        /// Time until the invite expires, such as 1d or 30m; 0s means never
        #[arg(long, value_name = "TIME", default_value = "1d", value_parser = parse_age)]
        max_age: Duration,
        /// Maximum number of uses; 0 means unlimited
        #[arg(long, value_name = "N", default_value_t = 0)]
        max_uses: u32,
    },
    /// Accept an invite and join its guild
    Use {
        /// Invite code
        code: String,
    },
}

#[derive(Args)]
struct SendArgs {
    /// Channel id
    #[arg(value_parser = parse_id)]
    channel: String,
    /// Message text; multiple arguments are joined with spaces, and `-` reads standard input
    #[arg(required = true)]
    text: Vec<String>,
    /// Idempotency key: the same nonce from the same user sends the message only once
    #[arg(long, value_name = "NONCE")]
    nonce: Option<String>,
}

#[derive(Args)]
struct TailArgs {
    /// Show only this channel
    #[arg(long, value_name = "CHANNEL", value_parser = parse_id)]
    channel: Option<String>,
    /// Exit after printing N lines
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    /// Save the session to this file; after a prompt restart, resume it and print the missed messages
    #[arg(long, value_name = "FILE")]
    from_resume: Option<PathBuf>,
}

#[derive(Args)]
struct KickArgs {
    /// Session id
    session: String,
    /// Abort the TCP connection without a close frame; the client will resume
    #[arg(long, group = "how")]
    tcp: bool,
    /// Ask the client to reconnect and resume
    #[arg(long, group = "how")]
    reconnect: bool,
    /// Invalidate the session; the client must start a new one
    #[arg(long, group = "how")]
    invalid: bool,
}

pub(crate) fn run(args: ChatArgs) -> Result<ExitCode, Failure> {
    let ChatArgs { remote, source, json, command } = args;
    let server = remote.server(&source, |config| config.chat.listener.listen)?;
    let verb = match command {
        Command::Import(args) => return transfer::import(&transfer::Api::new(server, &remote, json)?, &args),
        Command::Export(args) => return transfer::export(&transfer::Api::new(server, &remote, json)?, &args),
        Command::Other(verb) => verb,
    };

    super::http::block_on(REQUEST_TIMEOUT, async |http| {
        let chat = ChatClient::new(ApiClient::new(http, server, None, json), remote);
        match verb {
            Verb::User(verb) => operator::user(&chat, verb).await?,
            Verb::Bot(verb) => operator::bot(&chat, verb).await?,
            Verb::Guild(GuildVerb::Create { name, owner }) => {
                operator::create_guild(&chat, &name, &owner).await?
            }
            Verb::Guild(GuildVerb::Add { guild, user }) => operator::add_member(&chat, &guild, &user).await?,
            Verb::Guild(GuildVerb::List) => user::guilds(&chat).await?,
            Verb::Guild(GuildVerb::Retention { guild, period, operator }) => {
                retention::guild(&chat, &guild, &period, operator).await?
            }
            Verb::Deletions { user } => retention::deletions(&chat, user.as_deref()).await?,
            Verb::Push { verb } => push::run(&chat, verb).await?,
            Verb::Channel(verb) => user::channel(&chat, verb).await?,
            Verb::Invite(verb) => user::invite(&chat, verb).await?,
            Verb::Send(args) => user::send(&chat, args).await?,
            Verb::Tail(args) => tail::run(&chat, args).await?,
            Verb::Sessions => operator::sessions(&chat).await?,
            Verb::Kick(args) => operator::kick(&chat, &args).await?,
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Validates an id: a non-zero `u64`.
fn parse_id(text: &str) -> Result<String, String> {
    match text.parse::<u64>() {
        Ok(1..) => Ok(text.to_owned()),
        _ => Err("expected a numeric id, such as 1573512735910526984".to_owned()),
    }
}

/// Parses a duration, also accepting whole days.
fn parse_age(text: &str) -> Result<Duration, String> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok());
    match days {
        Some(days) => Ok(Duration::from_secs(u64::from(days) * 86_400)),
        None => duration::parse(text).map_err(|e| format!("{e}, or whole days as 7d")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_accepts_whole_days() {
        assert_eq!(parse_age("1d"), Ok(Duration::from_secs(86_400)));
        assert_eq!(parse_age("90m"), Ok(Duration::from_secs(5_400)));
        assert!(parse_age("1.5d").is_err() && parse_age("d").is_err() && parse_age("soon").is_err());
    }

    #[test]
    fn id_must_be_a_nonzero_u64() {
        assert!(parse_id("1573512735910526984").is_ok());
        for invalid in ["", "0", "general", "-1", "99999999999999999999999"] {
            assert!(parse_id(invalid).is_err(), "{invalid}");
        }
    }
}
