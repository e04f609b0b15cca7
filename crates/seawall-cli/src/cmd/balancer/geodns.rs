//! `seawall balancer geodns status|drain`.

use std::time::Duration;

use clap::Subcommand;
use http::Method;
use seawall_balancer::geodns::api::{Answer, Location, Region, Status};
use seawall_balancer::live::api::DrainRegion;

use super::table;
use crate::cmd::http::ApiClient;
use crate::cmd::terminal::escape;
use crate::exit::Failure;

#[derive(Subcommand)]
pub(super) enum Verb {
    /// List the regions, and where their clients are sent
    Status,
    /// Stop answering with a region, on this balancer only
    #[command(
        after_help = "  seawall balancer geodns drain eu --wait\n  seawall balancer geodns drain eu --undo"
    )]
    Drain {
        /// The region's name
        region: String,
        /// Answer with it again
        #[arg(long, conflicts_with = "wait")]
        undo: bool,
        /// Wait until the answers that resolvers have cached expire
        #[arg(long)]
        wait: bool,
    },
}

pub(super) async fn run(admin: &ApiClient, verb: Verb) -> Result<(), Failure> {
    let Verb::Drain { region, undo, wait } = verb else {
        let status: Status = admin.get("/geodns").await?;
        return admin.print(&status, || describe(&status));
    };
    let request = DrainRegion { region, drained: !undo };
    let status: Status = admin.call(Method::POST, "/geodns/drain", None, Some(&request)).await?;
    admin.print(&status, || {
        let (tables, server) = (describe(&status), &admin.server);
        format!("{tables}\nthis applies only to the balancer at {server}, and outlasts reloads and restarts")
    })?;
    if wait {
        tokio::time::sleep(Duration::from_secs(status.ttl_seconds.into())).await;
    }
    Ok(())
}

fn describe(status: &Status) -> String {
    let region = |region: &Region| {
        let Region { name, health, drained, weight, backends_up, backends, .. } = region;
        let addresses: Vec<String> = region.addresses.iter().map(ToString::to_string).collect();
        let health = if *drained { format!("{health}, drained") } else { health.clone() };
        [
            name.clone(),
            health,
            format!("{backends_up} of {backends}"),
            weight.to_string(),
            addresses.join(" "),
        ]
    };
    let answer = |Answer { regions, healthy }: &Answer| match healthy {
        true => regions.join(" "),
        false if regions.is_empty() => "SERVFAIL".to_owned(),
        false => format!("{} (down, with no region to fail over to)", regions.join(" ")),
    };
    let addresses = || status.regions.iter().flat_map(|region| &region.addresses);
    let for_family = |is_ipv4: bool, given: &Answer| match addresses().any(|ip| ip.is_ipv4() == is_ipv4) {
        true => answer(given),
        false => "-".to_owned(),
    };
    let location = |Location { nearest, ipv4, ipv6 }: &Location| {
        [nearest.join(" "), for_family(true, ipv4), for_family(false, ipv6)]
    };
    let rejected = |error: &String| format!("\n\nchanged files are not in use: {}", escape(error));
    format!(
        "{}\n\n{}{}",
        table(["region", "health", "backends up", "weight", "addresses"], status.regions.iter().map(region)),
        table(["clients nearest to", "IPv4 goes to", "IPv6 goes to"], status.locations.iter().map(location)),
        status.file_errors.iter().map(rejected).collect::<String>()
    )
}
