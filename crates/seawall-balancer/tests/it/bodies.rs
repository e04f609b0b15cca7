//! `body_max` and `buffer_body`.

use crate::script::Script;

const CHUNKED: &str = "transfer-encoding: chunked\r\n";

#[test]
fn body_above_the_limit_gets_413_and_never_reaches_the_backend_whole() {
    let script = Script::start("route = [{ pool = 'app', body_max = '1KiB' }]");
    assert_eq!(script.request("POST /", "content-length: 1025\r\n").status(), 413);
    let (mut client, mut backend) = script.forward("POST /", CHUNKED);
    client.send(&format!("400\r\n{}\r\n", "x".repeat(1024)));
    backend.read_to("x\r\n");
    client.send("1\r\ny\r\n0\r\n\r\n");
    assert_eq!((client.status(), &*backend.rest()), (413, ""));
}

#[test]
fn buffered_body_takes_no_backend_until_complete_and_has_a_length() {
    let script = Script::start("route = [{ pool = 'app', body_max = '1MiB', buffer_body = true }]");
    let mut slow = script.request("POST /slow", &format!("expect: 100-continue\r\n{CHUNKED}"));
    assert_eq!(slow.status(), 100);
    slow.send(&format!("20000\r\n{}\r\n", "x".repeat(0x20000)));
    let (mut other, mut backend) = (script.request("GET /other", ""), script.accept());
    assert!(backend.head().starts_with("get /other "));
    backend.send("HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n");
    assert_eq!(other.status(), 204);
    slow.send("3\r\nend\r\n0\r\n\r\n");
    let mut backend = script.accept();
    let head = backend.head();
    assert!(
        head.contains("content-length: 131075") && !head.contains("chunked") && !head.contains("expect"),
        "{head}"
    );
    assert_eq!(backend.read_to("end").len(), 131_075);
    backend.respond("done");
    assert_eq!(slow.status(), 200);
}

#[test]
fn buffering_ends_at_the_limit_and_on_silence() {
    let script = Script::start(
        "route = [{ pool = 'app', body_max = '1KiB', buffer_body = true, idle_timeout = '2s' }]",
    );
    let mut large = script.request("POST /", &format!("{CHUNKED}\r\n401\r\n{}", "x".repeat(1025)));
    assert_eq!([large.status(), script.request("POST /", CHUNKED).status()], [413, 408]);
}
