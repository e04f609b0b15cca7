//! Tests `seawall policy placement`, which predicts key movement when members change.

use std::process::Output;

use serde_json::Value;

use crate::harness::{assert_exit, json_of, seawall, stdout_of};

fn placement(args: &str) -> Output {
    let args: Vec<&str> = ["policy", "placement"].into_iter().chain(args.split_whitespace()).collect();
    seawall(&args)
}

fn text_report(args: &str) -> String {
    stdout_of(&placement(args))
}

fn json_report(args: &str) -> Value {
    json_of(&placement(&format!("{args} --json")))
}

/// A fraction of the keys, from the report's `movement`.
fn fraction(report: &Value, field: &str) -> f64 {
    report["movement"][field].as_f64().unwrap()
}

#[test]
fn ring_growing_to_eleven_moves_about_nine_percent() {
    let text = text_report("ring --members 10 --to 11");
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!((lines.len(), lines[0]), (4, "ring, 100000 keys"), "{text}");
    assert!(lines[1].starts_with("before: 10 members: the busiest has 1.0"), "{text}");
    assert!(lines[2].starts_with("after: 11 members: the busiest has 1.0"), "{text}");
    assert!(lines[3].contains(" of the keys move where the minimum is 9.09 % ("), "{text}");
    assert!(lines[3].ends_with(" 0.00 % between members that stay"), "{text}");

    let report = json_report("ring --members 10 --to 11");
    assert!((fraction(&report, "moved") - 0.09).abs() < 0.005, "{report}");
    assert_eq!((report["kind"].as_str(), report["keys"].as_u64()), (Some("ring"), Some(100_000)));
    assert_eq!([&report["before"]["members"], &report["after"]["members"]], [10, 11]);
}

#[test]
fn removing_two_of_twelve_moves_sixth_but_modulo_most() {
    let ring = json_report("ring --members 12 --to 10 --keys 20000");
    assert!((fraction(&ring, "moved") - 1.0 / 6.0).abs() < 0.02, "{ring}");
    assert_eq!(fraction(&ring, "between_survivors"), 0.0, "{ring}");
    let modulo = json_report("modulo --members 12 --to 10 --keys 20000");
    assert!(fraction(&modulo, "moved") > 0.8 && fraction(&modulo, "between_survivors") > 0.6, "{modulo}");
    let maglev = || text_report("maglev --members 3 --to 5 --keys 1000");
    assert_eq!(maglev(), maglev());
}

#[test]
fn documented_kinds_are_accepted_and_others_rejected() {
    for kind in ["ring", "ring-bounded", "rendezvous", "maglev", "ring-crc32", "modulo"] {
        let report = json_report(&format!("{kind} --members 2 --to 3 --keys 100"));
        assert_eq!((report["kind"].as_str(), report["keys"].as_u64()), (Some(kind), Some(100)));
        assert!(text_report("--help").contains(kind));
    }
    let wrong = placement("rng --members 2 --to 3");
    let stderr = String::from_utf8_lossy(&wrong.stderr).into_owned();
    assert_eq!((wrong.status.code(), wrong.stdout.as_slice()), (Some(2), &b""[..]), "{stderr}");
    assert!(stderr.contains("ring, ring-bounded, rendezvous, maglev, ring-crc32, modulo"), "{stderr}");
}

#[test]
fn out_of_range_numbers_are_usage_errors() {
    for (args, expected) in [
        ("ring --members 0 --to 3", "'--members <N>': 0 is not in 1..=256"),
        ("ring --members 3 --to 257", "'--to <M>': 257 is not in 1..=256"),
        ("ring --members 3 --to 4 --keys 0", "'--keys <K>': 0 is not in 1..=1000000"),
        ("ring --members 3 --to 4 --keys 1000001", "'--keys <K>': 1000001 is not in 1..=1000000"),
        ("ring --members 3", "--to <M>"),
        ("--members 3 --to 4", "<KIND>"),
    ] {
        assert_exit(&placement(args), 2, &[expected]);
    }
}
