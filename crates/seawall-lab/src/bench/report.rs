//! The table of an HTTP benchmark's results.

use std::time::Duration;

use super::comparison::{Round, Side};
use super::cpu;
use super::outcome::median_of;
use crate::LabError;

pub(super) fn header_row() -> String {
    format!(
        "  {:<18}{:>12}{:>10}{:>9}{:>11}{:>8}{:>8}{:>9}{:>9}{:>9}",
        "", "operations", "bytes/op", "op/s", "CPU µs/op", "user", "system", "p50 ms", "p99 ms", "RAM MiB"
    )
}

/// Formats a row with totals for additive values and per-round medians for the rest.
pub(super) fn row(side: &Side, rounds: &[Round]) -> Result<String, LabError> {
    let sum = |field: &dyn Fn(&Round) -> f64| rounds.iter().map(field).sum::<f64>();
    let operations = sum(&|round| round.load.requests as f64);
    let per_operation = |micros: f64| micros / operations;
    let latency = |field: fn(&Round) -> Duration| {
        let millis = median_of(rounds.iter().map(|round| field(round).as_secs_f64() * 1e3));
        if millis > 0.0 { format!("{millis:.2}") } else { "-".to_owned() }
    };
    Ok(format!(
        "  {:<18}{operations:>12}{:>10.0}{:>9.0}{:>11.2}{:>8.2}{:>8.2}{:>9}{:>9}{:>9.1}",
        side.name,
        sum(&|round| round.load.bytes as f64) / operations,
        operations / sum(&|round| round.load.elapsed.as_secs_f64()),
        per_operation(sum(&|round| round.cpu.total().as_secs_f64() * 1e6)),
        per_operation(sum(&|round| round.cpu.user.as_secs_f64() * 1e6)),
        per_operation(sum(&|round| round.cpu.system.as_secs_f64() * 1e6)),
        latency(|round| round.load.p50),
        latency(|round| round.load.p99),
        cpu::total_resident_bytes(&side.servers)? as f64 / f64::from(1 << 20),
    ))
}
