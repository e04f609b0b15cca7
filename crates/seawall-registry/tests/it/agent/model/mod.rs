//! Changes tokens and restarts processes at random. After each step, every caller tries every route at a server, at an
//! agent that does not know the tokens, and at a gossip node.

mod cluster;
mod rules;

use std::collections::BTreeSet;

use seawall_net::access::Token;
use seawall_policy::Rng;
use seawall_testkit::http;
use seawall_testkit::http::blocking::Connection;
use serde_json::json;

use self::cluster::{AGENT_RIGHTS, Cluster, scoped_token};
use self::rules::{Caller, RIGHTS, Rule, rules};
use crate::harness::seed;

const UNKNOWN_ID: &str = "11111111-2222-3333-4444-555555555555";

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Grants and removes rights in Alice's policy.
    ChangePolicy,
    /// Replaces Alice's token through `/v1/acl`, and Bob's as `seawall token` does.
    Rotate,
    Import,
    Restore,
    DeleteAllKeys,
    /// Stops the server, and restarts the agent before it is back.
    Outage,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Port {
    Server,
    Agent,
    AgentAlone,
    Gossip,
}

impl Port {
    fn serves(self, rule: &Rule) -> bool {
        match self {
            Port::Gossip => true,
            Port::Server => !rule.target.starts_with("/eureka/"),
            // This agent has no token file to list.
            Port::Agent | Port::AgentAlone => rule.target.starts_with("/v1/"),
        }
    }
}

struct World {
    cluster: Cluster,
    rng: Rng,
    history: Vec<Step>,
    policy: String,
    accessor: String,
    alice: Caller,
    bob: Caller,
    /// Tokens that were revoked, after one that never existed.
    invalid: Vec<Caller>,
    /// From before each step.
    exports: Vec<Vec<(String, Vec<u8>)>>,
    snapshots: Vec<Vec<u8>>,
}

impl World {
    fn pick(&mut self, count: usize) -> usize {
        self.rng.below(count as u64) as usize
    }

