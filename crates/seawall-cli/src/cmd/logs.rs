//! `seawall logs`.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::json;

use super::apps::refuse_workload;
use super::http::{ApiClient, ServerArgs, block_on, encode_segment};
use super::terminal::{self, escape, print_line};
use crate::config::ConfigSource;
use crate::exit::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Failed polls in a row that end `--follow`: a minute or more, which outlasts a restart of Seawall.
const FAILED_POLLS_MAX: u32 = 240;

#[derive(Args)]
#[command(
    after_help = "--addr is the address of an operator, operator.listen. Exits 1 if a host cannot be read."
)]
pub(crate) struct LogsArgs {
    /// Name of the application
    name: String,
    /// Keep printing new lines, also those of new instances
    #[arg(short, long)]
    follow: bool,
    /// Number of last lines to print for each instance
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20)]
    lines: usize,
    /// Print only the lines of this instance
    #[arg(long, value_name = "ID")]
    instance: Option<String>,
    /// Print a JSON object for each line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    remote: ServerArgs,
    #[command(flatten)]
    source: ConfigSource,
}

#[derive(Deserialize)]
struct Page {
    instances: Vec<Output>,
    cursor: String,
    errors: Vec<String>,
}

#[derive(Deserialize)]
struct Output {
    id: String,
    host: String,
    lines: Vec<String>,
    ended: bool,
}

pub(crate) fn run(args: &LogsArgs) -> Result<ExitCode, Failure> {
    refuse_workload(&args.remote, &args.source, &args.name, "logs WORKLOAD")?;

    let server = args.remote.server(&args.source, |config| config.operator.listener.listen)?;
    let mut path =
        format!("/v1/apps/{}/logs?lines={}", utf8_percent_encode(&args.name, NON_ALPHANUMERIC), args.lines);
    if let Some(id) = &args.instance {
        path = format!("{path}&instance={}", utf8_percent_encode(id, NON_ALPHANUMERIC));
    }

    block_on(REQUEST_TIMEOUT, async |http| {
        let operator = ApiClient::new(http, server, args.remote.token()?, args.json);
        let page: Page = operator.get(&path).await?;
        if let Some(id) = &args.instance
            && page.instances.is_empty()
            && page.errors.is_empty()
        {
            return Err(Failure::Failed(format!("{} has no log of an instance {id}", args.name)));
        }
        if args.follow {
            return follow(&operator, &path, page, args.json).await;
        }

        print(&page, args.json)?;
        if page.errors.is_empty() { Ok(()) } else { Err(Failure::Failed(escape(&page.errors.join("; ")))) }
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn follow(operator: &ApiClient, path: &str, mut page: Page, as_json: bool) -> Result<(), Failure> {
    let mut reported: Vec<String> = Vec::new();
    while print(&page, as_json)? {
        for error in page.errors.iter().filter(|error| !reported.contains(error)) {
            warn(error);
        }
        reported = page.errors;

        let next = format!("{path}&cursor={}", page.cursor);
        page = poll(operator, &next).await?;
    }
    Ok(())
}

async fn poll(operator: &ApiClient, path: &str) -> Result<Page, Failure> {
    for failed in 1..FAILED_POLLS_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        match operator.get(path).await {
            Ok(page) => return Ok(page),
            Err(error) if failed == 1 => warn(&error.to_string()),
            Err(_) => {}
        }
    }
    operator.get(path).await
}

/// The last lines of one instance, escaped for the terminal.
pub(super) async fn last_lines(
    operator: &ApiClient,
    name: &str,
    id: &str,
    count: usize,
) -> Result<Vec<String>, Failure> {
    let path =
        format!("/v1/apps/{}/logs?lines={count}&instance={}", encode_segment(name), encode_segment(id));
    let page: Page = operator.get(&path).await?;
    if page.instances.is_empty() && !page.errors.is_empty() {
        return Err(Failure::Failed(escape(&page.errors.join("; "))));
    }

    let lines = page.instances.iter().flat_map(|output| &output.lines);
    Ok(lines.map(|line| plain_text(line)).collect())
}

/// Follows an application's output for a caller that has its own loop.
pub(super) struct Tail {
    operator: ApiClient,
    path: String,
    /// The query parameter; empty before the first page.
    cursor: String,
    failed_polls: u32,
}

impl Tail {
    /// Of each instance that has started before the first poll.
    const FIRST_LINES: usize = 100;
    /// Fewer are expected while the operator reloads.
    const FAILED_POLLS_TO_WARN: u32 = 8;

    pub(super) fn new(operator: ApiClient, name: &str) -> Tail {
        let path = format!("/v1/apps/{}/logs?lines={}", encode_segment(name), Tail::FIRST_LINES);
        Tail { operator, path, cursor: String::new(), failed_polls: 0 }
    }

    /// Prints the lines since the last call. Fails only if standard output does.
    pub(super) async fn print_new(&mut self) -> Result<(), Failure> {
        match self.operator.get::<Page>(&format!("{}{}", self.path, self.cursor)).await {
            Ok(page) => {
                self.failed_polls = 0;
                self.cursor = format!("&cursor={}", page.cursor);
                print(&page, false)?;
            }
            Err(error) => {
                self.failed_polls = self.failed_polls.saturating_add(1);
                if self.failed_polls == Tail::FAILED_POLLS_TO_WARN {
                    warn(&format!("cannot read the application's output: {error}"));
                }
            }
        }
        Ok(())
    }
}

/// Returns false if the pipe is closed.
fn print(page: &Page, as_json: bool) -> Result<bool, Failure> {
    for Output { id, host, lines, ended } in &page.instances {
        let mark = if *ended { " (ended)" } else { "" };
        for line in lines {
            let text = if as_json {
                terminal::json(&json!({ "instance": id, "host": host, "ended": ended, "line": line }))
            } else {
                plain_text(&format!("{id}{mark} | {line}"))
            };
            if !print_line(&text)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Removes colours, expands the tabs of stack traces, and escapes other control characters.
fn plain_text(mut line: &str) -> String {
    let mut text = String::new();
    while let Some((before, sequence)) = line.split_once("\x1b[") {
        text.push_str(before);
        let command = sequence.trim_start_matches(|c: char| matches!(c, '0'..='9' | ':' | ';'));
        if let Some(rest) = command.strip_prefix('m') {
            line = rest;
        } else {
            text.push_str("\x1b[");
            line = sequence;
        }
    }

    text.push_str(line);
    escape(&text.replace('\t', "    "))
}

fn warn(message: &str) {
    eprintln!("warning: {}", escape(message));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_are_removed_and_other_sequences_are_escaped() {
        assert_eq!(plain_text("\x1b[1;32mlistening\x1b[m\tv1"), "listening    v1");
        assert_eq!(plain_text("\x1b[2Jmore\x1b\x1b[0m["), r"\u{1b}[2Jmore\u{1b}[");
    }
}
