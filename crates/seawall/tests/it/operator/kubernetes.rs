//! An application that Kubernetes runs. The mock API server cannot watch, so the balancer sees changes by listing again.

use super::*;

fn list_pod(api: &Receiver, pod: &Receiver) {
    let port = url::Url::parse(&pod.url("")).unwrap().port();
    let slice = json!({
        "metadata": { "name": "shop-1" },
        "ports": [{ "port": port }],
        "endpoints": [{ "addresses": ["127.0.0.1"] }],
    });
    let list =
        json!({ "kind": "EndpointSliceList", "metadata": { "resourceVersion": "1" }, "items": [slice] });
    api.respond("200 OK", &list.to_string());
}

#[test]
fn pods_are_balanced_and_scraped_but_not_deployed() {
    let site = Site::temporary();
    let [api, old, new] = [(); 3].map(|()| Receiver::start());
    old.respond("200 OK", "release 1\n");
    new.respond("200 OK", "release 2\n");
    list_pod(&api, &old);

    let [token, file] = ["api.token", "seawall.toml"].map(|name| site.dir.join(name));
    let config = format!(
        "[app.shop]\nworkload = 'deployment/shop'\nhost = 'shop.test'\nmetrics = '/metrics'\n\
         [balancer.kubernetes]\nurl = '{}'\ntoken_file = {token:?}\n",
        api.url("")
    );
    std::fs::write(&token, "api-secret").unwrap();
    std::fs::write(&file, config).unwrap();
    let file = file.to_str().unwrap();
    let _up = site.start(&[&["registry", "balancer", "operator", "--config", file][..], &FAST].concat());

    let page = || request(site.balancer, "GET", "/", "shop.test", &[], b"").into_text();
    eventually("the old pod serves", || page() == "release 1\n");
    list_pod(&api, &new);
    eventually("the new pod serves", || page() == "release 2\n");
    eventually("only the new pod is scraped", || value(&site, "sum(release)") == "2");
    let names = http_get(site.operator, "/api/v1/label/__name__/values?match%5B%5D=release").json();
    assert_eq!(names["data"], json!(["release"]));

    new.respond("307 Temporary Redirect\r\nlocation: /metrics/", "");
    eventually("the scrape is redirected", || new.requests().iter().any(|seen| seen.line == "GET /metrics/"));
    assert!(new.requests().iter().all(|seen| seen.header("authorization").is_empty()));

    assert_exit(&site.run(&["deploy", "shop", "--config", file]), 1, &["kubectl set image deployment/shop"]);
    assert_exit(&site.run(&["logs", "shop", "--config", file]), 1, &["kubectl logs deployment/shop"]);

    api.respond("401 Unauthorized", "");
    let state = || http_get(site.admin, "/-/ready").into_text();
    eventually("the balancer reports it", || state().contains("pool shop cannot follow"));
}
