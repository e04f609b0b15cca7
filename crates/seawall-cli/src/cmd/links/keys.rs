//! `seawall links keys create|ls|rotate|revoke`.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use http::Method;
use seawall_links::keys::{self, CreateKey, IssuedKey, Key, KeyLevel, KeyList, KeyState, RotateKey};

use super::client::{Call, get};
use crate::cmd::confirm::Confirm;
use crate::cmd::http::{ApiClient, encode_segment, response_error};
use crate::cmd::terminal::{self, escape};
use crate::cmd::time::{TimeArg, ZoneArg};
use crate::exit::Failure;

const PATH: &str = "/api/v1/keys";

#[derive(Subcommand)]
pub(super) enum Verb {
    /// Create a key and print its secret, once
    #[command(
        after_help = "  seawall links keys create shop > shop.key\n  seawall links keys create audit --level read --all-links --expires-at 90d"
    )]
    Create {
        /// Who or what will use it
        name: String,
        /// read, write or admin; an admin sees all links and manages keys
        #[arg(long, default_value = "write", value_parser = parse_level)]
        level: KeyLevel,
        /// Let it use every link, not only those it creates
        #[arg(long)]
        all_links: bool,
        /// Limit it to the links of this domain
        #[arg(long, value_name = "HOST")]
        domain: Option<String>,
        #[command(flatten)]
        expiry: Expiry,
    },
    /// List the keys
    Ls,
    /// Replace a key's secret and print the new one; the key keeps its links
    Rotate {
        /// The key's name or id
        key: String,
        #[command(flatten)]
        expiry: Expiry,
    },
    /// Revoke a key for good; its links keep working
    Revoke {
        /// The key's name or id
        key: String,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Args)]
pub(super) struct Expiry {
    /// When the key stops working: a date, a time, or a period such as 90d
    #[arg(long, value_name = "TIME")]
    expires_at: Option<TimeArg>,
    #[command(flatten)]
    zone: ZoneArg,
}

impl Expiry {
    fn resolve(&self) -> Result<Option<String>, Failure> {
        self.expires_at.map(|at| at.resolve(&self.zone.now()?)).transpose()
    }
}

fn parse_level(text: &str) -> Result<KeyLevel, &'static str> {
    KeyLevel::parse(text).ok_or("use read, write or admin")
}

pub(super) async fn run(links: &ApiClient, verb: Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Create { name, level, all_links, domain, expiry } => {
            let all_links = all_links.then_some(true);
            let new = CreateKey { name, level, all_links, domain, expires_at: expiry.resolve()? };
            print_secret(links, &links.call(Method::POST, PATH, None, Some(&new)).await?)?;
            if !links.has_token() && level == KeyLevel::Admin {
                eprintln!("note: from now on, managing keys needs --token-file with an admin key or a token");
            } else if !links.has_token() {
                eprintln!(
                    "note: root and the server's user can manage keys without a credential until you create one with --level admin"
                );
            }
        }
        Verb::Ls => list(links).await?,
        Verb::Rotate { key, expiry } => {
            let change = RotateKey { expires_at: expiry.resolve()? };
            let path = format!("{PATH}/{}/rotate", encode_segment(&find(links, &key).await?.id));
            print_secret(links, &links.call(Method::POST, &path, None, Some(&change)).await?)?;
        }
        Verb::Revoke { key, confirm } => {
            let key = find(links, &key).await?;
            confirm.ask(&format!("revoke the key `{}`", escape(&key.name)))?;
            let path = format!("{PATH}/{}", encode_segment(&key.id));
            let response = Call::new(Method::DELETE, &path).send(links).await?;
            if !response.status().is_success() {
                return Err(response_error(&response));
            }
            eprintln!("revoked the key `{}`", escape(&key.name));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The id of a key. Only an admin can look up a name, but anyone can give an id.
pub(super) async fn id_of(links: &ApiClient, name_or_id: &str) -> Result<String, Failure> {
    match find(links, name_or_id).await {
        Err(_) if keys::is_id(name_or_id) => Ok(name_or_id.to_owned()),
        found => found.map(|key| key.id),
    }
}

/// The keys, or none if the caller may not list them.
pub(super) async fn visible(links: &ApiClient) -> Vec<Key> {
    get::<KeyList>(links, PATH).await.map(|list| list.keys).unwrap_or_default()
}

/// An id comes before a name, and a revoked key's name only counts if no other key has it.
async fn find(links: &ApiClient, name_or_id: &str) -> Result<Key, Failure> {
    let KeyList { keys } = get(links, PATH).await?;
    let matching = keys.into_iter().filter(|key| key.id == name_or_id || key.name == name_or_id);
    let unknown = || Failure::Failed("no key has this name or id; see `seawall links keys ls`".to_owned());
    matching.min_by_key(|key| (key.id != name_or_id, key.state == KeyState::Revoked)).ok_or_else(unknown)
}

/// Only the secret goes to standard output, so that it can be redirected to a file for `--token-file`.
fn print_secret(links: &ApiClient, issued: &IssuedKey) -> Result<(), Failure> {
    links.print(issued, || escape(&issued.secret))?;
    eprintln!("note: the secret of `{}` cannot be shown again", escape(&issued.key.name));
    Ok(())
}

async fn list(links: &ApiClient) -> Result<(), Failure> {
    let KeyList { keys } = get(links, PATH).await?;
    if links.json {
        return keys.iter().try_for_each(|key| links.print(key, String::new));
    }
    let row = |key: Key| {
        [
            key.id,
            key.level.as_str().to_owned(),
            if key.all_links { "all" } else { "own" }.to_owned(),
            key.domain.unwrap_or_else(|| "any".to_owned()),
            key.state.as_str().to_owned(),
            key.expires_at.unwrap_or_else(|| "never".to_owned()),
            key.name,
        ]
    };
    let header = ["ID", "LEVEL", "LINKS", "DOMAIN", "STATE", "EXPIRES", "NAME"];
    terminal::print_line(&terminal::table(header, keys.into_iter().map(row))).map(drop)
}
