use serde_json::{Value, json};

use super::*;

const COSTS: &str = include_str!("../../../../seawall-operator/src/plan/costs.rs");

fn results(name: &str, kind: &str, runs: &[Value]) -> String {
    let build = json!({"commit": "abc", "date": "2026-01-02", "hardware": "2 cores", "sha256": {}});
    json!({"build": build, "jobs": [{"name": name, "kind": kind, "runs": runs}]}).to_string()
}

fn run(figures: Value) -> Value {
    json!({"quick": false, "seconds": 1, "versions": {"gdnsd": "3.8"}, "figures": figures})
}

fn queries(values: &[f64], verdict: &str) -> Value {
    run(
        json!([{"id": "queries", "unit": "× rate", "baseline": "gdnsd", "values": values, "at_least": 0.8, "verdict": verdict}]),
    )
}

#[track_caller]
fn assert_shows(name: &str, results: &str, expected: &str) {
    let text = block(name, &Layout::read().unwrap(), &Results::parse(results.as_bytes()).unwrap()).unwrap();
    assert!(text.contains(expected), "{text}");
}

#[test]
fn repeating_a_run_widens_the_range_and_keeps_the_miss() {
    let mut again = queries(&[0.9, 1.1], "met");
    again["quick"] = true.into();
    let results = results("geodns", "benchmark", &[queries(&[0.5], "missed"), again]);
    for name in ["geodns", "benchmark-misses"] {
        assert_shows(
            name,
            &results,
            "*(quick)* | gdnsd 3.8 | 0.9 × rate (0.5 to 1.1) | ≥ 0.8 | **missed** in 1 of 2 runs |",
        );
    }
}

#[test]
fn paired_ratio_shows_its_geometric_mean_and_interval() {
    let mut run = queries(&[1.0, 1.0, 8.0], "met");
    run["figures"][0]["interval"] = json!([1.5, 2.5]);
    assert_shows("geodns", &results("geodns", "benchmark", &[run]), "| 2 × rate (1.5 to 2.5) |");
}

#[test]
fn miss_is_listed_even_if_no_table_has_its_figure() {
    assert_shows(
        "benchmark-misses",
        &results("new", "benchmark", &[queries(&[0.5], "missed")]),
        "| `new`: queries |",
    );
}

#[test]
fn inconclusive_result_is_a_miss_if_its_median_is() {
    let noisy = |values: &[f64]| results("geodns", "benchmark", &[queries(values, "inconclusive")]);
    let miss = "| **median missed**; inconclusive: met in 1 of 3 rounds |";
    assert_shows("benchmark-misses", &noisy(&[0.3, 0.5, 0.9]), miss);
    assert_shows("benchmark-misses", &noisy(&[0.3, 0.9, 0.9]), "Missed: 0.");
}

#[test]
fn narrow_miss_is_not_rounded_to_its_target() {
    assert_shows(
        "geodns",
        &results("geodns", "benchmark", &[queries(&[0.7999], "missed")]),
        "just under 0.8",
    );
}

#[test]
fn failed_and_pending_runs_are_shown_as_such() {
    let mut failed = run(json!([]));
    failed["error"] = "timed out".into();
    let failed = results("geodns", "benchmark", &[failed]);
    assert_shows("geodns", &failed, "| not measured |");
    assert_shows("benchmark-misses", &failed, "`geodns` (run 1 of 1 timed out)");

    let pending = results("geodns", "benchmark", &[]);
    assert_shows("geodns", &pending, "| not run |");
    assert_shows("benchmark-misses", &pending, "**Not run:** `geodns`");
}

#[test]
fn drill_shows_its_worst_time_and_folds_only_the_counts_that_are_zero() {
    let count = |id, value, verdict| json!({"id": id, "unit": "writes", "values": [value], "at_most": 0, "verdict": verdict});
    let time = json!({"id": "RTO", "unit": "s", "values": [1, 4, 2], "at_most": 5, "verdict": "met"});
    let never = json!({"id": "repair", "unit": "s", "values": [1, null], "never": true});
    let figures =
        json!([time, never, count("a", 0, "met"), count("lost", 2, "missed"), count("b", 0, "met")]);
    let results = results("new-drill", "drill", &[run(figures)]);
    for row in [
        "| RTO | 4 s (1 to 4) | ≤ 5 s | met |",
        "| repair | never |",
        "| lost | 2 writes | 0 | **missed** |",
        "| a; b | 0 | 0 | met |",
    ] {
        assert_shows("drills", &results, row);
    }
}

#[test]
fn planner_gets_measured_costs_and_keeps_the_others() {
    let figures = json!([{"id": "seawall-links/cpu", "unit": "µs", "values": [7.0012]}]);
    let results = Results::parse(results("links", "benchmark", &[run(figures)]).as_bytes()).unwrap();
    let source = costs::source(&results, COSTS).unwrap();
    assert!(
        source.contains(";\npub(super) const LINKS: f64 = 7.0;\n/// Not in the current report."),
        "{source}"
    );
}

#[test]
fn tidy_reports_an_edited_table_and_results_that_were_not_rendered() {
    let met = results("geodns", "benchmark", &[queries(&[0.9], "met")]);
    let page = format!("before\n{BEGIN}geodns -->\n{END}\nafter\n");
    let mut files = vec![(results::FILE, met.as_str()), (costs::FILE, COSTS), ("page.md", &page)];
    let rendered = changes(&Tree::from_files(&files)).unwrap();
    files.extend(rendered.iter().map(|(path, text)| (path.as_str(), text.as_str())));
    let tree = Tree::from_files(&files);
    assert_eq!(out_of_date(&tree), []);
    assert!(tree.text("page.md").starts_with("before\n") && tree.text("page.md").ends_with("after\n"));

    let problems_with = |path: &str, text: &str| {
        format!("{:?}", out_of_date(&Tree::from_files(&[&files[..], &[(path, text)]].concat())))
    };
    assert!(problems_with("page.md", &tree.text("page.md").replace("0.9", "1.9")).contains("page.md"));
    let stale = problems_with(results::FILE, &met.replace("0.9", "1.9"));
    assert!(stale.contains("page.md") && stale.contains("benchmarks.svg"), "{stale}");
    assert!(problems_with("page.md", &page.replace("geodns", "other")).contains("unknown block"));
    assert!(problems_with("page.md", &(page.replace(END, "") + &page)).contains("does not end"));
}

#[test]
fn numbers_have_three_significant_digits() {
    let values = [0.0, 0.0004, 0.0264, 1.5, 100.0, 999.7, 118_222.0, 2e9, -12.34];
    let expected = ["0", "< 0.001", "0.026", "1.5", "100", "1,000", "118,000", "2,000,000,000", "−12.3"];
    assert_eq!(values.map(format::number), expected);
}
