//! Tests event delivery: order, intents, permissions, compression, members and presence.

use serde_json::{Value, json};
use tempfile::tempdir;

use crate::gateway_support::{
    ALL_INTENTS, Client, Process, call, call_ok, create_guild, create_user, join, send_message,
};

const CONTENT: u64 = 1 << 15;

#[tokio::test]
async fn messages_arrive_in_order_with_any_compression() {
    let data = tempdir().unwrap();
    let server = Process::start(data.path()).await;
    let (ann, ben) = (create_user(server.addr, "ann").await, create_user(server.addr, "ben").await);
    let guild_ids = create_guild(server.addr, &ann).await;
    join(server.addr, &guild_ids, &ben).await;
    let json = "?v=10&encoding=json";
    let mut clients = Vec::new();
    for query in [json, "?v=10&compress=zlib-stream", "?v=10&compress=zstd-stream"] {
        clients.push(Client::identified_with_query(server.addr, &ben, ALL_INTENTS, query).await);
    }
    for n in 0..50 {
        send_message(server.addr, &guild_ids, &ann, &format!("{n} {}", "x".repeat(n * 20))).await;
    }
    for client in &mut clients {
        for n in 0..50 {
            let d = client.next_dispatch("MESSAGE_CREATE").await;
            assert_eq!(d["content"], format!("{n} {}", "x".repeat(n * 20)));
            assert_eq!((&d["guild_id"], &d["author"]["id"]), (&json!(guild_ids.guild), &json!(ann.id)));
        }
        client.heartbeat().await;
    }
}

#[tokio::test]
async fn intents_filter_events_and_message_content() {
    let data = tempdir().unwrap();
    let server = Process::start(data.path()).await;
    let (ann, ben) = (create_user(server.addr, "ann").await, create_user(server.addr, "ben").await);
    let guild_ids = create_guild(server.addr, &ann).await;
    join(server.addr, &guild_ids, &ben).await;
    let mut all = Client::identified(server.addr, &ben, ALL_INTENTS).await;
    let mut no_content = Client::identified(server.addr, &ben, ALL_INTENTS & !CONTENT).await;
    let mut guilds_only = Client::identified(server.addr, &ben, 1).await;
    let mut author = Client::identified(server.addr, &ann, ALL_INTENTS & !CONTENT).await;
    send_message(server.addr, &guild_ids, &ann, "words").await;
    send_message(server.addr, &guild_ids, &ann, &format!("for <@{}>", ben.id)).await;
    assert_eq!(all.next_dispatch("MESSAGE_CREATE").await["content"], "words");
    assert_eq!(no_content.next_dispatch("MESSAGE_CREATE").await["content"], "");
    assert_eq!(no_content.next_dispatch("MESSAGE_CREATE").await["content"], format!("for <@{}>", ben.id));
    assert_eq!(author.next_dispatch("MESSAGE_CREATE").await["content"], "words");
    assert!(guilds_only.heartbeat().await.is_empty());
}

#[tokio::test]
async fn hidden_channel_events_are_not_delivered() {
    let data = tempdir().unwrap();
    let server = Process::start(data.path()).await;
    let (ann, ben) = (create_user(server.addr, "ann").await, create_user(server.addr, "ben").await);
    let guild_ids = create_guild(server.addr, &ann).await;
    join(server.addr, &guild_ids, &ben).await;
    let mut client = Client::identified(server.addr, &ben, ALL_INTENTS).await;
    let path = format!("v10/channels/{}/permissions/{}", guild_ids.channel, guild_ids.guild);
    let hide = json!({"type": 0, "deny": "1024", "allow": "0"});
    call_ok(server.addr, "PUT", &path, &ann.token, hide).await;
    send_message(server.addr, &guild_ids, &ann, "hidden").await;
    call_ok(server.addr, "DELETE", &path, &ann.token, Value::Null).await;
    send_message(server.addr, &guild_ids, &ann, "shown").await;
    let received = client.dispatches_until("MESSAGE_CREATE").await;
    let names: Vec<_> =
        received.iter().map(|(t, _)| t.as_str()).filter(|t| *t != "PRESENCE_UPDATE").collect();
    assert_eq!(names, ["CHANNEL_UPDATE", "CHANNEL_CREATE", "CHANNEL_UPDATE", "MESSAGE_CREATE"]);
    assert_eq!(received.last().unwrap().1["content"], "shown");
    // A session opened while the channel is hidden does not see it either.
    call_ok(server.addr, "PUT", &path, &ann.token, json!({"type": 0, "deny": "1024", "allow": "0"})).await;
    let mut newcomer = Client::identified(server.addr, &ben, ALL_INTENTS & !(1 << 8)).await;
    send_message(server.addr, &guild_ids, &ann, "hidden again").await;
    assert!(newcomer.heartbeat().await.is_empty());
}

