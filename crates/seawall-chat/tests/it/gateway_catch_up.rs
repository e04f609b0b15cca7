//! Tests that a client which must identify again after lost commits gets the messages that survived.

use std::ops::ControlFlow;
use std::sync::Arc;

use seawall_chat::storage::{SCHEMA, SET};
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use seawall_store::Server;
use seawall_store::moving::{Plan, Reshard};
use seawall_testkit::needs;
use seawall_testkit::round_trips::RoundTrips;
use seawall_testkit::wait::eventually;
use serde_json::json;
use tokio::task::spawn_blocking;

use crate::gateway_journal::{Listener, Site, resume, send};
use crate::gateway_support::{Process, TestGuild, TestUser, config};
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

async fn split_and_roll_back(site: &Site) {
    let data = tempfile::tempdir().unwrap();
    let split = Reshard {
        data: data.path().to_owned(),
        databases: vec![Server::parse(&site.postgres.url(), None).unwrap()],
        sets: vec![(SET, SCHEMA)],
        plan: Plan::Split { shard: Some(0), to: None },
        clock: Arc::new(SystemClock::new()),
        seed: 1,
        failpoints: Default::default(),
    };
    let run = move || {
        split.run(|_| ControlFlow::Continue(())).unwrap();
        split.roll_back(|_| ControlFlow::Continue(())).unwrap();
    };
    spawn_blocking(run).await.unwrap();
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

/// The session's record beside the token, the fence, the journal, and the record again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resume_after_the_rollback_of_a_split_is_refused_within_four_round_trips() {
    needs!(POSTGRES);
    let site = Site::new().await;
    let a = site.start().await;
    let (ann, ben, guild) = a.seed().await;
    let mut client = Some(Listener::new(&a, &ben, true).await.client);
    a.kill();
    split_and_roll_back(&site).await;

    let relay = RoundTrips::start(site.postgres.address()).await.unwrap();
    let url = site.postgres.url().replace(&site.postgres.address().to_string(), &relay.address().to_string());
    let data = tempfile::tempdir().unwrap();
    let b = Process::start_on(data.path(), config(), Some(&url)).await;
    let attempt = async || {
        let (refused, reply) = resume(client.take().unwrap(), &b, &ben).await;
        assert_eq!((&reply["op"], &reply["d"]), (&json!(9), &json!(false)));
        client = Some(refused);
    };
    relay.assert_at_most(4, "a refused RESUME", attempt).await;

    let count = |table: &str| {
        let query = format!("SELECT count(*) FROM chat_0.{table};");
        site.postgres.psql(query.as_bytes()).unwrap().trim().to_owned()
    };
    assert_ne!(count("chat_journal_fences"), "0");
    assert_eq!(count("chat_interrupted"), "0");

    let mut listener = Listener::new(&b, &ben, true).await;
    listener.expect(&[send(&b, &guild, &ann, 0).await]).await;
}
