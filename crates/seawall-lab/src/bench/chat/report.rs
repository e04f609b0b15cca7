//! Prints the chat report: saturation, the cost of durable sends, latency, idle memory and a one-line
//! summary.

use super::publisher::CONTENT_LEN;
use super::rounds::{Outcome, WINDOW};
use super::side::{SETTINGS, Side};
use super::{RATES, Results, SUBSCRIBERS};
use crate::bench::evaluation::{self, Evaluation, Verdict};
use crate::bench::figures::Figures;
use crate::bench::outcome::{median_of, verdict_label};
use crate::bench::targets::{ChatTargets, Target};
use crate::bench::{Options, Print};
use seawall_testkit::servers::program::Cores;

/// Prints the setup before the run, which takes a while.
pub(super) fn header(options: &Options, subscribers: usize, cores: Cores, print: Print<'_>) {
    print(&format!(
        "chat: one message to {subscribers} subscribers (authenticated sessions, journal on), against \
             nats-server and nchan"
    ));
    let rounds = options.rounds;
    let seconds = options.duration.as_secs_f64();
    print(&format!(
        "  {rounds} alternating rounds of {seconds} s per side; 1 load thread; {}",
        cores.describe()
    ));
    let settings: Vec<String> = SETTINGS.iter().map(|(key, value)| format!("{key}={value}")).collect();
    print(&format!("  ours is configured with --set {}", settings.join(" --set ")));
    let itself = "our side is replaced by a second nats-server";
    options.print_faults(itself, "an extra proxy hop, counted as ours", print);
}

/// Prints each side's process id.
pub(super) fn servers(sides: &[Side], print: Print<'_>) {
    let list: Vec<String> =
        sides.iter().filter_map(|side| Some(format!("{} {}", side.name, side.pid()?))).collect();
    print(&format!("  processes: {}", list.join(", ")));
}

pub(super) fn all(targets: &ChatTargets, results: &Results, options: &Options, print: Print<'_>) -> Verdict {
    saturation(results, print);
    send_cost(results, print);
    latencies(results, print);
    let idle = idle_memory(targets, results, options, print);
    let compare_with = |baseline: usize| compare(&targets.fan_out, results, baseline, options.full);
    let (nats, nchan) = (compare_with(1), compare_with(2));
    for (evaluation, baseline) in [(&nats, 1), (&nchan, 2), (&compare_with(3), 3)] {
        let (measure, baseline) = (targets.fan_out.measure.label(), results.names[baseline]);
        print(&format!("  {measure}, ours / {baseline}: {}", evaluation.ratio));
    }
    options.figures.evaluated("fan-out", Some("nats-server"), &targets.fan_out, &nats);
    options.figures.limited("idle", "bytes", &[results.idle[0].0], targets.idle.at_most as f64, idle);
    record_sides(results, &options.figures);
    print(&summary(targets, results, idle, &nats, &nchan));
    Verdict::overall(&[nats.verdict, idle])
}

fn record_sides(results: &Results, figures: &Figures) {
    for (name, outcomes) in results.names.iter().zip(&results.saturated) {
        figures.costs(name, outcomes.iter().map(Outcome::cost));
        figures.plain(&format!("{name}/rate"), "per second", outcomes.iter().map(Outcome::per_second));
    }
    for (name, (bytes, _)) in results.names.iter().zip(&results.idle) {
        figures.plain(&format!("{name}/idle"), "bytes", [*bytes]);
    }
    for (rate, outcomes) in &results.fixed_rate {
        for (name, outcome) in results.names.iter().zip(outcomes) {
            figures.plain(&format!("{name}/{rate}/p50"), "ms", [outcome.latency(0.5)]);
            figures.plain(&format!("{name}/{rate}/p99"), "ms", [outcome.latency(0.99)]);
            figures.plain(&format!("{name}/{rate}/delivered"), "%", [outcome.delivered * 100.0]);
        }
    }
    let per_message = |outcome: &Outcome| outcome.cpu.total().as_secs_f64() * 1e6 / outcome.messages as f64;
    figures.plain("send", "µs", results.no_subscribers.iter().map(per_message));
}

/// Compares our CPU time per delivery with that of the side at index `baseline`, round by round.
fn compare(target: &Target, results: &Results, baseline: usize, enforce: bool) -> Evaluation {
    let costs = |side: usize| results.saturated[side].iter().map(Outcome::cost);
    let pairs = evaluation::pair_up(costs(0).zip(costs(baseline)));
    evaluation::evaluate(target, &pairs, enforce)
}

