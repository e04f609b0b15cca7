//! Invalid requests get a descriptive error and change nothing.

use seawall_registry::Config;

use crate::harness::{registry, registry_with};

#[tokio::test]
async fn invalid_parameters_get_descriptive_errors() {
    let r = registry().await;
    for (method, path, status, expected) in [
        ("GET", "/v1/health/service/web?index=x", 400, "Invalid index"),
        ("GET", "/v1/health/service/web?index=-1", 400, "Invalid index"),
        ("GET", "/v1/health/service/web?index=1&wait=5", 400, "Invalid wait time"),
        ("GET", "/v1/health/service/web?wait=soon", 400, "Invalid wait time"),
        (
            "GET",
            "/v1/catalog/nodes?stale&consistent",
            400,
            "Cannot specify ?stale with ?consistent, conflicting semantics.",
        ),
        ("GET", "/v1/catalog/nodes?dc=mars", 500, "No path to datacenter"),
        ("PUT", "/v1/kv/a?dc=mars", 500, "No path to datacenter"),
        (
            "GET",
            "/v1/catalog/services?filter=a",
            400,
            "Failed to create boolean expression evaluator: Syntax error at byte 1: expected an operator",
        ),
        ("GET", "/v1/health/service/", 400, "Missing service name"),
        ("GET", "/v1/catalog/node/", 400, "Missing node name"),
        ("GET", "/v1/health/state/sick", 400, "Invalid check state: \"sick\""),
        ("GET", "/v1/health/service/web?passing=perhaps", 400, "Invalid value for ?passing"),
        ("GET", "/v1/kv/", 400, "Missing key name"),
        ("PUT", "/v1/kv/", 400, "Missing key name"),
        ("DELETE", "/v1/kv/", 400, "Missing key name"),
        ("PUT", "/v1/kv/a?cas=x", 400, "Invalid cas"),
        ("PUT", "/v1/kv/a?cas=", 400, "Invalid cas"),
        ("DELETE", "/v1/kv/a?cas", 400, "Invalid cas"),
        ("PUT", "/v1/kv/a?flags=-1", 400, "Invalid flags: expected an unsigned 64-bit integer"),
        (
            "PUT",
            "/v1/kv/a?cas=1&acquire=x",
            400,
            "Conflicting flags: only one of cas, acquire, release and recurse is allowed",
        ),
        ("PUT", "/v1/kv/a?acquire=x", 500, "invalid session \"x\""),
        ("PUT", "/v1/kv/a?acquire=", 400, "Missing session"),
        ("PUT", "/v1/kv/a?release", 400, "Missing session"),
        ("PUT", "/v1/session/renew/", 400, "Missing session"),
        ("PUT", "/v1/session/renew/x", 404, "Session id 'x' not found"),
        ("GET", "/v1/session/create", 405, "method GET not allowed"),
        ("GET", "/v1/kv/%zz", 400, "Invalid URL escape \"%zz\""),
        ("GET", "/v1/kv/a?keys=%4", 400, "Invalid URL escape \"%4\""),
        ("GET", "/v1/kv/%ff", 400, "The URL does not decode to UTF-8 text"),
        ("POST", "/v1/agent/service/register", 405, "method POST not allowed"),
        ("DELETE", "/v1/catalog/nodes", 405, "method DELETE not allowed"),
        ("GET", "/v1/nothing", 404, "Invalid URL path: not a recognized HTTP API endpoint"),
    ] {
        let response = r.call(method, path, b"").await;
        assert_eq!((response.status, response.text()), (status, expected), "{method} {path}");
        assert_eq!(response.header("Content-Type"), Some("text/plain; charset=utf-8"), "{path}");
    }
    let response = r.call("POST", "/v1/kv/a", b"").await;
    assert_eq!((response.status, response.header("Allow")), (405, Some("OPTIONS,GET,PUT,DELETE")));
    assert_eq!(r.get("/v1/catalog/nodes?dc=dc1&token=any&near=_agent&ns=default").await.status, 200);
}

