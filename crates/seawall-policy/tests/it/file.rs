//! Policy files: parsing, error locations, and conflicts between policies.

mod aliases;
mod conflicts;
mod explain;

use std::time::Duration;

use proptest::prelude::*;
use seawall_policy::file::{self, Call, Fallback, Loaded, Problem, Severity};
use seawall_policy::retry::{self, BudgetPolicy};
use seawall_policy::{breaker, degradation};

use crate::assert_contains;

fn load(text: &str) -> Result<Loaded, Vec<Problem>> {
    file::parse(text, "policies.toml")
}

fn errors(text: &str) -> Vec<String> {
    let problems = load(text).expect_err("the file was accepted");
    assert!(problems.iter().any(|p| p.severity == Severity::Error), "{problems:#?}");
    problems.iter().map(ToString::to_string).collect()
}

fn warnings(text: &str) -> Vec<String> {
    let loaded = load(text).unwrap_or_else(|problems| panic!("the file was rejected: {problems:#?}"));
    assert!(loaded.warnings.iter().all(|p| p.severity == Severity::Warning));
    loaded.warnings.iter().map(ToString::to_string).collect()
}

/// Asserts that there is exactly one problem, with this prefix and these substrings.
#[track_caller]
fn assert_one(problems: &[String], prefix: &str, parts: &[&str]) {
    let [problem] = problems else { panic!("expected exactly one problem: {problems:#?}") };
    assert!(problem.starts_with(prefix), "{problem}");
    assert_contains(problem, parts);
}

#[track_caller]
fn assert_error(text: &str, line: usize, prefix: &str, parts: &[&str]) {
    assert_one(&errors(text), &format!("policies.toml:{line}: {prefix}"), parts);
}

/// A conflict-free file that uses the presets of all five systems.
const ALL_SYSTEMS: &str = "\
[policy.budget.edge]
[policy.bulkhead.db-fallback]
preset = 'in-flight-50'
[policy.hedge.feed-read]
after = 'p95'

[policy.call.chat-db]
breaker = 'failure-count'
timeout = '500ms'
fallback = 'cached'
[policy.call.ranking]
breaker = 'failure-count-slow-close'
timeout = '150ms'
fallback = 'light-model'
[policy.call.graph]
timeout = '50ms'
retry = 'fast-read'
budget = 'edge'
hedge = 'feed-read'
[policy.call.post]
timeout = '100ms'
retry = 'idempotent-write'
budget = 'edge'
[policy.call.redis]
timeout = '50ms'
breaker = 'consecutive-failures'
fallback = { to = 'db', bulkhead = 'db-fallback' }
[policy.call.db]
breaker = 'failure-count'
bulkhead = 'in-flight-50'
[policy.call.backend]
deadline = '10s'
timeout = '3s'
breaker = 'failure-ratio'
retry = 'server-error'
budget = 'edge'
bulkhead = 'in-flight-100'
calls = ['redis', 'ranking', 'graph', 'post']
[policy.call.registry]
deadline = '10s'
timeout = '1s'
breaker = 'ratio-or-consecutive'
retry = 'discovery'
budget = 'edge'
[degradation.feed]
preset = 'feed-dependencies'
[degradation.chat]
preset = 'chat-load'
[policy.rate.create-link]
preset = 'create-link'
[policy.shed.chat]
preset = 'priority-default'
[policy.adaptive.any]
";

// Valid files.

#[test]
fn tables_override_nested_keys_of_their_preset() {
    let text = "
[policy.breaker.mine]
preset = 'consecutive-failures'
open.for = '45s'
[policy.breaker.plain]
window = '20s'
[policy.breaker.plain.half_open]
admit = 7
";
    let set = load(text).unwrap().set;
    let mut expected = breaker::preset("consecutive-failures").unwrap();
    expected.open.for_ = Duration::from_secs(45);
    assert_eq!(set.get::<breaker::Policy>("mine"), Some(expected));
    let mut expected = breaker::Policy { window: Duration::from_secs(20), ..breaker::Policy::default() };
    expected.half_open.admit = 7;
    assert_eq!(set.get::<breaker::Policy>("plain"), Some(expected));
    assert_eq!(
        set.get::<breaker::Policy>("consecutive-failures"),
        breaker::preset("consecutive-failures"),
        "presets are in every set"
    );
    assert_eq!(set.get::<breaker::Policy>("other"), None);
    assert_eq!(set.get::<retry::Policy>("mine"), None);
}

