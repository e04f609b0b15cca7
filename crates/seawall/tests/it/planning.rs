//! Tests `seawall scale simulate` and `seawall plan`. The arithmetic is tested in the operator's crate.

use crate::harness::{Site, assert_contains, assert_exit, eventually, json_of, piped, seawall, stdout_of};

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[test]
fn simulate_compares_policies_and_reports_gaps() {
    let dir = tempfile::tempdir().unwrap();
    let chart = dir.path().join("chart.svg");
    let line = format!("scale simulate cpu-70 --trace - --capacity 100 --chart {}", chart.display());
    let trace = "time,rate\n0,70\n600,140\n1200,\n1800,140\n";
    assert_contains(&stdout_of(&piped(&words(&line), trace)), &["fixed at the peak", "gaps: 1, 10m in all"]);
    assert_contains(&std::fs::read_to_string(chart).unwrap(), &["<svg", "cpu-70"]);
    let report = json_of(&piped(&words(&format!("{line} --json")), trace));
    // The metric's window and delay, 15 s each, and a minute to start.
    assert_eq!(report["results"][1]["seconds_over_capacity"], 90, "{report}");

    assert_exit(&piped(&words(&line), "time,rate\n0,1\n60,many\n"), 1, &["line 3", "not a number"]);
    assert_exit(&seawall(&words("scale simulate cpu-71")), 2, &["the presets are cpu-70"]);
    assert_exit(&seawall(&words("scale simulate --min 5 --max 2")), 2, &["--max"]);
}

#[test]
fn plan_sizes_a_load_given_by_flags() {
    let line = "plan --system chat --connections 5000000 --safety-factor 1.5 --regions 3";
    assert_eq!(
        json_of(&seawall(&words(&format!("{line} --json"))))["horizons"][0]["components"][0]["instances"],
        75
    );
    assert_contains(
        &stdout_of(&seawall(&words(&format!("{line} --explain")))),
        &["5,000,000 ÷ 100,000 × 1.5 = 75"],
    );
    assert_exit(&seawall(&words("plan --requests 100")), 2, &["--system or --capacity"]);
}

#[test]
fn plan_reads_the_workload_in_the_manual() {
    let page = include_str!("../../../../docs/operations/capacity-planning.md");
    let workload = page.split("```toml").nth(1).unwrap().split("```").next().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, workload).unwrap();
    let text = stdout_of(&seawall(&["plan", file.path().to_str().unwrap()]));
    assert_contains(&text, &["gateways: add 15 now", "31.5% of the reads", "per million requests"]);
}

#[test]
fn plan_measures_a_live_cluster_and_finds_its_single_points_of_failure() {
    let site = Site::temporary();
    let _up = site.start(&["registry", "links", "operator", "--set", "operator.scrape_interval=1s"]);
    let mut plan = serde_json::Value::Null;
    eventually("links is measured", || {
        plan = json_of(&site.run(&["plan", "--json"]));
        plan["running"][0]["name"] == "links"
    });
    assert_eq!(plan["running"][0]["instances"], 1, "{plan}");
    let links = plan["redundancy"].as_array().unwrap().iter().find(|finding| finding["component"] == "links");
    assert_eq!(links.unwrap()["status"], "single_point", "{plan}");
    assert_exit(&site.run(&["plan", "--window", "9d"]), 1, &["1m to 8d"]);
}
