//! What is printed: memory, rows with their bars, and a line to quote.

use super::{CLIENTS_MAX, ETCD_CONNECTIONS, Figures, NODES, Row, SETTINGS, Side, Size, VALUE};
use crate::bench::bars::{Bar, RegistryBars};
use crate::bench::judge::{self, Judgement, Pair, Verdict};
use crate::bench::outcome::{Outcome, columns, line, middle, word};
use crate::bench::{Options, Plant};
use seawall_testkit::servers::program::Cores;

/// Says what is about to run: it takes a while.
pub(super) fn head(options: &Options, size: Size, cores: Cores, say: &mut dyn FnMut(String)) {
    let Size { keys, time } = size;
    say(format!("registry: {NODES} nodes against etcd with {NODES}, every write synced by a majority"));
    say(format!(
        "  {} rounds of {} s of each side in turns; {}",
        options.rounds,
        time.as_secs_f64(),
        cores.words()
    ));
    say(format!(
        "  {keys} keys with values of {} bytes; up to {CLIENTS_MAX} clients round the nodes: a connection each to ours, \
         {ETCD_CONNECTIONS} together to etcd",
        VALUE.len()
    ));
    let settings: Vec<String> = SETTINGS.iter().map(|(key, value)| format!("{key}={value}")).collect();
    say(format!("  ours with {}, as etcd has it", settings.join(" ")));
    for plant in &options.plants {
        say(match plant {
            Plant::Itself => "  planted: a second etcd in our place",
            Plant::SlowServer => "  planted: two answers of ours count as one",
            Plant::SlowBreaker => "  planted: nothing; this is not the bench of breakers",
        }
        .to_owned());
    }
}

/// Says what a key costs while nothing happens.
pub(super) fn memory(sides: [&Side; 2], say: &mut dyn FnMut(String)) {
    let cells = sides.map(|side| format!("{} {:.0} bytes", side.name, side.key_bytes));
    say(format!("  memory a key took on each node: {}", cells.join(", ")));
}

/// Says every row; the verdicts on them.
pub(super) fn rows(
    bars: &RegistryBars,
    figures: &[Figures],
    options: &Options,
    say: &mut dyn FnMut(String),
) -> Vec<(Row, Judgement)> {
    say(columns(""));
    let mut judged = Vec::new();
    for Figures { row, ours, theirs } in figures {
        let (bar, name) = ((row.bar)(bars), format!("{}, {} clients", row.work.name(), row.clients));
        let pairs = ours.iter().zip(theirs);
        let pairs: Vec<_> =
            pairs.map(|(ours, theirs)| Pair { ours: ours.cost(), theirs: theirs.cost() }).collect();
        let judgement = judge::judge(bar, &pairs, options.full);
        say(line(&name, ours));
        say(line("  etcd", theirs));
        let per_second = ours.iter().zip(theirs).map(|(ours, theirs)| per_second(ours) / per_second(theirs));
        say(format!("    {}", against(bar, &judgement, middle(per_second))));
        judged.push((*row, judgement));
    }
    judged
}

fn per_second(outcome: &Outcome) -> f64 {
    outcome.operations as f64 / outcome.took.as_secs_f64()
}

fn against(bar: &Bar, judgement: &Judgement, per_second: f64) -> String {
    let rounds: Vec<String> = judgement.ratios.iter().map(|ratio| format!("{ratio:.2}")).collect();
    format!(
        "{}: {:.2} × in {}, bar ≥ {:.2}{}, spread {:.1} %; by round: {}; {per_second:.2} × per second",
        word(judgement.verdict),
        judgement.ratio,
        bar.measure.words(),
        bar.must,
        bar.aim.map(|aim| format!(", aim {aim:.2}")).unwrap_or_default(),
        judgement.spread * 100.0,
        rounds.join(" ")
    )
}

/// The line to quote, and what it all comes to.
pub(super) fn summary(judged: &[(Row, Judgement)], say: &mut dyn FnMut(String)) -> Verdict {
    let verdicts = || judged.iter().map(|(_, judgement)| judgement.verdict);
    let first = |is: &dyn Fn(&Verdict) -> bool| verdicts().find(is);
    let verdict = first(&|verdict| *verdict == Verdict::Missed)
        .or_else(|| first(&|verdict| *verdict != Verdict::Met))
        .unwrap_or(Verdict::Met);
    if verdict == Verdict::Missed {
        say("  crates/seawall-lab/bars.toml says where the bars come from, docs/benchmarks.md why one is missed"
            .to_owned());
    }
    let head = match verdict {
        Verdict::NotMeasured(_) => "NOT MEASURED",
        other => word(other),
    };
    let cells: Vec<String> = judged
        .iter()
        .map(|(row, judgement)| format!("{} at {} {:.2}", row.work.name(), row.clients, judgement.ratio))
        .collect();
    let met = verdicts().filter(|verdict| *verdict == Verdict::Met).count();
    say(format!("registry: {head}: {met} of {} bars met; × etcd: {}", judged.len(), cells.join(", ")));
    verdict
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{ROWS, Work};
    use super::*;
    use crate::bench::bars::Bars;
    use crate::bench::cpu::Cpu;
    use crate::bench::judge::Why;

    fn outcome(operations: u64) -> Outcome {
        let second = Duration::from_secs(1);
        let cpu = Cpu { user: second, system: Duration::ZERO };
        Outcome { operations, took: second, cpu, delays: vec![1_000_000], ..Outcome::default() }
    }

    /// Stale reads at five times etcd's, and the other rows at `rates`.
    fn said(rates: [u64; 3]) -> (Verdict, String) {
        let options = Options {
            seawall: "none".into(),
            rounds: 3,
            seconds: 1,
            full: true,
            quick: false,
            plants: Vec::new(),
        };
        let figures = ROWS.map(|row| {
            let ours = if row.work == Work::StaleRead { [5_000; 3] } else { rates };
            Figures { row, ours: ours.map(outcome).to_vec(), theirs: [1_000; 3].map(outcome).to_vec() }
        });
        let (bars, mut lines) = (Bars::read().unwrap().registry, Vec::new());
        let judged = rows(&bars, &figures, &options, &mut |line| lines.push(line));
        let verdict = summary(&judged, &mut |line| lines.push(line));
        (verdict, lines.pop().unwrap())
    }

    #[test]
    fn one_row_below_its_bar_is_a_bar_missed() {
        assert_eq!(said([2_000; 3]).0, Verdict::Met);
        let (verdict, line) = said([1_999; 3]);
        assert_eq!(verdict, Verdict::Missed);
        assert_eq!(
            line,
            "registry: MISSED: 3 of 4 bars met; × etcd: put at 64 2.00, put at 256 2.00, linearizable read at 64 2.00, \
             stale read at 64 5.00"
        );
        assert_eq!(said([2_000, 3_000, 4_000]).0, Verdict::NotMeasured(Why::Spread));
    }
}
