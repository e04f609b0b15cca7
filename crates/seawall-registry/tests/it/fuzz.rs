//! Fuzzes the request parser: any input yields a call or an error, never a panic.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use seawall_registry::api::bodies;
use seawall_registry::api::parse::{ParseOptions, parse};
use serde_json::{Value, json};

fn options() -> ParseOptions {
    ParseOptions { datacenter: "dc1".into(), kv_value_max: 64 }
}

const PATHS: [&str; 17] = [
    "/v1/agent/service/register",
    "/v1/agent/service/maintenance/a",
    "/v1/agent/service/a",
    "/v1/agent/check/register",
    "/v1/agent/check/pass/a",
    "/v1/agent/check/update/a",
    "/v1/agent/health/service/id/a",
    "/v1/catalog/register",
    "/v1/catalog/deregister",
    "/v1/catalog/services",
    "/v1/health/service/a",
    "/v1/health/state/any",
    "/v1/kv/a",
    "/v1/session/create",
    "/v1/session/info/a",
    "/v1/txn",
    "/",
];

const FIELD_NAMES: &str = "Name id Tags tagged_addresses Meta Check Checks TTL Port Weights Passing Node \
    Address Service Status Output Definition HTTP DeregisterCriticalServiceAfter LockDelay Behavior \
    NodeChecks ServiceChecks KV Verb Key Value Index Session";

/// Bodies with valid field names and arbitrary values.
fn body() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        "[0-9a-z:.é ]{0,8}".prop_map(Value::from),
        Just(json!("10s")),
    ];
    let name = select(FIELD_NAMES.split(' ').collect::<Vec<_>>());
    leaf.prop_recursive(3, 24, 6, move |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Value::from),
            vec((name.clone(), inner), 0..6)
                .prop_map(|pairs| Value::Object(pairs.into_iter().map(|(k, v)| (k.to_owned(), v)).collect())),
        ]
    })
}

proptest! {
    #[test]
    fn fuzz_arbitrary_bytes_parse_or_fail(
        method in prop_oneof![Just("GET"), Just("PUT"), Just("DELETE"), Just("POST"), Just("é")],
        path in prop_oneof![select(&PATHS[..]).prop_map(str::to_owned), "/v1/kv/[%0-9a-fz/é+]{0,12}", ".{0,20}"],
        query in "[a-z=&%0-9+.:?-]{0,40}",
        body in vec(any::<u8>(), 0..80),
    ) {
        if let Err(error) = parse(method, &path, &query, body, &options()) {
            prop_assert!(!error.message.is_empty());
            prop_assert!(error.status.as_u16() >= 400);
        }
    }

    #[test]
    fn fuzz_arbitrary_json_bodies_parse_or_fail(path in select(&PATHS[..]), body in body()) {
        let bytes = body.to_string().into_bytes();
        drop(parse("PUT", path, "enable=1", bytes, &options()));
    }

    #[test]
    fn fuzz_arbitrary_transactions_parse_or_fail(
        kinds in vec(select(&["KV", "node", "Service", "Check"][..]), 0..4),
        verb in select(&["get", "set", "cas", "delete", "delete-cas", "lock", "unlock", "get-tree",
            "check-index", "check-session", "check-not-exists", "get-or-empty", "delete-tree", "?"][..]),
        record in body(),
    ) {
        let operation = |kind: &&str| {
            let mut inner = json!({"Key": "k", "Session": "s", "Node": record, "Service": record, "Check": record});
            inner["Verb"] = verb.into();
            if *kind == "Service" {
                inner["Node"] = "n".into();
            }
            let mut operation = json!({});
            operation[*kind] = inner;
            operation
        };
        let bytes = json!(kinds.iter().map(operation).collect::<Vec<_>>()).to_string().into_bytes();
        drop(parse("PUT", "/v1/txn", "", bytes, &options()));
    }

    #[test]
    fn fuzz_known_parameters_with_arbitrary_values(
        name in select(&["index", "wait", "cas", "flags", "passing", "recurse", "keys", "separator",
            "raw", "tag", "node-meta", "stale", "dc", "pretty", "hash", "acquire"][..]),
        value in "[0-9a-zµ%.-]{0,24}",
        path in select(&PATHS[..]),
    ) {
        drop(parse("GET", path, &format!("{name}={value}"), Vec::new(), &options()));
    }

    #[test]
    fn fuzz_output_is_truncated_at_char_boundary(text in ".{0,200}", times in 1..60usize) {
        let truncated = bodies::truncate_output(text.repeat(times));
        prop_assert!(truncated.len() <= bodies::OUTPUT_MAX + 64);
    }
}
