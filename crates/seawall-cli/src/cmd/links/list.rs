//! `seawall links ls|export|domains|hot`.

use std::cell::Cell;
use std::io::{IsTerminal, stdout};
use std::process::ExitCode;

use clap::Args;
use seawall_links::api::{DomainList, HotLinks, LIMIT_MAX, Link, ListPage};
use seawall_links::import::{CSV_HEADER, csv_row};

use super::client::{get, with_query};
use super::name::LinkName;
use super::{REQUEST_TIMEOUT, keys, show};
use crate::cmd::http::ApiClient;
use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;

/// Holds a full page of links that each have the most and the longest rules.
const PAGE_BYTES_MAX: usize = 256 << 20;
const PARTIAL: &str = "links that need a credential, such as those of API keys, are left out; \
                       pass --token-file with a key for all links or a token";

#[derive(Args, Default)]
pub(super) struct Filter {
    /// Only links with each of these words in the code, the URL, the title or a tag; or the link with this short URL
    #[arg(value_name = "WORD")]
    words: Vec<String>,
    /// Only links with this tag
    #[arg(long)]
    tag: Option<String>,
    /// Only links on this domain
    #[arg(long, value_name = "HOST")]
    domain: Option<String>,
    /// Only links owned by the API key that has this name or id
    #[arg(long, value_name = "KEY")]
    owner: Option<String>,
    /// Only links in this state
    #[arg(long, value_parser = ["active", "scheduled", "expired", "disabled", "held", "blocked", "deleted"])]
    state: Option<String>,
    /// Newest first, which any filter implies; otherwise the order is arbitrary
    #[arg(long)]
    newest: bool,
}

impl Filter {
    pub(super) fn in_state(state: &str) -> Filter {
        Filter { state: Some(state.to_owned()), ..Filter::default() }
    }

    async fn path(&self, links: &ApiClient) -> Result<String, Failure> {
        let owner = match &self.owner {
            Some(key) => Some(keys::id_of(links, key).await?),
            None => None,
        };
        let words = self.words.join(" ");
        let parameters = [
            ("q", Some(words.as_str()).filter(|words| !words.is_empty())),
            ("tag", self.tag.as_deref()),
            ("domain", self.domain.as_deref()),
            ("owner", owner.as_deref()),
            ("state", self.state.as_deref()),
            ("sort", self.newest.then_some("newest")),
        ];
        Ok(with_query("/api/v1/links", &parameters))
    }
}

#[derive(Args)]
pub(super) struct Limit {
    /// Maximum number of links
    #[arg(long, default_value_t = 100)]
    limit: usize,
    /// No maximum
    #[arg(long, conflicts_with = "limit")]
    all: bool,
}

impl Limit {
    pub(super) fn get(&self) -> usize {
        if self.all { usize::MAX } else { self.limit }
    }
}

#[derive(Args)]
pub(super) struct LsArgs {
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    limit: Limit,
    /// Print a table with each link's state, clicks, date, title and tags
    #[arg(long, short)]
    long: bool,
}

#[derive(Args)]
pub(super) struct ExportArgs {
    #[command(flatten)]
    filter: Filter,
    /// Print CSV for spreadsheets; it can be imported too
    #[arg(long)]
    csv: bool,
}

/// Formats one page of links as lines.
pub(super) type Format<'a> = &'a dyn Fn(&[Link]) -> Result<Vec<String>, Failure>;

pub(super) fn json_lines(page: &[Link]) -> Result<Vec<String>, Failure> {
    page.iter().map(show::json).collect()
}

pub(super) async fn ls(links: &ApiClient, args: &LsArgs) -> Result<ExitCode, Failure> {
    let short = |link: &Link| escape(&format!("{:<12} {}", LinkName::of(link).to_string(), link.url));
    let long = |link: &Link| {
        [
            LinkName::of(link).to_string(),
            link.state.to_string(),
            link.clicks.map_or_else(|| "-".to_owned(), |clicks| clicks.to_string()),
            link.created_at.split('T').next().unwrap_or_default().to_owned(),
            link.tags.join(","),
            link.title.clone().unwrap_or_default(),
            link.url.clone(),
        ]
    };
    // `#` makes the header a comment for the commands that read links from standard input.
    let header = ["#LINK", "STATE", "CLICKS", "CREATED", "TAGS", "TITLE", "URL"];
    let format = |page: &[Link]| match (links.json, args.long) {
        (true, _) => json_lines(page),
        (false, true) => Ok(vec![terminal::table(header, page.iter().map(long))]),
        (false, false) => Ok(page.iter().map(short).collect()),
    };
    print_pages(links, &args.filter, args.limit.get(), &format).await
}

