//! Tests that a client which must identify again after lost commits gets the messages that survived.

use std::sync::Arc;

use seawall_chat::storage::SET;
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_store::Server;
use seawall_testkit::needs;
use seawall_testkit::wait::eventually;
use serde_json::json;
use tokio::task::spawn_blocking;

use crate::gateway_journal::{Listener, Site, resume, send};
use crate::gateway_support::{Process, TestGuild, TestUser};
use crate::rest_support::text;

async fn refuse(listener: Listener, process: &Process, user: &TestUser) {
    let (_, reply) = resume(listener.client, process, user).await;
    assert_eq!((&reply["op"], &reply["d"]), (&json!(9), &json!(false)));
}

/// Makes the database lose its events after `position` and start a new history, while its journals stay. That happens
/// when a journal is in another database than the guild.
async fn lose_events_after(site: &Site, position: &str) {
    let rewind = format!(
        "DELETE FROM chat_0.sw_log WHERE seq > {position}; UPDATE chat_0.sw_shard SET seq = {position};"
    );
    site.postgres.psql(rewind.as_bytes()).unwrap();
    let server = Server::parse(&site.postgres.url(), None).unwrap();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    spawn_blocking(move || seawall_store::adopt(&server, &[SET], &clock)).await.unwrap().unwrap();
}

fn position(site: &Site) -> String {
    site.postgres.psql(b"SELECT seq FROM chat_0.sw_shard;").unwrap().trim().to_owned()
}

#[tokio::test]
async fn new_session_gets_the_messages_that_survived_a_promotion_once() {
    needs!(POSTGRES);
    let mut site = Site::new().await;
    let a = site.start().await;
    let (ann, ben, guild) = a.seed().await;
    let hidden =
        json!({"name": "staff", "permission_overwrites": [{"id": guild.id, "type": 0, "deny": "1024"}]});
    let hidden = a.call_ok("POST", &format!("v10/guilds/{}/channels", guild.id), &ann.token, hidden).await;
    let hidden = TestGuild { id: guild.id.clone(), channel: text(&hidden["id"]) };
    // One client reads everything, and the other nothing.
    let (mut current, behind) = (Listener::new(&a, &ben, true).await, Listener::new(&a, &ben, false).await);
    let mut ids = vec![send(&a, &guild, &ann, 0).await];
    current.expect(&ids).await;

    let standby = site.postgres.start_standby("standby", &[]).await.unwrap();
    standby.promote();
    let lost = send(&a, &guild, &ann, 1).await;
    current.expect(&[ids[0].clone(), lost]).await;
    a.kill();
    site.postgres = standby;
    let (b, c) = (site.start().await, site.start().await);
    ids.push(send(&b, &guild, &ann, 2).await);
    send(&b, &hidden, &ann, 3).await;
    refuse(current, &b, &ben).await;
    refuse(behind, &b, &ben).await;
    ids.push(send(&b, &guild, &ann, 4).await);

    let (mut current, behind) = (Listener::new(&c, &ben, true).await, Listener::new(&b, &ben, false).await);
    ids.push(send(&b, &guild, &ann, 5).await);
    current.expect(&ids[1..]).await;
    // The messages are part of the new session, which can move before its client has them.
    behind.move_to(&c, &ben).await.expect(&ids).await;

    let count = b"SELECT count(*) FROM chat_0.chat_interrupted;";
    eventually("the records are used up", async || site.postgres.psql(count).unwrap().trim() == "0").await;
    let mut later = Listener::new(&b, &ben, true).await;
    later.expect(&[send(&b, &guild, &ann, 6).await]).await;
}

#[tokio::test]
async fn journal_that_outlives_its_events_neither_revives_them_nor_hides_their_successors() {
    needs!(POSTGRES);
    let site = Site::new().await;
    let a = site.start().await;
    let (ann, ben, guild) = a.seed().await;
    let (mut current, behind) = (Listener::new(&a, &ben, true).await, Listener::new(&a, &ben, false).await);
    let mut ids = vec![send(&a, &guild, &ann, 0).await];
    let fork = position(&site);
    current.expect(&[ids[0].clone(), send(&a, &guild, &ann, 1).await]).await;
    a.kill();
    lose_events_after(&site, &fork).await;

    let b = site.start().await;
    ids.push(send(&b, &guild, &ann, 2).await);
    refuse(behind, &b, &ben).await;
    Listener::new(&b, &ben, false).await.expect(&ids).await;
}

#[tokio::test]
async fn later_messages_are_sent_although_those_before_the_outage_have_left_the_change_stream() {
    needs!(POSTGRES);
    let site = Site::new().await;
    let a = site.start().await;
    let (ann, ben, guild) = a.seed().await;
    let listener = Listener::new(&a, &ben, true).await;
    site.refuse_appends(true);
    send(&a, &guild, &ann, 0).await;
    a.kill();
    site.refuse_appends(false);
    site.postgres.psql(b"DELETE FROM chat_0.sw_log; UPDATE chat_0.sw_shard SET trimmed = seq;").unwrap();
    lose_events_after(&site, &position(&site)).await;

    let b = site.start().await;
    let id = send(&b, &guild, &ann, 1).await;
    refuse(listener, &b, &ben).await;
    Listener::new(&b, &ben, true).await.expect(&[id]).await;
}
