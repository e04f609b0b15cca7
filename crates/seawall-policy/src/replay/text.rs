//! Formats a replay report as text.

use std::fmt::{self, Display, Write};
use std::time::Duration;

use super::stats::{AdmissionStats, Changes, Tally, TraceSummary, mean};
use super::{Report, breaker, bulkhead, degradation, rate, retry, shed};
use crate::{Mono, Wall};

/// The caveat at the end of every report.
const OPEN_LOOP: &str =
    "A replay is open-loop: rejections and retries do not affect later calls in the trace.\n";

#[derive(Clone, Copy)]
struct Options {
    start: Option<Wall>,
    changes_max: usize,
}

impl Report {
    /// Formats the report, listing at most `changes_max` state changes. `start` is the trace's wall-clock
    /// start, if known.
    #[must_use]
    pub fn text(&self, start: Option<Wall>, changes_max: usize) -> String {
        let options = Options { start, changes_max };
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = match self {
            Report::Breaker(report) => breaker_text(&mut text, report, options),
            Report::Retry(report) => retry_text(&mut text, report, start),
            Report::Rate(report) => rate_text(&mut text, report, options),
            Report::Bulkhead(report) => bulkhead_text(&mut text, report, options),
            Report::Shed(report) => shed_text(&mut text, report, options),
            Report::Ladder(report) => degradation_text(&mut text, report, options),
        };
        text + OPEN_LOOP
    }
}

fn breaker_text(out: &mut String, report: &breaker::Report, options: Options) -> fmt::Result {
    let breaker::Report { gate, probes, trips, not_closed, left_open, breakers } = report;
    admission_text(out, gate, options)?;
    if *trips == 0 {
        writeln!(out, "It would never have opened.")?;
    } else {
        let suffix = if *breakers > 1 { format!(" across {breakers} breakers") } else { String::new() };
        writeln!(
            out,
            "It opened {} and was not closed for {}{suffix}; {}, of which {} succeeded.",
            times(*trips),
            ShortDuration(*not_closed),
            count(probes.calls, "probe was sent", "probes were sent"),
            Grouped(probes.succeeded),
        )?;
    }
    if *left_open > 0 {
        let breakers = count(*left_open, "breaker was", "breakers were");
        writeln!(out, "At the end of the trace {breakers} not closed.")?;
    }
    Ok(())
}