#[tokio::test]
async fn invalid_bodies_get_descriptive_errors() {
    let r = registry().await;
    let long = format!(r#"{{"Name":"{}"}}"#, "x".repeat(2049));
    let deep = "[".repeat(100_000);
    let many = format!(r#"{{"Name":"a","Tags":[{}"t"]}}"#, r#""t","#.repeat(32_768));
    let meta = format!(r#"{{"Name":"a","Meta":{{"k":"{}"}}}}"#, "x".repeat(513));
    let (service, catalog) = ("/v1/agent/service/register", "/v1/catalog/register");
    for (path, body, expected) in [
        (service, "", "Request decode failed: EOF"),
        (service, "{", "Request decode failed: EOF"),
        (service, "[]", "expected an object, got a list"),
        (service, "{}", "Missing service name"),
        (service, r#"{"Name":7}"#, "field \"Name\": expected a string, got 7"),
        (
            service,
            r#"{"Name":"a","Port":"80"}"#,
            "field \"Port\": expected an integer from 0 to 65535, got the string \"80\"",
        ),
        (service, r#"{"Name":"a","Port":65536}"#, "got 65536"),
        (service, r#"{"Name":"a","tags":"v1"}"#, "field \"tags\": expected a list of strings"),
        (service, r#"{"Name":"a","Meta":{"k":1}}"#, "field \"Meta\": expected an object of strings"),
        (service, r#"{"Name":"a","Weights":{"Passing":0}}"#, "Passing must be greater than 0"),
        (service, r#"{"Name":"a","Check":{"TTL":"0s"}}"#, "TTL must be > 0 for TTL checks"),
        (
            service,
            r#"{"Name":"a","Check":{"TTL":"fast"}}"#,
            "field \"TTL\": expected a duration like \"10s\"",
        ),
        (service, r#"{"Name":"a","Check":{"HTTP":"x","Interval":"1s"}}"#, "an http or https URL"),
        (service, r#"{"Name":"a","Check":{"udp":"x:1","Interval":"1s"}}"#, "are not supported"),
        (service, r#"{"Name":"a","Checks":[{"GRPC":"x:1"}]}"#, "Interval must be > 0"),
        (service, r#"{"Name":"a","Check":{"Args":["sh"]}}"#, "would run a program"),
        (service, r#"{"Name":"a","Check":{"script_args":["sh"]}}"#, "would run a program"),
        (service, r#"{"Name":"a","Check":{"TTL":"1s","Status":"fine"}}"#, "Status for checks must"),
        (service, r#"{"Name":"x","ID":"consul"}"#, "describes the registry itself"),
        (service, &long, "Service name is 2049 bytes long; the maximum is 2048"),
        (service, &deep, "Request decode failed: recursion limit exceeded"),
        (service, &many, "Tags may total at most 65536 bytes"),
        (service, &meta, "meta allows keys of at most 128 characters and values of at most 512"),
        ("/v1/agent/check/register", r#"{"TTL":"1s"}"#, "Missing check name"),
        ("/v1/agent/check/register", r#"{"Name":"a"}"#, "TTL must be > 0 for TTL checks"),
        ("/v1/agent/check/update/x", r#"{"Status":"ok"}"#, "Invalid check status: 'ok'"),
        (catalog, r#"{"Address":"1.2.3.4"}"#, "Must provide node"),
        (catalog, r#"{"Node":"a"}"#, "Must provide address"),
        (catalog, r#"{"Node":"a","Address":"b","Service":{"ID":"x"}}"#, "Must provide service name"),
        (catalog, r#"{"Node":"a","Address":"b","Check":{"Name":"c","Node":"z"}}"#, "does not match node"),
        (
            catalog,
            r#"{"Node":"registry-1","Address":"b","Service":{"Service":"consul"}}"#,
            "the registry itself",
        ),
        ("/v1/catalog/deregister", r#"{"ServiceID":"a"}"#, "Must provide node"),
        ("/v1/catalog/deregister", r#"{"Node":"registry-1"}"#, "the registry itself"),
    ] {
        let response = r.put(path, body).await;
        assert_eq!(response.status, 400, "{path} {body:.80}: {}", response.text());
        assert!(response.text().contains(expected), "{path} {body:.80}: {}", response.text());
    }
    for (path, body, expected) in [
        (catalog, r#"{"Node":"a","Address":"b","Datacenter":"mars"}"#, "No path to datacenter"),
        ("/v1/session/create", r#"{"Node":"a"}"#, "Missing node registration"),
        ("/v1/session/create", r#"{"Checks":["a"]}"#, "Missing check 'a' registration"),
    ] {
        let response = r.put(path, body).await;
        assert_eq!((response.status, response.text()), (500, expected), "{path} {body}");
    }
    assert_eq!(r.get("/v1/catalog/services").await.text(), r#"{"consul":[]}"#, "nothing was stored");
    assert_eq!(r.get("/v1/agent/checks").await.text(), "{}");
}

#[tokio::test]
async fn definition_that_could_not_be_read_back_is_refused() {
    let r = registry().await;
    let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
    let node = |value: &str| {
        format!(r#"{{"Node":"a","Address":"b","Check":{{"Name":"c","Definition":{{"Header":{value}}}}}}}"#)
    };
    let reserved = r#"[{"x":1,"$serde_json::private::RawValue":1}]"#;
    let transaction = format!(
        r#"[{{"Check":{{"Verb":"set","Check":{{"Node":"registry-1","Name":"c","Definition":{{"Header":{reserved}}}}}}}}}]"#
    );

    for (path, body, expected) in [
        ("/v1/catalog/register", node(reserved), "is reserved"),
        ("/v1/txn", transaction, "is reserved"),
        ("/v1/catalog/register", node(&nested(62)), "more than 64 levels"),
    ] {
        let response = r.put(path, &body).await;
        assert_eq!(response.status, 400, "{body}: {}", response.text());
        assert!(response.text().contains(expected), "{body}: {}", response.text());
    }
    assert_eq!(r.count("/v1/health/node/a").await, 0);

    r.put_ok("/v1/catalog/register", &node(&nested(61))).await;
    assert_eq!(r.get("/v1/health/node/a").await.json()[0]["Definition"]["Header"].to_string(), nested(61));
}

#[tokio::test]
async fn capacity_limits_get_descriptive_errors() {
    let config = Config { instances_max: 2, kv_value_max: 10, kv_total_max: 150, ..Config::default() };
    let r = registry_with(config).await;
    r.register(r#"{"Name":"a"}"#).await;
    let over_limit = r.put("/v1/agent/service/register", r#"{"Name":"b"}"#).await;
    assert_eq!(
        (over_limit.status, over_limit.text()),
        (503, "the registry has reached its limit of 2 instances")
    );
    r.register(r#"{"Name":"a","Port":1}"#).await;
    r.put_ok("/v1/catalog/register", r#"{"Node":"n2","Address":"a"}"#).await;
    let node = r.put("/v1/catalog/register", r#"{"Node":"n3","Address":"a"}"#).await;
    assert_eq!((node.status, node.text()), (503, "the registry has reached its limit of 2 nodes"));
    let eight: Vec<_> = (0..8).map(|n| format!(r#"{{"Name":"c{n}"}}"#)).collect();
    let body = format!(r#"{{"Node":"n2","Address":"a","Checks":[{}]}}"#, eight.join(","));
    let checks = r.put("/v1/catalog/register", &body).await;
    assert_eq!((checks.status, checks.text()), (503, "the registry has reached its limit of 8 checks"));
    assert_eq!(r.put("/v1/kv/k", "12345678901").await.status, 413);
    r.put_ok("/v1/kv/k", "1234567890").await;
    assert_eq!(r.put("/v1/kv/l", "").await.status, 503, "an empty value still counts against the limit");
    r.put_ok("/v1/kv/k", "0987654321").await;
    let key = r.get(&format!("/v1/kv/{}", "k".repeat(2049))).await;
    assert_eq!((key.status, key.text()), (400, "The key is 2049 bytes long; the maximum is 2048"));
    let body = format!(r#"{{"Name":"a","Meta":{{"k":"{}"}}}}"#, "x".repeat(512 * 1024));
    assert_eq!(r.put("/v1/agent/service/register", &body).await.status, 413);
}

#[tokio::test]
async fn size_limit_applies_to_chunked_bodies() {
    let r = registry().await;
    let mut request =
        b"PUT /v1/kv/a HTTP/1.1\r\nHost: r\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n"
            .to_vec();
    for _ in 0..20 {
        request.extend_from_slice(b"10000\r\n");
        request.extend_from_slice(&[b'x'; 65536]);
        request.extend_from_slice(b"\r\n");
    }
    request.extend_from_slice(b"0\r\n\r\n");
    assert_eq!(r.send(&request).await.status, 413);
    assert_eq!(r.get("/v1/kv/a").await.status, 404);
}

#[tokio::test]
async fn operational_endpoints_are_served() {
    let r = registry().await;
    assert_eq!(r.get("/-/healthy").await.status, 200);
    assert_eq!(r.get("/-/ready").await.status, 200);
    assert!(r.get("/metrics").await.text().contains("seawall_registry_commands_total"));
}

#[tokio::test]
async fn null_in_a_list_or_a_map_is_an_empty_string() {
    let r = registry().await;
    r.register(r#"{"Name":"a","Tags":["a",null],"Meta":{"b":null}}"#).await;
    let service = r.get("/v1/agent/service/a").await.json();
    assert_eq!(format!("{} {}", service["Tags"], service["Meta"]), r#"["a",""] {"b":""}"#);
    let refused = r.put("/v1/agent/service/register", r#"{"Name":"a","Tags":["a",7]}"#).await;
    assert!(refused.text().ends_with("a list of strings, got 7"), "{}", refused.text());
}

#[tokio::test]
async fn extra_slashes_before_the_api_are_redirected() {
    let r = registry().await;
    for (method, path, status, location) in [
        ("GET", "//v1/status/leader", 301, Some("/v1/status/leader")),
        ("PUT", "///v1/kv/a//b?cas=0", 307, Some("/v1/kv/a//b?cas=0")),
        ("GET", "//other.example/v1/", 404, None),
    ] {
        let response = r.call(method, path, b"").await;
        assert_eq!((response.status, response.header("Location")), (status, location), "{path}");
    }
    assert_eq!(r.get("/v1/kv/?recurse").await.status, 404);
}
