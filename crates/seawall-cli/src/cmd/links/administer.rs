//! `seawall links restore` and `seawall links transfer`.

use std::process::ExitCode;

use clap::Args;
use http::Method;
use seawall_links::keys::Transfer;

use super::client::{Call, Failures};
use super::keys;
use super::name::Names;
use super::show::{print_link, with_state};
use crate::cmd::http::ApiClient;
use crate::exit::Failure;

#[derive(Args)]
pub(super) struct TransferArgs {
    #[command(flatten)]
    names: Names,
    /// Name or id of the API key that gets the links
    #[arg(long, value_name = "KEY", required_unless_present = "no_owner")]
    to: Option<String>,
    /// Leave the links without an owner
    #[arg(long, conflicts_with = "to")]
    no_owner: bool,
}

pub(super) async fn restore(links: &ApiClient, names: &Names) -> Result<ExitCode, Failure> {
    let mut failures = Failures::default();
    for name in names.read()? {
        let response = Call::new(Method::POST, &name.path("/restore")).send(links).await?;
        if let Some(link) = failures.link(&name, &response)? {
            print_link(links, &link, || with_state(&link))?;
        }
    }
    Ok(failures.exit_code())
}

pub(super) async fn transfer(links: &ApiClient, args: &TransferArgs) -> Result<ExitCode, Failure> {
    let owner = match &args.to {
        Some(key) => Some(keys::id_of(links, key).await?),
        None => None,
    };
    let request = Transfer { owner };

    let mut failures = Failures::default();
    for name in args.names.read()? {
        let response = Call::new(Method::PUT, &name.path("/owner")).json(&request)?.send(links).await?;
        if let Some(link) = failures.link(&name, &response)? {
            print_link(links, &link, || format!("{:<12} transferred", name.to_string()))?;
        }
    }
    Ok(failures.exit_code())
}
