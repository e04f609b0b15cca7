//! Tests event delivery: order, intents, permissions, compression, members and presence.

use serde_json::{Value, json};

use crate::gateway_support::{ALL_INTENTS, Client, Process, TestGuild, config};

const CONTENT: u64 = 1 << 15;

#[tokio::test]
async fn messages_arrive_in_order_with_any_compression() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let json = "?v=10&encoding=json";
    let mut clients = Vec::new();
    for query in [json, "?v=10&compress=zlib-stream", "?v=10&compress=zstd-stream"] {
        clients.push(Client::identified_with_query(server.addr, &ben, ALL_INTENTS, query).await);
    }
    for n in 0..50 {
        server.send_message(&guild, &ann, &format!("{n} {}", "x".repeat(n * 20))).await;
    }
    for client in &mut clients {
        for n in 0..50 {
            let d = client.next_dispatch("MESSAGE_CREATE").await;
            assert_eq!(d["content"], format!("{n} {}", "x".repeat(n * 20)));
            assert_eq!((&d["guild_id"], &d["author"]["id"]), (&json!(guild.id), &json!(ann.id)));
        }
        client.heartbeat().await;
    }
}

#[tokio::test]
async fn intents_filter_events_and_message_content() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut all = server.session(&ben, ALL_INTENTS).await;
    let mut no_content = server.session(&ben, ALL_INTENTS & !CONTENT).await;
    let mut guilds_only = server.session(&ben, 1).await;
    let mut author = server.session(&ann, ALL_INTENTS & !CONTENT).await;
    server.send_message(&guild, &ann, "words").await;
    server.send_message(&guild, &ann, &format!("for <@{}>", ben.id)).await;
    assert_eq!(all.next_content().await, "words");
    assert_eq!(no_content.next_content().await, "");
    assert_eq!(no_content.next_content().await, format!("for <@{}>", ben.id));
    assert_eq!(author.next_content().await, "words");
    assert!(guilds_only.heartbeat().await.is_empty());
}

#[tokio::test]
async fn hidden_channel_events_are_not_delivered() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut client = server.session(&ben, ALL_INTENTS).await;
    let path = format!("v10/channels/{}/permissions/{}", guild.channel, guild.id);
    let hide = json!({"type": 0, "deny": "1024", "allow": "0"});
    server.call_ok("PUT", &path, &ann.token, hide).await;
    server.send_message(&guild, &ann, "hidden").await;
    server.call_ok("DELETE", &path, &ann.token, Value::Null).await;
    server.send_message(&guild, &ann, "shown").await;
    let received = client.dispatches_until("MESSAGE_CREATE").await;
    let names: Vec<_> =
        received.iter().map(|(t, _)| t.as_str()).filter(|t| *t != "PRESENCE_UPDATE").collect();
    assert_eq!(names, ["CHANNEL_UPDATE", "CHANNEL_CREATE", "CHANNEL_UPDATE", "MESSAGE_CREATE"]);
    assert_eq!(received.last().unwrap().1["content"], "shown");
    // A session opened while the channel is hidden does not see it either.
    server.call_ok("PUT", &path, &ann.token, json!({"type": 0, "deny": "1024", "allow": "0"})).await;
    let mut newcomer = server.session(&ben, ALL_INTENTS & !(1 << 8)).await;
    server.send_message(&guild, &ann, "hidden again").await;
    assert!(newcomer.heartbeat().await.is_empty());
}

#[tokio::test]
async fn join_and_removal_send_guild_create_and_delete() {
    let server = Process::standalone(config()).await;
    let (ann, ben) = (server.create_user("ann").await, server.create_user("ben").await);
    let mut owner = server.session(&ann, ALL_INTENTS).await;
    let mut client = server.session(&ben, ALL_INTENTS).await;
    let guild = server.create_guild(&ann).await;
    assert_eq!(owner.next_dispatch("GUILD_CREATE").await["id"], guild.id);
    server.join(&guild, &ben).await;
    let guild_create = client.next_dispatch("GUILD_CREATE").await;
    assert_eq!((&guild_create["id"], &guild_create["member_count"]), (&json!(guild.id), &json!(2)));
    assert_eq!(owner.next_dispatch("GUILD_MEMBER_ADD").await["user"]["id"], ben.id);
    server.send_message(&guild, &ann, "welcome").await;
    assert_eq!(client.next_content().await, "welcome");
    let path = format!("v10/guilds/{}/members/{}", guild.id, ben.id);
    assert_eq!(server.call("DELETE", &path, &ann.token, Value::Null).await.0, 204);
    server.send_message(&guild, &ann, "secret").await;
    assert_eq!(owner.next_dispatch("GUILD_MEMBER_REMOVE").await["user"]["id"], ben.id);
    client.dispatches_until("GUILD_DELETE").await;
    assert!(client.heartbeat().await.is_empty());
}

