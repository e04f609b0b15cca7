//! `/v1/txn`: response format, atomicity and limits.

use serde_json::{Value, json};

use crate::harness::{TestRegistry, registry, registry_with};
use seawall_registry::Config;
use seawall_testkit::http::Response;

async fn transact(r: &TestRegistry, operations: &Value) -> Response {
    r.put("/v1/txn", &operations.to_string()).await
}

#[tokio::test]
async fn results_and_errors_match_consul_format() {
    let r = registry().await;
    let set = json!([
        {"KV": {"Verb": "set", "Key": "a", "Value": "eA==", "Flags": 7}},
        {"KV": {"Verb": "get", "Key": "a"}},
        {"KV": {"Verb": "get-or-empty", "Key": "b"}},
        {"KV": {"Verb": "delete", "Key": "b"}},
    ]);
    let response = transact(&r, &set).await;
    let key = |key, flags, value, index| {
        format!(
            r#"{{"KV":{{"LockIndex":0,"Key":"{key}","Flags":{flags},"Value":{value},"CreateIndex":{index},"ModifyIndex":{index}}}}}"#
        )
    };
    let results = [key("a", 7, "null", 4), key("a", 7, r#""eA==""#, 4), key("b", 0, "null", 0)].join(",");
    assert_eq!(
        (response.status, response.text()),
        (200, format!(r#"{{"Results":[{results}],"Errors":null}}"#).as_str())
    );
    assert_eq!(response.header("X-Consul-LastContact"), Some("0"));

    let fails = json!([
        {"KV": {"Verb": "set", "Key": "c", "Value": null}},
        {"KV": {"Verb": "cas", "Key": "a", "Value": "eQ==", "Index": 1}},
        {"KV": {"Verb": "get", "Key": "nope"}},
    ]);
    let failed = transact(&r, &fails).await;
    let errors = r#"{"Results":null,"Errors":[{"OpIndex":1,"What":"failed to set key \"a\", index is stale"},{"OpIndex":2,"What":"key \"nope\" doesn't exist"}]}"#;
    assert_eq!((failed.status, failed.text()), (409, errors));
    assert_eq!(failed.header("Content-Type"), Some("application/json"));
    assert_eq!(r.get("/v1/kv/?keys").await.json(), json!(["a"]), "all or nothing");
}

#[tokio::test]
async fn transactions_cover_nodes_services_and_checks() {
    let r = registry().await;
    // As Consul's client sends it, with zero values for unset fields.
    let service = json!({"ID": "db", "Service": "db", "Tags": null, "Meta": null, "Port": 5432, "Address": "",
        "Weights": {"Passing": 0, "Warning": 0}, "EnableTagOverride": false});
    let all = json!([
        {"Node": {"Verb": "set", "Node": {"Node": "n2", "Address": "10.0.0.2", "Meta": {"zone": "a"}}}},
        {"Service": {"Verb": "set", "Node": "n2", "Service": service}},
        {"Check": {"Verb": "set", "Check": {"Node": "n2", "CheckID": "up", "Status": "passing", "ServiceID": "db"}}},
        {"KV": null, "Node": {"Verb": "get", "Node": {"Node": "n2"}}, "Service": null, "Check": null},
        {"Service": {"Verb": "cas", "Node": "n2", "Service": {"ID": "db", "Service": "db", "Port": 5433, "ModifyIndex": 4}}},
    ]);
    let response = transact(&r, &all).await;
    assert_eq!(response.status, 200, "{}", response.text());
    let results = &response.json()["Results"];
    assert_eq!(
        (&results[3]["Node"]["Meta"]["zone"], &results[4]["Service"]["Port"]),
        (&"a".into(), &5433.into())
    );
    assert_eq!(
        (&results[2]["Check"]["ServiceName"], &results[2]["Check"]["Status"]),
        (&"db".into(), &"passing".into())
    );
    assert_eq!(r.get("/v1/health/service/db?passing").await.json()[0]["Service"]["Port"], 5433);
    let deletes = json!([
        {"Check": {"Verb": "delete", "Check": {"Node": "n2", "CheckID": "up"}}},
        {"Service": {"Verb": "delete-cas", "Node": "n2", "Service": {"ID": "db", "ModifyIndex": 4}}},
        {"Node": {"Verb": "delete", "Node": {"Node": "n2"}}},
    ]);
    assert_eq!(transact(&r, &deletes).await.text(), r#"{"Results":[],"Errors":null}"#);
    assert_eq!(r.get("/v1/catalog/node/n2").await.text(), "null");
}

#[tokio::test]
async fn read_only_transaction_bypasses_the_log() {
    let r = registry().await;
    r.put_ok("/v1/kv/a", "1").await;
    let commands = r.metric("commands_total");
    let reads = json!([{"KV": {"Verb": "get-tree", "Key": ""}}, {"KV": {"Verb": "check-index", "Key": "a", "Index": 4}}]);
    assert_eq!(transact(&r, &reads).await.json()["Results"].as_array().unwrap().len(), 2);
    let absent_check = json!([{"KV": {"Verb": "check-not-exists", "Key": "a"}}]);
    assert_eq!(transact(&r, &absent_check).await.status, 409);
    assert_eq!(r.metric("commands_total"), commands);
    let stale = r.put("/v1/txn?stale", &reads.to_string()).await;
    assert_eq!(stale.header("X-Consul-Effective-Consistency"), Some("stale"));
}

#[tokio::test]
async fn invalid_transactions_are_rejected_and_change_nothing() {
    let r = registry_with(Config { kv_value_max: 4, kv_total_max: 300, ..Config::default() }).await;
    let set = json!({"KV": {"Verb": "set", "Key": "a", "Value": "eA=="}});
    let kv = |body: Value| json!([set, {"KV": body}]);
    for (body, status, expected) in [
        (json!({}), 400, "expected a list, got an object"),
        (json!([7]), 400, "expected an object, got 7"),
        (json!([set, {}]), 400, "one of KV, Node, Service and Check"),
        (kv(json!({"Verb": "steal", "Key": "a"})), 400, "unknown KV verb \"steal\""),
        (kv(json!({"Verb": "set"})), 400, "Must provide key"),
        (kv(json!({"Verb": "lock", "Key": "a"})), 400, "Missing session"),
        (kv(json!({"Verb": "set", "Key": "a", "Value": "?"})), 400, "expected bytes in base64"),
        (kv(json!({"Verb": "set", "Key": "b", "Value": "MTIzNDU="})), 413, "is too large (5 > 4 bytes)"),
        (json!(vec![&set; 129]), 413, "Transaction contains too many operations (129 > 128)"),
        (json!(vec![&set; 3]), 503, "KV store is full (limit: 300 bytes)"),
        (json!([{"Node": {"Verb": "set", "Node": {"Node": "n"}}}]), 400, "Must provide address"),
        (json!([{"Node": {"Verb": "paint", "Node": {"Node": "n"}}}]), 400, "unknown Node verb \"paint\""),
        (json!([{"Node": {"Verb": "delete", "Node": {"Node": "registry-1"}}}]), 400, "the registry itself"),
        (json!([{"Service": {"Verb": "set", "Node": "n", "Service": {"ID": "x"}}}]), 400, "service name"),
        (json!([{"Check": {"Verb": "get", "Check": {"CheckID": "x"}}}]), 400, "Must provide node"),
        (
            json!([{"Check": {"Verb": "set", "Check": {"Node": "registry-1", "CheckID": "serfHealth"}}}]),
            400,
            "the registry itself",
        ),
    ] {
        let response = transact(&r, &body).await;
        assert_eq!(response.status, status, "{body:.120}: {}", response.text());
        assert!(response.text().contains(expected), "{body:.120}: {}", response.text());
    }
    assert_eq!(r.get("/v1/kv/?keys").await.text(), "[]");
    assert_eq!(r.count("/v1/catalog/nodes").await, 1);
}
