//! End-to-end smoke tests of the benchmarks, with baselines on both sides where servers are involved. They
//! check the measuring, not performance.

use std::time::Duration;

use seawall_lab::bench::evaluation::Verdict;
use seawall_lab::bench::{Bench, InjectedFault, Options, Selection, Workload, run};
use seawall_testkit::needs;

async fn run_smoke(bench: Bench, faults: &[InjectedFault], workloads: &[Workload]) -> (Verdict, Vec<String>) {
    let options = Options {
        seawall: "never started here".into(),
        rounds: 1,
        duration: Duration::from_secs(1),
        full: false,
        quick: false,
        faults: faults.to_vec(),
        only: Selection(workloads.iter().map(Workload::to_string).collect()),
        figures: Default::default(),
    };
    let mut lines = Vec::new();
    let verdict = run(bench, &options, &mut |line| lines.push(line.to_owned())).await.unwrap();
    (verdict, lines)
}

/// Checks that a smoke run prints all of `parts`, ends with its summary and gives no verdict. Returns the report.
async fn assert_smoke_report(bench: Bench, fault: InjectedFault, name: &str, parts: &[&str]) -> String {
    let (verdict, lines) = run_smoke(bench, &[fault], &[]).await;
    assert_eq!(verdict, Verdict::NotEvaluated);
    let text = lines.join("\n");
    for part in parts {
        assert!(text.contains(part), "{part} is missing:\n{text}");
    }
    assert!(lines.last().unwrap().starts_with(&format!("{name}: not evaluated (smoke): ")), "{text}");
    text
}

#[tokio::test]
async fn links_smoke_run_reports_both_sides() {
    needs!(NGINX, WRK);
    let parts = ["second nginx map", "CPU µs/op", "RAM MiB", "one of 500 links"];
    assert_smoke_report(Bench::Links, InjectedFault::Itself, "links", &parts).await;
}

#[tokio::test]
async fn injected_hop_is_reported_and_counted_into_ours() {
    needs!(HAPROXY, NGINX, WRK);
    let faults = [InjectedFault::Itself, InjectedFault::SlowServer];
    let (_, lines) = run_smoke(Bench::Balancer, &faults, &[Workload::Http1]).await;
    let text = lines.join("\n");
    assert!(text.contains("injected: an extra proxy hop"), "{text}");
    // Two processes use about twice the memory of one, which shows that both are counted.
    let memory = |side: &str| {
        let row = lines.iter().find(|line| line.trim_start().starts_with(side) && !line.contains("against"));
        row.unwrap().split_whitespace().last().unwrap().parse::<f64>().unwrap()
    };
    assert!(memory("second nginx") > 1.5 * memory("nginx  "), "{text}");
}

/// Each workload checks its responses, so a wrong one fails the run.
async fn assert_balancer_reports(workloads: &[Workload]) {
    let (verdict, lines) = run_smoke(Bench::Balancer, &[InjectedFault::Itself], workloads).await;
    assert_eq!(verdict, Verdict::NotEvaluated);
    for workload in workloads {
        let line = lines.iter().find(|line| line.starts_with(&format!("  {workload} "))).unwrap();
        assert!(line.contains("nginx") && line.contains("HAProxy"), "{line}");
    }
}

#[tokio::test]
async fn balancer_http2_smoke_run_reports_both_baselines() {
    needs!(HAPROXY, NGHTTP, NGINX);
    assert_balancer_reports(&[Workload::Http2]).await;
}

#[tokio::test]
async fn balancer_handshake_and_idle_smoke_runs_report_both_baselines() {
    needs!(HAPROXY, NGINX, WRK);
    assert_balancer_reports(&[Workload::Handshake, Workload::Idle]).await;
}

#[tokio::test]
async fn balancer_websocket_smoke_run_reports_both_baselines() {
    needs!(HAPROXY, NGINX);
    assert_balancer_reports(&[Workload::Websocket]).await;
}

/// Also checks every subject's admission decisions, since a wrong one fails the run.
#[tokio::test]
async fn policy_smoke_run_reports_every_subject() {
    let parts = [
        "injected: a lock in front of our breaker",
        "breaker, closed",
        "one read of the coarse clock",
        "rate limit, rejected; coarse clock",
        "rate limit, rejected; precise clock",
        "whole chain; precise clock, twice",
        "failsafe, success rate",
        "recloser",
        "tower-resilience",
        "governor",
        "tokio Semaphore",
        "tower TpsBudget",
    ];
    let text = assert_smoke_report(Bench::Policy, InjectedFault::SlowBreaker, "policy", &parts).await;
    assert!(!text.contains("MISSED") && !text.contains("met"), "{text}");
}

/// Covers all baselines, from starting the servers to counting stale reads.
#[tokio::test]
async fn graph_smoke_run_reports_microbenches_and_mixes() {
    needs!(POSTGRES, REDIS);
    let parts = [
        "injected: our side is replaced by a second Redis",
        "ASSOC.RANGE 0 10 WITHDATA",
        "Redis 16 GET, pipelined",
        "PostgreSQL transaction",
        "TAOBench A, as named",
        "LinkBench",
        "stale reads a second after an acknowledged write",
    ];
    assert_smoke_report(Bench::Graph, InjectedFault::Itself, "graph", &parts).await;
}

/// PostgreSQL on both sides.
#[tokio::test]
async fn feed_smoke_run_reports_hits_and_misses() {
    needs!(POSTGRES);
    let parts = [
        "injected: our side is replaced by a second PostgreSQL",
        "second PostgreSQL, hit",
        "second PostgreSQL, miss",
    ];
    assert_smoke_report(Bench::Feed, InjectedFault::Itself, "feed", &parts).await;
}