pub(super) async fn export(links: &ApiClient, args: &ExportArgs) -> Result<ExitCode, Failure> {
    if !args.csv {
        return export_pages(links, &args.filter, &json_lines).await;
    }
    if links.json {
        return Err(Failure::Usage("pass either --csv or --json".to_owned()));
    }
    // CSV has no escapes of its own, so a file gets the text as it is.
    let is_terminal = stdout().is_terminal();
    let row = |link: &Link| if is_terminal { escape(&csv_row(link)) } else { csv_row(link) };
    terminal::print_line(CSV_HEADER)?;
    export_pages(links, &args.filter, &|page| Ok(page.iter().map(row).collect())).await
}

/// Fails if links are left out, so that a script does not keep a part for the whole.
async fn export_pages(links: &ApiClient, filter: &Filter, format: Format<'_>) -> Result<ExitCode, Failure> {
    let is_empty = Cell::new(true);
    let without_clicks = Cell::new(0);
    let count_and_format = |page: &[Link]| {
        is_empty.set(false);
        without_clicks.set(without_clicks.get() + page.iter().filter(|link| link.clicks.is_none()).count());
        format(page)
    };

    let is_partial = write_pages(links, filter, usize::MAX, &count_and_format).await?;
    if is_partial {
        return Err(Failure::Failed(format!("the export is incomplete: {PARTIAL}")));
    }

    if is_empty.get() && !filter.words.is_empty() {
        eprintln!("note: no link matches {:?}; to write a file, redirect the output", filter.words.join(" "));
    }
    if without_clicks.get() > 0 {
        eprintln!(
            "warning: no click count for {} of the links: analytics is off or did not respond in time",
            without_clicks.get()
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints up to `limit` links.
pub(super) async fn print_pages(
    links: &ApiClient,
    filter: &Filter,
    limit: usize,
    format: Format<'_>,
) -> Result<ExitCode, Failure> {
    let is_partial = write_pages(links, filter, limit, format).await?;
    if is_partial {
        eprintln!("note: {PARTIAL}");
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns whether a credential could show more links. Stops quietly if the pipe is closed, as with `| head`.
async fn write_pages(
    links: &ApiClient,
    filter: &Filter,
    limit: usize,
    format: Format<'_>,
) -> Result<bool, Failure> {
    let mut is_partial = false;
    let (links, path) = (links.with_limits(REQUEST_TIMEOUT, PAGE_BYTES_MAX), filter.path(links).await?);
    let (mut after, mut remaining) = (None::<String>, limit);
    while remaining > 0 {
        let size = remaining.min(LIMIT_MAX).to_string();
        let page: ListPage =
            get(&links, &with_query(&path, &[("limit", Some(&size)), ("after", after.as_deref())])).await?;
        is_partial |= page.partial;
        // A search returns an empty page when its time is up, and goes on from `next`.
        if !page.links.is_empty() && !terminal::print_line(&format(&page.links)?.join("\n"))? {
            break;
        }
        (after, remaining) = (page.next, remaining.saturating_sub(page.links.len()));
        if after.is_none() {
            break;
        }
        if remaining == 0 {
            eprintln!("note: stopped after {limit} links; pass --limit N or --all for more");
        }
    }
    Ok(is_partial)
}

pub(super) async fn domains(links: &ApiClient) -> Result<ExitCode, Failure> {
    let list: DomainList = get(links, "/api/v1/domains").await?;
    links.print(&list, || list.domains.iter().map(|domain| escape(domain)).collect::<Vec<_>>().join("\n"))?;
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn hot(links: &ApiClient) -> Result<ExitCode, Failure> {
    let hot: HotLinks = get(links, "/api/v1/hot-links").await?;
    let rows = hot.links.iter().map(|link| [link.code.clone(), format!("{:.1} %", link.share * 100.0)]);
    links.print(&hot, || terminal::table(["#LINK", "SHARE"], rows))?;
    Ok(ExitCode::SUCCESS)
}
