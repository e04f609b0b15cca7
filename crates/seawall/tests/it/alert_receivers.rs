//! Two operators send alerts to a real Alertmanager and to a webhook.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use seawall_policy::Wall;
use seawall_rig::fault::process::{Process, Spec};
use seawall_store::outbox::SigningKeys;
use seawall_testkit::free_address;
use seawall_testkit::http::receiver::{Received, Receiver};
use seawall_testkit::needs;
use seawall_testkit::servers::program::Program;
use serde_json::{Value, json};

use crate::harness::{Site, UpProcess, assert_contains, eventually, http_get, json_of, stdout_of};

/// Listens on loopback only, without gossip, and passes its notifications on to `receiver`.
fn alertmanager(dir: &Path, addr: SocketAddr, receiver: &Receiver) -> Process {
    let config = json!({
        "route": { "receiver": "seawall", "group_by": ["alertname"], "group_wait": "0s", "group_interval": "200ms" },
        "receivers": [{ "name": "seawall", "webhook_configs": [{ "url": receiver.url("/") }] }],
    });
    let file = dir.join("alertmanager.yml");
    std::fs::write(&file, config.to_string()).unwrap();
    let args = [
        format!("--config.file={}", file.display()),
        format!("--storage.path={}", dir.join("alertmanager").display()),
        format!("--web.listen-address={addr}"),
        "--cluster.listen-address=".to_owned(),
    ];
    let binary = Program { name: "prometheus-alertmanager" }.find().unwrap();
    let spec = Spec {
        name: "alertmanager".into(),
        binary,
        args: args.map(Into::into).into(),
        env: Vec::new(),
        dir: dir.into(),
    };
    Process::start(&spec).unwrap()
}

fn start_operator(site: &Site, receivers: &str, pending_for: &str) -> UpProcess {
    let config = format!(
        r#"[operator]
        systems = ["registry", "links"]
        probe_interval = "200ms"
        scrape_interval = "200ms"
        [operator.alerts]
        interval = "200ms"
        labels = {{ cluster = "test" }}
        {receivers}
        [[operator.alerts.rules]]
        name = "Gone"
        expr = "up == 0"
        for = "{pending_for}"
        summary = "{{{{ $labels.system }}}} is gone""#
    );
    let file = site.dir.join("operator.toml");
    std::fs::write(&file, config).unwrap();
    let mut up = site.up(&["operator", "--config", file.to_str().unwrap()]);
    up.wait_ready(&[site.operator]);
    up
}

/// The notifications that `system` is gone, or is back.
fn about(receiver: &Receiver, system: &str, status: &str) -> Vec<Received> {
    let is_it = |alert: &Value| {
        alert["annotations"]["summary"] == format!("{system} is gone") && alert["status"] == status
    };
    receiver
        .requests()
        .into_iter()
        .filter(|request| request.json()["alerts"].as_array().unwrap().iter().any(is_it))
        .collect()
}

fn senders(requests: &[Received]) -> usize {
    requests.iter().map(|request| request.json()["externalURL"].to_string()).collect::<BTreeSet<_>>().len()
}

fn listed(site: &Site) -> Value {
    let report = http_get(site.operator, "/v1/alerts").json();
    report["alerts"]
        .as_array()
        .unwrap()
        .iter()
        .find(|alert| alert["labels"]["alertname"] == "Gone")
        .cloned()
        .into()
}

/// Compares two notifications, except for the values that depend on the sender.
fn assert_same_format(ours: &Received, theirs: &Received) {
    let [ours, theirs] = [ours, theirs].map(|request| {
        let mut json = request.json();
        for pointer in ["/externalURL", "/alerts/0/generatorURL", "/alerts/0/startsAt", "/alerts/0/endsAt"] {
            let value = json.pointer_mut(pointer).unwrap();
            *value = value.as_str().unwrap()[..2].into();
        }
        // Alertmanager leaves out an empty annotation here.
        json["commonAnnotations"].as_object_mut().unwrap().retain(|_, text| text != "");
        json
    });
    assert_eq!(ours, theirs);
}

