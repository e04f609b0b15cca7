//! `/v1/txn`: shapes, all or nothing, limits.

use serde_json::{Value, json};

use crate::harness::{Registry, registry, registry_with};
use seawall_registry::Config;
use seawall_testkit::http::Response;

async fn transact(r: &Registry, operations: &Value) -> Response {
    r.put("/v1/txn", &operations.to_string()).await
}

#[tokio::test]
async fn results_and_errors_are_consuls_documents() {
    let r = registry().await;
    let set = json!([
        {"KV": {"Verb": "set", "Key": "a", "Value": "eA==", "Flags": 7}},
        {"KV": {"Verb": "get", "Key": "a"}},
        {"KV": {"Verb": "get-or-empty", "Key": "b"}},
        {"KV": {"Verb": "delete", "Key": "b"}},
    ]);
    let done = transact(&r, &set).await;
    let key = |key, flags, value, index| {
        format!(
            r#"{{"KV":{{"LockIndex":0,"Key":"{key}","Flags":{flags},"Value":{value},"CreateIndex":{index},"ModifyIndex":{index}}}}}"#
        )
    };
    let results = [key("a", 7, "null", 4), key("a", 7, r#""eA==""#, 4), key("b", 0, "null", 0)].join(",");
    assert_eq!(
        (done.status, done.text()),
        (200, format!(r#"{{"Results":[{results}],"Errors":null}}"#).as_str())
    );
    assert_eq!(done.header("X-Consul-LastContact"), Some("0"));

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
async fn nodes_services_and_checks_take_part() {
    let r = registry().await;
    // As Consul's own client writes it, with what its user left out.
    let about = json!({"ID": "db", "Service": "db", "Tags": null, "Meta": null, "Port": 5432, "Address": "",
        "Weights": {"Passing": 0, "Warning": 0}, "EnableTagOverride": false});
    let all = json!([
        {"Node": {"Verb": "set", "Node": {"Node": "n2", "Address": "10.0.0.2", "Meta": {"zone": "a"}}}},
        {"Service": {"Verb": "set", "Node": "n2", "Service": about}},
        {"Check": {"Verb": "set", "Check": {"Node": "n2", "CheckID": "up", "Status": "passing", "ServiceID": "db"}}},
        {"KV": null, "Node": {"Verb": "get", "Node": {"Node": "n2"}}, "Service": null, "Check": null},
        {"Service": {"Verb": "cas", "Node": "n2", "Service": {"ID": "db", "Service": "db", "Port": 5433, "ModifyIndex": 4}}},
    ]);
    let done = transact(&r, &all).await;
    assert_eq!(done.status, 200, "{}", done.text());
    let results = &done.json()["Results"];
    assert_eq!(
        (&results[3]["Node"]["Meta"]["zone"], &results[4]["Service"]["Port"]),
        (&"a".into(), &5433.into())
    );
    assert_eq!(
        (&results[2]["Check"]["ServiceName"], &results[2]["Check"]["Status"]),
        (&"db".into(), &"passing".into())
    );
    assert_eq!(r.get("/v1/health/service/db?passing").await.json()[0]["Service"]["Port"], 5433);
    let gone = json!([
        {"Check": {"Verb": "delete", "Check": {"Node": "n2", "CheckID": "up"}}},
        {"Service": {"Verb": "delete-cas", "Node": "n2", "Service": {"ID": "db", "ModifyIndex": 4}}},
        {"Node": {"Verb": "delete", "Node": {"Node": "n2"}}},
    ]);
    assert_eq!(transact(&r, &gone).await.text(), r#"{"Results":[],"Errors":null}"#);
    assert_eq!(r.get("/v1/catalog/node/n2").await.text(), "null");
}

#[tokio::test]
async fn a_transaction_that_only_looks_is_not_written() {
    let r = registry().await;
    r.done("/v1/kv/a", "1").await;
    let commands = r.counted("commands_total");
    let look = json!([{"KV": {"Verb": "get-tree", "Key": ""}}, {"KV": {"Verb": "check-index", "Key": "a", "Index": 4}}]);
    assert_eq!(transact(&r, &look).await.json()["Results"].as_array().unwrap().len(), 2);
    let none = json!([{"KV": {"Verb": "check-not-exists", "Key": "a"}}]);
    assert_eq!(transact(&r, &none).await.status, 409);
    assert_eq!(r.counted("commands_total"), commands);
    let stale = r.put("/v1/txn?stale", &look.to_string()).await;
    assert_eq!(stale.header("X-Consul-Effective-Consistency"), Some("stale"));
}

#[tokio::test]
async fn what_is_wrong_is_named_and_nothing_is_done() {
    let r = registry_with(Config { kv_value_max: 4, kv_total_max: 300, ..Config::default() }).await;
    let set = json!({"KV": {"Verb": "set", "Key": "a", "Value": "eA=="}});
    let kv = |body: Value| json!([set, {"KV": body}]);
    for (body, status, says) in [
        (json!({}), 400, "expected a list, got an object"),
        (json!([7]), 400, "expected an object, got 7"),
        (json!([set, {}]), 400, "one of KV, Node, Service and Check"),
        (kv(json!({"Verb": "steal", "Key": "a"})), 400, "unknown KV verb \"steal\""),
        (kv(json!({"Verb": "set"})), 400, "Must provide key"),
        (kv(json!({"Verb": "lock", "Key": "a"})), 400, "Missing session"),
        (kv(json!({"Verb": "set", "Key": "a", "Value": "?"})), 400, "expected bytes in base64"),
        (kv(json!({"Verb": "set", "Key": "b", "Value": "MTIzNDU="})), 413, "is too large (5 > 4 bytes)"),
        (json!(vec![&set; 129]), 413, "Transaction contains too many operations (129 > 128)"),
        (json!(vec![&set; 3]), 503, "keys and values may take 300 bytes"),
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
        let answer = transact(&r, &body).await;
        assert_eq!(answer.status, status, "{body:.120}: {}", answer.text());
        assert!(answer.text().contains(says), "{body:.120}: {}", answer.text());
    }
    assert_eq!(r.get("/v1/kv/?keys").await.text(), "[]");
    assert_eq!(r.get("/v1/catalog/nodes").await.json().as_array().unwrap().len(), 1);
}
