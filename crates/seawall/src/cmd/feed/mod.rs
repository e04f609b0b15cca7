//! `seawall feed user|post|follow|unfollow|home|level|model|train|load`.
//!
//! A client of the HTTP API like any other. Two kinds of caller: a user, who shows their own token; and the operator, who
//! needs none on the server's own machine unless the server has exposure tokens.

mod call;
mod interactions;
mod load;
mod operator;
mod train;
mod user;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::cli::ConfigSource;
use crate::cmd::http::{Peer, block_on};
use crate::config::Config;
use crate::exit::Failure;
use call::{Feed, Shown};

/// Patience for one call.
const PATIENCE: Duration = Duration::from_secs(10);

const TOKENS: &str = "Tokens: who speaks is the user whose token is in SEAWALL_FEED_TOKEN, in the file of --token-file, or
behind --token. The operator's commands (level, model) need none on the server's own machine; from elsewhere, or
if the server has exposure tokens, --token-file names one of those.";

#[derive(Args)]
#[command(after_help = TOKENS)]
pub(crate) struct FeedArgs {
    /// The feed to talk to; the configured address when left out
    #[arg(long, value_name = "ADDR", global = true)]
    server: Option<SocketAddr>,
    #[command(flatten)]
    source: ConfigSource,
    /// The token to speak with; everybody on this machine can read it here
    #[arg(long, value_name = "TOKEN", global = true, conflicts_with = "token_file")]
    token: Option<String>,
    /// A file with the token to speak with
    #[arg(long, value_name = "FILE", global = true)]
    token_file: Option<PathBuf>,
    /// JSON, one object a line
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Sign up, and look at people
    #[command(subcommand)]
    User(user::UserVerb),
    /// Post something; prints its id
    #[command(after_help = "  seawall feed post \"Look at this\" --url https://example.org/")]
    Post {
        /// What it says, at most 5,000 characters
        text: String,
        /// A page to show with it
        #[arg(long, value_name = "URL")]
        url: Option<String>,
    },
    /// Follow somebody
    Follow {
        /// Handle or id
        who: String,
    },
    /// Follow somebody no more
    Unfollow {
        /// Handle or id
        who: String,
    },
    /// Read the home feed, best first
    Home {
        /// At most so many posts
        #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
        limit: u8,
        /// By time instead of by the model
        #[arg(long)]
        latest: bool,
    },
    /// Say what is given up at the moment and why; keep a level, or let it go (operator)
    #[command(
        after_help = "  seawall feed level\n  seawall feed level --pin 2\n  seawall feed level --release"
    )]
    Level {
        /// Keep this level until it is released or the server ends; 0 is normal operation
        #[arg(long, value_name = "N", conflicts_with = "release")]
        pin: Option<u8>,
        /// Give the levels back to their conditions
        #[arg(long)]
        release: bool,
    },
    /// Look at the models that rank, add one, go back to another (operator)
    #[command(subcommand)]
    Model(operator::ModelVerb),
    /// Learn how to rank from a record of who turned to whom; exits 3 when that is no better than the order of time
    #[command(
        after_help = "  seawall feed train --interactions record.txt --report --out model.json\n  seawall feed model add model.json"
    )]
    Train(train::TrainArgs),
    /// Let a small crowd play: follow, post, react, share and read home feeds at a fixed rate
    ///
    /// Makes users first, who follow each other. They and what they post stay on the server.
    #[command(after_help = "  seawall feed load --users 200 --seconds 30 --rate 500")]
    Load(load::LoadArgs),
}

pub(crate) fn run(args: FeedArgs) -> Result<ExitCode, Failure> {
    let FeedArgs { server, source, token, token_file, json, verb } = args;
    if let Verb::Train(args) = &verb {
        return train::run(args, json);
    }
    let addr = match server {
        Some(addr) => addr,
        None => Config::load(source.file.as_deref(), &source.set)?.feed.listen,
    };
    let shown = Shown { token, file: token_file };
    block_on(PATIENCE, async |server| {
        let feed = Feed::new(Peer::new(server, addr, None, json), &shown)?;
        match verb {
            Verb::User(verb) => user::run(&feed, verb).await,
            Verb::Post { text, url } => user::post(&feed, text, url).await,
            Verb::Follow { who } => user::follow(&feed, &who, true).await,
            Verb::Unfollow { who } => user::follow(&feed, &who, false).await,
            Verb::Home { limit, latest } => user::home(&feed, limit, latest).await,
            Verb::Level { pin, release } => operator::level(&feed, pin, release).await,
            Verb::Model(verb) => operator::model(&feed, verb).await,
            Verb::Load(args) => load::run(&feed, &args).await,
            Verb::Train(_) => Ok(()),
        }
    })?;
    Ok(ExitCode::SUCCESS)
}