#[test]
fn killed_process_fires_and_resolves_one_alert_across_operators_and_their_restarts() {
    needs!(ALERTMANAGER);
    let site = Site::temporary();
    let (forwarded, webhook, manager) = (Receiver::start(), Receiver::start(), free_address().unwrap());
    let secret = site.dir.join("webhook.secret");
    std::fs::write(&secret, format!("whsec_{}", "A".repeat(32))).unwrap();
    let receivers = format!(
        "alertmanagers = [{{ url = 'http://{manager}/' }}]\nwebhooks = [{{ url = '{}', secret_file = {secret:?} }}]",
        webhook.url("/alerts?key=hidden")
    );
    let _alertmanager = alertmanager(&site.dir, manager, &forwarded);
    let (mut registry, links_site) = (site.start(&["registry"]), site.in_subdirectory("links"));
    let mut links = links_site.start(&["links"]);
    let sites =
        ["a", "b"].map(|name| Site { operator: free_address().unwrap(), ..site.in_subdirectory(name) });
    let mut operators = sites.each_ref().map(|site| start_operator(site, &receivers, "1s"));
    eventually("both know the lease's holder", || {
        sites.iter().all(|site| http_get(site.operator, "/v1/cluster").json()["lease"]["holder"].is_string())
    });

    // The webhook fails at first, and gets the same message again.
    webhook.respond("503 Service Unavailable", "");
    links.process.kill().unwrap();
    let list = || sites.each_ref().map(|site| stdout_of(&site.run(&["alerts"]))).concat();
    eventually("the failure is listed", || list().contains("cannot send to webhook 1"));
    assert_contains(&list(), &["firing", "links is gone", "SeawallDown"]);
    assert!(!list().contains("hidden"));
    webhook.respond("200 OK", "");
    eventually("the retry succeeds", || {
        about(&webhook, "links", "firing").len() > 1 && !list().contains("cannot send")
    });
    eventually("both operators fire", || sites.iter().all(|site| listed(site)["state"] == "firing"));
    eventually("Alertmanager notifies", || !about(&forwarded, "links", "firing").is_empty());
    assert_eq!(
        http_get(manager, "/api/v2/alerts?filter=alertname%3DGone").json().as_array().unwrap().len(),
        1
    );
    let sent = about(&webhook, "links", "firing");
    assert_eq!((senders(&sent), sent[0].header("webhook-id")), (1, sent[1].header("webhook-id")));
    assert_eq!(sent[0].line, "POST /alerts?key=hidden");
    assert_same_format(&sent[0], &about(&forwarded, "links", "firing")[0]);
    let signed_at = Wall(sent[0].header("webhook-timestamp").parse::<i64>().unwrap() * 1000);
    let signed = SigningKeys::read(&secret).unwrap().sign(
        http::Request::builder(),
        sent[0].header("webhook-id"),
        signed_at,
        &sent[0].bytes,
    );
    assert_eq!(signed.headers_ref().unwrap()["webhook-signature"], sent[0].header("webhook-signature"));

    // An operator that had forgotten the alert would now keep it pending for an hour.
    let before = listed(&sites[0]);
    for (operator, site) in operators.iter_mut().zip(&sites) {
        operator.process.terminate().unwrap();
        operator.wait_exit();
        *operator = start_operator(site, &receivers, "1h");
    }
    eventually("the rules are evaluated", || {
        http_get(sites[0].operator, "/v1/alerts").json()["evaluated_at"].is_string()
    });
    assert_eq!(listed(&sites[0]), before);
    assert_eq!([&forwarded, &webhook].map(|receiver| about(receiver, "links", "resolved")), [[], []]);

    let _links = links_site.start(&["links"]);
    eventually("both receivers get the resolution", || {
        [&forwarded, &webhook].iter().all(|receiver| !about(receiver, "links", "resolved").is_empty())
    });
    assert_same_format(&about(&webhook, "links", "resolved")[0], &about(&forwarded, "links", "resolved")[0]);

    // Without the registry there is no lease, and every operator sends.
    drop(operators);
    let _operators = sites.each_ref().map(|site| start_operator(site, &receivers, "0s"));
    eventually("both have read the registry", || {
        sites.iter().all(|site| http_get(site.operator, "/v1/cluster").json()["lease"]["holder"].is_string())
    });
    registry.process.kill().unwrap();
    eventually("both operators send", || senders(&about(&webhook, "registry", "firing")) == 2);
}

#[test]
fn silence_applies_to_alertmanager_and_outlasts_a_restart_without_the_registry() {
    needs!(ALERTMANAGER);
    let site = Site::temporary();
    let manager = free_address().unwrap();
    let forwarded = Receiver::start();
    let _alertmanager = alertmanager(&site.dir, manager, &forwarded);
    let is_active = || http_get(manager, "/api/v2/alerts?filter=alertname%3DAlways").json()[0].is_object();

    let mut registry = site.start(&["registry"]);
    let site = site.in_subdirectory("operator");
    let settings = format!(
        "alertmanagers = [{{ url = 'http://{manager}/' }}]\n\
         [[operator.alerts.rules]]\nname = 'Always'\nexpr = 'vector(1)'\nsummary = 'shop is gone'"
    );
    let operator = start_operator(&site, &settings, "0s");
    eventually("Alertmanager notifies", || !about(&forwarded, "shop", "firing").is_empty());

    let silence = json_of(&site.run(&["alerts", "silence", "Always", "--json"]));
    eventually("the alert is withdrawn", || !is_active());
    stdout_of(&site.run(&["alerts", "unsilence", silence["id"].as_str().unwrap()]));
    eventually("the alert is back", is_active);
    stdout_of(&site.run(&["alerts", "silence", "Always"]));
    eventually("the alert is withdrawn again", || !is_active());

    drop(operator);
    registry.process.kill().unwrap();
    let other = "[[operator.alerts.rules]]\nname = 'Other'\nexpr = 'vector(1)'\nsummary = 'stock is gone'";
    let _operator = start_operator(&site, &format!("{settings}\n{other}"), "0s");
    eventually("another alert is sent", || !about(&forwarded, "stock", "firing").is_empty());
    assert!(!is_active());
}
