//! What is refused. `tests/it/prometheus.rs` compares results with Prometheus's.

use super::*;

#[test]
fn what_is_invalid_or_unsupported_is_named_with_its_position() {
    for (text, position, message) in [
        ("", 1, "found the end"),
        ("1 + holt_winters(a[5m], 1, 1)", 5, "the function `holt_winters` is not supported"),
        ("count_values by (a) (\"x\", b)", 1, "`count_values` is not supported"),
        ("rate(a[5m])[1h]", 12, "a range must follow a selector"),
        ("rate(a[5m][1h:])", 11, "must follow an instant vector"),
        ("max_over_time(a[1h:0s])", 16, "must not be zero"),
        ("a @ 100", 3, "the @ modifier is not supported"),
        ("a atan2 b", 3, "`atan2` is not supported"),
        ("a offset -5m", 10, "expected a duration"),
        ("rate(a[5])", 8, "expected a duration"),
        ("rate(a[999999999999999999y])", 8, "expected a duration"),
        ("rate(a)", 6, "argument 1 of `rate` must be a range vector"),
        ("a[5m]", 1, "a range must be the argument of a function"),
        ("clamp(a, 1)", 11, "too few arguments"),
        ("sum(a, b)", 8, "too many arguments"),
        ("a{x=\"é\" y=\"\"}", 9, "expected `,` or `}`, found `y`"),
        ("a{x=~\"(\"}", 6, "invalid regular expression: unclosed group"),
        ("a{x=~\"(.{999}){999}\"}", 6, "invalid regular expression"),
        ("{x=\"\"}", 1, "a selector needs a name"),
        ("1 < 2", 3, "needs `bool`"),
        ("a and 1", 3, "needs a vector on each side"),
        ("a b", 3, "expected an operator, found `b`"),
        (&"(".repeat(100), 33, "32 levels"),
        (&"-".repeat(100), 33, "32 levels"),
        (&"1+".repeat(300), 513, "256 terms"),
        (&" ".repeat(9000), 1, "longer than 8192 bytes"),
    ] {
        let error = text.parse::<Expr>().expect_err(text);
        assert!(error.message.contains(message) && error.position == position, "{text}: {error}");
    }
}

#[test]
fn ambiguous_and_expensive_queries_fail() {
    let tsdb = Tsdb::default();
    let many: String = (0..2000).map(|n| format!("many{{n=\"{n}\"}} 1\n")).collect();
    tsdb.record(
        &Labels::default(),
        Wall(0),
        Some(&format!("a{{x=\"1\"}} 1\na{{x=\"2\"}} 2\nb{{x=\"1\"}} 3\n{many}")),
    );
    let query = |text: &str| tsdb.query(&text.parse().unwrap(), Wall(0));
    assert!(matches!(query("{x=\"1\"} * 2"), Err(QueryError::DuplicateSeries(_))));
    assert!(matches!(query("a + on () b"), Err(QueryError::AmbiguousMatch(_))));
    assert!(matches!(query("b + on () a"), Err(QueryError::AmbiguousMatch(_))));
    assert_eq!(query(&["1"; 256].join("+")).unwrap()[0].value, 256.0);
    assert_eq!(query("max_over_time(max_over_time(none[1y:1ms])[1m:])"), Err(QueryError::TooManySamples));
    let range = |text: &str, end| {
        tsdb.query_range(&text.parse().unwrap(), Wall(0), Wall(end), Duration::from_millis(1))
    };
    assert_eq!(range("b", 1).unwrap()[0].points, [(Wall(0), 3.0), (Wall(1), 3.0)]);
    assert_eq!(range("b", 11_000), Err(QueryError::Steps));
    assert_eq!(range("many and b", 10_000), Err(QueryError::TooManySamples));
}

#[test]
fn label_values_come_from_the_selected_series() {
    let tsdb = Tsdb::default();
    tsdb.record(&Labels::default(), Wall(0), Some("a{route=\"/users/{id}\"} 1\nb{route=\"/\"} 1\n"));
    assert_eq!(Vec::from_iter(tsdb.label_values("route", &[])), ["/", "/users/{id}"]);

    let selector = "{route=~'/users/{id}'}".parse().unwrap();
    assert_eq!(Vec::from_iter(tsdb.label_values(NAME, &[selector])), ["a"]);
}

#[test]
fn reused_name_pattern_finds_a_new_metric() {
    let tsdb = Tsdb::default();
    let expr: Expr = "sum({__name__=~'a.+', __name__!='ax'})".parse().unwrap();
    tsdb.record(&Labels::default(), Wall(0), Some("ab 1\nax 2\nb 4\n"));
    assert_eq!(tsdb.query(&expr, Wall(0)).unwrap()[0].value, 1.0);

    tsdb.record(&Labels::default(), Wall(1000), Some("ab 1\nac 8\nax 2\nb 4\n"));
    assert_eq!(tsdb.query(&expr, Wall(1000)).unwrap()[0].value, 9.0);
}

#[test]
fn subquery_adds_to_the_history_that_an_expression_needs() {
    let expr: Expr = "max_over_time(rate(a[1m])[1h:] offset 1s)".parse().unwrap();
    assert_eq!(expr.inputs(), [(Some("a"), Duration::from_secs(3661))]);
}

proptest::proptest! {
    #[test]
    fn no_expression_panics(
        text in "(a|1|é|\"x\"|[-+*<(){},=~\\[\\]\"#\\\\ ]|5m|:|\\[1m:\\]|\\[1m\\]| or | bool |on|by|sum\\(|rate\\(|round\\(|topk\\(){0,12}"
    ) {
        let tsdb = Tsdb::default();
        tsdb.record(&Labels::default(), Wall(0), Some("a 1"));
        match text.parse::<Expr>() {
            Ok(expr) => drop(tsdb.query(&expr, Wall(0))),
            Err(error) => proptest::prop_assert!(error.position <= text.chars().count() + 1),
        }
    }
}