    fn random_rights(&mut self) -> BTreeSet<&'static str> {
        RIGHTS.iter().map(|(name, ..)| *name).filter(|_| self.rng.below(5) < 2).collect()
    }

    async fn change_policy(&mut self) {
        let rights = self.random_rights();
        let granted = RIGHTS.iter().filter(|(name, ..)| rights.contains(name));
        let rules: Vec<_> =
            granted.map(|(.., rule)| *rule).chain([r#"session_prefix "" { policy = "read" }"#]).collect();

        let body = json!({"Name": "alice", "Description": "needs-acl-read", "Rules": rules.join("\n")});
        self.cluster.root("PUT", &format!("/v1/acl/policy/{}", self.policy), body.to_string()).await;
        self.alice.rights = Some(rights);
    }

    async fn issue_tokens(&mut self) {
        let token =
            self.cluster.root("PUT", "/v1/acl/token", r#"{"Policies":[{"Name":"alice"}]}"#).await.json();
        self.accessor = token["AccessorID"].as_str().unwrap().to_owned();
        self.alice.secret = token["SecretID"].as_str().unwrap().to_owned();

        let rights = self.random_rights();
        self.bob.secret = format!("bob-{}", self.invalid.len());
        self.cluster.share(&scoped_token(&self.bob.secret, &rights)).await;
        self.bob.rights = Some(rights);
    }

    async fn revoke_tokens(&mut self) {
        self.cluster.root("DELETE", &format!("/v1/acl/token/{}", self.accessor), "").await;
        let mut token = scoped_token(&self.bob.secret, self.bob.rights.as_ref().unwrap());
        token.revoked = true;
        self.cluster.share(&token).await;

        self.invalid.extend([&self.alice, &self.bob].map(|caller| Caller { rights: None, ..caller.clone() }));
    }

    async fn take(&mut self, step: Step) {
        self.history.push(step);
        // At least one step old, except at the start.
        let earlier = self.pick(self.exports.len().max(1));
        self.exports.push(self.cluster.export().await);
        self.snapshots.push(self.cluster.root("GET", "/v1/snapshot", "").await.body);

        match step {
            Step::ChangePolicy => self.change_policy().await,
            Step::Rotate => {
                self.revoke_tokens().await;
                self.issue_tokens().await;
            }
            Step::Import => {
                for (key, value) in self.exports.iter().rev().flatten() {
                    self.cluster.root("PUT", &format!("/v1/kv/{key}"), value).await;
                }
            }
            Step::Restore => {
                for snapshot in [&self.snapshots[0], &self.snapshots[earlier]] {
                    self.cluster.root("PUT", "/v1/snapshot", snapshot).await;
                }
            }
            Step::DeleteAllKeys => {
                self.cluster.root("DELETE", "/v1/kv/?recurse", "").await;
                self.cluster.root("PUT", "/v1/kv/other/needs-admin", "").await;
            }
            Step::Outage => {
                self.cluster.begin_outage().await;
                self.check(Port::AgentAlone);
                self.cluster.end_outage().await;
            }
        }
        self.cluster.wait_for_tokens(self.history.len()).await;
    }

    fn check(&mut self, port: Port) {
        let rules = rules();
        // An agent lends its token to a local program without one.
        let rights = matches!(port, Port::Agent | Port::AgentAlone).then(|| AGENT_RIGHTS.into());
        let anonymous = Caller { secret: String::new(), rights, has_rules: false };

        // Each invalid token tries the first rows, and one tries them all.
        for caller in &self.invalid {
            self.try_rules(port, caller, &rules[..2]);
        }
        let invalid = self.pick(self.invalid.len());
        for caller in [&anonymous, &self.invalid[invalid], &self.alice, &self.bob] {
            self.try_rules(port, caller, &rules);
        }
    }

    fn try_rules(&self, port: Port, caller: &Caller, rules: &[Rule]) {
        let addr = match port {
            Port::Server => self.cluster.server.addr,
            Port::Agent | Port::AgentAlone => self.cluster.agent.addr,
            Port::Gossip => self.cluster.gossip.endpoints[0].addr,
        };
        let mut connection = Connection::open(addr).unwrap();
        let secret = &caller.secret;
        let headers = if secret.is_empty() { String::new() } else { format!("X-Consul-Token: {secret}\r\n") };
        let fill = |text: &str| {
            let text = text.replace("{session}", &self.cluster.session).replace("{none}", UNKNOWN_ID);
            text.replace("{peer}", &self.cluster.server.addr.to_string())
        };

        for rule in rules {
            let is_allowed = caller.may_send(rule);
            if (is_allowed && rule.is_destructive) || !port.serves(rule) {
                continue;
            }
            let response = connection
                .call(rule.method, &fill(rule.target), &headers, fill(rule.body).as_bytes())
                .unwrap();
            // A server may close the connection instead of reading a refused body.
            if response.status >= 400 && !rule.body.is_empty() {
                connection = Connection::open(addr).unwrap();
            }

            let text = String::from_utf8_lossy(&response.body);
            let sees_queries = rule.target == "/v1/query" && caller.has_rules && caller.has("queries");
            // An error may repeat the request.
            let leak = caller.leak(&text).filter(|_| !rule.target.contains("needs-") && !sees_queries);
            assert!(
                leak.is_none() && is_expected(port, rule, is_allowed, response.status, &text),
                "seed {} after {:?}\n{port:?} {caller:?}\n{rule:?}\nleak: {leak:?}\n{} {text}",
                seed(),
                self.history,
                response.status,
            );
        }
    }
}

fn is_expected(port: Port, rule: &Rule, is_allowed: bool, status: u16, text: &str) -> bool {
    let is_local = rule.target.starts_with("/v1/agent/");
    match (port, status) {
        (Port::Gossip, 400 | 401) if text.contains("gossip mode") || text == "ACL support disabled" => true,
        (Port::Agent, 500) => rule.target == "/v1/internal/agents",
        (Port::AgentAlone, 500) => !(is_allowed && is_local),
        // Anyone gets an empty list.
        (Port::AgentAlone, 200) if rule.target == "/v1/event/list" && text == "[]" => true,
        (_, 403) => !is_allowed,
        (_, 401) if !rule.target.starts_with("/v1/") => !is_allowed,
        (Port::Gossip, _) if rule.method == "POST" && rule.target.starts_with("/eureka/") => {
            is_allowed && status == 204
        }
        (_, 400 | 404) => is_allowed || rule.needs == "nobody",
        // The health of a service or of the cluster is a status.
        (_, 429 | 503) => is_allowed && rule.target.contains("/health"),
        _ => is_allowed && status == 200,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_caller_gets_what_the_model_allows() {
    let cluster = Cluster::start().await;
    let policy = cluster.root("PUT", "/v1/acl/policy", r#"{"Name":"alice"}"#).await.json();
    let mut world = World {
        cluster,
        rng: Rng::new(seed()),
        history: Vec::new(),
        policy: policy["ID"].as_str().unwrap().to_owned(),
        accessor: String::new(),
        alice: Caller { has_rules: true, ..Caller::default() },
        bob: Caller::default(),
        invalid: vec![Caller { secret: "wrong".to_owned(), ..Caller::default() }],
        exports: Vec::new(),
        snapshots: Vec::new(),
    };
    world.change_policy().await;
    world.issue_tokens().await;

    let ports = [Port::Server, Port::Agent, Port::Gossip];
    let admin = Caller { secret: "admin".to_owned(), rights: Some(["admin"].into()), has_rules: false };
    for port in ports {
        world.try_rules(port, &admin, &rules());
    }

    // A rotation comes first, so that every later step has revoked tokens to bring back.
    let mut steps = vec![Step::Rotate];
    for step in [
        Step::ChangePolicy,
        Step::ChangePolicy,
        Step::Rotate,
        Step::Import,
        Step::Restore,
        Step::DeleteAllKeys,
        Step::Outage,
    ] {
        let position = 1 + world.pick(steps.len());
        steps.insert(position, step);
    }
    for step in steps {
        world.take(step).await;
        for port in ports {
            world.check(port);
        }
    }
}

#[tokio::test]
async fn members_are_only_the_nodes_that_the_token_may_read() {
    let cluster = Cluster::start().await;
    cluster.share(&Token::new("far", "far", vec!["registry:read:node:far".parse().unwrap()])).await;
    cluster.wait_for_tokens(0).await;

    for addr in [cluster.server.addr, cluster.agent.addr, cluster.gossip.endpoints[0].addr] {
        assert_eq!(http::request(addr, "GET", "/v1/agent/members?token=far", "", b"").await.text(), "[]");
    }
}
