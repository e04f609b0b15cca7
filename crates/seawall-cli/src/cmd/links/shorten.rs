//! `seawall links shorten`.

use std::process::ExitCode;

use clap::Args;
use http::Method;
use seawall_links::api::bulk::BulkOperation;
use seawall_links::api::{CreateLink, Link};
use seawall_links::link::LinkState;

use super::client::{self, Call, Failures};
use super::name::read_stdin;
use super::properties::PropertyArgs;
use super::show::print_link;
use crate::cmd::http::{ApiClient, decode};
use crate::cmd::terminal::escape;
use crate::exit::Failure;

#[derive(Args)]
pub(super) struct ShortenArgs {
    /// Target URL; - reads one per line from standard input
    #[arg(required = true, value_name = "URL")]
    urls: Vec<String>,
    /// Custom code to use instead of a generated one
    #[arg(long)]
    alias: Option<String>,
    /// Domain of the link (default: it works on all of the server's domains)
    #[arg(long, value_name = "HOST")]
    domain: Option<String>,
    #[command(flatten)]
    properties: PropertyArgs,
    /// Do not redirect until `seawall links enable`
    #[arg(long)]
    disabled: bool,
}

pub(super) async fn run(links: &ApiClient, args: &ShortenArgs) -> Result<ExitCode, Failure> {
    let reads_stdin = args.urls.iter().any(|url| url == "-");
    let is_batch = reads_stdin || args.urls.len() > 1;
    if is_batch && args.alias.is_some() {
        return Err(Failure::Usage(
            "--alias needs exactly one URL; for many, use `seawall links import`".to_owned(),
        ));
    }
    let update = args.properties.to_update(reads_stdin)?;
    let batch_size = client::batch_size(&update);
    let template = CreateLink {
        url: String::new(),
        alias: args.alias.clone(),
        domain: args.domain.clone(),
        title: update.title.flatten(),
        tags: update.tags,
        disabled: args.disabled.then_some(true),
        not_before: update.not_before.flatten(),
        expires_at: update.expires_at.flatten(),
        max_visits: update.max_visits.flatten(),
        password: update.password.flatten(),
        redirect_status: update.redirect_status.flatten(),
        forward_query: update.forward_query,
        rules: update.rules,
    };
    let request = |url: &String| CreateLink { url: url.clone(), ..template.clone() };
    let mut urls = Vec::new();
    for url in &args.urls {
        urls.extend(if url == "-" { read_stdin(|line| Ok(line.to_owned()))? } else { vec![url.clone()] });
    }
    if let ([url], false) = (&urls[..], is_batch) {
        let call = Call::new(Method::POST, "/api/v1/links").json(&request(url))?.with_new_key()?;
        let link: Link = decode(&call.send(links).await?)?;
        print_created(links, &link, &link.short_url)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut failures = Failures::default();
    for urls in urls.chunks(batch_size) {
        let results =
            client::bulk(links, urls.iter().map(request).map(BulkOperation::Create).collect()).await?;
        for (url, result) in urls.iter().zip(results) {
            if let (true, Some(link)) = (failures.check(url, &result), &result.link) {
                print_created(links, link, &format!("{} {}", link.short_url, link.url))?;
            }
        }
    }
    Ok(failures.exit_code())
}

fn print_created(links: &ApiClient, link: &Link, text: &str) -> Result<(), Failure> {
    if matches!(link.state, LinkState::Held | LinkState::Blocked | LinkState::Expired) {
        eprintln!("note: {} is {} and does not redirect", escape(&link.short_url), link.state);
    }
    print_link(links, link, || escape(text))
}
