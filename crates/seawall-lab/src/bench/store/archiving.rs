//! What continuous archiving costs the writers: their rate with a capture of the directory, against their rate
//! without. The changes are compressed like a backup's, and then discarded.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use seawall_backup::capture::Capture;
use seawall_backup::sink::Sink;
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;

use super::{CheckResult, RunSize, open, report_rounds, store_error, temp_dir, without_faults, writers};
use crate::LabError;
use crate::bench::evaluation::evaluate_ratios;
use crate::bench::schedule::turns;
use crate::bench::targets::Target;
use crate::bench::{Options, Print};

/// The archiver's period.
const PERIOD: Duration = Duration::from_millis(500);
const ZSTD_LEVEL: i32 = 1;

pub(super) fn run(
    target: &Target,
    options: &Options,
    size: RunSize,
    print: Print<'_>,
) -> Result<CheckResult, LabError> {
    let (mut ratios, mut sums) = (Vec::new(), [0.0; 3]);
    for round in 0..options.rounds {
        let mut archived = 0.0;
        let mut alone = 0.0;
        for is_archiving in turns(round, [true, false]) {
            if is_archiving {
                let (rows, bytes) = archived_rates(size.duration, options)?;
                archived = rows;
                sums[2] += bytes;
            } else {
                alone = writers::rate(&temp_dir(None)?, size.duration, &without_faults(options))?;
            }
        }
        ratios.push(archived / alone);
        (sums[0], sums[1]) = (sums[0] + archived, sums[1] + alone);
    }
    let [archived, alone, bytes] = sums.map(|sum| sum / f64::from(options.rounds));
    print(&format!(
        "  SQLite: {archived:.0} rows/s while {:.1} MB/s of changed pages are archived, {alone:.0} without archiving",
        bytes / 1e6
    ));
    let evaluation = evaluate_ratios(target, ratios, None, options.full);
    options.figures.evaluated("archiving", Some("no archiving"), target, &evaluation);
    Ok(report_rounds("rate while archiving", target, &evaluation, print))
}

/// Rows written and bytes captured per second.
fn archived_rates(duration: Duration, options: &Options) -> Result<(f64, f64), LabError> {
    let (dir, clock) = (temp_dir(None)?, Arc::new(SystemClock::new()));
    // The shard must exist, so that it is followed from the first write.
    drop(open(dir.path(), None)?);
    let (mut capture, _) =
        Capture::start(dir.path(), clock.clone()).map_err(store_error("start a capture"))?;
    let encoder = zstd::Encoder::new(io::sink(), ZSTD_LEVEL).map_err(LabError::io("start zstd"))?;
    let mut sink = Compressor { encoder, bytes: 0 };
    let (stats, ()) = writers::write_while(&dir.path().display().to_string(), None, None, || {
        let (start, mut due) = (clock.now(), Duration::ZERO);
        while due < duration {
            due = (due + PERIOD).min(duration);
            std::thread::sleep(due.saturating_sub(clock.now().since(start)));
            capture.advance(&mut sink).map_err(store_error("capture the changes"))?;
        }
        Ok(())
    })?;
    Ok((writers::counted_rows(stats.rows, options) / stats.seconds, sink.bytes as f64 / stats.seconds))
}

struct Compressor {
    encoder: zstd::Encoder<'static, io::Sink>,
    bytes: usize,
}

impl Sink for Compressor {
    fn write(&mut self, _: &str, _: u64, data: &[u8]) -> io::Result<()> {
        self.bytes += data.len();
        self.encoder.write_all(data)
    }

    fn set_len(&mut self, _: &str, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn remove(&mut self, _: &str) -> io::Result<()> {
        Ok(())
    }
}
