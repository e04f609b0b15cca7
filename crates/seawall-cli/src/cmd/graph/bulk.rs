//! `seawall graph import|export`: bulk transfer of a whole graph, in batches.

use std::io::{BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bytes::Bytes;
use clap::Args;
use http::{Method, StatusCode};
use indicatif::ProgressBar;
use seawall_graph::api::http::wire::{ExportTotals, ImportSummary, Line};
use seawall_input::json::{self, Framing, JsonValues};
use seawall_input::{Error, Source};
use seawall_net::file::{Durability, Replacement};

use crate::cmd::backoff::RetryBackoff;
use crate::cmd::http::{ApiClient, decode, encode_segment, response_error};
use crate::cmd::terminal::escape;
use crate::exit::Failure;
use crate::input::{EncodingArg, InputFile};

/// Lines per export request.
const EXPORT_PAGE: u32 = 10_000;
/// Lines per import request; far fewer than the server handles within a deadline of seconds.
const IMPORT_LINES: usize = 2000;
/// Byte limit of an import batch. A single line may exceed it.
const IMPORT_BYTES: usize = 1 << 20;
/// Longest line of an import file; the server's limit may be lower.
const LINE_MAX: usize = 64 << 20;

pub(super) async fn export(graph: &ApiClient, file: Option<&Path>) -> Result<ExitCode, Failure> {
    let Some(file) = file else { return finish(write_all(graph, &mut std::io::stdout().lock()).await?) };
    let failed = |e: std::io::Error| Failure::cannot_write(file, e);
    // Write to a temporary file first, so that a partial export is never mistaken for a complete one.
    let temp_path = PathBuf::from(format!("{}.part", file.display()));
    let new = Replacement::create(temp_path).map_err(failed)?;
    let mut out = BufWriter::new(new.file());
    let totals = write_all(graph, &mut out).await?;
    out.into_inner().map_err(|e| failed(e.into_error()))?;
    new.commit(file, Durability::OldOrNew).map_err(failed)?;
    finish(totals)
}

fn finish(totals: Option<ExportTotals>) -> Result<ExitCode, Failure> {
    if let Some(ExportTotals { objects, associations }) = totals {
        eprintln!("exported {objects} objects, {associations} associations");
    }
    Ok(ExitCode::SUCCESS)
}

/// Writes all pages and returns the totals, or `None` if the pipe is closed, as with `| head`.
async fn write_all(graph: &ApiClient, out: &mut impl Write) -> Result<Option<ExportTotals>, Failure> {
    let mut totals = ExportTotals::default();
    let mut after: Option<String> = None;
    loop {
        let cursor =
            after.as_deref().map(|after| format!("&after={}", encode_segment(after))).unwrap_or_default();
        let path = format!("/v1/export?limit={EXPORT_PAGE}{cursor}");
        let response = graph.send(Method::GET, &path, None, None).await?;
        if !response.status().is_success() {
            return Err(response_error(&response));
        }
        let body = response.body();
        let lines = body.strip_suffix(b"\n").unwrap_or(body);
        let start = lines.iter().rposition(|byte| *byte == b'\n').map_or(0, |index| index + 1);
        let (lines, last) = lines.split_at(start);
        let (objects, associations) = count(lines);
        totals.objects += objects;
        totals.associations += associations;
        let next = match serde_json::from_slice::<Line>(last) {
            Ok(Line::Next(next)) => Some(next),
            Ok(Line::End(_)) => None,
            _ => return Err(Failure::Failed("the export response is truncated; try again".to_owned())),
        };
        let end = if next.is_none() { end_line(totals)? } else { Vec::new() };
        match out.write_all(lines).and_then(|()| out.write_all(&end)).and_then(|()| out.flush()) {
            Ok(()) => {}
            Err(e) if e.kind() == ErrorKind::BrokenPipe => return Ok(None),
            Err(e) => return Err(Failure::Failed(format!("cannot write the export: {e}"))),
        }
        if next.is_none() {
            return Ok(Some(totals));
        }
        after = next;
    }
}

/// Counts the objects and associations in lines formatted by the server.
fn count(lines: &[u8]) -> (u64, u64) {
    let count_prefix = |prefix: &[u8]| {
        let lines = lines.split(|byte| *byte == b'\n');
        lines.filter(|line| line.starts_with(prefix)).count() as u64
    };
    (count_prefix(b"{\"object\""), count_prefix(b"{\"association\""))
}

/// Builds the file's single `end` line, which replaces the server's per-page trailers.
fn end_line(totals: ExportTotals) -> Result<Vec<u8>, Failure> {
    let mut line = serde_json::to_vec(&Line::End(totals)).map_err(Failure::internal)?;
    line.push(b'\n');
    Ok(line)
}

#[derive(Args)]
pub(super) struct ImportArgs {
    /// One JSON object per line, or a JSON array of objects; `-` reads standard input
    file: PathBuf,
    /// Import the export even if lines are missing from it
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    encoding: EncodingArg,
}

pub(super) async fn import(graph: &ApiClient, args: &ImportArgs) -> Result<ExitCode, Failure> {
    let source = InputFile::open(&args.file, &args.encoding)?;
    let read_error = |error| Failure::Failed(format!("nothing was imported: {}", source.failure(&error)));
    let framing = json::detect(&source, LINE_MAX, &is_key).map_err(read_error)?.unwrap_or(Framing::Lines);
    let values = || JsonValues::new(&source, framing, LINE_MAX, &is_key);
    values().and_then(|values| check(&source, values, args.allow_incomplete)).map_err(read_error)?;
    source.print_notes();

    let mut values = values().map_err(read_error)?;
    let mut totals = ImportSummary::default();
    while let Some(batch) = next_batch(&mut values).map_err(|error| source.failure(&error))? {
        send_batch(graph, batch, &mut totals, source.progress()).await?;
    }
    source.progress().finish_and_clear();
    let ImportSummary { objects, present, associations, overwritten, rejected, .. } = totals;
    graph.print(&totals, || {
        format!(
            "imported {objects} objects and {associations} associations; already present: {present} \
                 objects; overwritten: {overwritten} associations; rejected {rejected}"
        )
    })?;
    Ok(if rejected == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Whether `key` is a top-level key of an export line.
fn is_key(key: &str) -> bool {
    matches!(key, "object" | "association" | "next" | "end")
}

/// Reads the whole file and compares its record counts with its `end` lines. Extra records are fine, since
/// they may have been added manually. Malformed lines are left for the server to report.
fn check(source: &Source, mut values: JsonValues<'_>, allow_incomplete: bool) -> Result<(), Error> {
    let incomplete = |line: u64, cause: String| {
        let message = format!("the export is incomplete: {cause}");
        if !allow_incomplete {
            return Err(Error::fatal(line, format!("{message}; export again, or pass --allow-incomplete")));
        }
        source.note(&format!("line {line}: {message}"));
        Ok(())
    };
    let (mut found, mut declared) = (ExportTotals::default(), ExportTotals::default());
    let (mut last_end, mut open_page, mut has_ended) = (0, None, true);
    while let Some((line, text)) = values.next()? {
        has_ended = false;
        // The first key gives the record type.
        match text.split('"').nth(1) {
            Some("object") => found.objects += 1,
            Some("association") => found.associations += 1,
            _ => match serde_json::from_str(&text) {
                Ok(Line::End(end)) => {
                    declared.objects = declared.objects.saturating_add(end.objects);
                    declared.associations = declared.associations.saturating_add(end.associations);
                    (last_end, open_page, has_ended) = (line, None, true);
                }
                Ok(Line::Next(_)) => open_page = Some(line),
                _ => {}
            },
        }
    }
    if found.objects < declared.objects || found.associations < declared.associations {
        let counts =
            |end: ExportTotals| format!("{} objects and {} associations", end.objects, end.associations);
        let cause = format!("it declares {}, but the file contains {}", counts(declared), counts(found));
        incomplete(last_end, cause)?;
    } else if let Some(line) = open_page {
        incomplete(line, "it continues on another page".to_owned())?;
    } else if !has_ended {
        source.note("the last line is not an `end` line; if this file is an export, it is incomplete");
    }
    Ok(())
}

/// Lines with their line numbers.
type Batch = Vec<(u64, String)>;

fn next_batch(values: &mut JsonValues<'_>) -> Result<Option<Batch>, Error> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while batch.len() < IMPORT_LINES
        && bytes < IMPORT_BYTES
        && let Some((line, text)) = values.next()?
    {
        bytes += text.len();
        batch.push((line, text));
    }
    Ok((!batch.is_empty()).then_some(batch))
}

/// Sends a batch, retrying until each line is imported or permanently rejected.
async fn send_batch(
    graph: &ApiClient,
    mut pending: Batch,
    totals: &mut ImportSummary,
    progress: &ProgressBar,
) -> Result<(), Failure> {
    let mut backoff = RetryBackoff::new(pending.first().map_or(0, |(line, _)| *line));
    while !pending.is_empty() {
        let body: String = pending.iter().flat_map(|(_, line)| [line, "\n"]).collect();
        let body = Some(("application/x-ndjson", Bytes::from(body)));
        let response = graph.send(Method::POST, "/v1/import", None, body).await?;
        // Importing a line is idempotent.
        let delay = backoff.next_delay();
        let is_shed = response.status() == StatusCode::SERVICE_UNAVAILABLE && delay.is_some();
        if !is_shed {
            let sent = pending.len();
            pending = record_results(&pending, decode(&response)?, totals, delay.is_some(), progress);
            // A slow store needs several deadlines for a batch, so only attempts without progress count.
            if pending.len() < sent {
                backoff = RetryBackoff::new(pending.first().map_or(0, |(line, _)| *line));
            }
        }
        let Some(delay) = delay.filter(|_| !pending.is_empty()) else { break };
        tokio::time::sleep(delay).await;
    }
    Ok(())
}

/// Adds a response to the totals, prints rejections, and returns the lines to retry.
fn record_results(
    pending: &Batch,
    response: ImportSummary,
    totals: &mut ImportSummary,
    can_retry: bool,
    progress: &ProgressBar,
) -> Batch {
    totals.objects += response.objects;
    totals.present += response.present;
    totals.associations += response.associations;
    totals.overwritten += response.overwritten;
    let mut retry = Vec::new();
    // The server's limit on reported problems covers a whole batch.
    for problem in &response.problems {
        let index = problem.line.checked_sub(1).and_then(|index| usize::try_from(index).ok());
        let Some(line) = index.and_then(|index| pending.get(index)) else { continue };
        if problem.retryable && can_retry {
            retry.push(line.clone());
            continue;
        }
        progress.suspend(|| {
            eprintln!("line {}: {} ({})", line.0, escape(&problem.message), escape(&problem.code));
        });
    }
    totals.rejected += response.rejected.saturating_sub(retry.len() as u64);
    retry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_split_into_batches_of_numbered_lines() {
        let text = "a\n\nb\n".repeat(IMPORT_LINES);
        let mut values =
            JsonValues::new(&Source::from_bytes(text.as_bytes()), Framing::Lines, LINE_MAX, &is_key).unwrap();
        let first = next_batch(&mut values).unwrap().unwrap();
        assert_eq!((first.len(), &first[1]), (IMPORT_LINES, &(3, "b".to_owned())));
        let second = next_batch(&mut values).unwrap().unwrap();
        assert_eq!((second.len(), second[0].0), (IMPORT_LINES, 3001));
        assert!(next_batch(&mut values).unwrap().is_none());
    }

    #[test]
    fn lines_are_counted_by_record_type() {
        let lines = b"{\"object\":{}}\n{\"association\":{}}\n{\"association\":{}}\n";
        assert_eq!(count(lines), (1, 2));
        assert_eq!(count(b""), (0, 0));
    }
}
