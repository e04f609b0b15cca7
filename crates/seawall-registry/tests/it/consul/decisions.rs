//! Random policies and requests must get the same decision from a live Consul and from the registry.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use seawall_policy::Rng;
use seawall_testkit::http::Response;
use seawall_testkit::http::blocking::Connection;
use serde_json::{Value, json};

use super::peer::{self, Consul};
use crate::acl::{ROOT, rule, secured, text};
use crate::harness::seed;

const TOKENS: usize = 250;
const CASES_PER_TOKEN: usize = 40;
/// Of nodes, services, keys and queries alike.
const NAMES: [&str; 3] = ["a", "ab", "b"];
const RULE_NAMES: [&str; 11] = ["", "", "", "a", "a", "ab", "b", "a/", "a/b", "a-", "registry-1"];
const KINDS: [&str; 7] = ["agent", "event", "key", "node", "query", "service", "session"];
const RIGHTS: [&str; 5] = ["read", "read", "write", "write", "deny"];
const NO_ID: &str = "99999999-9999-9999-9999-999999999999";

const FIXTURE: [&str; 8] = [
    "PUT kv/$A 1",
    "PUT kv/$A/a 1",
    "PUT kv/$A/ab 1",
    "PUT kv/$A/b 1",
    r#"PUT session/create {"Node":"$A","Name":"mark-session-$A","Checks":[],"NodeChecks":[]}"#,
    r#"POST query {"Name":"$A","Service":{"Service":"$A","IgnoreCheckIDs":["mark-query-$A"]}}"#,
    r#"PUT agent/service/register {"Name":"$A","Tags":["local-$A"]}"#,
    r#"PUT agent/check/register {"ID":"$A","Name":"local-check-$A","ServiceID":"$A","TTL":"1h","Status":"passing"}"#,
];

#[derive(Debug, PartialEq)]
enum Decision {
    Denied,
    Served { status: u16, visible: BTreeSet<String> },
}

impl Decision {
    fn of(request: &str, response: &Response) -> Decision {
        // Consul refuses a transaction with 409.
        if matches!(response.status, 403 | 409) && response.text().contains("Permission denied") {
            return Decision::Denied;
        }

        let is_mark = |word: &&str| match request {
            "GET agent/services" | "GET agent/checks" => word.starts_with("local-"),
            "GET agent/members" => *word == "registry-1",
            _ if request.starts_with("GET kv/") || request.starts_with("PUT txn") => {
                NAMES.contains(&word.split('/').next().unwrap())
            }
            _ => word.starts_with("mark-"),
        };
        let visible = response.text().split('"').filter(is_mark).map(str::to_owned).collect();
        Decision::Served { status: response.status, visible }
    }
}

/// Consul or the registry.
struct Side(SocketAddr);

impl Side {
    fn call(&self, secret: &str, request: &str) -> Response {
        let parts: Vec<_> = request.splitn(3, ' ').chain([""]).collect();
        let header = format!("X-Consul-Token: {secret}\r\n");
        let mut connection = Connection::open(self.0).unwrap();
        connection.call(parts[0], &format!("/v1/{}", parts[1]), &header, parts[2].as_bytes()).unwrap()
    }

    fn ok(&self, request: &str) -> Response {
        let response = self.call(ROOT, request);
        assert_eq!(response.status, 200, "{request}: {}", response.text());
        response
    }

    fn fill(&self) {
        for name in NAMES {
            self.register(name);
            for request in FIXTURE {
                self.ok(&request.replace("$A", name));
            }
        }
        self.ok(
            r#"PUT agent/check/register {"ID":"node","Name":"local-node","TTL":"1h","Status":"passing"}"#,
        );
    }

    fn register(&self, node: &str) {
        for name in NAMES {
            let body = json!({
                "Node": node,
                "Address": "127.0.0.2",
                "NodeMeta": {"m": format!("mark-{node}")},
                "Service": {"ID": name, "Service": name, "Tags": [format!("mark-{node}-{name}")]},
                "Checks": [
                    {"CheckID": name, "Name": format!("mark-check-{node}-{name}"), "ServiceID": name, "Status": "passing"},
                    {"CheckID": "node", "Name": format!("mark-check-{node}"), "Status": "passing"},
                ],
            });
            self.ok(&format!("PUT catalog/register {body}"));
        }
    }

