use crate::gateway::fixture::{Fixture, connect, identify, try_resume};

#[tokio::test]
async fn disconnected_client_does_not_trigger_a_takeover() {
    let fixture = Fixture::new().await;
    let (old, new, ann) = (fixture.hub().await, fixture.hub().await, fixture.create_user(5).await);
    let (conn, _client) = connect().await;
    let session = identify(&old, &conn, &ann).await;
    let record = fixture.record(&session).await;
    let (closed, client) = connect().await;
    drop(client);
    closed.stream.readable().await.unwrap();
    while !closed.is_peer_closed().await {
        tokio::task::yield_now().await;
    }
    assert!(!try_resume(&new, &closed, &ann, &session, 1).await);
    assert_eq!(fixture.record(&session).await, record);
    let (conn, _client) = connect().await;
    assert!(try_resume(&new, &conn, &ann, &session, 1).await);
}
