//! `seawall links webhooks [status|failed|retry|discard]`.

use std::io::Write;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use http::Method;
use seawall_links::notifications::admin::{
    DestinationList, DestinationStatus, FailedPage, MessageCount, SelectMessages,
};

use crate::cmd::http::{ApiClient, encode_segment};
use crate::exit::Failure;

const PATH: &str = "/api/v1/webhooks";

#[derive(Args)]
pub(crate) struct WebhooksArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Subcommand)]
enum Verb {
    /// Count each destination's undelivered messages (the default)
    Status {
        /// Print JSON, one object per line
        #[arg(long)]
        json: bool,
    },
    /// Print a destination's failed messages, one JSON object per line
    Failed {
        /// As `status` prints it, such as webhook:example.org
        destination: String,
    },
    /// Send failed and waiting messages again now
    Retry {
        /// As `status` prints it [default: all]
        destination: Option<String>,
    },
    /// Delete a destination's pending and failed messages
    Discard {
        /// As `status` prints it, such as webhook:example.org
        destination: String,
    },
}

pub(crate) async fn run(links: &ApiClient, args: WebhooksArgs) -> Result<ExitCode, Failure> {
    match args.verb.unwrap_or(Verb::Status { json: false }) {
        Verb::Status { json } => {
            let DestinationList { destinations } = links.get(PATH).await?;
            if destinations.is_empty() && !json {
                println!("nothing is configured in [[links.webhooks]] or [[links.cdn_purge]]");
            }
            for status in &destinations {
                let as_json = || serde_json::to_string(status).map_err(Failure::internal);
                println!("{}", if json { as_json()? } else { describe(status) });
            }
        }
        Verb::Failed { destination } => print_failed(links, &destination).await?,
        Verb::Retry { destination: Some(destination) } => {
            post(links, "retry", "retrying", destination).await?
        }
        Verb::Retry { destination: None } => {
            for status in links.get::<DestinationList>(PATH).await?.destinations {
                post(links, "retry", "retrying", status.destination).await?;
            }
        }
        Verb::Discard { destination } => post(links, "discard", "discarded", destination).await?,
    }
    Ok(ExitCode::SUCCESS)
}

fn describe(status: &DestinationStatus) -> String {
    let DestinationStatus { destination, pending, failed, .. } = status;
    let since = status.pending_since.as_ref().map(|at| format!(" since {at}")).unwrap_or_default();
    let note = match &status.last_error {
        _ if !status.configured => "; not configured in this process".to_owned(),
        Some(error) => format!("; last error: {error}"),
        None => String::new(),
    };
    format!("{destination}  {pending} pending{since}, {failed} failed{note}")
}

async fn print_failed(links: &ApiClient, destination: &str) -> Result<(), Failure> {
    let mut next = Some(String::new());
    while let Some(after) = next {
        let (destination, after) = (encode_segment(destination), encode_segment(&after));
        let page: FailedPage =
            links.get(&format!("{PATH}/failed?destination={destination}&after={after}")).await?;
        for message in &page.messages {
            let line = serde_json::to_string(message).map_err(Failure::internal)?;
            match writeln!(std::io::stdout(), "{line}") {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => return Ok(()),
                Err(error) => return Err(Failure::Failed(format!("cannot write the messages: {error}"))),
            }
        }
        next = page.next;
    }
    Ok(())
}

async fn post(links: &ApiClient, action: &str, done: &str, destination: String) -> Result<(), Failure> {
    let (path, select) = (format!("{PATH}/{action}"), SelectMessages { destination });
    let MessageCount { messages } = links.call(Method::POST, &path, None, Some(&select)).await?;
    println!("{}  {done} {messages}", select.destination);
    Ok(())
}