#[tokio::test]
async fn client_shards_receive_only_their_own_guilds() {
    let server = Process::standalone(config()).await;
    let ann = server.create_user("ann").await;
    let mut guilds = Vec::new();
    for _ in 0..6 {
        guilds.push(server.create_guild(&ann).await);
    }
    let shard_of = |guild: &TestGuild| (guild.id.parse::<u64>().unwrap() >> 22) % 2;
    for id in [0, 1] {
        let mut client = Client::connect(server.addr, "?v=10").await;
        client
            .send(2, json!({"token": ann.token, "intents": ALL_INTENTS & !(1 << 8), "shard": [id, 2]}))
            .await;
        let ready = client.ready().await;
        let own: Vec<_> = guilds.iter().filter(|guild| shard_of(guild) == id).collect();
        assert_eq!(ready["guilds"].as_array().unwrap().len(), own.len());
        for _ in &own {
            client.next_dispatch("GUILD_CREATE").await;
        }
        for guild in &guilds {
            server.send_message(guild, &ann, "x").await;
        }
        for guild in &own {
            assert_eq!(client.next_dispatch("MESSAGE_CREATE").await["guild_id"], guild.id);
        }
        assert!(client.heartbeat().await.is_empty());
    }
}

#[tokio::test]
async fn requested_members_arrive_in_chunks() {
    let server = Process::standalone(config()).await;
    let (ann, ben) = (server.create_user("ann").await, server.create_user("ben").await);
    let guild = server.create_guild(&ann).await;
    let other_guild = server.create_guild(&ben).await;
    let mut client = server.session(&ann, ALL_INTENTS).await;
    server.join(&guild, &ben).await;
    client.next_dispatch("GUILD_MEMBER_ADD").await;
    client.send(8, json!({"guild_id": other_guild.id, "query": "", "limit": 0, "nonce": "no"})).await;
    client.send(8, json!({"guild_id": guild.id, "query": "", "limit": 0, "nonce": "n"})).await;
    let chunk = client.next_dispatch("GUILD_MEMBERS_CHUNK").await;
    assert_eq!((&chunk["nonce"], &chunk["chunk_count"]), (&json!("n"), &json!(1)));
    assert_eq!(chunk["members"].as_array().unwrap().len(), 2);
    client.send(8, json!({"guild_id": guild.id, "query": "", "limit": 0, "nonce": "again"})).await;
    let limited = client.next_dispatch("RATE_LIMITED").await;
    assert_eq!(limited["meta"], json!({"guild_id": guild.id, "nonce": "again"}));
    assert!(limited["opcode"] == 8 && limited["retry_after"].as_f64().unwrap() <= 30.0, "{limited}");
    client.send(8, json!({"guild_id": guild.id, "user_ids": [ben.id, "1"], "presences": true})).await;
    let chunk = client.next_dispatch("GUILD_MEMBERS_CHUNK").await;
    assert_eq!((&chunk["members"][0]["user"]["id"], &chunk["not_found"]), (&json!(ben.id), &json!(["1"])));
    assert!(chunk["presences"].is_array());
}

#[tokio::test]
async fn presences_reach_members_of_shared_guilds() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut client = server.session(&ann, ALL_INTENTS).await;
    let wait_for_ben = async |client: &mut Client, status: &str| {
        loop {
            let d = client.next_dispatch("PRESENCE_UPDATE").await;
            if d["user"]["id"] == ben.id && d["status"] == status {
                return d;
            }
        }
    };
    let mut other = server.session(&ben, ALL_INTENTS).await;
    wait_for_ben(&mut client, "online").await;
    other.send(3, json!({"since": null, "status": "dnd", "afk": false, "activities": [{"name": "chess", "type": 0}]})).await;
    let d = wait_for_ben(&mut client, "dnd").await;
    assert_eq!((&d["guild_id"], &d["activities"][0]["name"]), (&json!(guild.id), &json!("chess")));
    let mut newcomer = Client::connect(server.addr, "?v=10").await;
    newcomer.identify(&ann, ALL_INTENTS).await;
    let guild_create = newcomer.next_dispatch("GUILD_CREATE").await;
    let presences = guild_create["presences"].as_array().unwrap();
    assert!(presences.iter().any(|d| d["user"]["id"] == ben.id && d["status"] == "dnd"), "{presences:?}");
    other.close(1000).await;
    wait_for_ben(&mut client, "offline").await;
}

#[tokio::test]
async fn typing_and_direct_messages_are_delivered() {
    let server = Process::standalone(config()).await;
    let (ann, ben, guild) = server.seed().await;
    let mut client = server.session(&ben, ALL_INTENTS).await;
    server.start_typing(&guild, &ann).await;
    assert_eq!(client.next_dispatch("TYPING_START").await["user_id"], ann.id);
    let direct =
        server.call_ok("POST", "v10/users/@me/channels", &ann.token, json!({"recipient_id": ben.id})).await;
    let path = format!("v10/channels/{}/messages", direct["id"].as_str().unwrap());
    server.call_ok("POST", &path, &ann.token, json!({"content": "psst"})).await;
    let d = client.next_dispatch("MESSAGE_CREATE").await;
    assert_eq!((&d["content"], &d["channel_id"]), (&json!("psst"), &direct["id"]));
    assert!(d.get("guild_id").is_none());
}
