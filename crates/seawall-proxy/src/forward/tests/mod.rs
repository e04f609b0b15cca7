//! The mechanisms that a handler can ask for, seen from a client and a backend.

mod fixture;

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use http::Version;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::fixture::{Event, Fixture, in_time, read_until};
use crate::content::{FileRange, Part};
use crate::handler::End;

const VERSIONS: [Version; 2] = [Version::HTTP_11, Version::HTTP_2];

/// 3 MB with a prime period, so that a misplaced block shows.
fn large_body() -> Vec<u8> {
    (0..251).collect::<Vec<u8>>().repeat(12_000)
}

fn whole_file(data: &[u8]) -> FileRange {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(data).unwrap();
    FileRange { file: Arc::new(file), offset: 0, len: data.len() as u64, is_remote: false }
}

#[tokio::test]
async fn parts_arrive_in_order_however_they_are_read() {
    let data = large_body();
    let file = whole_file(&data);
    let parts = vec![
        Part::File(FileRange { offset: 5, len: 10, ..file.clone() }),
        Part::Bytes("between".into()),
        Part::File(FileRange { len: 0, ..file.clone() }),
        Part::File(FileRange { offset: 1, len: 99_999, is_remote: true, ..file.clone() }),
        Part::File(file),
    ];
    let fixture = Fixture::start(parts).await;

    for version in VERSIONS {
        for (path, mark) in [("/file", ""), ("/file/encoded", "!")] {
            let expected = [&data[5..15], b"between", &data[1..100_000], &data, mark.as_bytes()].concat();
            assert!(fixture.get(version, path, async {}).await == expected, "{version:?} {path}");
            assert_eq!(fixture.event().await, Event::Ended(End::Complete, expected.len() as u64));
        }
    }
}

#[tokio::test]
async fn file_that_has_shrunk_breaks_a_get_but_not_a_head() {
    let file = FileRange { len: 90_000, ..whole_file(&[7; 30_000]) };
    let fixture = Fixture::start(vec![Part::File(file)]).await;
    let mut client =
        fixture.send("HEAD /file HTTP/1.1\r\nHost: a\r\n\r\nGET /file HTTP/1.1\r\nHost: a\r\n\r\n").await;

    for event in [Event::Ended(End::Complete, 0), Event::Ended(End::Broken, 30_000)] {
        assert!(read_until(&mut client, "\r\n\r\n").await.to_lowercase().contains("content-length: 90000"));
        assert_eq!(fixture.event().await, event);
    }
    assert_eq!(in_time(client.read_to_end(&mut Vec::new())).await.unwrap(), 30_000);
}

#[tokio::test]
async fn buffering_frees_the_backend_while_the_client_is_stalled() {
    let data = large_body();
    let dir = tempfile::tempdir().unwrap();
    let fixture = Fixture::start(Vec::new()).await;
    // Room for one response, so each must return its space.
    fixture.engine.set_buffer_files(dir.path().to_owned(), data.len() as u64);

    for version in VERSIONS {
        for (path, mark) in [("/9000000", ""), ("/9000000/encoded", "!")] {
            let pause = async {
                assert_eq!(fixture.event().await, Event::Received);
                assert_eq!(dir.path().read_dir().unwrap().count(), 0, "the file has a name");
            };
            let (body, ()) = tokio::join!(fixture.get(version, path, pause), fixture.respond(&data));
            assert!(body == [data.as_slice(), mark.as_bytes()].concat(), "{version:?} {path}");
            assert_eq!(fixture.event().await, Event::Ended(End::Complete, body.len() as u64));
        }
    }
}

#[tokio::test]
async fn buffering_stops_at_its_limits_and_loses_nothing() {
    let data = large_body();
    let dir = tempfile::tempdir().unwrap();
    for (path, subdir, space) in [
        ("/0", "", 1 << 30),
        ("/500000", "", 1 << 30),
        ("/9000000", "", 500_000),
        ("/9000000", "missing", 1 << 30),
    ] {
        let fixture = Fixture::start(Vec::new()).await;
        fixture.engine.set_buffer_files(dir.path().join(subdir), space);

        let pause = async {
            let event = tokio::time::timeout(Duration::from_millis(300), fixture.event()).await;
            assert_eq!(event.ok(), None, "{path} {subdir} {space}");
        };
        let (body, ()) = tokio::join!(fixture.get(Version::HTTP_2, path, pause), fixture.respond(&data));
        assert!(body == data, "{path} {subdir} {space}");
    }
}

