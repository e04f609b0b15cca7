//! `seawall links …`: a client of the links API.

mod administer;
mod client;
mod edit;
mod import;
mod keys;
mod list;
mod name;
mod password;
mod properties;
mod qr;
mod review;
mod rule;
mod shorten;
mod show;
mod stats;
mod webhooks;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};

use self::edit::Selection;
use super::confirm::Confirm;
use super::http::{ApiClient, ServerArgs, block_on};
use crate::config::ConfigSource;
use crate::exit::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(crate) struct LinksArgs {
    #[command(flatten)]
    remote: ServerArgs,
    #[command(flatten)]
    source: ConfigSource,
    /// Print JSON, one object per line
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Create links
    #[command(
        after_help = "  seawall links shorten https://www.rust-lang.org/\n  seawall links shorten https://example.org/spring --alias spring --tag sale --expires-at 7d"
    )]
    Shorten(Box<shorten::ShortenArgs>),
    /// Print everything about links
    Show(name::Names),
    /// Change links
    #[command(
        after_help = "  seawall links edit spring --url https://example.org/summer --tag sale --untag draft\n  seawall links edit spring --clear expires-at,password\n  seawall links edit app --rule 'device=ios https://apps.example.org/app'"
    )]
    Edit(Box<edit::EditArgs>),
    /// Let disabled links redirect again
    Enable(Selection),
    /// Stop links from redirecting until they are enabled
    #[command(after_help = "  seawall links ls --tag spring --all | seawall links disable -")]
    Disable(Selection),
    /// Delete links and their statistics; no other link can have their codes
    #[command(alias = "delete")]
    Rm {
        #[command(flatten)]
        names: name::Names,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Bring deleted links back; needs the admin level
    #[command(
        alias = "undelete",
        after_help = "  seawall links ls --state deleted --tag sale --all | seawall links restore -"
    )]
    Restore(name::Names),
    /// Change the owner of links; needs the admin level
    #[command(after_help = "  seawall links ls --owner ada --all | seawall links transfer - --to grace")]
    Transfer(administer::TransferArgs),
    /// List or search links
    #[command(
        after_help = "  seawall links ls --newest --long\n  seawall links ls spring sale --state active"
    )]
    Ls(list::LsArgs),
    /// Print a link's click statistics
    #[command(
        after_help = "  seawall links stats spring --from 7d\n  seawall links stats spring --from 2027-03-01 --to 2027-03-31 --csv"
    )]
    Stats(stats::StatsArgs),
    /// Write a link's QR code as SVG or PNG
    #[command(after_help = "  seawall links qr spring --output spring.png")]
    Qr(qr::QrArgs),
    /// List, approve and block links that are suspected of abuse
    #[command(subcommand)]
    Review(review::Verb),
    /// Create, list, rotate and revoke API keys
    #[command(subcommand)]
    Keys(keys::Verb),
    /// List the domains that links can be created on, the default one first
    Domains,
    /// List the links that one server process is asked for most
    Hot,
    /// Import a list of URLs, or an export from Seawall or another shortener
    ///
    /// Columns are detected by name; codes, dates, titles, tags and limits are preserved. An ambiguous file is rejected
    /// before any link is created. Safe to repeat: existing links are left unchanged.
    #[command(
        after_help = "  seawall links import urls.txt --map codes.tsv\n  seawall links import bitly.csv --dry-run\n  seawall links import pairs.tsv --columns code,url"
    )]
    Import(Box<import::ImportArgs>),
    /// Print all links, one JSON object per line or as CSV
    Export(list::ExportArgs),
    /// Show, retry or discard undelivered webhooks and CDN purges
    Webhooks(webhooks::WebhooksArgs),
}

pub(crate) fn run(args: LinksArgs) -> Result<ExitCode, Failure> {
    let LinksArgs { remote, source, json, verb } = args;
    let server = remote.server(&source, |config| config.links.listener.listen)?;
    block_on(REQUEST_TIMEOUT, async |http| {
        let links = ApiClient::new(http, server, remote.token()?, json);
        match verb {
            Verb::Shorten(args) => shorten::run(&links, &args).await,
            Verb::Show(names) => show::run(&links, &names).await,
            Verb::Edit(args) => edit::run(&links, &args).await,
            Verb::Enable(selection) => edit::set_disabled(&links, &selection, false).await,
            Verb::Disable(selection) => edit::set_disabled(&links, &selection, true).await,
            Verb::Rm { names, confirm } => edit::delete(&links, &names, &confirm).await,
            Verb::Restore(names) => administer::restore(&links, &names).await,
            Verb::Transfer(args) => administer::transfer(&links, &args).await,
            Verb::Ls(args) => list::ls(&links, &args).await,
            Verb::Stats(args) => stats::run(&links, &args).await,
            Verb::Qr(args) => qr::run(&links, &args).await,
            Verb::Review(verb) => review::run(&links, &verb).await,
            Verb::Keys(verb) => keys::run(&links, verb).await,
            Verb::Domains => list::domains(&links).await,
            Verb::Hot => list::hot(&links).await,
            Verb::Import(args) => import::run(&links, &args).await,
            Verb::Export(args) => list::export(&links, &args).await,
            Verb::Webhooks(args) => webhooks::run(&links, args).await,
        }
    })
}
