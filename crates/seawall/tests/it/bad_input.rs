//! Invalid requests, ports and data directories produce clear errors.

use std::fs;
use std::net::TcpListener;

use seawall_testkit::http::blocking::send;

use crate::harness::{Site, assert_exit, http_get, request, seawall};

#[test]
fn bad_requests_get_clear_errors_and_store_nothing() {
    let site = Site::temporary();
    let up = site.up_all(&[]);
    let taken = r#"{"url":"https://example.org/","alias":"spring"}"#;
    let api = "/api/v1/links";
    let post = |body: &[u8]| request(site.balancer, "POST", api, "links.localhost", &[], body);
    assert_eq!(post(taken.as_bytes()).status, 201);
    let before = link_count(&site);
    let large = format!(r#"{{"url":"https://example.org/{}"}}"#, "x".repeat(1 << 20));
    for (body, status, code) in [
        ("{", 400, "bad_json"),
        ("[]", 400, "bad_body"),
        (r#"{"url":"ftp://example.org/"}"#, 400, "bad_scheme"),
        (r#"{"url":"javascript:alert(1)"}"#, 400, "bad_scheme"),
        (r#"{"url":"http://127.0.0.1/"}"#, 400, "private_target"),
        (r#"{"url":"http://2130706433/"}"#, 400, "private_target"),
        (r#"{"url":"http://0x7f.1/"}"#, 400, "private_target"),
        (r#"{"url":"http://[::ffff:10.0.0.1]/"}"#, 400, "private_target"),
        (r#"{"url":"http://localhost:9/"}"#, 400, "private_target"),
        (r#"{"url":"http://links.localhost/x"}"#, 400, "own_domain"),
        (r#"{"url":"https://example.org/","alias":"a b"}"#, 400, "bad_alias"),
        (taken, 409, "alias_taken"),
        (&large, 413, "body_too_large"),
    ] {
        let response = post(body.as_bytes());
        let preview = &body[..body.len().min(80)];
        assert_eq!((response.status, &*response.error_code()), (status, code), "{preview}: {response:?}");
        assert!(response.json()["error"]["message"].as_str().unwrap().len() > 10, "{preview}");
    }
    let mut headers = format!("GET /{api} HTTP/1.1\r\nHost: links.localhost\r\n");
    for i in 0..10_000 {
        headers.push_str(&format!("X-{i}: y\r\n"));
    }
    for addr in [site.links, site.balancer, site.registry] {
        let response = send(addr, format!("{headers}\r\n").as_bytes(), true);
        assert_eq!((response.status, &*response.error_code()), (431, "head_too_large"));
    }
    let truncated =
        format!("POST {api} HTTP/1.1\r\nHost: links.localhost\r\nContent-Length: 40\r\n\r\n{{\"url\":");
    for addr in [site.links, site.balancer] {
        let response = send(addr, truncated.as_bytes(), true);
        assert_eq!((response.status, &*response.error_code()), (400, "incomplete_body"), "{response:?}");
    }
    assert_eq!(link_count(&site), before, "something was stored");
    let rss_kib = resident_kib(up.process.pid());
    assert!(rss_kib < 300 * 1024, "{rss_kib} KiB resident after bad input");
}

#[test]
fn port_in_use_error_names_owner_and_fix() {
    let site = Site::temporary();
    let _up = site.up_all(&[]);
    let mut failed = site.in_subdirectory("second").up(&["links"]);
    assert_eq!(failed.wait_exit(), Some(1));
    let stderr = failed.log();
    let line = stderr.lines().find(|l| l.starts_with("seawall: ")).unwrap();
    assert!(line.contains("another seawall") && line.contains("--set links.listen="), "{line}");

    let holder = TcpListener::bind("127.0.0.1:0").unwrap();
    let foreign = Site { links: holder.local_addr().unwrap(), ..site.in_subdirectory("third") };
    let mut failed = foreign.up(&["links"]);
    assert_eq!(failed.wait_exit(), Some(1));
    assert!(failed.log().contains("another process"), "{}", failed.log());
}

#[test]
fn bad_data_directory_exits_1_with_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    let newer = dir.path().join("newer");
    fs::create_dir(&newer).unwrap();
    fs::write(newer.join("format"), "99\n").unwrap();
    for (data, word) in [(file.join("below"), "--data DIR"), (newer, "newer seawall")] {
        let output =
            seawall(&["up", "links", "--data", data.to_str().unwrap(), "--set", "links.listen=127.0.0.1:0"]);
        let stderr = assert_exit(&output, 1, &[]);
        let lines: Vec<&str> = stderr.lines().filter(|l| l.starts_with("seawall: ")).collect();
        assert!(lines.len() == 1 && lines[0].contains(word), "{stderr}");
    }
}

#[test]
fn newer_store_file_is_rejected_in_one_line() {
    let site = Site::temporary();
    let mut up = site.start(&["links"]);
    up.process.terminate().unwrap();
    assert_eq!(up.wait_exit(), Some(0));
    drop(up);
    // The file format's version is SQLite's user_version, at bytes 60 to 63 of the header (big endian).
    let file = site.dir.join("data/links-0.db");
    let mut bytes = fs::read(&file).unwrap();
    bytes[60..64].copy_from_slice(&99_u32.to_be_bytes());
    fs::write(&file, bytes).unwrap();
    let mut failed = site.up(&["links"]);
    assert_eq!(failed.wait_exit(), Some(1), "{}", failed.log());
    let stderr = failed.log();
    assert!(
        stderr.lines().any(|l| l.starts_with("seawall: ") && l.contains("99") && l.contains("newer")),
        "{stderr}"
    );
}

#[test]
fn non_loopback_address_requires_opt_in() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let args = ["up", "links", "--data", data, "--set", "links.listen=192.0.2.1:7010"];
    assert_exit(&seawall(&args), 1, &["exposure.insecure"]);
    let output = seawall(&[&args[..], &["--set", "exposure.insecure=true"]].concat());
    assert!(String::from_utf8_lossy(&output.stderr).contains("exposure.token_file"));
}

fn link_count(site: &Site) -> usize {
    let page = http_get(site.links, "/api/v1/links?limit=1000");
    page.json()["links"].as_array().unwrap().len()
}

fn resident_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|l| l.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}
