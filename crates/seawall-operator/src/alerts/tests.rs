use super::*;
use crate::tsdb::{Labels, Tsdb};

const MINUTE: i64 = 60_000;

fn config(toml: &str) -> Config {
    toml::from_str(toml).unwrap()
}

/// One operator's life, with a scrape and an evaluation each minute.
struct Run {
    tsdb: Tsdb,
    evaluator: Evaluator,
    minute: i64,
}

impl Run {
    fn new(toml: &str) -> Run {
        Run { tsdb: Tsdb::default(), evaluator: Evaluator::new(&config(toml)), minute: 0 }
    }

    fn step(&mut self, metrics: &str) -> Evaluation {
        self.minute += 1;
        let (target, now) = (Labels::new([("instance", "a")]), Wall(self.minute * MINUTE));
        self.tsdb.record(&target, now, Some(&format!("seawall_build_info 1\n{metrics}")));
        self.evaluator.evaluate(&self.tsdb, now)
    }

    /// The first letter of each minute's state, or `-`.
    fn states(&mut self, minutes: usize, metrics: &str) -> String {
        let letter = |evaluation: Evaluation| {
            evaluation.alerts.first().map_or("-", |alert| &alert.state.as_str()[..1])
        };
        (0..minutes).map(|_| letter(self.step(metrics))).collect()
    }

    fn reload(&mut self, toml: &str) {
        let previous = std::mem::replace(&mut self.evaluator, Evaluator::new(&config(toml)));
        self.evaluator.resume(previous, Wall(self.minute * MINUTE));
    }

    fn restart(&self, toml: &str, minutes_later: i64) -> Run {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("operator/alerts.json");
        saved::write(&file, &self.evaluator.list(), Wall(self.minute * MINUTE)).unwrap();
        let mut next = Run { minute: self.minute + minutes_later, ..Run::new(toml) };
        let now = Wall(next.minute * MINUTE);
        next.evaluator.restore(saved::read(&file, now), now);
        next
    }
}

#[test]
fn alert_is_pending_then_fires_then_is_resolved_and_forgotten() {
    let (mut run, bad, good) = (Run::new(""), "seawall_links_ready 0", "seawall_links_ready 1");
    let states =
        [(2, bad), (1, good), (4, bad), (1, good), (3, bad), (16, good)].map(|(n, text)| run.states(n, text));
    assert_eq!(states, ["pp", "-", "ppff", "r", "ppf", "rrrrrrrrrrrrrrr-"]);
}

#[test]
fn restart_neither_resolves_nor_delays_a_firing_alert() {
    let mut run = Run::new("");
    assert!(run.states(6, "seawall_agent_in_sync 0").ends_with("pf"));
    assert_eq!(run.restart("", 1).evaluator.list(), run.evaluator.list());
    assert_eq!(run.restart("", 1).states(7, "seawall_agent_in_sync 0"), "fffffff");
    assert_eq!(run.restart("", 1).states(1, "seawall_agent_in_sync 1"), "r");
    assert_eq!(run.restart("", 61).states(1, "seawall_agent_in_sync 0"), "p");
    assert_eq!(
        run.restart("disable = ['SeawallAgentOutOfSync']", 1).states(1, "seawall_agent_in_sync 0"),
        "r"
    );

    // The increase that raised this alert is not among the next operator's samples.
    let mut run = Run::new("");
    run.step("seawall_links_holds_total 0");
    assert_eq!(run.states(1, "seawall_links_holds_total 1"), "f");
    assert_eq!(run.restart("", 1).states(61, "seawall_links_holds_total 1"), "f".repeat(60) + "r");
}

fn queue_rule(fields: &str) -> String {
    format!("interval = '1m'\nrules = [{{ name = 'Long', expr = 'queue > 0', summary = '', {fields} }}]")
}

#[test]
fn keep_firing_for_bridges_gaps_of_a_firing_alert_only() {
    let mut run = Run::new(&queue_rule("for = '1m', keep_firing_for = '2m'"));
    let states: String =
        "10110010000".chars().map(|value| run.states(1, &format!("queue {value}"))).collect();
    assert_eq!(states, "p-pffffffrr");
}

