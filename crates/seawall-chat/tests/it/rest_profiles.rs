//! Profiles in the history, and default avatars.

use serde_json::{Value, json};

use crate::rest_support::{setup, text};

#[tokio::test]
async fn history_has_the_present_names_of_members_and_former_members() {
    let (chat, f) = setup().await;
    let owner = &f.owner.token;
    let messages = format!("/channels/{}/messages", f.general);
    let first = chat.send(&f.general, &f.member.token, "question").await;
    let reply =
        json!({ "content": format!("<@{}>", f.member.id), "message_reference": { "message_id": first } });
    let reply = format!("{messages}/{}", text(&chat.post(&messages, owner, reply).await.ok()["id"]));
    chat.put(&format!("{messages}/pins/{first}"), owner, Value::Null).await.ok();

    let assert_name = async |name: &str| {
        for (path, user) in [
            (messages.clone(), "/1/author"),
            (messages.clone(), "/0/mentions/0"),
            (reply.clone(), "/referenced_message/author"),
            (format!("{messages}/pins"), "/items/0/message/author"),
        ] {
            assert_eq!(
                chat.get(&path, owner).await.ok().pointer(user).unwrap()["username"],
                name,
                "{path} {user}"
            );
        }
    };
    assert_name("member").await;

    chat.patch("/users/@me", &f.member.token, json!({ "username": "renamed" })).await.ok();
    let edited = chat.patch(&reply, owner, json!({ "flags": 4 })).await.ok();
    assert_eq!(edited["mentions"][0]["username"], "renamed");
    assert_name("renamed").await;

    chat.delete(&format!("/users/@me/guilds/{}", f.guild), &f.member.token).await.ok();
    chat.patch("/users/@me", &f.member.token, json!({ "username": "former" })).await.ok();
    assert_name("former").await;
}

#[tokio::test]
async fn six_default_avatars_need_no_token() {
    let (chat, _) = setup().await;
    for (name, status) in [("0.png", 200), ("5.png?size=64", 200), ("6.png", 404), ("x", 404)] {
        let response = chat.raw("GET", &format!("/embed/avatars/{name}"), "", b"").await;
        assert_eq!(response.status, status, "{name}");
        assert_eq!(response.body.starts_with(b"\x89PNG"), status == 200, "{name}");
    }
}
