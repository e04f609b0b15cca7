//! `seawall links import`: validates the whole file, then sends it in batches.
//!
//! A problem with the file's structure (columns, dates, a duplicate code) stops the import before anything is
//! created. A rejected link (a private address, a code in use) is reported and does not affect the others.
//! `hk` is the shard-key hash.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use http::Method;
use indicatif::ProgressBar;
use seawall_input::{LINE_MAX, quote};
use seawall_links::api::DomainList;
use seawall_links::api::import::{
    ImportLink, ImportRequest, ImportResponse, ImportResult, ImportStatus, LINKS_MAX,
};
use seawall_links::import::{ColumnChoice, Entry, LinkFile, ReadOptions, Survey};
use seawall_policy::placement::hash;

use super::client::{Call, get};
use super::name::LinkName;
use crate::cmd::http::{ApiClient, decode};
use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;
use crate::input::{EncodingArg, InputFile, ValueArgs, progress_bar};

/// Concurrent batches; the server commits them together.
const IN_FLIGHT_MAX: usize = 4;
/// Maximum links, and bytes, read and sorted at a time. These bound the memory of an import.
const WINDOW_LINKS_MAX: usize = 100_000;
const WINDOW_BYTES_MAX: usize = 16 << 20;

#[derive(Args)]
pub(crate) struct ImportArgs {
    /// List of URLs, table with a header, or JSON; - reads standard input
    file: PathBuf,
    /// Check the file and report what would be imported, without creating links
    #[arg(long)]
    dry_run: bool,
    /// Write `code<TAB>url` for each link to this file
    #[arg(long, value_name = "FILE")]
    map: Option<PathBuf>,
    /// Leave out dates of validity, visit limits, disabled flags and unsupported restrictions; links that had a password stay disabled
    #[arg(long)]
    ignore_restrictions: bool,
    #[command(flatten)]
    columns: ColumnArgs,
    #[command(flatten)]
    values: ValueArgs,
    #[command(flatten)]
    encoding: EncodingArg,
}

/// Options that select columns.
#[derive(Args)]
struct ColumnArgs {
    /// Column or key with the target URL
    #[arg(long, value_name = "NAME")]
    url_column: Option<String>,
    /// Column or key with the code or short link; - generates new codes
    #[arg(long, value_name = "NAME")]
    code_column: Option<String>,
    /// Column or key with the creation date; - uses the time of the import
    #[arg(long, value_name = "NAME")]
    date_column: Option<String>,
    /// Column order for a table without a usable header, such as url,code,-
    #[arg(long, value_name = "LIST", value_delimiter = ',', allow_hyphen_values = true)]
    #[arg(conflicts_with_all = ["url_column", "code_column", "date_column"])]
    #[arg(value_parser = ColumnChoice::HEADER_NAMES)]
    columns: Vec<String>,
}

impl ColumnArgs {
    fn choice(&self) -> ColumnChoice {
        ColumnChoice {
            url: self.url_column.clone(),
            code: self.code_column.clone(),
            date: self.date_column.clone(),
            header: self.columns.clone(),
        }
    }
}

pub(super) async fn run(links: &ApiClient, args: &ImportArgs) -> Result<ExitCode, Failure> {
    let source = InputFile::open(&args.file, &args.encoding)?;
    let read_error = |error| Failure::Failed(format!("nothing was imported: {}", source.failure(&error)));
    let options = ReadOptions {
        columns: args.columns.choice(),
        conventions: args.values.conventions(),
        ignore_restrictions: args.ignore_restrictions,
        domains: get::<DomainList>(links, "/api/v1/domains").await?.domains,
        links_max: None,
    };
    let mut file = LinkFile::open(&source, &options).map_err(read_error)?;
    let Survey { links: total, mut changes, .. } = file.check().map_err(read_error)?;
    source.progress().finish_and_clear();
    let notes = source.print_notes();

    let mut report = Report {
        progress: progress_bar(Some(total), "{bar:40} {pos}/{len} {per_sec} {eta}"),
        map: args.map.as_deref().map(|map| create_map(map, &args.file)).transpose()?,
        imported: 0,
        existing: 0,
        rejected: 0,
        server_note: None,
    };
    if let Err(failure) = send_all(links, &source, &file, args.dry_run, &mut report).await {
        let done = report.progress.position();
        return Err(Failure::Failed(format!(
            "{failure}\nstopped after {done} of {total} links; it is safe to run the command again"
        )));
    }

    changes.extend(report.server_note.take());
    report.finish(links.json, args.dry_run, &notes, &changes)
}

async fn send_all(
    links: &ApiClient,
    source: &InputFile,
    file: &LinkFile<'_>,
    dry_run: bool,
    report: &mut Report,
) -> Result<(), Failure> {
    let read_error = |error| source.failure(&error);
    let mut entries = file.entries().map_err(read_error)?;
    loop {
        let (mut window, mut bytes) = (Vec::new(), 0);
        while window.len() < WINDOW_LINKS_MAX
            && bytes < WINDOW_BYTES_MAX
            && let Some(entry) = entries.next_entry().map_err(read_error)?
        {
            bytes += size(&entry.link);
            window.push(entry);
        }
        if window.is_empty() {
            return Ok(());
        }
        let results = send_window(links, &window, dry_run, report).await?;
        report.add(&window, results)?;
    }
}

/// The bytes of a link's text.
fn size(link: &ImportLink) -> usize {
    let properties = link.properties.as_ref().and_then(|properties| serde_json::to_vec(properties).ok());
    let texts = [Some(&link.url), link.code.as_ref(), link.review.as_ref().map(|review| &review.reason)];
    texts.into_iter().flatten().map(String::len).sum::<usize>() + properties.map_or(0, |json| json.len())
}