fn retry_text(out: &mut String, report: &retry::Report, start: Option<Wall>) -> fmt::Result {
    let retry::Report { trace: span, served, load, busiest, .. } = report;
    trace(out, span, start)?;
    table(out, &[("without it", &span.calls), ("with it", served)], None)?;
    writeln!(
        out,
        "It recovered {}, adding {} of latency on average and {} at most.",
        count(report.mended, "failure", "failures"),
        ShortDuration(mean(report.mended_later, report.mended)),
        ShortDuration(report.mended_latest),
    )?;
    writeln!(
        out,
        "Retries added {} to the callee, {:.2} times its load; in the worst 10 s {} and {}, {:.2} times.",
        count(load.retries, "call", "calls"),
        load.amplification(),
        count(busiest.calls, "call", "calls"),
        count(busiest.retries, "retry", "retries"),
        busiest.amplification(),
    )?;
    if !report.given_up.is_empty() {
        let describe =
            |(reason, n): (&&'static str, &u64)| format!("{} {}", Grouped(*n), describe_stop_reason(reason));
        let reasons: Vec<_> = report.given_up.iter().map(describe).collect();
        writeln!(
            out,
            "Not retried further: {}; their callers waited {} longer in total.",
            reasons.join(", "),
            ShortDuration(report.failed_later)
        )?;
    }
    writeln!(
        out,
        "Each retry takes the outcome of the first recorded call that starts at or after it, and all \
             callers share one budget."
    )
}

/// Describes why a failure was not retried.
fn describe_stop_reason(reason: &'static str) -> &'static str {
    match reason {
        "attempts" => "used all their attempts",
        "class" => "failed in a way that is not retried",
        "not-idempotent" => "were not idempotent",
        "deadline" => "would have missed the deadline",
        "budget" => "exceeded the budget",
        "only-elsewhere" => "were overloaded and may only be retried on another callee",
        "trace-ended" => "would have been retried after the end of the trace",
        other => other,
    }
}

fn rate_text(out: &mut String, report: &rate::Report, options: Options) -> fmt::Result {
    let rate::Report { gate, busiest_second, keys, keys_refused, wants_keys: missing_keys } = report;
    admission_text(out, gate, options)?;
    writeln!(out, "In the busiest second {}.", count(*busiest_second, "call started", "calls started"))?;
    if *keys > 0 {
        let limited = count(*keys_refused, "was", "were");
        writeln!(out, "Of {}, {limited} rate-limited.", count(*keys, "key", "keys"))?;
    }
    if *missing_keys {
        writeln!(
            out,
            "The policy limits each key separately, but the trace was read without keys, so all calls \
                 shared one limit."
        )?;
    }
    Ok(())
}

fn bulkhead_text(out: &mut String, report: &bulkhead::Report, options: Options) -> fmt::Result {
    let bulkhead::Report { gate, places: limit, wanted: peak_without, taken: peak_with, bulkheads } = report;
    admission_text(out, gate, options)?;
    let suffix = if *bulkheads > 1 { format!(" in one of {bulkheads}") } else { String::new() };
    writeln!(
        out,
        "Of {} at most {} were in use at once{suffix}; without the bulkhead it would have been {}.",
        count(*limit, "permit", "permits"),
        Grouped(*peak_with),
        Grouped(*peak_without)
    )
}

fn shed_text(out: &mut String, report: &shed::Report, options: Options) -> fmt::Result {
    let shed::Report { gate, classes, delayed, delayed_for, load } = report;
    admission_text(out, gate, options)?;
    for (class, shed::Class { served, refused }) in classes {
        let total = served.calls + refused.calls;
        let refused = share(refused.calls, total);
        writeln!(out, "  {class} {} rejected of {}", refused.trim_end(), Grouped(total))?;
    }
    writeln!(out, "The highest load was {:.0} %, counting only requests in flight.", 100.0 * load)?;
    if *delayed > 0 {
        let delayed_for = ShortDuration(mean(*delayed_for, *delayed));
        writeln!(out, "{} delayed, by {delayed_for} on average.", count(*delayed, "call was", "calls were"))?;
    }
    Ok(())
}

fn degradation_text(out: &mut String, report: &degradation::Report, options: Options) -> fmt::Result {
    let degradation::Report { trace: span, changes: all, levels, unknown } = report;
    trace(out, span, options.start)?;
    changes(out, all, options)?;
    writeln!(out)?;
    if all.first.is_empty() {
        writeln!(out, "No level would have been entered.")?;
    }
    for (level, time) in levels {
        writeln!(out, "  level {level} for {}", ShortDuration(*time))?;
    }
    for (signal, share) in unknown.iter().filter(|(_, share)| **share > 0.0) {
        match *share >= 1.0 {
            true => writeln!(out, "The trace has no data for {signal}: clauses on it never hold.")?,
            false => writeln!(
                out,
                "For {:.0} % of the time there were too few calls to measure {signal}.",
                100.0 * share
            )?,
        }
    }
    Ok(())
}

/// The part common to all policies that reject calls.
fn admission_text(out: &mut String, gate: &AdmissionStats, options: Options) -> fmt::Result {
    trace(out, &gate.trace, options.start)?;
    changes(out, &gate.changes, options)?;
    table(out, &[("without it", &gate.trace.calls), ("with it", &gate.served)], Some(gate.refused.calls))?;
    rejection_summary(out, gate)
}

fn trace(out: &mut String, span: &TraceSummary, start: Option<Wall>) -> fmt::Result {
    let from = start.map(|start| format!(" from {start}")).unwrap_or_default();
    let calls = count(span.calls.calls, "call", "calls");
    writeln!(out, "Trace: {calls} in {}{from}.", ShortDuration(span.lasted))?;
    if span.tried_again > 0 {
        let calls = count(span.tried_again, "call was", "calls were");
        writeln!(out, "{calls} already retried, and the trace shows only the last attempt.")?;
    }
    Ok(())
}

fn changes(out: &mut String, changes: &Changes, options: Options) -> fmt::Result {
    let shown = &changes.first[..changes.first.len().min(options.changes_max)];
    if shown.is_empty() && changes.more == 0 {
        return Ok(());
    }
    writeln!(out)?;
    for change in shown {
        let date =
            options.start.map(|start| format!("  {}", wall_time_at(start, change.at))).unwrap_or_default();
        let key_label = change.key.as_ref().map(|key| format!("  {key}")).unwrap_or_default();
        let states = format!("{} → {}", change.from, change.to);
        let offset = Offset(change.at).to_string();
        writeln!(out, "  {offset:>10}{date}{key_label}  {states:<18}  {}", change.why)?;
    }
    let more = changes.first.len() as u64 - shown.len() as u64 + changes.more;
    if more > 0 {
        writeln!(out, "  and {}", count(more, "more change", "more changes"))?;
    }
    Ok(())
}

fn rejection_summary(out: &mut String, gate: &AdmissionStats) -> fmt::Result {
    let refused = &gate.refused;
    if refused.calls == 0 {
        return writeln!(out, "It would have rejected nothing.");
    }
    writeln!(
        out,
        "It spared the callee {}, {} of which would have failed; {} would have succeeded and {} lost.",
        count(refused.calls, "call", "calls"),
        Grouped(refused.failed),
        Grouped(refused.succeeded),
        if refused.succeeded == 1 { "is" } else { "are" },
    )?;
    writeln!(
        out,
        "Rejected calls returned immediately instead of after {} on average and {} at most.",
        ShortDuration(refused.mean()),
        ShortDuration(refused.longest),
    )
}

/// Writes a table with one column per tally.
fn table(out: &mut String, columns: &[(&str, &Tally)], refused: Option<u64>) -> fmt::Result {
    writeln!(out)?;
    let total = columns.iter().map(|(_, tally)| tally.calls).max().unwrap_or_default();
    let mut row = |name: &str, cell: &dyn Fn(usize, &Tally) -> String| {
        let cells: Vec<String> =
            columns.iter().enumerate().map(|(i, (_, tally))| format!("{:>20}", cell(i, tally))).collect();
        writeln!(out, "{}", format!("  {name:<22}{}", cells.concat()).trim_end())
    };
    row("", &|i, _| columns[i].0.to_owned())?;
    row("succeeded", &|_, t| share(t.succeeded, total))?;
    row("failed", &|_, t| share(t.failed, total))?;
    row("abandoned by caller", &|_, t| share(t.abandoned, total))?;
    if let Some(refused) = refused {
        row("rejected", &|i, _| share(if i == 0 { 0 } else { refused }, total))?;
    }
    row("mean latency", &|_, t| ShortDuration(t.mean()).to_string())?;
    row("max latency", &|_, t| ShortDuration(t.longest).to_string())?;
    writeln!(out)
}

fn share(part: u64, total: u64) -> String {
    if part == 0 {
        return "0        ".to_owned();
    }
    format!("{} {:>5.1} %", Grouped(part), 100.0 * part as f64 / total.max(1) as f64)
}

pub(super) fn count(n: u64, one: &str, many: &str) -> String {
    format!("{} {}", Grouped(n), if n == 1 { one } else { many })
}

fn times(n: u64) -> String {
    match n {
        1 => "once".to_owned(),
        2 => "twice".to_owned(),
        n => format!("{} times", Grouped(n)),
    }
}

fn wall_time_at(start: Wall, at: Mono) -> Wall {
    Wall(start.0.saturating_add(i64::try_from(at.0 / 1_000_000).unwrap_or(i64::MAX)))
}

/// Formats with thousands separators: `1,234,567`.
struct Grouped(u64);

impl Display for Grouped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = self.0.to_string();
        for (i, digit) in digits.char_indices() {
            if i > 0 && (digits.len() - i).is_multiple_of(3) {
                f.write_char(',')?;
            }
            f.write_char(digit)?;
        }
        Ok(())
    }
}

/// Formats an offset into the trace as `+1:02:03.004`, omitting zero hours.
struct Offset(Mono);

impl Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.0.0 / 1_000_000;
        let (hours, minutes, seconds) = (ms / 3_600_000, ms / 60_000 % 60, ms / 1000 % 60);
        match hours {
            0 => write!(f, "+{minutes}:{seconds:02}.{:03}", ms % 1000),
            _ => write!(f, "+{hours}:{minutes:02}:{seconds:02}.{:03}", ms % 1000),
        }
    }
}

/// Formats a duration to about three digits: `1.2 ms`, `34.1 s`, `2 h 10 min`.
pub(super) struct ShortDuration(pub(super) Duration);

impl Display for ShortDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs_f64();
        match self.0.as_secs() {
            3_600.. => write!(f, "{} h {} min", self.0.as_secs() / 3_600, self.0.as_secs() / 60 % 60),
            120.. => write!(f, "{} min {} s", self.0.as_secs() / 60, self.0.as_secs() % 60),
            1.. => write!(f, "{seconds:.1} s"),
            0 if self.0.is_zero() => f.write_str("0 s"),
            0 => write!(f, "{:.1} ms", seconds * 1e3),
        }
    }
}
