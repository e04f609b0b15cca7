//! `seawall feed user|post|follow|unfollow|home|report|remove|moderator|level|model|warming|deletions|train|load`.
//!
//! An ordinary client of the HTTP API. User commands send the user's token. Operator commands need no token
//! on the server's own machine unless the server sets `exposure.token_file`.

mod accounts;
mod client;
mod deletion;
mod interactions;
#[cfg(feature = "drills")]
mod load;
mod moderation;
mod operator;
mod train;
mod user;
mod warming;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cmd::http::{ApiClient, ServerArgs, block_on};
use crate::config::ConfigSource;
use crate::exit::Failure;
use client::FeedClient;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const AUTH_HELP: &str = "Authentication: commands act as the user whose token is in --token, --token-file or \
     SEAWALL_FEED_TOKEN.\nOperator commands need no token from root or the server's user.\nFrom \
     another machine, or if the server sets exposure.token_file, pass one of its tokens with --token-file \
     or SEAWALL_TOKEN_FILE.";

#[derive(Args)]
#[command(after_help = AUTH_HELP)]
#[command(mut_arg("token_file", |file| file.help("File containing the token to authenticate with")))]
pub(crate) struct FeedArgs {
    #[command(flatten)]
    remote: ServerArgs,
    #[command(flatten)]
    source: ConfigSource,
    /// Token to authenticate with; visible to other users of this machine
    #[arg(long, value_name = "TOKEN", global = true, conflicts_with = "token_file")]
    token: Option<String>,
    /// Print JSON, one object per line
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Create, invite, list, suspend, deactivate and delete users, reset their passwords, and show profiles
    #[command(subcommand)]
    User(user::UserVerb),
    /// Create a post and print its id
    #[command(after_help = "  seawall feed post \"Look at this\" --url https://example.org/")]
    Post {
        /// Post text, at most 5,000 characters
        text: String,
        /// Link to attach
        #[arg(long, value_name = "URL")]
        url: Option<String>,
    },
    /// Follow a user
    Follow {
        /// Handle or id
        user: String,
    },
    /// Unfollow a user
    Unfollow {
        /// Handle or id
        user: String,
    },
    /// Show the home feed in ranked order
    Home {
        /// Maximum number of posts
        #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
        limit: u8,
        /// Sort newest first instead of by the ranking model
        #[arg(long)]
        latest: bool,
    },
    /// List and dismiss users' reports (operator)
    #[command(subcommand)]
    Report(moderation::ReportVerb),
    /// Remove any post or comment, and close its reports (operator)
    Remove(moderation::RemoveArgs),
    /// List, add and remove moderators (operator)
    #[command(subcommand)]
    Moderator(moderation::ModeratorVerb),
    /// Show the current degradation level and its cause, or pin or release a level (operator)
    #[command(
        after_help = "  seawall feed level\n  seawall feed level --pin 2\n  seawall feed level --release"
    )]
    Level {
        /// Pin this level until it is released or the server stops; 0 is normal operation
        #[arg(long, value_name = "N", conflicts_with = "release")]
        pin: Option<u8>,
        /// Release the pin and return to automatic level changes
        #[arg(long)]
        release: bool,
    },
    /// List, add and switch ranking models (operator)
    #[command(subcommand)]
    Model(operator::ModelVerb),
    /// Show the hit share and wasted work of cache warming in one process (operator)
    Warming,
    /// List deleted accounts and the progress of their erasure (operator)
    Deletions {
        /// Show only the account with this id
        user: Option<seawall_feed::id::Id>,
    },
    /// Train a ranking model from an interaction log; exits 3 if it does not beat chronological order
    #[command(
        after_help = "  seawall feed train --interactions record.txt --report --out model.json\n  seawall feed model add model.json"
    )]
    Train(train::TrainArgs),
    /// Generate load: simulated users post, react, share and read home feeds at a fixed rate
    ///
    /// First creates users that follow each other. The users and their posts remain on the server.
    #[command(after_help = "  seawall feed load --users 200 --seconds 30 --rate 500")]
    #[cfg(feature = "drills")]
    Load(load::LoadArgs),
}

pub(crate) fn run(args: FeedArgs) -> Result<ExitCode, Failure> {
    let FeedArgs { remote, source, token, json, verb } = args;
    if let Verb::Train(args) = &verb {
        return train::run(args, json);
    }
    let server = remote.server(&source, |config| config.feed.listener.listen)?;
    block_on(REQUEST_TIMEOUT, async |http| {
        let api = ApiClient::new(http, server, None, json);
        let feed = FeedClient::new(api, token.as_deref(), &remote)?;
        match verb {
            Verb::User(verb) => user::run(&feed, verb).await,
            Verb::Post { text, url } => user::post(&feed, text, url).await,
            Verb::Follow { user: target } => user::follow(&feed, &target, true).await,
            Verb::Unfollow { user: target } => user::follow(&feed, &target, false).await,
            Verb::Home { limit, latest } => user::home(&feed, limit, latest).await,
            Verb::Report(verb) => moderation::report(&feed, verb).await,
            Verb::Remove(args) => moderation::remove(&feed, &args).await,
            Verb::Moderator(verb) => moderation::moderator(&feed, verb).await,
            Verb::Level { pin, release } => operator::level(&feed, pin, release).await,
            Verb::Model(verb) => operator::model(&feed, verb).await,
            Verb::Warming => warming::show(&feed).await,
            Verb::Deletions { user } => deletion::list(&feed, user).await,
            #[cfg(feature = "drills")]
            Verb::Load(args) => load::run(&feed, &args).await,
            Verb::Train(_) => Ok(()),
        }
    })?;
    Ok(ExitCode::SUCCESS)
}