fn saturation(results: &Results, print: Print<'_>) {
    print(&format!(
        "  at saturation, {WINDOW} messages in flight; {} bytes per message on the wire, all padded to match our {CONTENT_LEN}-character message:",
        results.wire_bytes
    ));
    print(&format!(
        "  {:<24}{:>9}{:>12}{:>9}{:>13}{:>12}{:>8}{:>8}{:>11}{:>8}{:>11}{:>9}",
        "",
        "msg/s",
        "deliveries",
        "bytes",
        "deliveries/s",
        "CPU µs each",
        "user",
        "system",
        "delivered",
        "core",
        "load core",
        "p50 ms"
    ));
    for (name, outcomes) in results.names.iter().zip(&results.saturated) {
        print(&row(name, outcomes));
    }
    for (name, outcomes) in
        results.names.iter().zip(&results.unpadded).filter(|(_, outcomes)| !outcomes.is_empty())
    {
        print(&row(&format!("{name}, {CONTENT_LEN} bytes"), outcomes));
    }
}

/// Formats a row with totals for additive values and per-round medians for the rest.
fn row(name: &str, outcomes: &[Outcome]) -> String {
    let sum = |field: &dyn Fn(&Outcome) -> f64| outcomes.iter().map(field).sum::<f64>();
    let seconds = sum(&|outcome| outcome.elapsed.as_secs_f64());
    let deliveries = sum(&|outcome| outcome.deliveries as f64);
    let micros = |field: &dyn Fn(&Outcome) -> f64| sum(field) * 1e6 / deliveries;
    let percent = |share: f64| format!("{:.1} %", share * 100.0);
    format!(
        "  {name:<24}{:>9.0}{deliveries:>12.0}{:>9.0}{:>13.0}{:>12.3}{:>8.3}{:>8.3}{:>11}{:>8}{:>11}{:>9.1}",
        sum(&|outcome| outcome.messages as f64) / seconds,
        sum(&|outcome| outcome.bytes as f64) / deliveries,
        deliveries / seconds,
        micros(&|outcome| outcome.cpu.total().as_secs_f64()),
        micros(&|outcome| outcome.cpu.user.as_secs_f64()),
        micros(&|outcome| outcome.cpu.system.as_secs_f64()),
        percent(outcomes.iter().map(|outcome| outcome.delivered).fold(1.0, f64::min)),
        percent(sum(&|outcome| outcome.cpu.total().as_secs_f64()) / seconds),
        percent(median_of(outcomes.iter().map(Outcome::load_share))),
        median_of(outcomes.iter().map(|outcome| outcome.latency(0.5))),
    )
}

/// Prints the share of our CPU time spent on durable sends.
fn send_cost(results: &Results, print: Print<'_>) {
    let per_message = |outcomes: &[Outcome]| {
        let messages: u64 = outcomes.iter().map(|outcome| outcome.messages).sum();
        let cpu: f64 = outcomes.iter().map(|outcome| outcome.cpu.total().as_secs_f64()).sum();
        cpu * 1e6 / messages as f64
    };
    let Some(first) = results.no_subscribers.first() else { return };
    let (send_only, with_fan_out) =
        (per_message(&results.no_subscribers), per_message(&results.saturated[0]));
    let deliveries: u64 = results.saturated[0].iter().map(|outcome| outcome.deliveries).sum();
    let messages: u64 = results.saturated[0].iter().map(|outcome| outcome.messages).sum();
    print(&format!(
        "  durable sends without subscribers: {send_only:.1} µs of CPU each at {:.0}/s; with fan-out a message costs {with_fan_out:.1} µs, of which the send is {:.1} %; excluding sends, a delivery takes {:.3} µs",
        first.messages as f64 / first.elapsed.as_secs_f64(),
        send_only / with_fan_out * 100.0,
        (with_fan_out - send_only) * messages as f64 / deliveries as f64,
    ));
}

fn latencies(results: &Results, print: Print<'_>) {
    print(&format!(
        "  latency in ms from the scheduled send time, at fixed rates; {SUBSCRIBERS} subscribers are offered {} messages per second",
        RATES.iter().map(u32::to_string).collect::<Vec<_>>().join(", ")
    ));
    print(&format!(
        "  {:<24}{:>8}{:>10}{:>10}{:>11}{:>8}{:>11}",
        "", "msg/s", "p50", "p99", "delivered", "core", "load core"
    ));
    for (rate, outcomes) in &results.fixed_rate {
        for (name, outcome) in results.names.iter().zip(outcomes) {
            print(&format!(
                "  {name:<24}{rate:>8}{:>10.2}{:>10.2}{:>9.1} %{:>6.0} %{:>9.0} %",
                outcome.latency(0.5),
                outcome.latency(0.99),
                outcome.delivered * 100.0,
                outcome.cpu.total().as_secs_f64() / outcome.elapsed.as_secs_f64() * 100.0,
                outcome.load_share() * 100.0,
            ));
        }
    }
}

fn idle_memory(targets: &ChatTargets, results: &Results, options: &Options, print: Print<'_>) -> Verdict {
    let sides = results.names.iter().zip(&results.idle);
    let cells: Vec<_> = sides.map(|(name, (bytes, _))| format!("{name} {:.2} KiB", bytes / 1024.0)).collect();
    let (ours, count) = results.idle[0];
    let limit = targets.idle.at_most as f64;
    print(&format!(
        "  memory per idle subscriber, of {count}: {}; target ≤ {:.2} KiB",
        cells.join(", "),
        limit / 1024.0
    ));
    match () {
        () if !options.full => Verdict::NotEvaluated,
        () if ours <= limit => Verdict::Met,
        () => Verdict::Missed,
    }
}

