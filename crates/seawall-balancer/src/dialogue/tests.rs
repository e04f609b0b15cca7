//! Responses that are hard to get from a real server.

use super::*;

#[tokio::test]
async fn busy_servers_pass_and_unready_or_foreign_ones_fail() {
    let late = [vec![b'.'; RESPONSE_BYTES_MAX], b"ready".to_vec()].concat();
    let cases: &[(&str, &[u8], &str)] = &[
        ("postgres", b"R\0\0\0\x08\0\0\0\x03", "passed"),
        ("postgres", b"E\0\0\0\x0cC53300\0\0", "passed"),
        ("postgres", b"E\0\0\0\x16C57P03\0Mstarting\0\0", "responded: starting"),
        ("postgres", b"R\0\0\0\0", "not in the PostgreSQL protocol"),
        ("postgres", b"R\0\0", "broke"),
        ("mysql", b"\x01\0\0\0\x0a\x01\0\0\x02\xfe\x01\0\0\x04\0", "passed"),
        ("mysql", b"\x03\0\0\0\xff\x10\x04", "passed"),
        ("mysql", b"\x0a\0\0\0\xff\x69\x04blocked", "responded: blocked"),
        ("mysql", b"\x01\0\0\0\x0a\x0f\0\0\x02\xff\x15\x04#28000denied", "responded: denied"),
        ("mysql", b"SSH-2.0\r\n", "not in the MySQL protocol"),
        ("redis", b"-NOAUTH Authentication required.\r\n", "passed"),
        ("redis", b"-LOADING\r\n", "responded: LOADING"),
        ("redis", b"", "not in the Redis protocol"),
        ("expect", b"\xff ready\r\n", "passed"),
        ("expect", b"read", "lacks"),
        ("expect", late.as_slice(), "lacks"),
    ];

    for &(kind, response, expected) in cases {
        let mut stream = tokio::io::join(response, tokio::io::sink());
        let result = match kind {
            "postgres" => postgres(&mut stream, "").await,
            "mysql" => mysql(&mut stream, "probe").await,
            "redis" => redis(&mut stream).await,
            _ => expect(&mut stream, "", "ready").await,
        };
        let verdict = result.map_or_else(|error| error.to_string(), |()| "passed".to_owned());
        assert!(verdict.contains(expected), "{kind} {}: {verdict}", response.escape_ascii());
    }
}
