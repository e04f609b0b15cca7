//! Compares the query engine and the alert evaluator with Prometheus: `promtool test rules` gets the same series,
//! and our results as its expectations. JSON is YAML, so the test files are written as JSON.

use regex::Regex;
use seawall_operator::alerts::{Alert, Config, Evaluator, Rules, State, dashboards};
use seawall_operator::tsdb::{Labels, NAME, Sample, Tsdb};
use seawall_policy::{Wall, duration};
use seawall_testkit::needs;
use serde_json::{Value, json};

const RULE_CASES: &str = include_str!("../../../../deploy/prometheus/rules_test.yml");
const EXPRESSIONS: &str = include_str!("prometheus/expressions.txt");

/// The error is promtool's output.
fn promtool(tests: &[Value], rules: &str) -> Result<(), String> {
    let dir = tempfile::tempdir().unwrap();
    let file = json!({ "rule_files": ["rules.yml"], "evaluation_interval": "1m", "tests": tests });
    std::fs::write(dir.path().join("rules.yml"), rules).unwrap();
    std::fs::write(dir.path().join("test.yml"), file.to_string()).unwrap();
    let output =
        needs::command("promtool").args(["test", "rules", "test.yml"]).current_dir(&dir).output().unwrap();
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

fn query(tsdb: &Tsdb, expr: &str, at: i64) -> Vec<Sample> {
    let parsed = expr.parse().unwrap_or_else(|error| panic!("{expr}: {error}"));
    tsdb.query(&parsed, Wall(at)).unwrap_or_else(|error| panic!("{expr}: {error}"))
}

/// promtool compares exactly, and cannot expect NaN or an infinity. So a result with fractions, which depend on
/// the order of additions, is rounded on both sides, and values that are not finite are compared as labels.
fn expectation(tsdb: &Tsdb, expr: &str, at: i64) -> Value {
    let is_mean = expr.starts_with("avg_") || expr.contains(":burn_rate");
    let is_exact =
        query(tsdb, expr, at).iter().all(|sample| !is_mean && (sample.value * 1024.0).fract() == 0.0);
    let odd =
        |name: &str, test: &str| format!("label_replace((({expr}) {test}) == 1, 'odd', '{name}', '', '')");
    let odd =
        [odd("nan", &format!("!= bool ({expr})")), odd("+inf", "== bool Inf"), odd("-inf", "== bool -Inf")];
    let expr = if is_exact {
        expr.to_owned()
    } else {
        format!("round(({expr}) < Inf > -Inf, 1e-6) or {}", odd.join(" or "))
    };
    let samples = query(tsdb, &expr, at)
        .into_iter()
        .map(|s| json!({ "labels": s.labels.to_string(), "value": s.value }));
    json!({ "expr": expr, "eval_time": format!("{at}ms"), "exp_samples": samples.collect::<Value>() })
}

/// Two targets for 40 scrapes, with resets, gaps, a late start and an early end. `None` is a missing sample.
fn sample_series() -> Vec<(&'static str, String, Vec<Option<f64>>)> {
    let mut series = Vec::new();
    for (instance, k) in [("a", 3), ("b", 7)] {
        let mut add = |name: &str, value: &dyn Fn(i32) -> Option<i32>| {
            series.push((instance, name.to_owned(), (0..40).map(|n| value(n).map(f64::from)).collect()));
        };
        add(r#"req_total{class="2xx"}"#, &|n| Some(1000 + n * n * k));
        add(r#"req_total{class="4xx"}"#, &|n| Some(n % (10 + k) * k + 1));
        add(r#"req_total{class="5xx"}"#, &|n| (n > 2 * k && !(20..23).contains(&n)).then_some(n / 3 - 2));
        add(r#"temp{zone="eu-1"}"#, &|n| Some(n * k % 11 * 2 - 8 + k / 7));
        add(r#"temp{zone="us-2"}"#, &|n| (n < 25 + k).then_some(30 + k + n / 4));
        add(r#"info{version="1.2"}"#, &|_| Some(1));
        add("limit{}", &|_| Some(k - 3));
        for (share, le) in (1..).zip(["0.1", "0.5", "1.0", "+Inf"]) {
            add(&format!(r#"lat_bucket{{le="{le}"}}"#), &|n| Some(n * (share * k).min(22) + n / 9 * share));
        }
    }
    series
}

#[test]
fn expressions_give_the_results_of_prometheus() {
    needs!(PROMTOOL);
    let (tsdb, series) = (Tsdb::default(), sample_series());
    for (n, instance) in (0..40).flat_map(|n| [(n, "a"), (n, "b")]) {
        let own = series.iter().filter(|entry| entry.0 == instance);
        let text: String =
            own.filter_map(|(_, name, values)| Some(format!("{name} {}\n", values[n]?))).collect();
        tsdb.record(&Labels::new([("instance", instance)]), Wall(n as i64 * 15_000), Some(&text));
    }
    let input = |(instance, name, values): &(&str, String, Vec<Option<f64>>)| {
        let values: Vec<_> =
            values.iter().map(|value| value.map_or("stale".into(), |value| value.to_string())).collect();
        json!({ "series": name.replace('{', &format!("{{instance=\"{instance}\",")), "values": values.join(" ") })
    };
    let mut cases = Vec::new();
    for expr in EXPRESSIONS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        // Near the start, on a scrape, between scrapes in a gap, at the end, and as the last sample expires.
        let times = [20_000, 240_000, 322_500, 585_000, 700_000, 885_000, 885_001];
        assert!(times.iter().any(|at| !query(&tsdb, expr, *at).is_empty()), "{expr} never has a result");
        cases.extend(times.map(|at| expectation(&tsdb, expr, at)));
    }
    let input: Value = series.iter().map(input).collect();
    let run = |cases: &[Value]| {
        promtool(
            &[json!({ "interval": "15s", "input_series": input, "promql_expr_test": cases })],
            "groups: []",
        )
    };
    run(&cases).unwrap_or_else(|output| panic!("{output}"));

    // The negative control: a result that is slightly wrong.
    let mut wrong = expectation(&tsdb, "sum(rate(req_total[1m]))", 240_000);
    wrong["exp_samples"][0]["value"] = (wrong["exp_samples"][0]["value"].as_f64().unwrap() + 1e-5).into();
    assert!(run(&[wrong]).is_err_and(|output| output.contains("got:")));
}

fn labels(series: &str) -> Labels {
    let (name, rest) = series.split_once('{').unwrap();
    let pairs = rest.trim_end_matches('}').split(", ").filter_map(|pair| pair.split_once('='));
    Labels::new(pairs.map(|(key, value)| (key, value.trim_matches('"'))).chain([(NAME, name)]))
}

/// Expands promtool's notation. `None` is no scrape, and `Some(None)` a staleness marker.
fn values(notation: &str) -> Vec<Option<Option<f64>>> {
    let expand = |word: &str| {
        let (start, count) =
            word.split_once('x').map_or((word, 0), |(start, count)| (start, count.parse().unwrap()));
        let (start, step) = start.split_once('+').unwrap_or((start, "0"));
        let value = |n: u32| start.parse::<f64>().unwrap() + step.parse::<f64>().unwrap() * f64::from(n);
        match start {
            "stale" => vec![Some(None)],
            "_" => vec![None; count.max(1) as usize],
            _ => (0..=count).map(|n| Some(Some(value(n)))).collect(),
        }
    };
    notation.split(' ').flat_map(expand).collect()
}

fn millis(text: &str) -> i64 {
    duration::parse(text).unwrap().as_millis() as i64
}

/// Runs one group of `rules_test.yml` through the evaluator, checks its expectations, and returns a stricter group:
/// one that also expects our pending alerts, texts and recorded series.
fn replay(group: &str) -> Value {
    let all = |pattern: &str, text: &str| -> Vec<(String, String)> {
        Regex::new(pattern)
            .unwrap()
            .captures_iter(text)
            .map(|found| (found[1].to_owned(), found[2].to_owned()))
            .collect()
    };
    let interval = group.split("interval: ").nth(1).unwrap().lines().next().unwrap();
    let input = all(r"series: '(.*)', values: '(.*)'", group);
    let series: Vec<_> = input.iter().map(|(series, notation)| (labels(series), values(notation))).collect();
    let (tsdb, mut evaluator, mut now) = (Tsdb::default(), Evaluator::new(&Config::default()), 0);
    let (mut queries, mut texts) = (Vec::new(), Vec::new());
    for case in group.split("- expr: ").skip(1) {
        let (expr, at) = all(r"(.*)\n *eval_time: (.*)", case).remove(0);
        while now <= millis(&at) {
            for (labels, values) in series.iter().filter(|_| now % millis(interval) == 0) {
                if let Some(Some(value)) = values.get((now / millis(interval)) as usize) {
                    tsdb.append(
                        labels,
                        Wall(now),
                        value.map(|value| Sample { labels: labels.clone(), value }).as_slice(),
                    );
                }
            }
            assert_eq!(evaluator.evaluate(&tsdb, Wall(now)).errors, []);
            queries.push(expectation(&tsdb, "ALERTS", now));
            now += 60_000;
        }
        let expected = all(r"labels: '(.*)', value: ([0-9]+)", case).into_iter();
        let mut expected: Vec<_> = expected
            .map(|(text, value)| Sample { labels: labels(&text), value: value.parse().unwrap() })
            .collect();
        expected.sort_by_key(|sample| sample.labels.clone());
        assert_eq!(query(&tsdb, &expr, millis(&at)), expected, "{group}");

        queries.extend(
            Rules::shipped().records.iter().map(|record| expectation(&tsdb, &record.name, 9 * 60_000)),
        );
        let firing: Vec<_> =
            evaluator.list().into_iter().filter(|alert| alert.state == State::Firing).collect();
        for Alert { name, .. } in &firing {
            let entry = |alert: &Alert| json!({ "exp_labels": alert.labels, "exp_annotations": { "summary": alert.summary, "action": alert.action } });
            let alerts: Value = firing.iter().filter(|alert| alert.name == *name).map(entry).collect();
            texts.push(json!({ "eval_time": at, "alertname": name, "exp_alerts": alerts }));
        }
    }
    let input: Value =
        input.iter().map(|(series, values)| json!({ "series": series, "values": values })).collect();
    json!({ "interval": interval, "input_series": input, "promql_expr_test": queries, "alert_rule_test": texts })
}

#[test]
fn shipped_rules_raise_the_same_alerts_as_in_prometheus() {
    needs!(PROMTOOL);
    let groups: Vec<_> = RULE_CASES.split("\n  - ").skip(1).map(replay).collect();
    for rule in &Rules::shipped().alerts {
        let fires = |group: &Value| {
            group["alert_rule_test"].as_array().unwrap().iter().any(|case| case["alertname"] == *rule.name)
        };
        assert!(groups.iter().any(fires), "no case in rules_test.yml raises {}", rule.name);
    }
    promtool(&groups, &Rules::shipped().to_prometheus()).unwrap_or_else(|output| panic!("{output}"));
}

#[test]
fn prometheus_accepts_the_dashboards_queries_and_a_users_rule() {
    needs!(PROMTOOL);
    let panels = dashboards::BOARDS.iter().flat_map(|board| dashboards::panels(board, "1m"));
    let cases: Vec<_> = panels
        .flat_map(|panel| panel.queries)
        .map(|(_, expr)| expectation(&Tsdb::default(), &expr, 0))
        .collect();
    let rule = r#"rules = [{ name = "A", expr = "  1 > bool\n0", for = "90s", labels = { a = "\": #" }, summary = "a: \"b\"\n" }]"#;
    let rules = Rules::configured(&toml::from_str(rule).unwrap()).to_prometheus();
    promtool(&[json!({ "promql_expr_test": cases })], &rules).unwrap_or_else(|output| panic!("{output}"));
}
