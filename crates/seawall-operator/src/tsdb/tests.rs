use std::fmt::Write;

use super::*;

const MINUTE: i64 = 60_000;
const DAY: i64 = 1440 * MINUTE;

fn target() -> Labels {
    Labels::new([("instance", "a")])
}

fn query(tsdb: &Tsdb, expr: &str, at: i64) -> Vec<String> {
    let samples = tsdb.query(&expr.parse().unwrap(), Wall(at)).unwrap();
    samples.iter().map(|sample| format!("{} {}", sample.labels, sample.value)).collect()
}

fn value(tsdb: &Tsdb, expr: &str, at: i64) -> f64 {
    tsdb.query(&expr.parse().unwrap(), Wall(at)).unwrap().first().expect(expr).value
}

#[test]
fn parses_the_text_format() {
    let tsdb = Tsdb::default();
    let text = "# HELP a x\n\na 1\r\nb{ x = \"}, \\\"\\\\\\n é\" , y=\"\",} +Inf 1700\n  c{instance=\"b\"}\t-1.5e3\nd NaN\na 2";
    tsdb.record(&target(), Wall(0), Some(text));
    let expected = [
        r#"a{instance="a"} 1"#,
        r#"b{instance="a", x="}, \"\\\n é"} inf"#,
        r#"c{exported_instance="b", instance="a"} -1500"#,
        r#"d{instance="a"} NaN"#,
        r#"up{instance="a"} 1"#,
    ];
    assert_eq!(query(&tsdb, r#"{instance="a"}"#, 0), expected);
}

#[test]
fn malformed_text_is_a_failed_scrape() {
    for line in [
        "b",
        "b x",
        "b 1 2 3",
        "1b 1",
        "b{x} 1",
        "b{x=1} 1",
        "b{x=\"1} 1",
        "b{x=\"1\",x=\"2\"} 1",
        "<html> 1",
    ] {
        let tsdb = Tsdb::default();
        tsdb.record(&target(), Wall(0), Some(&format!("a 1\n{line}")));
        assert_eq!(query(&tsdb, r#"{instance="a"}"#, 0), [r#"up{instance="a"} 0"#], "{line}");
    }
}

#[test]
fn series_go_stale_when_missing_failed_removed_or_not_scraped() {
    let tsdb = Tsdb::default();
    for (at, text) in [(0, Some("a 1\nb 1")), (1000, Some("a 1")), (2000, None), (3000, Some("b 1"))] {
        tsdb.record(&target(), Wall(at), text);
    }
    let present = |at| query(&tsdb, r#"{instance="a"}"#, at).join(" ").replace(r#"{instance="a"}"#, "");
    assert_eq!([999, 1000, 2000, 3000].map(present), ["a 1 b 1 up 1", "a 1 up 1", "up 0", "b 1 up 1"]);
    assert_eq!([3000 + 5 * MINUTE, 3001 + 5 * MINUTE].map(present), ["b 1 up 1", ""]);
    tsdb.writer().remove(&target(), Wall(4000));
    assert_eq!([3999, 4000].map(present), ["b 1 up 1", ""]);
}

#[test]
fn recording_continues_after_the_clock_is_set_back() {
    let tsdb = Tsdb::default();
    tsdb.record(&target(), Wall(DAY), Some("a 1"));
    tsdb.record(&target(), Wall(MINUTE), Some("a 2"));
    assert_eq!(value(&tsdb, "a", MINUTE), 2.0);
}

#[test]
fn thinning_keeps_increases_averages_and_short_lives() {
    let (tsdb, brief, end) = (Tsdb::default(), Labels::new([("instance", "brief")]), 4 * DAY);
    for at in (0..=end).step_by(10 * MINUTE as usize / 2) {
        // One per second, with a reset every 35 minutes: several between two samples that are kept.
        let (count, is_late) = (at % (35 * MINUTE) / 1000 + 300, u8::from(at > 3 * DAY));
        tsdb.record(&target(), Wall(at), Some(&format!("a_total {count}\nlate {is_late}")));
        if at > DAY {
            tsdb.record(&brief, Wall(at), (at == DAY + 10 * MINUTE).then_some("info 7"));
        }
    }
    assert!(tsdb.usage().bytes < 25_000, "{:?}", tsdb.usage());
    for (expr, expected) in [
        ("rate(a_total[3d])", 1.0),
        ("rate(a_total[1d] offset 37h)", 1.0),
        ("rate(a_total[1m] offset 2d13m)", 1.0),
        ("avg_over_time(late[4d])", 0.25),
        ("late offset 2d20m + 1", 1.0),
        ("last_over_time(info[3d])", 7.0),
    ] {
        let found = value(&tsdb, expr, end);
        assert!((found / expected - 1.0).abs() < 0.05, "{expr}: {found}");
    }
    assert_eq!(value(&tsdb, "increase(a_total[3d])", end).round(), 3.0 * 86_400.0);
    tsdb.record(&target(), Wall(end + 9 * DAY), Some(""));
    assert_eq!(tsdb.usage().series, 1);
}

#[test]
fn limits_drop_series_and_bound_memory() {
    let tsdb = Tsdb::new(Config { memory_max: 20 * 4096 });
    let page = |metric: &str, value: i64| {
        (0..30).fold(format!("long{{x=\"{}\"}} 1\n", "x".repeat(1024)), |mut text, n| {
            writeln!(text, "{metric}{{n=\"{n}\"}} {value}").unwrap();
            text
        })
    };
    for second in 0..1500 {
        tsdb.record(&target(), Wall(second * 1000), Some(&page("a_total", second)));
        assert!(tsdb.usage().bytes <= 20 * 4096);
    }
    assert_eq!((tsdb.usage().series, tsdb.usage().dropped), (21, 11));
    assert_eq!(value(&tsdb, "rate(a_total[15m])", 1_499_000), 1.0);
    // Series that have ended make room for new ones.
    for minute in 25..38 {
        tsdb.record(&target(), Wall(minute * MINUTE), Some(&page("b", 0)));
    }
    assert_eq!(value(&tsdb, "count(b)", 37 * MINUTE), 19.0);
}

proptest::proptest! {
    #[test]
    fn no_text_panics(text in "([a1_ {}=,\"\\\\é\n#.]|a\\{x=\"){0,24}") {
        let tsdb = Tsdb::default();
        tsdb.record(&target(), Wall(0), Some(&text));
        proptest::prop_assert!(!query(&tsdb, "up", 0).is_empty());
    }
}