#[test]
fn different_jitter_kind_replaces_the_whole_table() {
    let text = "
[policy.retry.full]
preset = 'fast-read-low-jitter'
jitter = { kind = 'full' }
[policy.retry.wider]
preset = 'fast-read-low-jitter'
jitter = { ratio = 0.5 }
[policy.retry.additive]
preset = 'fast-read-low-jitter'
jitter = { kind = 'additive', ratio = 0.1 }
";
    let set = load(text).unwrap().set;
    let jitter = |name: &str| set.get::<retry::Policy>(name).unwrap().jitter;
    assert_eq!(jitter("full"), retry::Jitter::Full);
    assert_eq!(jitter("wider"), retry::Jitter::Symmetric { ratio: 0.5 });
    assert_eq!(jitter("additive"), retry::Jitter::Additive { ratio: 0.1 });
}

#[test]
fn calls_refer_to_policies_and_presets_by_name() {
    let text = "
[policy.budget.edge]
[policy.bulkhead.db-fallback]
preset = 'in-flight-50'
[policy.call.db]
[policy.call.redis]
deadline = '500ms'
timeout = '50ms'
idempotent = true
breaker = 'consecutive-failures'
retry = 'fast-read'
budget = 'edge'
fallback = { to = 'db', bulkhead = 'db-fallback' }
[policy.call.ranking]
fallback = 'chronological'
calls = ['redis']
";
    let set = load(text).unwrap().set;
    let call: Call = set.get("redis").unwrap();
    assert_eq!((call.deadline, call.timeout), (Duration::from_millis(500), Some(Duration::from_millis(50))));
    assert_eq!(call.fallback_to().unwrap().bulkhead.as_deref(), Some("db-fallback"));
    assert_eq!(set.get::<BudgetPolicy>("edge"), Some(BudgetPolicy::default()));
    let ranking: Call = set.get("ranking").unwrap();
    assert_eq!(ranking.fallback, Some(Fallback::Own("chronological".to_owned())));
    assert_eq!(ranking.deadline, Duration::from_secs(1), "the schema's default");
}

#[test]
fn degradation_policy_loads_from_levels_or_preset() {
    let text = "
[degradation.feed]
preset = 'feed-dependencies'
[[degradation.mine.level]]
level = 1
name = 'slow'
enter = 'load >= 70% for 30s'
exit = 'load < 60% for 30s'
effects = ['search=off']
";
    let set = load(text).unwrap().set;
    assert_eq!(set.get::<degradation::Policy>("feed"), degradation::preset("feed-dependencies"));
    assert_eq!(set.get::<degradation::Policy>("mine").unwrap().rung[0].name, "slow");
}

#[test]
fn every_preset_is_valid_and_round_trips() {
    let presets = file::Set::default();
    let mut count = 0;
    for entry in presets.entries() {
        let (kind, name) = (entry.kind_name(), entry.name());
        let section =
            if kind == "degradation" { "degradation.mine".to_owned() } else { format!("policy.{kind}.mine") };
        let text = format!("[{section}]\npreset = \"{name}\"\n");
        assert_eq!(warnings(&text), Vec::<String>::new(), "{kind} {name}");
        let mine = load(&text).unwrap().set.entry(kind, "mine").unwrap();
        assert_eq!(mine.table(), entry.table(), "{kind} {name}");
        let mut document = toml::Table::new();
        let tables = toml::Table::from_iter([("mine".to_owned(), toml::Value::Table(entry.table()))]);
        document.insert(kind.to_owned(), toml::Value::Table(tables));
        if kind != "degradation" {
            document = toml::Table::from_iter([("policy".to_owned(), toml::Value::Table(document))]);
        }
        let written = toml::to_string(&document).unwrap();
        // The discovery preset's unused third delay is reported once it is written in a file.
        let is_discovery = kind == "retry" && name.starts_with("discovery");
        assert_eq!(warnings(&written).len(), usize::from(is_discovery), "{written}");
        count += 1;
    }
    assert!(count >= 30, "{count}");
}

// Invalid files.

