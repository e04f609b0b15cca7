//! The Redis tier: a second process gets hits, and no state of Redis changes a result.

use seawall_chat::Config;
use seawall_chat::storage::token_hash;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres;
use seawall_testkit::servers::redis::nodes::{Cluster, MASTER, Node, SentinelGroup};
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::cache_support::{Machine, pair, postgres};
use crate::gateway_support::{Process, config};
use crate::rest_support::{fixture, text};

fn with_redis(url: String) -> Config {
    let mut config = config();
    config.redis.url = url;
    // Only a frozen server should time out.
    config.redis.timeout = std::time::Duration::from_millis(500);
    config
}

/// Each round uses a new user and a new guild, because a fill is lost while Redis is still being connected.
async fn second_process_gets_hits(postgres: &postgres::Cluster, url: String) {
    let (a, b) = pair(postgres, &with_redis(url)).await;
    let mut round = 0;
    eventually("every kind of entry has had a hit", async || {
        round += 1;
        let user = a.user(&format!("user {round}")).await;
        let guild = a.admin("POST", "/guilds", json!({ "name": "guild", "owner_id": user.id })).await.ok();
        let channel = format!("/channels/{}", text(&guild["channels"][0]["id"]));
        for path in [channel, format!("/users/{}", user.id), format!("/guilds/{}", text(&guild["id"]))] {
            assert_eq!(a.get(&path, &user.token).await.ok(), b.get(&path, &user.token).await.ok());
        }
        ["users", "channels", "guilds"].iter().all(|cache| b.lookups(cache, "hit") > 0)
    })
    .await;
}

#[tokio::test]
async fn entries_are_shared_through_sentinel() {
    needs!(POSTGRES, REDIS);
    let (postgres, group) = (postgres().await, SentinelGroup::start().await.unwrap());
    let sentinels = Vec::from_iter(group.sentinels.iter().map(|node| node.address().to_string()));
    second_process_gets_hits(&postgres, format!("redis-sentinel://{}/{MASTER}", sentinels.join(","))).await;
}

#[tokio::test]
async fn entries_are_shared_through_a_cluster() {
    needs!(POSTGRES, REDIS);
    let (postgres, cluster) = (postgres().await, Cluster::start().await.unwrap());
    second_process_gets_hits(&postgres, format!("redis-cluster://{}", cluster.nodes[0].address())).await;
}

#[tokio::test]
async fn entries_are_shared_through_one_server() {
    needs!(POSTGRES, REDIS);
    let (postgres, redis) = (postgres().await, Node::start().await.unwrap());
    second_process_gets_hits(&postgres, format!("redis://{}", redis.address())).await;
}

#[tokio::test]
async fn entries_that_missed_their_invalidation_grant_nothing() {
    needs!(POSTGRES, REDIS);
    let (postgres, mut redis) = (postgres().await, Node::start().await.unwrap());
    let config = with_redis(format!("redis://{}", redis.address()));
    let a = Machine::start(&postgres, &config).await;
    let mut f = fixture(&a).await;
    eventually("Redis is in use", async || {
        a.get(&format!("/users/{}", f.outsider.id), &f.owner.token).await.ok();
        a.lookups("users", "hit") > 0
    })
    .await;
    let channel = format!("/channels/{}", f.general);
    a.get(&channel, &f.member.token).await.ok();
    for key in redis.cli(&["keys", "*entry:user*"]).await.unwrap().lines() {
        let value = redis.cli(&["get", key]).await.unwrap();
        for token in [&f.owner.token, &f.member.token] {
            let hash = json!(token_hash(token)[..8]).to_string();
            assert!(!value.contains(token) && !value.contains(hash.trim_end_matches(']')), "{value}");
        }
    }

    // Redis returns to this snapshot after the changes.
    redis.cli(&["save"]).await.unwrap();
    redis.process().pause().unwrap();
    a.put(&format!("/guilds/{}/bans/{}", f.guild, f.member.id), &f.owner.token, json!({})).await.ok();
    let reset = a.admin("POST", &format!("/users/{}/token", f.outsider.id), Value::Null).await.ok();
    let revoked = std::mem::replace(&mut f.outsider.token, text(&reset["token"]));
    let check = async |machine: &Machine| {
        machine.get(&channel, &f.owner.token).await.ok();
        assert_eq!(machine.get(&channel, &f.member.token).await.status, 404);
        assert_eq!(machine.get("/gateway/bot", &revoked).await.status, 401);
        machine.get("/gateway/bot", &f.outsider.token).await.ok();
    };
    check(&a).await;
    let _frozen = a.freeze().await;
    redis.kill().await.unwrap();
    redis.restart().await.unwrap();
    assert!(redis.cli(&["keys", "*entry:user*"]).await.unwrap().contains(&f.outsider.id));
    let b = Machine::start(&postgres, &config).await;
    eventually("Redis is connected", async || b.metric("cache_redis_up") == 1).await;
    check(&b).await;
    redis.cli(&["flushall"]).await.unwrap();
    check(&b).await;
}

#[tokio::test]
async fn profile_change_is_visible_through_another_process() {
    needs!(POSTGRES, REDIS);
    let (postgres, redis) = (postgres().await, Node::start().await.unwrap());
    let (a, b) = pair(&postgres, &with_redis(format!("redis://{}", redis.address()))).await;
    let (ann, ben) = (a.user("ann").await, a.user("ben").await);
    let name = async || b.get(&format!("/users/{}", ann.id), &ben.token).await.ok()["username"].clone();
    eventually("the profile is in Redis", async || name().await == "ann" && b.lookups("users", "hit") > 1)
        .await;
    a.patch("/users/@me", &ann.token, json!({ "username": "anne" })).await.ok();
    assert_eq!(b.get("/users/@me", &ann.token).await.ok()["username"], "anne");
    eventually("the profile has changed", async || name().await == "anne").await;
}

#[tokio::test]
async fn session_is_found_in_redis_and_an_ended_one_is_refused() {
    needs!(REDIS);
    let (data, redis) = (tempfile::tempdir().unwrap(), Node::start().await.unwrap());
    let config = with_redis(format!("redis://{}", redis.address()));
    let a = Process::start_with(data.path(), config.clone(), &[]).await;
    let b = Process::start_with(data.path(), config, &[]).await;
    let ann = a.create_user("ann").await;
    let hits = || b.metric(r#"seawall_chat_cache_lookups_total{cache="sessions",result="hit"}"#);
    eventually("a resume has had a hit", async || {
        let mut client = a.session(&ann, 0).await.resume(b.addr, &ann).await;
        client.next_dispatch("RESUMED").await;
        client.resume(a.addr, &ann).await.next_dispatch("RESUMED").await;
        hits() > 0
    })
    .await;

    let client = a.session(&ann, 0).await;
    a.call_ok("POST", &format!("admin/sessions/{}/kick", client.session), "", json!({ "how": "invalid" }))
        .await;
    assert_eq!(client.resume(b.addr, &ann).await.next().await["op"], 9);
}