#[tokio::test]
async fn join_and_removal_send_guild_create_and_delete() {
    let data = tempdir().unwrap();
    let server = Process::start(data.path()).await;
    let (ann, ben) = (create_user(server.addr, "ann").await, create_user(server.addr, "ben").await);
    let mut owner = Client::identified(server.addr, &ann, ALL_INTENTS).await;
    let mut client = Client::identified(server.addr, &ben, ALL_INTENTS).await;
    let guild_ids = create_guild(server.addr, &ann).await;
    assert_eq!(owner.next_dispatch("GUILD_CREATE").await["id"], guild_ids.guild);
    join(server.addr, &guild_ids, &ben).await;
    let guild_create = client.next_dispatch("GUILD_CREATE").await;
    assert_eq!((&guild_create["id"], &guild_create["member_count"]), (&json!(guild_ids.guild), &json!(2)));
    assert_eq!(owner.next_dispatch("GUILD_MEMBER_ADD").await["user"]["id"], ben.id);
    send_message(server.addr, &guild_ids, &ann, "welcome").await;
    assert_eq!(client.next_dispatch("MESSAGE_CREATE").await["content"], "welcome");
    let path = format!("v10/guilds/{}/members/{}", guild_ids.guild, ben.id);
    assert_eq!(call(server.addr, "DELETE", &path, &ann.token, Value::Null).await.0, 204);
    send_message(server.addr, &guild_ids, &ann, "secret").await;
    assert_eq!(owner.next_dispatch("GUILD_MEMBER_REMOVE").await["user"]["id"], ben.id);
    client.dispatches_until("GUILD_DELETE").await;
    assert!(client.heartbeat().await.is_empty());
}

#[tokio::test]
async fn client_shards_receive_only_their_own_guilds() {
    let data = tempdir().unwrap();
    let server = Process::start(data.path()).await;
    let ann = create_user(server.addr, "ann").await;
    let mut guilds = Vec::new();
    for _ in 0..6 {
        guilds.push(create_guild(server.addr, &ann).await);
    }
    let shard_of =
        |guild_ids: &crate::gateway_support::GuildIds| (guild_ids.guild.parse::<u64>().unwrap() >> 22) % 2;
    for id in [0, 1] {
        let mut client = Client::connect(server.addr, "?v=10").await;
        client
            .send(2, json!({"token": ann.token, "intents": ALL_INTENTS & !(1 << 8), "shard": [id, 2]}))
            .await;
        let ready = client.ready().await;
        let own: Vec<_> = guilds.iter().filter(|guild_ids| shard_of(guild_ids) == id).collect();
        assert_eq!(ready["guilds"].as_array().unwrap().len(), own.len());
        for _ in &own {
            client.next_dispatch("GUILD_CREATE").await;
        }
        for guild_ids in &guilds {
            send_message(server.addr, guild_ids, &ann, "x").await;
        }
        for guild_ids in &own {
            assert_eq!(client.next_dispatch("MESSAGE_CREATE").await["guild_id"], guild_ids.guild);
        }
        assert!(client.heartbeat().await.is_empty());
    }
}