/// Sends the entries that passed client-side checks, and returns their results in file order.
///
/// They are sent in the order of the server's index, so that each commit writes few pages. In file order,
/// every link would cost a page write once the index is large.
async fn send_window(
    links: &ApiClient,
    window: &[Entry],
    dry_run: bool,
    report: &mut Report,
) -> Result<Vec<ImportResult>, Failure> {
    let mut accepted: Vec<_> =
        window.iter().enumerate().filter(|(_, entry)| entry.rejection.is_none()).collect();
    report.progress.inc((window.len() - accepted.len()) as u64);
    accepted.sort_by_cached_key(|(_, entry)| entry.link.code.as_ref().map(|code| hash::hk(code.as_bytes())));
    let (mut unsent, mut in_flight) = (accepted.iter(), FuturesOrdered::new());
    let mut results = Vec::with_capacity(accepted.len());
    loop {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        // Twice LINE_MAX at most, which fits the server's limit even if JSON escapes every byte.
        while batch.len() < LINKS_MAX
            && bytes < LINE_MAX
            && let Some((_, entry)) = unsent.next()
        {
            bytes += size(&entry.link);
            batch.push(entry.link.clone());
        }
        if !batch.is_empty() {
            in_flight.push_back(send(links, ImportRequest { links: batch, dry_run }));
            if in_flight.len() < IN_FLIGHT_MAX {
                continue;
            }
        }
        let Some(sent) = in_flight.next().await.transpose()? else { break };
        report.progress.inc(sent.results.len() as u64);
        report.server_note = report.server_note.take().or(sent.note);
        results.extend(sent.results);
    }
    let mut results: Vec<_> = accepted.iter().map(|(position, _)| position).zip(results).collect();
    results.sort_by_cached_key(|(position, _)| **position);
    Ok(results.into_iter().map(|(_, result)| result).collect())
}

/// Sends one batch; one result per link.
async fn send(links: &ApiClient, request: ImportRequest) -> Result<ImportResponse, Failure> {
    let response = Call::new(Method::POST, "/api/v1/import").json(&request)?.send(links).await?;
    let response = decode::<ImportResponse>(&response)?;
    if response.results.len() != request.links.len() {
        return Err(Failure::Failed("the response does not have one result per link".to_owned()));
    }
    Ok(response)
}

fn create_map(map: &Path, input: &Path) -> Result<BufWriter<File>, Failure> {
    let identity =
        |path| fs::metadata(path).ok().filter(|file| file.is_file()).map(|file| (file.dev(), file.ino()));
    if identity(map).is_some_and(|map| Some(map) == identity(input)) {
        return Err(Failure::Usage("--map would overwrite the file that is being imported".to_owned()));
    }
    let file = File::create(map).map_err(|e| Failure::cannot_write(map, e))?;
    Ok(BufWriter::new(file))
}

/// The outcomes so far.
struct Report {
    progress: ProgressBar,
    map: Option<BufWriter<File>>,
    /// Links that are now stored, including `existing`.
    imported: u64,
    /// Links that already existed.
    existing: u64,
    rejected: u64,
    server_note: Option<String>,
}

impl Report {
    fn add(&mut self, window: &[Entry], results: Vec<ImportResult>) -> Result<(), Failure> {
        let mut results = results.into_iter();
        for entry in window {
            if let Some(rejection) = &entry.rejection {
                self.reject(entry, rejection);
                continue;
            }
            let Some(result) = results.next() else { break };
            let Some(code) = result.code else {
                let error = result.error.map(|error| format!("{} ({})", error.message, error.code));
                self.reject(entry, &error.unwrap_or_default());
                continue;
            };
            self.imported += 1;
            self.existing += u64::from(result.status == ImportStatus::Existing);
            if let Some(map) = &mut self.map {
                let name = LinkName { code, domain: entry.link.domain.clone() };
                writeln!(map, "{name}\t{}", entry.link.url).map_err(map_failure)?;
            }
        }
        Ok(())
    }

    fn reject(&mut self, entry: &Entry, reason: &str) {
        self.rejected += 1;

        let code = entry.link.code.as_deref().map(|code| format!(" as {}", quote(code))).unwrap_or_default();
        let (line, url) = (entry.position(), escape(&entry.link.url));
        self.progress.suspend(|| eprintln!("line {line}: {url}{code}: {}", escape(reason)));
    }

    fn finish(
        mut self,
        json: bool,
        dry_run: bool,
        notes: &[String],
        changes: &[String],
    ) -> Result<ExitCode, Failure> {
        self.progress.finish_and_clear();
        self.map.as_mut().map_or(Ok(()), Write::flush).map_err(map_failure)?;
        let Report { imported, existing, rejected, .. } = self;

        if !json {
            changes.iter().for_each(|change| eprintln!("note: {change}"));
            if existing > 0 {
                eprintln!("note: {existing} of the links already existed; only their click counts can rise");
            }
        }
        let notes = [notes, changes].concat();
        let summary = serde_json::json!({"imported": imported, "rejected": rejected, "existing": existing, "dry_run": dry_run, "notes": notes});
        terminal::print(json, &summary, || match dry_run {
            true => format!("dry run: would import {imported}, reject {rejected}"),
            false => format!("imported {imported}, rejected {rejected}"),
        })?;
        Ok(if rejected == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

fn map_failure(error: std::io::Error) -> Failure {
    Failure::Failed(format!("cannot write the map: {error}"))
}
