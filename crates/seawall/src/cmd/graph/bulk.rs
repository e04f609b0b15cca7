//! `seawall graph import|export`: whole graphs, a piece at a time.

use std::fs::{self, File};
use std::io::{BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bytes::Bytes;
use clap::Args;
use http::{Method, StatusCode};
use indicatif::ProgressBar;
use seawall_graph::api::http::wire::{End, Imported, Line};

use super::call::part;
use crate::cmd::http::{Peer, read, refused};
use crate::cmd::resend::Resend;
use crate::cmd::terminal::plain;
use crate::exit::Failure;
use crate::input::json::{self, Framing, JsonValues};
use crate::input::source::EncodingArg;
use crate::input::{Error, Source};

/// Lines asked for at a time.
const EXPORT_PAGE: u32 = 10_000;
/// Lines sent at a time: far fewer than are done within a deadline of seconds.
const IMPORT_LINES: usize = 2000;
/// Bytes sent at a time, where lines are long; one line may be longer.
const IMPORT_BYTES: usize = 1 << 20;
/// Longest line of an import file; the server may take less.
const LINE_MAX: usize = 64 << 20;
/// Rejected lines shown in full; all are counted.
const SHOWN_MAX: u64 = 20;

pub(super) async fn export(graph: &Peer, file: Option<&Path>) -> Result<ExitCode, Failure> {
    let Some(file) = file else {
        let told = write_all(graph, &mut std::io::stdout().lock()).await?;
        return finish(told);
    };
    let failed = |e: std::io::Error| Failure::Failed(format!("cannot write {}: {e}", file.display()));
    // Whoever finds the file may take it for the whole.
    let half = PathBuf::from(format!("{}.part", file.display()));
    let mut out = BufWriter::new(File::create(&half).map_err(failed)?);
    let told = write_all(graph, &mut out).await?;
    let whole = out.into_inner().map_err(|e| failed(e.into_error()))?;
    whole.sync_all().and_then(|()| fs::rename(&half, file)).map_err(failed)?;
    finish(told)
}

fn finish(told: Option<End>) -> Result<ExitCode, Failure> {
    if let Some(End { objects, associations }) = told {
        eprintln!("exported {objects} objects, {associations} associations");
    }
    Ok(ExitCode::SUCCESS)
}

/// Nothing when nobody reads any further, as with `| head`.
async fn write_all(graph: &Peer, out: &mut impl Write) -> Result<Option<End>, Failure> {
    let mut told = End::default();
    let mut after: Option<String> = None;
    loop {
        let from = after.as_deref().map(|after| format!("&after={}", part(after))).unwrap_or_default();
        let path = format!("/v1/export?limit={EXPORT_PAGE}{from}");
        let answer = graph.send(Method::GET, &path, None, None).await?;
        if !answer.status().is_success() {
            return Err(refused(&answer));
        }
        let body = answer.body();
        let lines = body.strip_suffix(b"\n").unwrap_or(body);
        let start = lines.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let (lines, last) = lines.split_at(start);
        let broke_off = || Failure::Failed("the export broke off; try again".to_owned());
        let (objects, associations) = count(lines);
        (told.objects, told.associations) = (told.objects + objects, told.associations + associations);
        let next = match serde_json::from_slice::<Line>(last) {
            Ok(Line::Next(next)) => Some(next),
            Ok(Line::End(_)) => None,
            _ => return Err(broke_off()),
        };
        let end = if next.is_none() { end_line(told)? } else { Vec::new() };
        match out.write_all(lines).and_then(|()| out.write_all(&end)).and_then(|()| out.flush()) {
            Ok(()) => {}
            Err(e) if e.kind() == ErrorKind::BrokenPipe => return Ok(None),
            Err(e) => return Err(Failure::Failed(format!("cannot write the export: {e}"))),
        }
        if next.is_none() {
            return Ok(Some(told));
        }
        after = next;
    }
}

/// Objects and associations among lines as the server writes them.
fn count(lines: &[u8]) -> (u64, u64) {
    let of = |begin: &[u8]| {
        let lines = lines.split(|byte| *byte == b'\n');
        lines.filter(|line| line.starts_with(begin)).count() as u64
    };
    (of(b"{\"object\""), of(b"{\"association\""))
}

/// The server told of each page; a file says it once.
fn end_line(told: End) -> Result<Vec<u8>, Failure> {
    let mut line = serde_json::to_vec(&Line::End(told)).map_err(|e| Failure::Internal(e.to_string()))?;
    line.push(b'\n');
    Ok(line)
}

#[derive(Args)]
pub(super) struct ImportArgs {
    /// One JSON object a line, or an array of them; `-` reads standard input
    file: PathBuf,
    /// Import an export even though lines of it are missing
    #[arg(long)]
    allow_incomplete: bool,
    #[command(flatten)]
    encoding: EncodingArg,
}

pub(super) async fn import(graph: &Peer, args: &ImportArgs) -> Result<ExitCode, Failure> {
    let source = Source::open(&args.file, &args.encoding)?;
    let unreadable = |error| Failure::Failed(format!("nothing was imported: {}", source.failure(&error)));
    let framing = json::detect(&source, LINE_MAX, &is_key).map_err(unreadable)?.unwrap_or(Framing::Lines);
    let values = || JsonValues::new(&source, framing, LINE_MAX, &is_key);
    values().and_then(|values| check(&source, values, args.allow_incomplete)).map_err(unreadable)?;
    source.print_notes();

    let mut values = values().map_err(unreadable)?;
    let mut told = Imported::default();
    while let Some(piece) = next_piece(&mut values).map_err(|error| source.failure(&error))? {
        send(graph, piece, &mut told, source.progress()).await?;
    }
    source.progress().finish_and_clear();
    let Imported { objects, present, associations, overwritten, rejected, .. } = told;
    graph.print(&told, || {
        format!(
            "imported {objects} objects and {associations} associations; there already: {present} objects, \
             {overwritten} associations; rejected {rejected}"
        )
    })?;
    Ok(if rejected == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Whether a key is one of those that make a line of an export.
fn is_key(key: &str) -> bool {
    matches!(key, "object" | "association" | "next" | "end")
}

/// Reads the whole file, and compares what it holds with what its `end` lines say. More is fine: lines may have been
/// added by hand. Malformed lines are left for the server to report.
fn check(source: &Source, mut values: JsonValues<'_>, allow_incomplete: bool) -> Result<(), Error> {
    let incomplete = |line: u64, cause: String| {
        let message = format!("the export is incomplete: {cause}");
        if !allow_incomplete {
            return Err(Error::fatal(line, format!("{message}; export again, or pass --allow-incomplete")));
        }
        source.note(&format!("line {line}: {message}"));
        Ok(())
    };
    let (mut found, mut announced) = (End::default(), End::default());
    let (mut last_end, mut open_page, mut has_ended) = (0, None, true);
    while let Some((line, text)) = values.next()? {
        has_ended = false;
        // The first key says what a line is.
        match text.split('"').nth(1) {
            Some("object") => found.objects += 1,
            Some("association") => found.associations += 1,
            _ => match serde_json::from_str(&text) {
                Ok(Line::End(end)) => {
                    announced.objects = announced.objects.saturating_add(end.objects);
                    announced.associations = announced.associations.saturating_add(end.associations);
                    (last_end, open_page, has_ended) = (line, None, true);
                }
                Ok(Line::Next(_)) => open_page = Some(line),
                _ => {}
            },
        }
    }
    if found.objects < announced.objects || found.associations < announced.associations {
        let counts = |end: End| format!("{} objects and {} associations", end.objects, end.associations);
        incomplete(last_end, format!("it had {}, but the file holds {}", counts(announced), counts(found)))?;
    } else if let Some(line) = open_page {
        incomplete(line, "it continues on another page".to_owned())?;
    } else if !has_ended {
        source.note("the last line is not an `end` line; if this file is an export, it is incomplete");
    }
    Ok(())
}

/// Lines with their numbers.
type Piece = Vec<(u64, String)>;

fn next_piece(values: &mut JsonValues<'_>) -> Result<Option<Piece>, Error> {
    let (mut piece, mut bytes) = (Vec::new(), 0);
    while piece.len() < IMPORT_LINES
        && bytes < IMPORT_BYTES
        && let Some((line, text)) = values.next()?
    {
        bytes += text.len();
        piece.push((line, text));
    }
    Ok((!piece.is_empty()).then_some(piece))
}

/// Sends lines until each is done or refused for good.
async fn send(graph: &Peer, mut left: Piece, told: &mut Imported, bar: &ProgressBar) -> Result<(), Failure> {
    let mut resend = Resend::new(left.first().map_or(0, |(line, _)| *line));
    while !left.is_empty() {
        let body: String = left.iter().flat_map(|(_, line)| [line, "\n"]).collect();
        let body = Some(("application/x-ndjson", Bytes::from(body)));
        let answer = graph.send(Method::POST, "/v1/import", None, body).await?;
        // Doing a line twice is harmless.
        let delay = resend.next_delay();
        let is_shed = answer.status() == StatusCode::SERVICE_UNAVAILABLE && delay.is_some();
        if !is_shed {
            left = note(&left, read(&answer)?, told, delay.is_some(), bar);
        }
        let Some(delay) = delay.filter(|_| !left.is_empty()) else { break };
        tokio::time::sleep(delay).await;
    }
    Ok(())
}

/// What became of lines; those that are worth sending again.
fn note(left: &Piece, done: Imported, told: &mut Imported, may_again: bool, bar: &ProgressBar) -> Piece {
    told.objects += done.objects;
    told.present += done.present;
    told.associations += done.associations;
    told.overwritten += done.overwritten;
    let (mut again, mut shown) = (Vec::new(), told.rejected);
    // The server tells of as many as are sent at a time.
    for problem in &done.problems {
        let at = problem.line.checked_sub(1).and_then(|at| usize::try_from(at).ok());
        let Some(line) = at.and_then(|at| left.get(at)) else { continue };
        if problem.again && may_again {
            again.push(line.clone());
            continue;
        }
        shown += 1;
        if shown <= SHOWN_MAX {
            bar.suspend(|| {
                eprintln!("line {}: {} ({})", line.0, plain(&problem.message), plain(&problem.code));
            });
        }
    }
    told.rejected += done.rejected.saturating_sub(again.len() as u64);
    again
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_cut_into_pieces_of_whole_lines_with_their_numbers() {
        let text = "a\n\nb\n".repeat(IMPORT_LINES);
        let mut values =
            JsonValues::new(&Source::of(text.as_bytes()), Framing::Lines, LINE_MAX, &is_key).unwrap();
        let first = next_piece(&mut values).unwrap().unwrap();
        assert_eq!((first.len(), &first[1]), (IMPORT_LINES, &(3, "b".to_owned())));
        let second = next_piece(&mut values).unwrap().unwrap();
        assert_eq!((second.len(), second[0].0), (IMPORT_LINES, 3001));
        assert!(next_piece(&mut values).unwrap().is_none());
    }

    #[test]
    fn lines_are_counted_by_what_they_are() {
        let lines = b"{\"object\":{}}\n{\"association\":{}}\n{\"association\":{}}\n";
        assert_eq!(count(lines), (1, 2));
        assert_eq!(count(b""), (0, 0));
    }
}