#[test]
fn alert_fires_and_ends_on_time_after_the_clock_is_set_back() {
    const DAY: i64 = 24 * 60;
    let mut run = Run { minute: 3 * DAY, ..Run::new(&queue_rule("for = '4m', keep_firing_for = '2m'")) };
    assert_eq!(run.states(2, "queue 1"), "pp");

    run.minute -= DAY;
    assert_eq!(run.states(4, "queue 1"), "pppf");
    assert_eq!(run.states(1, "queue 0"), "f");

    run.minute -= DAY;
    assert_eq!(run.states(3, "queue 0"), "ffr");
}

#[test]
fn pending_alert_continues_after_a_restart_without_counting_the_outage() {
    let rule = queue_rule("for = '4m'");
    let mut run = Run::new(&rule);
    assert_eq!(run.states(3, "queue 1"), "ppp");
    assert_eq!(run.restart(&rule, 30).states(2, "queue 1"), "pf");
    assert_eq!(run.restart(&rule, 30).states(4, "queue 0"), "ppp-");
}

#[test]
fn reload_continues_alerts_with_computed_labels_and_resolves_those_of_a_removed_rule() {
    let rule =
        queue_rule("for = '2m', labels = { route = '{{ $labels.team }}', team = 'x{{ $labels.team }}' }");
    let metrics = r#"queue{team="pay"} 1"#;
    let mut run = Run::new(&rule);
    assert_eq!(run.step(metrics).alerts[0].labels.get("route"), Some("pay"));

    run.reload(&rule);
    assert_eq!(run.states(2, metrics), "pf");

    run.reload("");
    assert_eq!(run.states(15, metrics), "r".repeat(14) + "-");
}

#[test]
fn label_that_cannot_be_expanded_is_sent_as_written_with_a_warning() {
    for text in ["{{ .Labels.team }}", "{{ $value }}", "{{", &"{{ $labels.team }}".repeat(100)] {
        let rule = queue_rule(&format!("for = '1m', labels = {{ route = '{text}' }}"));
        assert!(config(&rule).check().is_empty());
        assert_eq!(config(&rule).warnings().len(), 1);

        let mut run = Run::new(&rule);
        assert_eq!(run.step("queue 1").alerts[0].labels.get("route"), Some(text));
        assert_eq!(run.states(1, "queue 2"), "f");
    }
}

#[test]
fn series_that_is_missing_just_after_a_reload_resolves_nothing() {
    let rule = queue_rule("for = '0s'");
    let mut run = Run::new(&rule);
    assert_eq!(run.states(1, "queue 1"), "f");

    for state in ["f", "r"] {
        run.reload(&rule);
        assert_eq!(run.states(1, ""), state);
    }
}

#[test]
fn reload_tells_apart_rules_that_differ_only_in_a_computed_label() {
    let rules = "rules = [
        { name = 'Long', expr = 'queue', summary = '', labels = { to = 'a{{ $labels.instance }}' } },
        { name = 'Long', expr = 'queue', summary = '', labels = { to = 'b{{ $labels.instance }}' } },
    ]";
    let mut run = Run::new(rules);
    assert_eq!(run.step("queue 1").alerts.len(), 2);

    run.reload(rules);
    assert_eq!(run.step("queue 1").alerts.len(), 2);
}

#[test]
fn users_rules_get_labels_and_texts_and_report_errors() {
    let mut run = Run::new(
        r#"labels = { cluster = "eu", team = "all" }
        rules = [
            { name = "Long", expr = "queue > 1", labels = { team = "b" }, summary = "{{ $labels.n }}: {{$value|humanize}}" },
            { name = "Ambiguous", expr = "up + on () queue", summary = "" },
        ]"#,
    );
    let alert = run
        .step("queue{n=\"{{ $value }}\"} 12341")
        .alerts
        .into_iter()
        .find(|alert| alert.name == "Long")
        .unwrap();
    let labels =
        r#"{alertname="Long", cluster="eu", instance="a", n="{{ $value }}", severity="warning", team="b"}"#;
    assert_eq!((alert.labels.to_string().as_str(), alert.summary.as_str()), (labels, "{{ $value }}: 12.34k"));

    let evaluation = run.step(&(0..1100).map(|n| format!("queue{{n=\"{n}\"}} 2\n")).collect::<String>());
    assert_eq!(evaluation.alerts.iter().filter(|alert| alert.name == "Long").count(), 1000);
    assert!(
        evaluation.errors[0].1.contains("more than 1000 alerts")
            && evaluation.errors[1].1.contains("several series")
    );
    // A rule that fails resolves nothing.
    assert!(evaluation.alerts.iter().any(|alert| alert.name == "Ambiguous" && alert.state == State::Firing));
}

