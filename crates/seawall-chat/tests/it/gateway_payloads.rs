//! Checks HELLO, READY and GUILD_CREATE against golden payloads that four client libraries accept: every
//! field must be present with the same type.

use seawall_chat::Config;
use serde_json::{Value, json};

use crate::gateway_support::{ALL_INTENTS, Client, Process, config};

const HELLO: &str = r#"{"op":10,"s":null,"t":null,"d":{"heartbeat_interval":41250}}"#;
const READY: &str = include_str!("../golden/ready.json");
const GUILD_CREATE: &str = include_str!("../golden/guild_create.json");

/// Asserts that `actual` has every field of `golden` with the same type. Arrays are compared by their first
/// element.
fn compare(path: &str, golden: &Value, actual: &Value) {
    match (golden, actual) {
        (Value::Object(golden), Value::Object(actual)) => {
            for (key, value) in golden {
                let found = actual.get(key).unwrap_or_else(|| panic!("{path}.{key} is missing"));
                compare(&format!("{path}.{key}"), value, found);
            }
        }
        (Value::Array(golden), Value::Array(actual)) => {
            if let (Some(golden), Some(actual)) = (golden.first(), actual.first()) {
                compare(&format!("{path}[0]"), golden, actual);
            }
            assert!(golden.is_empty() || !actual.is_empty(), "{path} is empty");
        }
        // A null in the golden payload allows any value.
        (Value::Null, _) => {}
        (golden, actual) => {
            let same = std::mem::discriminant(golden) == std::mem::discriminant(actual);
            assert!(same, "{path}: {actual} instead of something like {golden}");
        }
    }
}

#[tokio::test]
async fn initial_payloads_have_all_golden_fields() {
    let heartbeat_interval = Config::default().heartbeat_interval;
    let server = Process::standalone(Config { heartbeat_interval, ..config() }).await;
    let ann = server.create_user("ann").await;
    let guild = server.create_guild(&ann).await;
    let mut client = Client::connect_raw(server.addr, "?v=10&encoding=json").await;
    let golden: Value = serde_json::from_str(HELLO).unwrap();
    assert_eq!(client.next().await, golden);
    client
        .send(2, json!({"token": format!("Bot {}", ann.token), "intents": ALL_INTENTS, "shard": [0, 1]}))
        .await;
    let ready = client.next().await;
    compare("READY", &serde_json::from_str(READY).unwrap(), &ready);
    assert_eq!(ready["d"]["guilds"], json!([{"id": guild.id, "unavailable": true}]));
    assert_eq!(ready["d"]["resume_gateway_url"], format!("ws://{}", server.addr));
    assert_eq!(ready["d"]["shard"], json!([0, 1]));
    let session = ready["d"]["session_id"].as_str().unwrap();
    assert!(session.len() == 32 && session.bytes().all(|b| b.is_ascii_hexdigit()), "{session}");
    let guild_create = client.next().await;
    compare("GUILD_CREATE", &serde_json::from_str(GUILD_CREATE).unwrap(), &guild_create);
    assert_eq!(guild_create["d"]["members"][0]["user"]["id"], ann.id);
}
