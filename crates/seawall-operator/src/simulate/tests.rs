use std::time::Duration;

use seawall_input::Source;
use seawall_input::values::Conventions;
use seawall_policy::autoscale::preset;

use super::*;

fn model() -> Model {
    Model {
        capacity: 100.0,
        startup: Duration::from_secs(60),
        metric_delay: Duration::from_secs(30),
        price: 0.5,
        latency: Duration::from_millis(10),
        connections: 100_000.0,
    }
}

fn parse(text: &str) -> Result<Trace, String> {
    read(&Source::from_bytes(text.as_bytes()), &Conventions::default(), None)
        .map_err(|error| error.to_string())
}

/// One row per ten minutes.
fn trace(rates: &[&str]) -> Trace {
    let rows: String =
        rates.iter().enumerate().map(|(row, rate)| format!("{},{rate}\n", row * 600)).collect();
    parse(&format!("time,rate\n{rows}")).unwrap()
}

fn run(name: &str, trace: &Trace, model: &Model) -> Outcome {
    simulate(name, &preset(name).unwrap(), trace, model).unwrap()
}

#[test]
fn overload_lasts_for_the_metric_window_the_delay_and_the_startup() {
    let trace = trace(&["70", "140", "140"]);
    let outcome = run("cpu-70", &trace, &model());
    // The window from 600 to 615 s is seen at 645 s, and the instance serves from 705 s.
    assert_eq!((outcome.seconds_over_capacity, outcome.scale_outs, outcome.scale_ins), (105, 1, 0));
    assert!((outcome.share_over_capacity - 105.0 * 40.0 / (600.0 * 350.0)).abs() < 1e-9);
    assert!((outcome.cost - 0.5 * (1_800.0 + 1_155.0) / 3_600.0).abs() < 1e-9);
    let instant = Model { startup: Duration::ZERO, metric_delay: Duration::ZERO, ..model() };
    assert_eq!(run("cpu-70", &trace, &instant).seconds_over_capacity, 15);
    let fixed = fixed(&trace, &model()).unwrap();
    assert_eq!((fixed.instance_hours, fixed.seconds_over_capacity), (1.0, 0));
}

#[test]
fn a_gap_keeps_the_instances_and_zero_load_does_not() {
    let (gap, zero) = (trace(&["350", "", "NaN", "350"]), trace(&["350", "0", "0", "350"]));
    assert_eq!((gap.gaps(), gap.jumps()), (vec![Gap { at: 600, seconds: 1_200 }], vec![]));
    assert_eq!(run("cpu-70", &gap, &model()).instances_min, 5);
    assert_eq!(
        zero.jumps(),
        [Jump { at: 600, from: 350.0, to: 0.0 }, Jump { at: 1_800, from: 0.0, to: 350.0 }]
    );
    assert_eq!(run("cpu-70", &zero, &model()).instances_min, 1);
}

#[test]
fn draining_instances_are_paid_for() {
    let (trace, mut policy) = (trace(&["350", "70", "70"]), preset("cpu-70").unwrap());
    let hours = [0, 90].map(|drain| {
        policy.drain = Duration::from_secs(drain);
        simulate("", &policy, &trace, &model()).unwrap().instance_hours
    });
    assert!((hours[1] - hours[0] - 4.0 * 90.0 / 3_600.0).abs() < 1e-9, "{hours:?}");
}

#[test]
fn every_form_of_a_trace_gives_the_same_rates() {
    let ms = |i: u64| 1_795_183_000_000 + if i < 120 { i * 500 } else { 30_000 + i * 250 };
    let requests = (0..360).map(|i| format!("{},200\n", ms(i)));
    let expected = parse("time,rate\n0,2\n60,4\n").unwrap().rates;
    assert_eq!((expected.len(), expected[11], expected[12]), (24, Some(2.0), Some(4.0)));
    for text in [
        "Export\r\n\r\nRPS;Timestamp\r\n4,0;20.11.2026 14:01\r\n2,0;20.11.2026 14:00\r\n",
        "date,time,requests\n2026-11-20,14:00,100\n2026-11-20,14:00,20\n2026-11-20,14:01,240\n",
        "{\"ts\":\"2026-11-20T14:00:00Z\",\"qps\":2}\n{\"ts\":\"2026-11-20T14:01:00Z\",\"qps\":4}\n",
        &format!("time,status\n{}", requests.collect::<String>()),
    ] {
        assert_eq!(parse(text).unwrap().rates, expected, "{text}");
    }
}

