use bytes::Bytes;
use seawall_policy::Clock;

use super::*;
use crate::event::EventKind;
use crate::gateway::entry::to_session;
use crate::gateway::fixture::{Fixture, append, connect, identify, try_resume};
use crate::gateway::journal::RECORD_MAX;
use crate::gateway::session::SessionState;

#[tokio::test]
async fn local_resume_defeats_an_earlier_takeover_attempt() {
    let fixture = Fixture::new().await;
    let (hub, other, ann) = (fixture.hub().await, fixture.hub().await, fixture.create_user(5).await);
    let (conn, _client) = connect().await;
    let session = identify(&hub, &conn, &ann).await;
    // Another gateway has already read the session's record and journal.
    let stale = fixture.record(&session).await;
    let (conn, _client) = connect().await;
    assert!(try_resume(&hub, &conn, &ann, &session, 1).await);
    let expected = (stale.gateway.as_str(), stale.generation);
    let claimed = fixture.storage.session_take_over(&stale.id, expected, &other.env.gateway).await;
    assert!(!claimed.unwrap(), "the stale claim fails");
    // The journal's new checkpoint matches the record, so a later takeover succeeds.
    let (conn, _client) = connect().await;
    assert!(try_resume(&other, &conn, &ann, &session, 2).await);
    assert_eq!(fixture.record(&session).await.gateway, other.env.gateway);
}

#[tokio::test]
async fn local_resume_takes_no_position_and_survives_unexpected_claims() {
    let fixture = Fixture::new().await;
    let (hub, ann) = (fixture.hub().await, fixture.create_user(5).await);
    let (conn, _client) = connect().await;
    let session = identify(&hub, &conn, &ann).await;
    let (id, gateway) = (session.id.to_string(), hub.env.gateway.as_str());
    let before = fixture.storage.position(0).await.unwrap();
    // Claims that committed after their RESUME had given up.
    for generation in [0, 1] {
        assert!(fixture.storage.session_take_over(&id, (gateway, generation), gateway).await.unwrap());
    }
    for generation in [3, 4] {
        let (conn, _client) = connect().await;
        assert!(try_resume(&hub, &conn, &ann, &session, 1).await);
        assert_eq!(fixture.record(&session).await.generation, generation);
    }
    assert_eq!(fixture.storage.position(0).await.unwrap(), before);
}

#[tokio::test]
async fn first_of_two_concurrent_resumes_wins() {
    let fixture = Fixture::new().await;
    let (old, hub, ann) = (fixture.hub().await, fixture.hub().await, fixture.create_user(5).await);
    let (conn, _client) = connect().await;
    let session = identify(&old, &conn, &ann).await;
    let stale = fixture.record(&session).await;
    let (conn, _client) = connect().await;
    assert!(try_resume(&hub, &conn, &ann, &session, 1).await);
    let (second_conn, _client) = connect().await;
    // The second attempt read the record before the first one finished.
    let second = hub.handler.resume.resume_or_adopt(&second_conn, session.id, 1, &stale).await;
    assert!(matches!(second, Err(ResumeError::Close(CloseReason::Reconnect(_)))));
    let local = hub.log.session(session.id).expect("the session is still registered");
    assert!(local.lock().conn.as_ref().is_some_and(|current| Arc::ptr_eq(current, &conn)));
}

#[tokio::test]
async fn session_ended_during_takeover_cannot_be_attached() {
    let fixture = Fixture::new().await;
    let (hub, ann) = (fixture.hub().await, fixture.create_user(5).await);
    let (conn, _client) = connect().await;
    let session = identify(&hub, &conn, &ann).await;
    hub.sessions.end(&session);
    let cursor = session.lock().cursor.clone();
    let (second_conn, _client) = connect().await;
    let attached = hub.sessions.attach(&mut hub.log.lock(), &second_conn, &session, cursor, 1, true);
    assert!(matches!(attached, Err(ResumeError::Invalid(_))));
    assert!(session.lock().conn.is_none());
}

#[tokio::test]
async fn client_without_acks_does_not_pin_the_journal() {
    let fixture = Fixture::new().await;
    let (hub, ann, ben) = (fixture.hub().await, fixture.create_user(5).await, fixture.create_user(6).await);
    let ((silent, _client), (conn, _other)) = (connect().await, connect().await);
    let (silent, acking) = (identify(&hub, &silent, &ann).await, identify(&hub, &conn, &ben).await);
    let dispatch =
        |session: &Session| append(&hub, vec![to_session(session.id, EventKind::MessageCreate, "{}")]);
    dispatch(&silent);
    dispatch(&acking);
    hub.flusher.flush().await;
    fixture.clock.advance_monotonic(hub.env.checkpoint_max_age());
    {
        let SessionState { acks, cursor, .. } = &mut *acking.lock();
        acks.ack(cursor.seq, cursor, fixture.clock.now());
    }
    dispatch(&acking);
    hub.flusher.flush().await;
    hub.log.roll_journal(fixture.clock.now());
    assert_eq!((silent.checkpoint().cursor.seq, acking.checkpoint().cursor.seq), (2, 2));
    let (conn, _client) = connect().await;
    assert!(!try_resume(&hub, &conn, &ann, &silent, 1).await, "its acknowledged state has expired");
    assert!(try_resume(&hub, &conn, &ben, &acking, 2).await);
    let dir = journal::dir(&hub.env.journal_root, &hub.env.gateway);
    let loaded = Reader::open(&dir, &hub.env.boot_id).unwrap().load(1 << 20).unwrap();
    assert_eq!(loaded.checkpoints.values().map(|checkpoint| checkpoint.cursor.lsn).min(), Some(2));
}

#[tokio::test]
async fn replay_larger_than_a_record_is_too_far_behind() {
    let fixture = Fixture::new().await;
    let (hub, session) = (fixture.hub().await, SessionId([7; 16]));
    let large = to_session(session, EventKind::GuildCreate, Bytes::from(vec![b' '; RECORD_MAX / 2]));
    let failure =
        hub.log.append(&mut hub.log.lock(), vec![large.clone(), large]).expect_err("the batch is too large");
    assert!(matches!(append_failed(failure), ResumeError::Invalid(ResumeOutcome::TooFarBehind)));
}
