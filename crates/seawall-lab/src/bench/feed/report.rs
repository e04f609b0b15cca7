//! What is printed: pages with their bars, what only we have, and a line to quote.

use super::ours::SETTINGS;
use super::world::{POSTS, World};
use super::{CLIENTS, Figures, Inside, PAGE, Size};
use crate::bench::bars::{Bar, FeedBars};
use crate::bench::judge::{self, Judgement, Pair, Verdict};
use crate::bench::outcome::{Outcome, columns, line, middle, word};
use crate::bench::{Options, Plant};
use seawall_testkit::servers::program::Cores;

/// Says what is about to run: it takes a while.
pub(super) fn head(world: &World, options: &Options, size: Size, cores: Cores, say: &mut dyn FnMut(String)) {
    say(format!("feed: home feeds of {PAGE}, against the same from PostgreSQL alone"));
    say(format!(
        "  {} rounds of {} s of each in turns; {CLIENTS} clients with one thing under way at a time; {}",
        options.rounds,
        size.time.as_secs_f64(),
        cores.words()
    ));
    say(format!(
        "  {} users, {} follows; {} who have a full page read, and whom they see has {POSTS} posts",
        world.users,
        world.follows.len(),
        world.readers.len()
    ));
    let settings: Vec<String> = SETTINGS.iter().map(|(key, value)| format!("{key}={value}")).collect();
    say(format!("  ours with {}", settings.join(" ")));
    for plant in &options.plants {
        say(match plant {
            Plant::Itself => "  planted: a second PostgreSQL in our place",
            Plant::SlowServer => "  planted: each request of ours sent twice and counted once",
            Plant::SlowBreaker => "  planted: nothing; this is not the bench of breakers",
        }
        .to_owned());
    }
}

/// What was judged, and how.
type Judged = [(&'static str, Judgement); 2];

/// Says hits, misses and the opponent.
pub(super) fn pages(
    bars: &FeedBars,
    Figures { hits, misses, theirs }: &Figures,
    (ours, opponent): (&str, &str),
    options: &Options,
    say: &mut dyn FnMut(String),
) -> Judged {
    say(columns(""));
    let judged = [("hit", &bars.hit, hits), ("miss", &bars.miss, misses)].map(|(name, bar, outcomes)| {
        say(line(&format!("{ours}, {name}"), outcomes));
        let judgement = judge::judge(bar, &pairs(outcomes, theirs), options.full);
        say(format!("    {}", against(bar, &judgement, outcomes, (opponent, theirs))));
        (name, judgement)
    });
    say(line(opponent, theirs));
    judged
}

/// The line to quote, and what it all comes to.
pub(super) fn summary(bars: &FeedBars, judged: &Judged, say: &mut dyn FnMut(String)) -> Verdict {
    let verdict = match judged.each_ref().map(|(_, judgement)| judgement.verdict) {
        [Verdict::Missed, _] | [_, Verdict::Missed] => Verdict::Missed,
        [Verdict::Met, other] | [other, _] => other,
    };
    if verdict == Verdict::Missed {
        say("  crates/seawall-lab/bars.toml says where the bars come from, docs/benchmarks.md why one is missed"
            .to_owned());
    }
    let cells = judged.each_ref().map(|(name, judgement)| format!("{name} {:.0}", judgement.ratio));
    say(format!(
        "feed: {}: {} pages per CPU-second, bars ≥ {} and {}",
        word(verdict),
        cells.join(", "),
        bars.hit.must,
        bars.miss.must
    ));
    verdict
}

fn pairs(ours: &[Outcome], theirs: &[Outcome]) -> Vec<Pair> {
    ours.iter().zip(theirs).map(|(ours, theirs)| Pair { ours: ours.cost(), theirs: theirs.cost() }).collect()
}

fn against(bar: &Bar, judgement: &Judgement, ours: &[Outcome], (name, theirs): (&str, &[Outcome])) -> String {
    let ratios =
        pairs(ours, theirs).into_iter().map(|pair| pair.ours.per_cpu_second() / pair.theirs.per_cpu_second());
    let rounds: Vec<String> = judgement.ratios.iter().map(|rate| format!("{rate:.0}")).collect();
    format!(
        "{}: {:.0} per CPU-second, bar ≥ {}{}, spread {:.1} %; by round: {}; {:.2} × {name}",
        word(judgement.verdict),
        judgement.ratio,
        bar.must,
        bar.aim.map(|aim| format!(", aim {aim}")).unwrap_or_default(),
        judgement.spread * 100.0,
        rounds.join(" "),
        middle(ratios)
    )
}

/// Says what only we have.
pub(super) fn inside(Inside { feed_bytes, ranking, fan_out }: &Inside, say: &mut dyn FnMut(String)) {
    let rates = fan_out.iter().map(|(_, deliveries, cpu)| *deliveries as f64 / cpu.as_secs_f64());
    let (posts, deliveries) =
        fan_out.iter().fold((0, 0), |sum, (posts, deliveries, _)| (sum.0 + posts, sum.1 + deliveries));
    say(format!(
        "  fan-out: {:.0} deliveries per CPU-second, posting included ({posts} posts, {deliveries} deliveries)",
        middle(rates)
    ));
    say(format!("  a feed in memory: {feed_bytes:.0} bytes; ranking: {ranking:.2} µs of CPU a candidate"));
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::bench::bars::Bars;
    use crate::bench::cpu::Cpu;

    /// Three rounds of a second of CPU time, so many pages in each.
    fn rounds(pages: u64) -> Vec<Outcome> {
        let second = Duration::from_secs(1);
        let cpu = Cpu { user: second, system: Duration::ZERO };
        vec![
            Outcome { operations: pages, took: second, cpu, delays: vec![1_000_000], ..Outcome::default() };
            3
        ]
    }

    #[test]
    fn one_bar_missed_is_a_bar_missed() {
        let options = Options {
            seawall: "none".into(),
            rounds: 3,
            seconds: 1,
            full: true,
            quick: false,
            plants: Vec::new(),
        };
        for (hits, misses, verdict) in
            [(10_000, 1_000, Verdict::Met), (9_999, 1_000, Verdict::Missed), (10_000, 999, Verdict::Missed)]
        {
            let all = Figures { hits: rounds(hits), misses: rounds(misses), theirs: rounds(5_000) };
            let mut lines = Vec::new();
            let bars = Bars::read().unwrap().feed;
            let say = &mut |line| lines.push(line);
            let judged = pages(&bars, &all, ("ours", "theirs"), &options, say);
            let said = summary(&bars, &judged, say);
            assert_eq!(said, verdict, "{lines:?}");
            assert!(lines.last().unwrap().contains(&format!("hit {hits}, miss {misses} pages")), "{lines:?}");
        }
    }
}