#[test]
fn missing_rows_are_gaps_unless_the_traffic_is_sparse() {
    assert_eq!(parse("time,rate\n0,1\n60,1\n120,1\n240,1\n").unwrap().gaps(), [Gap { at: 180, seconds: 60 }]);
    let log = |count: u32| {
        format!("time\n{}1000\n", (0..count).map(|i| format!("{}\n", i % 100)).collect::<String>())
    };
    assert_eq!(parse(&log(500)).unwrap().gaps(), [Gap { at: 100, seconds: 900 }]);
    assert_eq!(parse(&log(20)).unwrap().gaps(), []);
}

#[test]
fn unusable_traces_are_rejected_with_the_cause() {
    for (text, expected) in [
        ("", "at least two different times"),
        ("0,1\n60,2\n", "line 1: no column is named time"),
        ("time,users\n0,5\n60,7\n120,9\n", "pass --rate-column"),
        ("time,users\n0,5\n62,7\n120,9\n183,9\n240,9\n", "pass --rate-column"),
        ("time,rate,count\n0,1,1\n60,1,1\n", "could be the load"),
        ("time,rate\n0,1\n60,-1\n", "line 3: \"-1\" is not a number from 0"),
        ("time,rate\n0,1\nnoon,1\n", "line 3: \"noon\" is not a time"),
        ("time,rate\n0,1\n60,1\n60,2\n", "line 4: the same time as line 3"),
        ("time,rate\n0,1\n1795183000,1\n", "line 3: more than 366 days"),
        ("time,rate\n0,\n60,\n", "every value is missing"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn forecast_removes_the_overload_of_a_repeated_step() {
    let day: Vec<&str> = (0..144).map(|row| if (54..60).contains(&row) { "500" } else { "100" }).collect();
    let trace = trace(&day.repeat(2));
    let [reactive, forecast] = ["cpu-70", "cpu-70-forecast"].map(|name| run(name, &trace, &model()));
    assert_eq!(forecast.seconds_over_capacity * 2, reactive.seconds_over_capacity);
    assert!(forecast.seconds_over_capacity > 0 && forecast.cost > reactive.cost);
}

#[test]
fn every_scaling_preset_can_be_simulated_and_limits_are_noted() {
    let trace = trace(&["100", "1500"]);
    for name in seawall_policy::autoscale::PRESETS {
        let outcome = simulate(name, &preset(name).unwrap(), &trace, &model());
        assert_eq!(outcome.is_err(), name.ends_with("-advice"), "{name}");
    }
    assert!(run("cpu-70", &trace, &model()).notes[0].contains("needs 15 instances, but the maximum is 10"));
}

#[test]
fn chart_marks_overload_and_escapes_names() {
    let mut trace = trace(&["70", "140"]);
    trace.description = "<script>".to_owned();
    let svg = chart(&trace, &model(), &[fixed(&trace, &model()).unwrap(), run("cpu-70", &trace, &model())]);
    assert!(!svg.contains("<script>"));
    assert_eq!(
        [r#"<path class="over" d=""/>"#, r#"<path class="over" d="M440 "#]
            .map(|path| svg.matches(path).count()),
        [1, 1]
    );
}

#[test]
fn result_of_a_range_query_is_a_trace() {
    let series = r#"{"metric":{},"values":[[1800000000,"70"],[1800000005,"NaN"],[1800000010,"1.5"]]}"#;
    let response = |result: &str| {
        format!(r#"{{"data":{{"result":[{result}],"resultType":"matrix"}},"status":"success"}}"#)
    };
    assert_eq!(parse(&response(series)).unwrap().rates, [Some(70.0), None, Some(1.5)]);

    for (text, expected) in [
        (response(""), "no series"),
        (response(&format!("{series},{series}")), "put sum() around"),
        (response(series).replace("NaN", "+Inf"), "not a number"),
        (response(series).replace("matrix", "vector"), "use /api/v1/query_range"),
    ] {
        assert!(parse(&text).is_err_and(|error| error.contains(expected)), "{text}");
    }
}
