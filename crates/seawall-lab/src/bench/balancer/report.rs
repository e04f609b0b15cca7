//! Compares the sides of a workload and prints the results.

use seawall_testkit::servers::program::Cores;

use super::Workload;
use crate::LabError;
use crate::bench::comparison::{Round, Side};
use crate::bench::evaluation::{Evaluation, Verdict, evaluate, pair_up};
use crate::bench::outcome::verdict_label;
use crate::bench::targets::Target;
use crate::bench::{MISS_HINT, Options, Print, cpu, report};

/// A workload's line in the summary.
pub(super) struct Finding {
    pub workload: Workload,
    pub verdict: Verdict,
    pub text: String,
}

pub(super) fn header(options: &Options, cores: Cores, print: Print<'_>) {
    let rounds = options.rounds;
    let seconds = options.duration.as_secs_f64();
    print("balancer: Seawall with its defaults against nginx and HAProxy");
    print(&format!("  {rounds} alternating rounds of at least {seconds} s per side; {}", cores.describe()));
    print("  TLS 1.3 with X25519, AES-128-GCM and one ECDSA P-256 certificate, checked on every side");
    let itself = "our side is replaced by a second nginx";
    options.print_faults(itself, "an extra proxy hop, counted as ours", print);
}

/// Prints the `rounds` of each side, and evaluates ours, the first, against the baselines.
pub(super) fn compare(
    workload: Workload,
    target: &Target,
    sides: &[Side],
    rounds: &[Vec<Round>],
    options: &Options,
    print: Print<'_>,
) -> Result<Finding, LabError> {
    print(&report::header_row());
    for (side, rounds) in sides.iter().zip(rounds) {
        print(&report::row(side, rounds)?);
        let id = format!("{workload}/{}", side.name);
        let resident = cpu::total_resident_bytes(&side.servers)?;
        options.figures.rounds(&id, rounds);
        options.figures.plain(&format!("{id}/memory"), "bytes", [resident as f64]);
    }
    let mut evaluations = Vec::new();
    for (side, theirs) in sides.iter().zip(rounds).skip(1) {
        let pairs = pair_up(rounds[0].iter().map(Round::cost).zip(theirs.iter().map(Round::cost)));
        let evaluation = evaluate(target, &pairs, options.full);
        print(&format!("  CPU per operation, ours / {}: {}", side.name, evaluation.ratio));
        evaluations.push((side.name, evaluation));
    }
    let (baseline, evaluation) = &evaluations[deciding_baseline(workload, &evaluations)];
    options.figures.evaluated(&workload.to_string(), Some(*baseline), target, evaluation);
    Ok(finding(workload, target, evaluations))
}

/// The index of the baseline that the target applies to. `evaluations` has one entry per baseline, nginx's first.
fn deciding_baseline(workload: Workload, evaluations: &[(&str, Evaluation)]) -> usize {
    if workload == Workload::Http1 {
        return 0;
    }
    // The better baseline is chosen once: choosing it per round would select for noise.
    let ratio = |index: usize| evaluations[index].1.ratio.mean;
    (0..evaluations.len()).min_by(|a, b| ratio(*b).total_cmp(&ratio(*a))).unwrap_or(0)
}

fn finding(workload: Workload, target: &Target, mut evaluations: Vec<(&str, Evaluation)>) -> Finding {
    let deciding = deciding_baseline(workload, &evaluations);
    let (baseline, evaluation) = evaluations.remove(deciding);
    let others: String =
        evaluations.iter().map(|(name, other)| format!("; {:.2} × {name}", other.ratio.mean)).collect();
    let text = format!("against {baseline} {}{others}", evaluation.describe(target));
    Finding { workload, verdict: evaluation.verdict, text }
}

/// Prints a line per workload and the overall verdict, which it returns.
pub(super) fn summary(findings: &[Finding], print: Print<'_>) -> Verdict {
    print("summary; ratios are CPU per operation, and the first one is evaluated");
    for Finding { workload, verdict, text } in findings {
        print(&format!("  {workload:<10} {text}: {}", verdict_label(*verdict)));
    }
    let verdicts: Vec<_> = findings.iter().map(|finding| finding.verdict).collect();
    let overall = Verdict::overall(&verdicts);
    if overall == Verdict::Missed {
        print(MISS_HINT);
    }
    let deciding = findings.iter().filter(|finding| finding.verdict == overall);
    let names: Vec<_> = deciding.map(|finding| finding.workload.to_string()).collect();
    print(&format!("balancer: {}: {}", verdict_label(overall), names.join(", ")));
    overall
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::evaluation::evaluate_ratios;
    use crate::bench::targets::Targets;

    #[test]
    fn better_baseline_decides_except_for_http1() {
        let targets = Targets::read().unwrap().balancer;
        for (workload, nginx, haproxy, verdict, start) in [
            (Workload::Http1, 0.9, 1.2, Verdict::Met, "against nginx 0.90"),
            (Workload::Http1, 1.2, 0.9, Verdict::Missed, "against nginx 1.20"),
            (Workload::Tls, 0.9, 1.2, Verdict::Missed, "against HAProxy 1.20"),
            (Workload::Tls, 1.2, 0.9, Verdict::Missed, "against nginx 1.20"),
            (Workload::Handshake, 0.9, 1.05, Verdict::Met, "against HAProxy 1.05"),
        ] {
            let target = workload.cpu_target(&targets).unwrap();
            let evaluations = [("nginx", nginx), ("HAProxy", haproxy)]
                .map(|(name, ratio)| (name, evaluate_ratios(target, vec![ratio; 3], None, true)));
            let finding = finding(workload, target, evaluations.to_vec());
            assert!(finding.verdict == verdict && finding.text.starts_with(start), "{}", finding.text);
        }
    }
}
