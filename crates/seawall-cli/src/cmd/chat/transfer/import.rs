//! The options and the steps of `seawall chat import`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use seawall_chat::id::Id;
use seawall_chat::import::{Created, Request, SizeLimits};

use super::accounts::Accounts;
use super::api::{Api, CallError};
use super::archive::Archive;
use super::files::Files;
use super::outline::Outline;
use super::report::Report;
use super::source::Source;
use super::{messages, structure};
use crate::cmd::http::Address;
use crate::exit::Failure;

/// The id of what a dry run would have created.
pub(super) const PLANNED: Id = Id(1);

#[derive(Args)]
pub(crate) struct ImportArgs {
    /// ZIP archive, directory, or one JSON file of DiscordChatExporter
    pub(super) path: PathBuf,
    /// Username of the new guild's owner, who can read all its channels: an existing or an imported account
    #[arg(long, value_name = "NAME")]
    pub(super) owner: Option<String>,
    /// Name of the new guild (default: from the export)
    #[arg(long)]
    pub(super) name: Option<String>,
    /// Check the export and report what would be imported, without changing or downloading anything
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Give the author with this name or id the account NAME, existing or new; repeatable
    #[arg(long, value_name = "AUTHOR=NAME", value_parser = parse_pair)]
    pub(super) user: Vec<(String, String)>,
    /// Give each author the existing account of the same name, with access to the author's private history
    #[arg(long)]
    pub(super) match_names: bool,
    /// Discord: open the channel with this name or id to all members; repeatable
    #[arg(long, value_name = "CHANNEL")]
    pub(super) public: Vec<String>,
    /// Discord: open every channel to all members, except private threads
    #[arg(long, conflicts_with = "public")]
    pub(super) all_public: bool,
    /// Download files from this origin instead of Slack's and Discord's; repeatable
    #[arg(long, value_name = "ORIGIN")]
    pub(super) download_from: Vec<Address>,
    /// Use only the files that the export contains
    #[arg(long, conflicts_with = "download_from")]
    pub(super) no_download: bool,
    /// Import a message even if one of its files is unavailable or too large; the file cannot be added later
    #[arg(long)]
    pub(super) skip_missing_files: bool,
}

fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let (author, name) = text.split_once('=').ok_or("expected AUTHOR=NAME")?;
    Ok((author.to_owned(), name.to_owned()))
}

/// What all steps share.
pub(super) struct Import<'a> {
    pub(super) api: &'a Api,
    pub(super) args: &'a ImportArgs,
    pub(super) limits: SizeLimits,
    pub(super) source: Source,
    pub(super) outline: Outline,
    pub(super) report: Report,
}

pub(crate) fn import(api: &Api, args: &ImportArgs) -> Result<ExitCode, Failure> {
    let source = Source::new(Archive::open(&args.path)?);
    let limits = api.limits()?;
    let mut report = Report::new(api.is_json(), args.dry_run);
    let outline = source.outline(args, &report)?;
    report.start(outline.channels.iter().map(|channel| channel.messages).sum());

    let import = Import { api, args, limits, source, outline, report };
    let accounts = Accounts::plan(&import)?;
    let guild = structure::find_guild(&import)?;
    if guild.is_none() && import.outline.guild.is_some() {
        accounts.check_owner(&import)?;
    }

    let result = import.write(accounts, guild);
    import.report.print()?;
    result.map_err(|failure| {
        Failure::Failed(format!("{failure}\nthe import stopped; run the command again to continue"))
    })?;

    let postponed = import.report.totals().postponed;
    if postponed > 0 {
        return Err(Failure::Failed(format!(
            "{postponed} messages are left out for lack of a file; remove the cause and run the command again, or add \
             --skip-missing-files"
        )));
    }
    Ok(ExitCode::SUCCESS)
}

impl Import<'_> {
    fn write(&self, accounts: Accounts, guild: Option<Id>) -> Result<(), Failure> {
        let ids = structure::create(self, accounts.create(self)?, guild)?;
        let mut files = Files::new(self);
        self.outline.channels.iter().try_for_each(|channel| messages::send(self, &ids, &mut files, channel))
    }

    /// Sends a request that creates something, unless this is a dry run.
    pub(super) fn create(&self, request: &Request) -> Result<Id, CallError> {
        if self.args.dry_run { Ok(PLANNED) } else { Ok(self.api.call::<Created>(request)?.id) }
    }
}
