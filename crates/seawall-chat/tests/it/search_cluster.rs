//! Search while ranges move between machines.

use seawall_chat::storage::hk_guild;
use seawall_testkit::needs;
use seawall_testkit::wait::eventually;
use serde_json::json;

use crate::cache_support::{Machine, postgres, settle};
use crate::gateway_support::config;
use crate::rest_support::text;

const GUILDS: u64 = 24;

#[tokio::test]
async fn each_machine_indexes_its_own_guilds_and_results_are_never_partial() {
    needs!(POSTGRES);
    let postgres = postgres().await;
    let a = Machine::start(&postgres, &config()).await;
    let ann = a.user("ann").await;
    let mut guilds = Vec::new();
    for _ in 0..GUILDS {
        let guild = a.admin("POST", "/guilds", json!({ "name": "guild", "owner_id": ann.id })).await.ok();
        let channel = text(&guild["channels"][0]["id"]);
        a.send(&channel, &ann.token, "old gear").await;
        a.send(&channel, &ann.token, "old spring").await;
        guilds.push((text(&guild["id"]), channel));
    }
    let total = async |machine: &Machine, guild: &str, word: &str| {
        let response =
            machine.get(&format!("/guilds/{guild}/messages/search?content={word}"), &ann.token).await;
        (response.status != 202).then(|| response.ok()["total_results"].as_u64().unwrap())
    };
    let finds_all = async |machine: &Machine| {
        for (guild, _) in &guilds {
            let found =
                async || total(machine, guild, "old").await.inspect(|total| assert_eq!(*total, 2)).is_some();
            eventually("the guild is indexed", found).await;
        }
    };
    let indexed = |machine: &Machine| machine.metric("search_messages");
    eventually("all is indexed", async || indexed(&a) == 2 * GUILDS).await;

    let b = Machine::start(&postgres, &config()).await;
    finds_all(&b).await;
    settle(&[&a, &b]).await;
    let mut moved = 0;
    for (guild, channel) in &guilds {
        moved += u64::from(b.owns(hk_guild, guild).await);
        a.send(channel, &ann.token, "new gear").await;
    }
    assert!((1..GUILDS).contains(&moved));
    let shares = [3 * (GUILDS - moved), 3 * moved];
    eventually("each has only its own guilds", async || [indexed(&a), indexed(&b)] == shares).await;
    finds_all(&a).await;

    drop(b);
    finds_all(&a).await;
    for (guild, _) in &guilds {
        assert_eq!(total(&a, guild, "gear").await, Some(2));
    }
}