#[tokio::test]
async fn requested_members_arrive_in_chunks() {
    let data = tempdir().unwrap();
    let server = Process::start(data.path()).await;
    let (ann, ben) = (create_user(server.addr, "ann").await, create_user(server.addr, "ben").await);
    let guild_ids = create_guild(server.addr, &ann).await;
    let other_guild = create_guild(server.addr, &ben).await;
    let mut client = Client::identified(server.addr, &ann, ALL_INTENTS).await;
    join(server.addr, &guild_ids, &ben).await;
    client.next_dispatch("GUILD_MEMBER_ADD").await;
    client.send(8, json!({"guild_id": other_guild.guild, "query": "", "limit": 0, "nonce": "no"})).await;
    client.send(8, json!({"guild_id": guild_ids.guild, "query": "", "limit": 0, "nonce": "n"})).await;
    let chunk = client.next_dispatch("GUILD_MEMBERS_CHUNK").await;
    assert_eq!((&chunk["nonce"], &chunk["chunk_count"]), (&json!("n"), &json!(1)));
    assert_eq!(chunk["members"].as_array().unwrap().len(), 2);
    client.send(8, json!({"guild_id": guild_ids.guild, "query": "", "limit": 0, "nonce": "again"})).await;
    let limited = client.next_dispatch("RATE_LIMITED").await;
    assert_eq!(limited["meta"], json!({"guild_id": guild_ids.guild, "nonce": "again"}));
    assert!(limited["opcode"] == 8 && limited["retry_after"].as_f64().unwrap() <= 30.0, "{limited}");
    client.send(8, json!({"guild_id": guild_ids.guild, "user_ids": [ben.id, "1"], "presences": true})).await;
    let chunk = client.next_dispatch("GUILD_MEMBERS_CHUNK").await;
    assert_eq!((&chunk["members"][0]["user"]["id"], &chunk["not_found"]), (&json!(ben.id), &json!(["1"])));
    assert!(chunk["presences"].is_array());
}

#[tokio::test]
async fn presences_reach_members_of_shared_guilds() {
    let data = tempdir().unwrap();
    let server = Process::start(data.path()).await;
    let (ann, ben) = (create_user(server.addr, "ann").await, create_user(server.addr, "ben").await);
    let guild_ids = create_guild(server.addr, &ann).await;
    join(server.addr, &guild_ids, &ben).await;
    let mut client = Client::identified(server.addr, &ann, ALL_INTENTS).await;
    let wait_for_ben = async |client: &mut Client, status: &str| {
        loop {
            let d = client.next_dispatch("PRESENCE_UPDATE").await;
            if d["user"]["id"] == ben.id && d["status"] == status {
                return d;
            }
        }
    };
    let mut other = Client::identified(server.addr, &ben, ALL_INTENTS).await;
    wait_for_ben(&mut client, "online").await;
    other.send(3, json!({"since": null, "status": "dnd", "afk": false, "activities": [{"name": "chess", "type": 0}]})).await;
    let d = wait_for_ben(&mut client, "dnd").await;
    assert_eq!((&d["guild_id"], &d["activities"][0]["name"]), (&json!(guild_ids.guild), &json!("chess")));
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
    let data = tempdir().unwrap();
    let server = Process::start(data.path()).await;
    let (ann, ben) = (create_user(server.addr, "ann").await, create_user(server.addr, "ben").await);
    let guild_ids = create_guild(server.addr, &ann).await;
    join(server.addr, &guild_ids, &ben).await;
    let mut client = Client::identified(server.addr, &ben, ALL_INTENTS).await;
    call_ok(
        server.addr,
        "POST",
        &format!("v10/channels/{}/typing", guild_ids.channel),
        &ann.token,
        Value::Null,
    )
    .await;
    assert_eq!(client.next_dispatch("TYPING_START").await["user_id"], ann.id);
    let direct =
        call_ok(server.addr, "POST", "v10/users/@me/channels", &ann.token, json!({"recipient_id": ben.id}))
            .await;
    let path = format!("v10/channels/{}/messages", direct["id"].as_str().unwrap());
    call_ok(server.addr, "POST", &path, &ann.token, json!({"content": "psst"})).await;
    let d = client.next_dispatch("MESSAGE_CREATE").await;
    assert_eq!((&d["content"], &d["channel_id"]), (&json!("psst"), &direct["id"]));
    assert!(d.get("guild_id").is_none());
}
