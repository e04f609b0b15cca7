//! Rate limits that hold across processes.

use seawall_chat::Config;
use seawall_chat::storage::hk_user;
use seawall_policy::rate::{Per, Policy, Rate};
use seawall_testkit::needs;
use seawall_testkit::wait::eventually;
use serde_json::json;

use crate::cache_support::{Machine, pair, postgres};
use crate::gateway_support::{Client, config};
use crate::rest_support::Account;

/// Nothing is refilled during a test.
fn slow(burst: u32) -> Policy {
    Policy { rate: Rate::new(1, Per::Hour), burst, keys_max: 1024 }
}

fn limited() -> Config {
    let mut config = Config { identify_max: 3, ..config() };
    (config.rates.reads, config.rates.global) = (slow(5), slow(9));
    config
}

fn fallbacks(machines: [&Machine; 2]) -> u64 {
    machines.iter().map(|machine| machine.metric("rate_limit_fallbacks_total")).sum()
}

/// The status, `X-RateLimit-Remaining` and `X-RateLimit-Scope` of a read.
async fn read(machine: &Machine, path: &str, user: &Account) -> String {
    let response = machine.get(path, &user.token).await;
    let header = |name| response.header(name).unwrap_or("-");
    format!("{} {} {}", response.status, header("x-ratelimit-remaining"), header("x-ratelimit-scope"))
}

#[tokio::test]
async fn limits_and_headers_are_the_same_through_any_process() {
    needs!(POSTGRES);
    let postgres = postgres().await;
    let (a, b) = pair(&postgres, &limited()).await;
    let mut round = 0;
    // A stall makes a process count alone, or ends the window of IDENTIFYs. Such a round is repeated.
    eventually("a round has had no stall", async || {
        round += 1;
        let (user, before) = (a.user(&format!("user {round}")).await, fallbacks([&a, &b]));
        let mut responses = Vec::new();
        for (n, machine) in [&a, &b].into_iter().cycle().take(10).enumerate() {
            responses.push(read(machine, if n < 7 { "/users/@me" } else { "/guilds/1" }, &user).await);
        }
        let (started, mut ops) = (std::time::Instant::now(), Vec::new());
        for machine in [&a, &b, &a, &b, &a] {
            let mut client = Client::connect(machine.addr, "?v=10&encoding=json").await;
            client.send(2, json!({ "token": user.token, "intents": 0 })).await;
            ops.push(client.next().await["op"].clone());
        }
        if fallbacks([&a, &b]) != before || started.elapsed().as_secs() >= 5 {
            return false;
        }
        let expected = "200 4 -, 200 3 -, 200 2 -, 200 1 -, 200 0 -, 429 0 user, 429 0 user, 404 4 -, 404 3 -, 429 0 global";
        assert_eq!(responses.join(", "), expected);
        assert_eq!(ops, [0, 0, 0, 9, 9]);
        true
    })
    .await;
}

#[tokio::test]
async fn silent_coordinator_leaves_the_local_limit() {
    needs!(POSTGRES);
    let postgres = postgres().await;
    let (a, b) = pair(&postgres, &limited()).await;
    let mut user = a.user("user").await;
    while !a.owns(hk_user, &user.id).await {
        user = a.user(&user.id).await;
    }
    assert_eq!(read(&b, "/users/@me", &user).await, "200 4 -");
    let _frozen = a.freeze().await;
    for expected in ["200 3 -", "200 2 -", "200 1 -", "200 0 -", "429 0 user"] {
        assert_eq!(read(&b, "/users/@me", &user).await, expected);
    }
}