#[test]
fn invalid_configuration_names_its_key() {
    let rule = |fields: &str| format!("rules = [{{ expr = 'up', summary = '', {fields} }}]");
    for (toml, problem) in [
        ("interval = '1h'", "interval"),
        ("disable = ['SeawallTypo']", "disable"),
        ("labels = { severity = 'x' }", "labels"),
        (&rule("name = 'a b'"), "rules[0].name"),
        (&rule("name = 'SeawallLatency'"), "rules[0].name"),
        (&rule("name = 'A', labels = { 'a-b' = '' }"), "rules[0].labels"),
        ("alertmanagers = [{ url = 'am:9093' }]", "alertmanagers[0].url"),
        ("alertmanagers = [{ url = 'http://am', username = 'a' }]", "alertmanagers[0].secret_file"),
        ("webhooks = [{ url = 'http://a', secret_file = 'missing' }]", "webhooks[0].secret_file"),
        ("webhooks = [{ url = 'http://a' }]", "webhooks[0].secret_file"),
        (
            "webhooks = [{ url = 'http://a', format = 'pagerduty', secret_file = '/dev/null' }]",
            "webhooks[0].secret_file",
        ),
        ("webhooks = [{ url = 'http://a', url_file = 'a' }]", "webhooks[0].url"),
        ("webhooks = [{ url_file = '/dev/null' }]", "webhooks[0].url_file"),
    ] {
        let problems = [config(toml).check(), config(toml).check_files()].concat();
        assert!(
            problems.len() == 1 && problems[0].starts_with(&format!("operator.alerts.{problem}: ")),
            "{problems:?}"
        );
    }
    assert!(
        config(&format!("disable = ['SeawallLatency']\n{}", rule("name = 'SeawallLatency'")))
            .check()
            .is_empty()
    );
    let error = toml::from_str::<Config>(&rule("name = 'A', action = '{{ if x }}'")).unwrap_err().to_string();
    assert!(error.contains("{{ if x }} is not supported"), "{error}");
}

#[test]
fn generated_files_are_current() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let dashboards = dashboards::grafana().into_iter().map(|(name, text)| (format!("grafana/{name}"), text));
    for (name, text) in dashboards.chain([("prometheus/rules.yml".into(), Rules::shipped().to_prometheus())])
    {
        let file = root.join("deploy").join(&name);
        if std::env::var_os("SEAWALL_RECORD").is_some() {
            std::fs::write(&file, &text).unwrap();
        }
        assert!(
            std::fs::read_to_string(file).unwrap() == text,
            "deploy/{name} is outdated; run with SEAWALL_RECORD=1"
        );
    }
}

#[test]
fn each_shipped_alert_links_to_the_troubleshooting_section_that_lists_it() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/troubleshooting.md");
    let page = std::fs::read_to_string(page).unwrap();
    for rule in &Rules::shipped().alerts {
        let row = format!("| `{}` |", rule.name);
        let Some(section) = page.split("\n## ").find(|section| section.contains(&row)) else {
            panic!("docs/troubleshooting.md lacks {}", rule.name);
        };
        let anchor = section.lines().next().unwrap().to_lowercase().replace(' ', "-");
        let link = format!(". See docs/troubleshooting.md#{anchor}");
        let action = serde_json::to_value(&rule.action).unwrap();
        assert!(action.as_str().unwrap().ends_with(&link), "{}: {action} must end with {link}", rule.name);
    }
}