#[test]
fn unknown_keys_and_wrong_types_report_their_line() {
    let text = "\
[policy.breaker.x]
colour = 1
windw = '10s'
trip = [ { failures = 'five' },
         { ratio = 0.5, min = 20, max = 3 } ]
open = { for = 30, grwth = 2.0, max = '2m' }
half_open.admit = 'three'

[policy.retry.y]
attempts = '3'
on = [ 'failed', 'tmeout',
       'late' ]
jitter = { kind = 'sometimes' }
backoff.base = 5
";
    let problems = errors(text);
    let line_and_key =
        |p: &String| p["policies.toml:".len()..].split(": ").take(2).collect::<Vec<_>>().join(" ");
    assert_eq!(
        problems.iter().map(line_and_key).collect::<Vec<_>>(),
        [
            "2 policy.breaker.x.colour",
            "3 policy.breaker.x.windw",
            "4 policy.breaker.x.trip[0].failures",
            "5 policy.breaker.x.trip[1].max",
            "6 policy.breaker.x.open.for",
            "6 policy.breaker.x.open.grwth",
            "7 policy.breaker.x.half_open.admit",
            "10 policy.retry.y.attempts",
            "11 policy.retry.y.on[1]",
            "12 policy.retry.y.on[2]",
            "13 policy.retry.y.jitter.kind",
            "14 policy.retry.y.backoff.base",
        ],
        "{problems:#?}"
    );
    assert_contains(&problems[5], &["unknown field `grwth`", "`growth`"]);
}

#[test]
fn duration_without_unit_is_rejected_with_a_hint() {
    assert_error(
        "[policy.breaker.x]\nopen = { for = '30' }\n",
        2,
        "policy.breaker.x.open.for: ",
        &["\"30\" is not a duration", "\"30s\""],
    );
}

#[test]
fn validation_errors_report_the_line_of_their_key() {
    let text = "\
[policy.breaker.x]
window = '10s'

[policy.breaker.x.open]
for = '30s'
growth = 0.5

[policy.retry.y]
preset = 'fast-read'
attempts = 11

[policy.budget.z]
ratio = 1.5
";
    let problems = errors(text);
    assert_eq!(problems.len(), 3, "{problems:#?}");
    assert!(problems[0].starts_with("policies.toml:6: policy.breaker.x.open.growth: use 1 (constant)"));
    assert!(problems[1].starts_with("policies.toml:10: policy.retry.y.attempts: use 1 (no retry) to 10"));
    assert!(problems[2].starts_with("policies.toml:13: policy.budget.z.ratio: use 0 to 1"));
}

#[test]
fn error_in_inherited_key_reports_its_table() {
    // `max` is the default of 2m; the file sets only `for`.
    assert_error(
        "\n\n[policy.breaker.x.open]\nfor = '5m'\n",
        3,
        "policy.breaker.x.open.max: use at least open.for (5m)",
        &[],
    );
}

#[test]
fn type_error_does_not_hide_other_errors() {
    let text = "[policy.breaker.x]\nwindow = 10\nopen = { for = '0s' }\n";
    let problems = errors(text);
    assert_eq!(problems.len(), 2, "{problems:#?}");
    assert!(problems[1].starts_with("policies.toml:3: policy.breaker.x.open.for: use about 30s"));
}

#[test]
fn invalid_key_causes_no_follow_up_errors() {
    let text = "[policy.breaker.x]\ntrip = [ { failures = 'five' } ]\nopen = { for = '5m', max = 5 }\n";
    let problems = errors(text);
    assert_eq!(problems.len(), 2, "{problems:#?}");
    assert!(problems[0].starts_with("policies.toml:2: policy.breaker.x.trip[0].failures: "), "{problems:#?}");
    assert!(
        problems[1].starts_with("policies.toml:3: policy.breaker.x.open.max: invalid type"),
        "{problems:#?}"
    );
}

#[test]
fn syntax_error_is_one_problem_with_its_line() {
    assert_error("[policy.breaker.x]\n\nwindow = \n", 3, "", &[]);
    assert_error("[policy.budget.x]\n[policy.budget.x]\n", 2, "duplicate key", &[]);
    assert_error("x", 1, "", &[]);
}

