//! `seawall balancer anycast status|withdraw|announce`.

use clap::Subcommand;
use http::Method;
use seawall_balancer::anycast::api::{Session, Status};

use super::table;
use crate::cmd::http::ApiClient;
use crate::cmd::terminal::escape;
use crate::exit::Failure;

#[derive(Subcommand)]
pub(super) enum Verb {
    /// Show what this node announces, why, and its BGP and BFD sessions
    Status,
    /// Stop announcing until `announce`, also across restarts
    Withdraw,
    /// Undo `withdraw`: announce while this node is healthy
    Announce,
}

pub(super) async fn run(admin: &ApiClient, verb: Verb) -> Result<(), Failure> {
    let (method, path) = match verb {
        Verb::Status => (Method::GET, "/anycast"),
        Verb::Withdraw => (Method::POST, "/anycast/withdraw"),
        Verb::Announce => (Method::POST, "/anycast/announce"),
    };
    let status: Status = admin.call(method, path, None, None::<&()>).await?;
    admin.print(&status, || {
        let summary = format!("{}: {} ({})", status.prefixes.join(", "), status.state, status.reason);
        let row = |Session { address, bgp, bfd }: &Session| {
            [address.to_string(), bgp.clone(), bfd.clone().unwrap_or_else(|| "off".to_owned())]
        };
        let rows: Vec<_> = status.neighbors.iter().map(row).collect();
        let error = status.bird_error.as_ref().map(|error| format!("\n\n{}", escape(error)));
        format!(
            "{}\n\n{}{}",
            escape(&summary),
            table(["neighbor", "BGP", "BFD"], rows),
            error.unwrap_or_default()
        )
    })
}
