//! A reload adds Seawall's chat and a PagerDuty receiver, which get a test, alerts and no silenced ones.

use std::fs;

use seawall_testkit::http::receiver::Receiver;
use serde_json::Value;

use crate::chat_server::{ChatServer, string};
use crate::configuration::send_sighup;
use crate::harness::{Site, assert_contains, assert_exit, eventually, http_get, json_of, request, stdout_of};

const OPERATOR: &str =
    "[operator]\nsystems = ['registry']\nscrape_interval = '200ms'\nalerts.interval = '200ms'\n";

fn rule(name: &str, pending_for: &str) -> String {
    format!(
        "[[operator.alerts.rules]]\nname = '{name}'\nexpr = 'vector(1)'\nfor = '{pending_for}'\nsummary = '@everyone'\n"
    )
}

fn listed(site: &Site, name: &str) -> Value {
    let report = http_get(site.operator, "/v1/alerts").json();
    report["alerts"]
        .as_array()
        .unwrap()
        .iter()
        .find(|alert| alert["labels"]["alertname"] == name)
        .cloned()
        .into()
}

fn has_old_job(site: &Site) -> bool {
    let report = http_get(site.operator, "/api/v1/query?query=up").json();
    report["data"]["result"].as_array().unwrap().iter().any(|series| series["metric"]["job"] == "old")
}

struct Channel {
    chat: ChatServer,
    id: String,
    token: String,
}

impl Channel {
    fn create() -> Channel {
        let chat = ChatServer::start(&[]);
        let token = chat.user("alice");
        let (_, id) = chat.guild("Operations", "alice");
        Channel { chat, id, token }
    }

    fn call(&self, method: &str, resource: &str, body: &str) -> Value {
        let path = format!("/api/v10/channels/{}/{resource}", self.id);
        let authorization = format!("Authorization: {}", self.token);
        let headers = [authorization.as_str(), "Content-Type: application/json"];
        request(self.chat.addr, method, &path, "localhost", &headers, body.as_bytes()).json()
    }

    fn messages(&self, start: &str) -> Vec<Value> {
        let mut page = Value::Null;
        eventually("the rate limit lets a read through", || {
            page = self.call("GET", "messages", "");
            page.is_array()
        });
        page.as_array()
            .unwrap()
            .iter()
            .filter(|message| string(&message["content"]).starts_with(start))
            .cloned()
            .collect()
    }
}

#[test]
fn reloaded_receivers_get_each_alert_once_unless_it_is_silenced() {
    let site = Site::temporary();
    let file = site.dir.join("operator.toml");
    let base = OPERATOR.to_owned() + &rule("Slow", "1h");
    let job = format!("[[operator.scrape]]\njob = 'old'\ntargets = ['{}']\n", site.operator);
    fs::write(&file, format!("{base}{job}")).unwrap();

    let up = site.start(&["registry", "operator", "--config", file.to_str().unwrap()]);
    eventually("the alert is pending", || listed(&site, "Slow")["state"] == "pending");
    let pending = listed(&site, "Slow");
    eventually("the job is scraped", || has_old_job(&site));
    assert_exit(&site.run(&["alerts", "test"]), 1, &["no receiver"]);

    let pagerduty = Receiver::start();
    let url_file = site.dir.join("chat.url");
    let key_file = site.dir.join("pagerduty.key");
    let receivers = format!(
        "[[operator.alerts.webhooks]]\nurl_file = {url_file:?}\n\
         [[operator.alerts.webhooks]]\nurl = '{}'\nformat = 'pagerduty'\nsecret_file = {key_file:?}\n",
        pagerduty.url("/v2/enqueue")
    );
    let reload = |rules: &str| {
        fs::write(&file, format!("{base}{receivers}{rules}")).unwrap();
        send_sighup(&up);
    };
    reload("");
    eventually("the missing files are rejected", || up.log().contains("configuration rejected"));

    let channel = Channel::create();
    let webhook = channel.call("POST", "webhooks", r#"{"name": "Alerts"}"#);
    let secret = string(&webhook["token"]);
    fs::write(
        &url_file,
        format!("http://{}/api/webhooks/{}/{secret}\n", channel.chat.addr, string(&webhook["id"])),
    )
    .unwrap();
    fs::write(&key_file, "k".repeat(32)).unwrap();
    reload("");
    eventually("the receivers are added", || up.log().contains("runs with its new settings"));
    eventually("the removed job's series end", || !has_old_job(&site));
    stdout_of(&site.run(&["alerts", "test"]));
    assert_eq!(channel.messages("WARNING SeawallTest").len(), 1);

    // Messages are sent in the order of their names.
    let silence = json_of(&site.run(&["alerts", "silence", "Hushed", "--comment", "planned work", "--json"]));
    reload(&(rule("Hushed", "0s") + &rule("Loud", "0s")));
    eventually("the alert is posted", || !channel.messages("WARNING Loud").is_empty());
    assert_eq!(channel.messages("WARNING Loud")[0]["mention_everyone"], false);
    assert!(channel.messages("WARNING Hushed").is_empty());
    assert_contains(&stdout_of(&site.run(&["alerts"])), &["firing, silenced", "planned work"]);

    stdout_of(&site.run(&["alerts", "unsilence", &string(&silence["id"])]));
    eventually("the other alert is posted", || !channel.messages("WARNING Hushed").is_empty());

    reload(&rule("Hushed", "0s"));
    eventually("the removed rule's alert is resolved", || !channel.messages("RESOLVED Loud").is_empty());
    assert_eq!(channel.messages("WARNING Hushed").len(), 1);
    eventually("PagerDuty gets the resolution", || has_resolution(&pagerduty));

    assert_eq!(listed(&site, "Slow"), pending);
    let log = up.log();
    assert!(!log.contains(&secret) && !log.contains("system failed"), "{log}");
}

fn has_resolution(pagerduty: &Receiver) -> bool {
    pagerduty.requests().iter().any(|event| event.json()["event_action"] == "resolve")
}
