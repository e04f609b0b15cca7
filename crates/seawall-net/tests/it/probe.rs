use bytes::Bytes;
use http::{HeaderMap, Response};
use seawall_net::probe::{Check, run};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::timeout;

use crate::HANG;

async fn reason(stream: tokio::io::DuplexStream, check: Check<'_>) -> String {
    fn sendable<F: Send>(future: F) -> F {
        future
    }
    let result = timeout(HANG, sendable(run(Box::new(stream), check))).await.unwrap();
    result.err().map(|failure| failure.reason).unwrap_or_default()
}

#[tokio::test]
async fn http1_check_judges_the_final_status_while_the_connection_stays_open() {
    let invalid = "GET /up returned an invalid HTTP response";
    let endless = "HTTP/1.1 100 Continue\r\n\r\n".repeat(10_000);
    let large = format!("HTTP/1.1 200 OK\r\n\r\n{}", "x".repeat(40_000));
    for (response, expected, unread) in [
        ("HTTP/1.1 200 OK\r\n", "", false),
        ("HTTP/1.0 399 Other\r\n\r\n", "", false),
        (&large, "", false),
        (
            "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 503 No\r\n\r\n",
            "GET /up returned 503",
            false,
        ),
        ("HTTP/1.1 101 Switching Protocols\r\n\r\n", "GET /up returned 101", false),
        ("SSH-2.0-OpenSSH_9.2\r\n", invalid, false),
        (&endless, invalid, true),
    ] {
        let (client, mut server) = duplex(32 << 10);
        let backend = async {
            assert_eq!(server.write_all(response.as_bytes()).await.is_err(), unread);
            let mut request = String::new();
            server.read_to_string(&mut request).await.unwrap();
            request
        };
        // The backend runs first, so it finishes writing however late the check's timer is polled.
        let check = reason(client, Check::Http { host: "a", path: "/up" });
        let (request, reason) = tokio::join!(biased; backend, check);
        assert_eq!(reason, expected);
        assert_eq!(
            request,
            "GET /up HTTP/1.1\r\nHost: a\r\nUser-Agent: seawall-health-check\r\nConnection: close\r\n\r\n"
        );
    }
}

#[tokio::test]
async fn only_the_connect_check_passes_on_a_closed_connection() {
    for check in [
        Check::Connect,
        Check::Http { host: "a", path: "/" },
        Check::Http2 { host: "a", path: "/", tls: false },
        Check::Grpc { host: "a", service: "", tls: false },
    ] {
        let (client, mut server) = duplex(1024);
        server.shutdown().await.unwrap();
        assert_eq!(reason(client, check).await.is_empty(), check == Check::Connect, "{check:?}");
    }
}

#[tokio::test]
async fn http2_and_grpc_checks_judge_the_response() {
    let get = (Check::Http2 { host: "a", path: "/up", tls: true }, "https://a/up", &b""[..]);
    let uri = "http://a/grpc.health.v1.Health/Check";
    let grpc = (Check::Grpc { host: "a", service: "db", tls: false }, uri, &b"\0\0\0\0\x04\x0a\x02db"[..]);
    for ((check, uri, sent), status, body, code, expected) in [
        (get, 200, &b"ok"[..], "0", ""),
        (get, 500, b"", "0", "GET /up returned 500"),
        (grpc, 200, b"\0\0\0\0\x02\x08\x01", "0", ""),
        (grpc, 200, b"\0\0\0\0\x05\x12\x01x\x08\x01", "0", ""),
        (grpc, 200, b"\0\0\0\0\x02\x08\x02", "0", "NOT_SERVING"),
        (grpc, 200, b"\0\0\0\0\0", "0", "UNKNOWN"),
        (grpc, 200, b"\0\0\0\0\x02\x08", "0", "an invalid message"),
        (grpc, 200, b"\0\0\0\0\x02\x08\x01", "13", "grpc-status 13"),
        (grpc, 200, b"", "5", "does not know the service"),
        (grpc, 404, b"", "0", "HTTP status 404"),
    ] {
        let (client, server) = duplex(4096);
        let backend = async {
            let mut connection = h2::server::handshake(server).await.unwrap();
            let (mut request, mut respond) = connection.accept().await.unwrap().unwrap();
            let answer = async move {
                assert_eq!(request.uri(), uri);
                assert_eq!(request.body_mut().data().await.transpose().unwrap().unwrap_or_default(), sent);
                let head = Response::builder().status(status);
                if body.is_empty() {
                    respond.send_response(head.header("grpc-status", code).body(()).unwrap(), true).unwrap();
                    return;
                }
                let mut sender = respond.send_response(head.body(()).unwrap(), false).unwrap();
                sender.send_data(Bytes::from_static(body), false).unwrap();
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", code.parse().unwrap());
                sender.send_trailers(trailers).unwrap();
            };
            let _ = tokio::join!(answer, connection.accept());
        };
        let (reason, ()) = tokio::join!(reason(client, check), backend);
        assert!(
            reason.ends_with(expected) && reason.is_empty() == expected.is_empty(),
            "{expected}: {reason}"
        );
    }
}