#[test]
fn unknown_names_get_suggestions() {
    let text = "\
[policy.breaker.ranking]
[policy.call.a]
breaker = 'rankin'
retry = 'fast-raed'
budget = 'edge'
hedge = 'none'
bulkhead = 'in-flight-5'
calls = ['a-b', 'b']
fallback = { to = 'redis', bulkhead = 'zzz' }
[policy.call.b]
[policy.breaker.from]
preset = 'consecutive-failrues'
[policy.braker.x]
";
    let problems = errors(text);
    for (line, part) in [
        (
            3,
            "policy.call.a.breaker: unknown breaker policy; use an existing name or define \
                 [policy.breaker.rankin]; did you mean ranking?",
        ),
        (4, "did you mean fast-read"),
        (5, "unknown budget policy; use an existing name or define [policy.budget.edge]"),
        (6, "[policy.hedge.none]"),
        (7, "did you mean in-flight-50 or in-flight-100?"),
        (8, "policy.call.a.calls[0]: unknown call; use an existing name"),
        (9, "policy.call.a.fallback.to"),
        (9, "policy.call.a.fallback.bulkhead"),
        (
            12,
            "policy.breaker.from.preset: unknown preset \"consecutive-failrues\"; use one of consecutive-failures",
        ),
        (13, "policy.braker: use one of call, breaker"),
    ] {
        let prefix = format!("policies.toml:{line}: ");
        assert!(
            problems.iter().any(|p| p.starts_with(&prefix) && p.contains(part)),
            "{line} {part}: {problems:#?}"
        );
    }
    assert_eq!(problems.len(), 10, "{problems:#?}");
}

#[test]
fn reference_to_invalid_policy_is_not_reported() {
    let text = "[policy.breaker.x]\nwindow = 1\n[policy.call.a]\nbreaker = 'x'\n";
    assert_error(text, 2, "policy.breaker.x.window: ", &[]);
}

#[test]
fn invalid_and_reserved_names_are_rejected() {
    let long = "x".repeat(65);
    let text = format!(
        "[policy.budget.'a b']\n[policy.budget.{long}]\n[policy.breaker.s2-links]\n[policy.budget.Edge]\n"
    );
    let problems = errors(&text);
    assert_eq!(problems.len(), 4, "{problems:#?}");
    assert!(
        problems[2]
            .starts_with("policies.toml:3: policy.breaker.s2-links: this name is reserved for a preset")
    );
    assert!(problems[3].contains("1 to 64 characters a-z, 0-9 and -"));
}

#[test]
fn misplaced_values_and_tables_are_rejected() {
    for (text, prefix) in [
        ("policy = 1", "policies.toml:1: policy: use tables"),
        ("policy.breaker = 1", "policies.toml:1: policy.breaker: use a table with a name"),
        ("policy.breaker.x = 'consecutive-failures'", "policies.toml:1: policy.breaker.x: use a table"),
        ("degradation = []", "policies.toml:1: degradation: use a table with a name"),
        ("[[policy.breaker.x]]", "policies.toml:1: policy.breaker.x: use a table"),
        ("[balancer]\nlisten = 1", "policies.toml:1: balancer: unknown table; use [policy.KIND.NAME]"),
        ("[policy.breaker.x]\npreset = 7", "policies.toml:2: policy.breaker.x.preset: use one of"),
        ("[policy.call.x]\npreset = 'a'", "policies.toml:2: policy.call.x.preset: remove this key"),
        ("[policy.call.x]\nfallback = 7", "policies.toml:2: policy.call.x.fallback: use a word"),
    ] {
        assert_one(&errors(text), prefix, &[]);
    }
}

#[test]
fn parse_within_ignores_other_tables() {
    let text = "[balancer]\nlisten = 1\n[policy.breaker.x]\nwindow = 1\n";
    let problems = file::parse_within(text, "seawall.toml").unwrap_err();
    assert_eq!(problems.len(), 1);
    assert!(problems[0].to_string().starts_with("seawall.toml:4: policy.breaker.x.window: "));
}

#[test]
fn size_limits_are_enforced() {
    let many: String = (0..=file::POLICIES_MAX).map(|n| format!("[policy.budget.b{n}]\n")).collect();
    assert_error(&many, 1001, "policy.budget.b1000: use at most 1000 policies", &[]);
    assert_error(&" ".repeat(file::TEXT_MAX + 1), 1, "the file must be at most 1048576 bytes", &[]);
    let long: String = (0..=file::VALUES_MAX).map(|n| format!("k{n} = 1\n")).collect();
    assert_error(&format!("[policy.budget.b]\n{long}"), 1, "policy.budget.b: use at most 1000 values", &[]);
    let unknown_keys: String = (0..1_000).map(|n| format!("k{n} = 1\n")).collect();
    let problems = errors(&format!("[policy.budget.b]\n{unknown_keys}"));
    assert_eq!(problems.len(), file::PROBLEMS_MAX + 1);
    assert!(problems[file::PROBLEMS_MAX].ends_with("too many problems to list; fix these first"));
    for deep in [format!("policy{}", ".a".repeat(100_000)), format!("a = {}", "[".repeat(100_000))] {
        assert!(load(&deep).is_err());
    }
    let chain: String =
        (0..20).map(|n| format!("[policy.call.c{n}]\ncalls = ['c{}']\n", n + 1)).collect::<String>()
            + "[policy.call.c20]\n";
    assert_error(&chain, 2, "policy.call.c0.calls: use at most 16 nested calls", &["there are 21"]);
}