fn summary(
    targets: &ChatTargets,
    results: &Results,
    idle: Verdict,
    nats: &Evaluation,
    nchan: &Evaluation,
) -> String {
    let per_second = |side: usize| median_of(results.saturated[side].iter().map(Outcome::per_second));
    format!(
        "chat: {}: {} × nats-server in deliveries per CPU-second (target ≥ {:.2}), {:.2} × in \
         deliveries per second; nchan {:.2} × and {:.2} ×; idle memory {}",
        verdict_label(Verdict::overall(&[nats.verdict, idle])),
        nats.ratio,
        targets.fan_out.limit,
        per_second(0) / per_second(1),
        nchan.ratio.mean,
        per_second(0) / per_second(2),
        verdict_label(idle),
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::bench::cpu::CpuTime;
    use crate::bench::evaluation::InconclusiveReason;
    use crate::bench::targets::Targets;

    /// One-second rounds on a full core, in which ours delivers each of `shares` times as much as
    /// nats-server.
    fn sample_results(shares: &[f64]) -> Results {
        let second = Duration::from_secs(1);
        let outcome = |deliveries: f64| Outcome {
            messages: 1_000,
            deliveries: deliveries as u64,
            elapsed: second,
            cpu: CpuTime { user: second, system: Duration::ZERO },
            delivered: 1.0,
            ..Outcome::default()
        };
        let ours = shares.iter().map(|share| outcome(1e6 * share)).collect();
        let baseline = |deliveries: f64| vec![outcome(deliveries); shares.len()];
        Results {
            names: vec!["seawall chat", "nats-server", "nchan", "bare ring"],
            saturated: vec![ours, baseline(1e6), baseline(5e5), baseline(3e6)],
            idle: vec![(1536.0, 8_000), (25_000.0, 8_000), (10_240.0, 8_000)],
            ..Results::default()
        }
    }

    fn render(results: &Results, full: bool) -> (Verdict, Vec<String>) {
        let options = Options::for_test(full);
        let mut lines = Vec::new();
        let verdict =
            all(&Targets::read().unwrap().chat, results, &options, &mut |line| lines.push(line.to_owned()));
        (verdict, lines)
    }

    #[test]
    fn fan_out_and_idle_memory_are_both_enforced() {
        let (verdict, lines) = render(&sample_results(&[1.0, 1.0, 1.04]), true);
        assert_eq!(verdict, Verdict::Missed);
        assert_eq!(
            lines.last().unwrap(),
            "chat: MISSED: 1.01 (0.96 to 1.07) × nats-server in deliveries per CPU-second (target ≥ 2.00), 1.00 × \
             in deliveries per second; nchan 2.03 × and 2.00 ×; idle memory met"
        );
        let text = lines.join("\n");
        assert!(text.contains("of 8000: seawall chat 1.50 KiB"), "{text}");
        assert!(text.contains("ours / nats-server: 1.01 (0.96 to 1.07)"), "{text}");
        let mut results = sample_results(&[2.1; 3]);
        assert_eq!(render(&results, true).0, Verdict::Met);
        results.idle[0].0 = 1537.0;
        assert_eq!(render(&results, true).0, Verdict::Missed);
    }

    #[test]
    fn noisy_rounds_and_smoke_runs_give_no_verdict() {
        let (verdict, lines) = render(&sample_results(&[1.8, 2.1, 2.4]), true);
        assert_eq!(verdict, Verdict::Inconclusive(InconclusiveReason::NearTarget));
        assert!(lines.last().unwrap().starts_with("chat: INCONCLUSIVE (the interval"), "{lines:?}");
        let (verdict, lines) = render(&sample_results(&[1.0]), false);
        assert_eq!(verdict, Verdict::NotEvaluated);
        assert!(lines.last().unwrap().starts_with("chat: not evaluated (smoke): "), "{lines:?}");
    }

    #[test]
    fn send_cost_is_subtracted_from_delivery_cost() {
        let mut results = sample_results(&[1.0]);
        // 1,000 messages and a million deliveries per second; the send takes 100 µs of each message.
        let cpu = CpuTime { user: Duration::from_millis(100), system: Duration::ZERO };
        let no_subscribers =
            Outcome { messages: 1_000, elapsed: Duration::from_secs(1), cpu, ..Outcome::default() };
        results.no_subscribers = vec![no_subscribers];
        let text = render(&results, false).1.join("\n");
        assert!(text.contains("100.0 µs of CPU each at 1000/s"), "{text}");
        assert!(text.contains("the send is 10.0 %; excluding sends, a delivery takes 0.900 µs"), "{text}");
    }
}