    fn secret(&self, policies: &[Value], identities: &[Value]) -> String {
        let mut links = Vec::new();
        for policy in policies {
            self.ok(&format!("PUT acl/policy {policy}"));
            links.push(json!({"Name": policy["Name"]}));
        }
        let token = json!({"Policies": links, "ServiceIdentities": identities});
        text(&self.ok(&format!("PUT acl/token {token}")).json()["SecretID"])
    }

    fn decide(&self, secret: &str, case: &str, node: &str) -> Decision {
        let mut id = NO_ID.to_owned();
        let mut decision = None;
        for line in case.lines() {
            let line = line.replace("$ID", &id);
            let response = match line.strip_prefix("root ") {
                Some("restore") => {
                    self.register(node);
                    continue;
                }
                Some(request) => self.call(ROOT, request),
                None => {
                    let response = self.call(secret, &line);
                    decision = Some(Decision::of(&line, &response));
                    response
                }
            };

            let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            if let Some(new) = body["ID"].as_str() {
                id = new.to_owned();
            }
        }
        decision.unwrap()
    }
}

fn pick<'a>(rng: &mut Rng, items: &[&'a str]) -> &'a str {
    items[rng.below(items.len() as u64) as usize]
}

fn random_rules(rng: &mut Rng) -> String {
    let mut rules = String::new();
    for kind in KINDS {
        for _ in 0..rng.below(4) {
            let selector =
                format!("{kind}{} {}", pick(rng, &["", "_prefix", "_prefix"]), pick(rng, &RULE_NAMES));
            let right = if kind == "key" && rng.below(8) == 0 { "list" } else { pick(rng, &RIGHTS) };
            rules += &rule(&selector, right);
        }
    }
    for kind in ["acl", "operator"] {
        if rng.below(4) == 0 {
            rules += &format!("{kind} = {:?}\n", pick(rng, &RIGHTS));
        }
    }
    rules
}

fn cases() -> Vec<&'static str> {
    let paragraphs = include_str!("../../consul/decisions.txt").split("\n\n").skip(1);
    paragraphs
        .flat_map(|lines| if lines.contains("root ") { vec![lines] } else { lines.lines().collect() })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn random_policies_and_requests_get_consuls_decisions() {
    let Some(binary) = peer::binary() else { return };
    let settings = r#"primary_datacenter="dc1"
        acl{enabled=true default_policy="deny" tokens{master="root" agent="root" default="root"}}"#;
    let consul = Consul::start(&binary, settings).await;
    let registry = secured(None, false).await;
    let theirs = Side(consul.address);
    let ours = Side(registry.addr);
    theirs.fill();
    ours.fill();

    let cases = cases();
    let mut rng = Rng::new(seed());
    let mut denied = 0;
    for token in 0..TOKENS {
        let policies: Vec<_> = (0..=rng.below(3))
            .map(|n| json!({"Name": format!("p{token}-{n}"), "Rules": random_rules(&mut rng)}))
            .collect();
        let identities =
            Vec::from_iter((rng.below(5) == 0).then(|| json!({"ServiceName": pick(&mut rng, &NAMES)})));
        let their_secret = theirs.secret(&policies, &identities);
        let our_secret = ours.secret(&policies, &identities);

        for _ in 0..CASES_PER_TOKEN {
            let [a, b, c] = [(); 3].map(|()| pick(&mut rng, &NAMES));
            let case = pick(&mut rng, &cases).replace("$A", a).replace("$B", b).replace("$C", c);
            let expected = theirs.decide(&their_secret, &case, a);
            let found = ours.decide(&our_secret, &case, a);
            assert_eq!(found, expected, "seed {}\n{case}\n{policies:?}\n{identities:?}", seed());
            denied += usize::from(found == Decision::Denied);
        }
    }
    assert!((2_000..8_000).contains(&denied), "the cases are one-sided: {denied} were denied");
}