// Arbitrary input.

/// Generates almost valid policy files.
fn lines() -> impl Strategy<Value = String> {
    const NAME: &str = "(a|b|edge|consecutive-failures|x y|\\.)";
    const KINDS: &str = "(call|breaker|retry|budget|hedge|shed|bulkhead|rate|adaptive|defaults)";
    const KEY: &str = "(deadline|timeout|retry|budget|breaker|hedge|bulkhead|fallback|calls|preset|window|trip|open|\
                       open\\.for|attempts|on|jitter|backoff|rung|level|enter|exit|rate|burst|steps|idempotent)";
    const VALUE: &str = "('[a-z0-9.% >()-]{0,12}'|'(a|b|edge|fast-read|consecutive-failures|50ms|10s|0s|1h)'|[0-9]{1,20}|-?[0-9]\\.[0-9]|\
                         true|\\['a', 'b'\\]|\\[1, \\{\\}\\]|\\{ to = 'a', kind = 'full', for = '1s' \\}|\\[)";
    let matching = |pattern: String| proptest::string::string_regex(&pattern).expect("valid regex");
    let line = prop_oneof![
        matching(format!("\\[policy\\.{KINDS}\\.{NAME}\\]")),
        matching(format!("\\[\\[?(ladder|degradation)\\.{NAME}(\\.rung|\\.level)?\\]?\\]")),
        matching(format!("{KEY} = {VALUE}")),
        matching("[ -~]{0,30}".to_owned()),
    ];
    proptest::collection::vec(line, 0..24).prop_map(|lines| lines.join("\n"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn problem_lines_are_always_within_the_text(text in lines()) {
        let last = text.matches('\n').count() + 1;
        let problems = match load(&text) {
            Ok(loaded) => {
                for entry in loaded.set.entries().filter(|entry| !entry.is_preset()) {
                    prop_assert!(loaded.set.explain(&entry.full_name()).is_some());
                }
                loaded.warnings
            }
            Err(problems) => {
                prop_assert!(!problems.is_empty());
                problems
            }
        };
        for problem in problems {
            prop_assert!((1..=last).contains(&problem.line), "{problem} of {last} lines");
            prop_assert!(!problem.message.contains('\n') && problem.message.len() > 3);
        }
    }

    #[test]
    fn arbitrary_text_does_not_panic(text in "\\PC{0,200}") {
        drop(load(&text));
    }
}
#[test]
fn non_finite_numbers_are_rejected_at_their_key() {
    for (key, snippet) in [
        ("policy.retry.x.jitter.ratio", "[policy.retry.x.jitter]\nkind = 'symmetric'\nratio ="),
        ("policy.retry.x.timeout_growth", "[policy.retry.x]\ntimeout_growth ="),
        ("policy.retry.x.backoff.factor", "[policy.retry.x.backoff]\nfactor ="),
        ("policy.budget.x.ratio", "[policy.budget.x]\nratio ="),
        ("policy.breaker.x.open.growth", "[policy.breaker.x.open]\ngrowth ="),
        ("policy.adaptive.x.tolerance", "[policy.adaptive.x]\ntolerance ="),
    ] {
        let kind = key.split('.').nth(1).unwrap();
        let call = match kind {
            "adaptive" => String::new(),
            kind => format!("[policy.call.y]\n{kind} = 'x'\ntimeout = '100ms'\nidempotent = true\n"),
        };
        for number in ["nan", "inf", "-inf", "-nan"] {
            let problems = errors(&format!("{snippet} {number}\n{call}"));
            assert!(
                problems.iter().any(|line| line.contains(&format!(" {key}: use "))),
                "{key} {number}: {problems:?}"
            );
        }
    }
}
