//! Read positions and mention counts, with one user's requests and sessions on different processes.

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::gateway_support::{ALL_INTENTS, HANG, Process, TestGuild, TestUser, config};
use crate::rest_support::text;

/// Waits until the only channel under `path` has these unread mentions, and returns its read position.
async fn position(process: &Process, path: &str, user: &TestUser, mentions: &[&Value]) -> Value {
    let mut state = Value::Null;
    eventually(&format!("the mentions are {mentions:?}"), async || {
        state = process.call_ok("GET", path, &user.token, Value::Null).await[0].clone();
        state["mention_ids"] == json!(mentions) && state["mention_count"] == mentions.len()
    })
    .await;
    state["last_message_id"].clone()
}

async fn read_states_are_shared_and_durable(postgres: Option<&Cluster>) {
    let url = postgres.map(Cluster::url);
    let data = tempfile::tempdir().unwrap();
    let start = async || {
        let mut config = config();
        config.listener.deadline = HANG;
        Process::start_on(data.path(), config, url.as_deref()).await
    };
    let a = start().await;
    let (ann, ben) = (a.create_user("ann").await, a.create_user("ben").await);
    let guild = a.create_guild(&ann).await;
    let say = async |place: &TestGuild, user: &TestUser, content: &str| {
        a.send_message(place, user, content).await["id"].clone()
    };
    say(&guild, &ann, "@everyone, before Ben joined").await;
    let mut roles = Vec::new();
    for _ in 0..2 {
        let path = format!("v10/guilds/{}/roles", guild.id);
        roles.push(text(&a.call_ok("POST", &path, &ann.token, json!({})).await["id"]));
    }
    a.join(&guild, &ben).await;
    let grant = format!("v10/guilds/{}/members/{}/roles/{}", guild.id, ben.id, roles[0]);
    a.call_ok("PUT", &grant, &ann.token, Value::Null).await;
    let by_name = say(&guild, &ann, &format!("<@{}>", ben.id)).await;
    let by_role = say(&guild, &ann, &format!("<@&{}>", roles[0])).await;
    say(&guild, &ann, &format!("<@&{}> <@{}>", roles[1], ann.id)).await;
    say(&guild, &ben, &format!("<@{}>", ben.id)).await;
    let everyone = say(&guild, &ann, "@everyone").await;
    let states = format!("v10/users/@me/guilds/{}/read-states", guild.id);
    position(&a, &states, &ben, &[&everyone, &by_role, &by_name]).await;

    // A first DM is unread although its recipient has never seen the channel.
    let opened =
        a.call_ok("POST", "v10/users/@me/channels", &ann.token, json!({"recipient_id": ben.id})).await;
    let direct = say(&TestGuild { id: String::new(), channel: text(&opened["id"]) }, &ann, "psst").await;
    assert_eq!(position(&a, "v10/users/@me/read-states", &ben, &[&direct]).await, "0");
    position(&a, "v10/users/@me/read-states", &ann, &[]).await;

    // An ack that arrives late changes nothing and is not dispatched, unless it is manual.
    let b = start().await;
    let (mut bens, mut anns) = (b.session(&ben, 0).await, b.session(&ann, ALL_INTENTS).await);
    let message = |id: &Value| format!("v10/channels/{}/messages/{}", guild.channel, text(id));
    for (id, manual, expected) in
        [(&by_role, false, &by_role), (&by_name, false, &by_role), (&by_name, true, &by_name)]
    {
        a.call_ok("POST", &format!("{}/ack", message(id)), &ben.token, json!({ "manual": manual })).await;
        assert_eq!(&b.call_ok("GET", &states, &ben.token, Value::Null).await[0]["last_message_id"], expected);
    }
    for (id, manual) in [(&by_role, false), (&by_name, true)] {
        let expected = json!({"channel_id": guild.channel, "message_id": id, "manual": manual});
        assert_eq!(bens.next_dispatch("MESSAGE_ACK").await, expected);
    }
    a.call_ok("DELETE", &message(&everyone), &ann.token, Value::Null).await;
    assert!(anns.dispatches_until("MESSAGE_DELETE").await.iter().all(|(t, _)| t != "MESSAGE_ACK"));

    a.kill();
    assert_eq!(position(&b, &states, &ben, &[&by_role]).await, by_name);

    // Newer positions in 2,000 other channels displace this one, whose older messages must not become unread.
    let Some(postgres) = postgres else { return };
    let newer = text(&by_role);
    for shard in 0..config().shards {
        let table = format!("chat_{shard}.chat_read_states");
        let rows =
            format!("SELECT hk, user_id, guild_id, n, {newer} FROM {table}, generate_series(1, 2000) AS n");
        postgres.psql(format!("INSERT INTO {table} {rows}").as_bytes()).unwrap();
    }
    assert_eq!(position(&b, &states, &ben, &[]).await, by_role);
}

#[tokio::test]
async fn read_states_on_sqlite() {
    read_states_are_shared_and_durable(None).await;
}

#[tokio::test]
async fn read_states_on_postgresql() {
    needs!(POSTGRES);
    let postgres = Cluster::start_new(&[]).await.unwrap();
    read_states_are_shared_and_durable(Some(&postgres)).await;
}
