//! `[[links.webhooks]]` and `seawall links webhooks`, through the binary.

use seawall_testkit::http::receiver::Receiver;
use serde_json::json;

use crate::harness::{
    Site, assert_contains, assert_exit, create_link, eventually, json_lines_of, seawall, stdout_of,
};

#[test]
fn failed_event_is_shown_and_retried() {
    let (site, receiver) = (Site::temporary(), Receiver::start());
    let (url, secret) = (receiver.url("/hunter2"), site.dir.join("secret"));
    let setting = format!("links.webhooks=[{{ name = 'crm', url = '{url}', secret_file = {secret:?} }}]");
    let check = site.run(&["config", "check", "--set", &setting]);
    assert_exit(&check, 78, &["links.webhooks[0].secret_file: cannot read"]);
    let check = site.run(&["config", "check", "--set", &format!("links.abuse.blocklist_files=[{secret:?}]")]);
    assert_exit(&check, 78, &["links.abuse.blocklist_files: cannot use"]);
    std::fs::write(&secret, format!("whsec_{}\n", "A".repeat(32))).unwrap();

    receiver.respond("410 Gone", "");
    let up = site.start(&["links", "--set", &setting]);
    let addr = site.links.to_string();
    let webhooks = |args: &[&str]| seawall(&[&["links", "--addr", &addr, "webhooks"], args].concat());
    assert_eq!(create_link(site.links, "localhost", &json!({"url": "https://example.org/"})).status, 201);
    eventually("the event has failed", || json_lines_of(&webhooks(&["status", "--json"]))[0]["failed"] == 1);
    assert_eq!(stdout_of(&webhooks(&[])), "webhook:crm  0 pending, 1 failed; last error: status 410\n");
    assert_eq!(json_lines_of(&webhooks(&["failed", "webhook:crm"]))[0]["body"], receiver.requests()[0].body);
    assert_exit(&webhooks(&["discard", "crm"]), 1, &["no such destination"]);

    receiver.respond("200 OK", "");
    assert_eq!(stdout_of(&webhooks(&["retry"])), "webhook:crm  retrying 1\n");
    eventually("it is delivered", || stdout_of(&webhooks(&[])).contains("0 pending, 0 failed"));
    assert_contains(&up.log(), &["cannot deliver a message", "webhook:crm"]);
    assert!(!up.log().contains("hunter2"));
}
