//! Older preset names and keys, and policies that take a preset's name.

use std::fmt::Debug;

use seawall_policy::file::Set;
use seawall_policy::{breaker, degradation, inflight, rate, retry, shed};

use super::{assert_one, errors, load};

const LEVEL: &str = "level = 1\nname = 'off'\nmanual = true\neffects = ['search=off']\n";

/// Checks that the released names of `kind`, in order, give the policies of the `current` names.
fn assert_aliases<P: Clone + Debug + PartialEq + 'static>(
    kind: &str,
    preset: fn(&str) -> Option<P>,
    current: &[&str],
) {
    let released = include_str!("../../../../seawall/tests/compat/36d4178/presets.txt");
    let older: Vec<_> =
        released.lines().filter_map(|line| line.strip_prefix(kind)?.strip_prefix('.')).collect();
    assert!(older.len() <= current.len(), "newer presets come last");
    for (older, current) in older.into_iter().zip(current) {
        let section = if kind == "ladder" { "" } else { "policy." };
        let set =
            load(&format!("[{section}{kind}.mine]\npreset = '{older}'")).expect("the file is valid").set;
        for actual in [preset(older), set.get(older), set.get("mine")] {
            assert_eq!(actual, Some(preset(current).expect("the preset exists")), "{kind}.{older}");
        }
        assert!(set.find(older).iter().any(|entry| entry.full_name() == format!("{kind}.{older}")));
        assert!(set.entries().all(|entry| entry.name() != older));
        assert!(set.nearest(older).iter().all(|name| name != older));
    }
}

#[test]
fn released_preset_names_give_the_same_policies() {
    assert_aliases("breaker", breaker::preset, breaker::PRESETS);
    assert_aliases("retry", retry::preset, retry::PRESETS);
    assert_aliases("bulkhead", inflight::preset, &["in-flight-100", "in-flight-50", "in-flight-50"]);
    assert_aliases("rate", rate::preset, rate::PRESETS);
    assert_aliases("shed", shed::preset, shed::PRESETS);
    assert_aliases("ladder", degradation::preset, degradation::PRESETS);
}

#[test]
fn policy_named_like_a_preset_keeps_its_meaning() {
    let text = "[policy.retry.discovery]\nattempts = 2\non = ['timeout']\n[policy.bulkhead.fast-read]\n\
                [policy.retry.derived]\npreset = 'discovery'\n\
                [policy.call.a]\ntimeout = '10ms'\nretry = 'discovery'\n";
    let set = load(text).unwrap().set;
    assert_eq!(set.get::<retry::Policy>("discovery").unwrap().attempts, 2);
    assert!(set.explain("a").unwrap().concat().contains("2 attempts totalling"));
    for name in ["s4-discovery", "derived"] {
        assert_eq!(set.get(name), Some(retry::Policy::discovery()), "{name}");
    }
    assert_eq!(set.entries().filter(|entry| entry.name() == "discovery").count(), 1);
    let found = |name| set.find(name).iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(found("fast-read"), ["bulkhead.fast-read"]);
    assert_eq!(found("retry.fast-read"), ["retry.fast-read"]);
}

#[test]
fn older_and_current_keys_are_equivalent() {
    let parse = |section: &str, key: &str| -> Set {
        let other = "[degradation.other]\npreset = 'chat-load'";
        load(&format!("{other}\n[{section}.x]\npreset = 'chat-load'\n[[{section}.x.{key}]]\n{LEVEL}"))
            .unwrap()
            .set
    };
    let set = parse("degradation", "level");
    assert_eq!(set.get::<degradation::Policy>("x").unwrap().rung.len(), 1);
    for (section, key) in [("ladder", "rung"), ("ladder", "level"), ("degradation", "rung")] {
        assert_eq!(parse(section, key), set, "{section} {key}");
        let entry = set.entry(section, "x").unwrap();
        assert_eq!([entry.to_string(), entry.full_name()], ["degradation.x", "ladder.x"]);
        assert!(entry.table().contains_key("rung"));
    }
    let problems = errors(&format!("[[ladder.x.rung]]\n{LEVEL}dwell = 1"));
    assert_one(&problems, "policies.toml:6: degradation.x.level[0].dwell: ", &[]);
}

#[test]
fn both_spellings_of_one_key_are_rejected() {
    for (second, prefix) in [
        ("ladder.x.rung", "policies.toml:6: ladder.x: "),
        ("degradation.x.rung", "policies.toml:6: degradation.x.rung: "),
    ] {
        let problems = errors(&format!("[[degradation.x.level]]\n{LEVEL}[[{second}]]\n{LEVEL}"));
        assert_one(&problems, prefix, &["older spelling", "keep only one"]);
    }
}