#[tokio::test]
async fn encoder_is_flushed_when_the_backend_pauses() {
    let fixture = Fixture::start(Vec::new()).await;
    let mut client = fixture.send("GET /encoded HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut backend = fixture.accept().await;

    backend.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nfirst\r\n").await.unwrap();
    read_until(&mut client, "first\r\n").await;

    backend.write_all(b"0\r\nSum: 1\r\n\r\n").await.unwrap();
    assert_eq!(read_until(&mut client, "\r\n\r\n").await, "1\r\n!\r\n0\r\nSum: 1\r\n\r\n");
}

#[tokio::test]
async fn awaited_subrequest_is_bounded_and_cancelled_with_its_client() {
    const REQUEST: &str = "GET /fetch HTTP/1.1\r\nHost: a\r\n\r\n";
    let fixture = Fixture::start(Vec::new()).await;
    for (body, status) in [("four", "200"), ("longer", "502")] {
        let mut client = fixture.send(REQUEST).await;
        fixture.respond(body.as_bytes()).await;
        assert!(read_until(&mut client, "\r\n").await.contains(status), "{body}");
    }

    let client = fixture.send(REQUEST).await;
    let mut backend = fixture.accept().await;
    drop(client);
    assert!(in_time(backend.read_u8()).await.is_err());
}

#[tokio::test]
async fn queued_request_starts_expires_or_is_abandoned() {
    let fixture = Fixture::start(Vec::new()).await;
    drop(fixture.send("GET /queue/forever HTTP/1.1\r\nHost: a\r\n\r\n").await);
    assert_eq!(fixture.event().await, Event::Ended(End::Abandoned, 0));

    let mut client = fixture.send("GET /queue/expired HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(read_until(&mut client, "\r\n").await.contains("503"));

    // Neither has connected, so the backend's first connection is this request's.
    let (body, ()) =
        tokio::join!(fixture.get(Version::HTTP_2, "/queue/granted", async {}), fixture.respond(b"hi"));
    assert_eq!(body, b"hi");
}

#[tokio::test]
async fn write_on_a_connection_that_was_reset_is_not_forwarded() {
    for is_new in [false, true] {
        let fixture = Fixture::start(Vec::new()).await;
        let (used, mut backend) = fixture.fill_pool().await;
        let write_and_reset = async {
            let mut client = if is_new { fixture.send("").await } else { used };
            client.write_all(b"DELETE /idempotent HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
            socket2::SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
        };
        fixture.while_frozen(write_and_reset).await;
        assert_eq!(fixture.event().await, Event::Ended(End::Abandoned, 0));

        let first_byte = in_time(backend.read_u8()).await;
        assert!(first_byte.is_err(), "the write was forwarded; is_new: {is_new}");
    }
}

#[tokio::test]
async fn write_that_arrives_with_its_rst_stream_is_not_forwarded() {
    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, stream];
        frame.extend_from_slice(payload);
        frame
    }

    let fixture = Fixture::start(Vec::new()).await;
    let (_used, mut backend) = fixture.fill_pool().await;
    let input = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        // SETTINGS.
        frame(4, 0, 0, b""),
        // HEADERS of a POST with a Content-Length of 1, DATA, and RST_STREAM with CANCEL.
        frame(1, 4, 1, b"\x83\x86\x04\x0b/idempotent\x01\x01a\x0f\x0d\x011"),
        frame(0, 1, 1, b"x"),
        frame(3, 0, 1, &[0, 0, 0, 8]),
        // HEADERS of a GET.
        frame(1, 5, 3, b"\x82\x86\x04\x0b/idempotent\x01\x01a"),
    ];
    let mut client = fixture.send("").await;
    client.write_all(&input.concat()).await.unwrap();

    let head = read_until(&mut backend, "\r\n\r\n").await;
    assert!(head.starts_with("GET "), "{head}");
}

#[tokio::test]
async fn tunnel_starts_after_the_request_body() {
    let fixture = Fixture::start(Vec::new()).await;
    for (framing, sent, forwarded) in [
        ("Content-Length: 2", "{}raw", "{}raw"),
        ("Transfer-Encoding: chunked", "2;x\r\n{}\r\n0\r\n\r\nraw", "2\r\n{}\r\n0\r\n\r\nraw"),
    ] {
        let head =
            format!("POST / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n{framing}\r\n\r\n");
        let mut client = fixture.send(&head).await;
        let mut backend = fixture.accept().await;
        backend
            .write_all(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\nout")
            .await
            .unwrap();
        assert!(read_until(&mut client, "\r\n\r\n").await.starts_with("HTTP/1.1 101"));

        client.write_all(sent.as_bytes()).await.unwrap();
        assert_eq!(read_until(&mut backend, "raw").await, forwarded);
        assert_eq!(read_until(&mut client, "out").await, "out");

        drop((client, backend));
        assert_eq!(fixture.event().await, Event::Ended(End::Complete, 3));
    }
}

#[tokio::test]
async fn declined_upgrade_with_a_body_ends_its_backend_connection() {
    let fixture = Fixture::start(Vec::new()).await;
    let mut client = fixture
        .send("POST / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 2\r\n\r\n{}")
        .await;
    let mut backend = fixture.accept().await;
    read_until(&mut backend, "{}").await;
    backend.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    read_until(&mut client, "\r\n\r\n").await;

    let closed = tokio::time::timeout(Duration::from_secs(20), backend.read_u8()).await;
    assert!(matches!(closed, Ok(Err(_))), "the connection was kept");
}
