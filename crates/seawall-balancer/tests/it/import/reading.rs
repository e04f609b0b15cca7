//! Syntax, includes, and the list of notes.

use seawall_balancer::import::{self, Severity};

use super::{directory, import_file, places, section};
use crate::fixture::parse;

#[test]
fn debian_layout_is_read_and_reported_by_file_and_line() {
    let dir = directory(&[
        ("nginx.conf", "user www-data;\nevents { multi_accept on; }\nhttp { include sites-enabled/*; }"),
        ("sites-enabled/.swap", "}"),
        ("sites-enabled/b", "server { server_name b.test; return 204; # not read: {\n deny all; }"),
        ("sites-available/a", "server { location / { include snippets/proxy; } }"),
        ("snippets/proxy", "proxy_pass 'http://app';\n\nsub_filter \"a;\\\"}\" secret;"),
    ]);
    std::os::unix::fs::symlink("../sites-available/a", dir.path().join("sites-enabled/a")).unwrap();

    let whole = import_file(&dir, "nginx.conf");
    assert_eq!(places(&whole, Severity::Unneeded), ["nginx.conf:1", "nginx.conf:2"]);
    assert_eq!(places(&whole, Severity::Differs), ["proxy:3", "b:2"]);
    assert!(!whole.toml.contains("secret"));

    for imported in [whole, import_file(&dir, "sites-available/a")] {
        let config = parse(&section(&imported));
        let default = config.route.iter().find(|route| route.hosts == ["*"]).unwrap();
        assert_eq!(default.pool.as_deref(), Some("app"));
    }
}

#[test]
fn malformed_file_is_an_error_with_its_line() {
    let deep = "a {".repeat(10_000);
    for (text, expected) in [
        ("server {\nlisten 80;", "nginx.conf:2: unexpected end"),
        ("server {\ndeny all }", "nginx.conf:2: unexpected \";\""),
        ("root 'a;", "nginx.conf:1: unexpected end"),
        ("include nginx.conf;", "nested too deeply"),
        (deep.as_str(), "nested too deeply"),
    ] {
        let dir = directory(&[("nginx.conf", text)]);
        let error = import::nginx(&dir.path().join("nginx.conf"), dir.path()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn rule_that_cannot_be_translated_refuses_all_that_inherit_it() {
    for rule in [
        "include missing.conf;",
        "include missing/*.conf;",
        "include missing/*/rules.conf;",
        "if ($arg_a) { return 403; } set $arg_a 1;",
        "modsecurity on;",
        "access_by_lua_block { if x == '}' then return {} end }",
        "allow office.test; deny all;",
        "auth_basic $realm; auth_basic_user_file users;",
        "auth_request /missing/$arg_a;",
        "ssl_crl revoked.pem;",
        "if ($blocked) { return 403; }",
        "if ($cookie_a = 1) { set $stop 1; } if ($stop) { return 302 /login; }",
        "set_real_ip_from 10.0.0.1; real_ip_header CF-Connecting-IP; deny 192.0.2.1;",
    ] {
        let text = format!("server {{ root /srv;\n{rule}\nlocation /a {{ proxy_pass http://app; }} }}");
        let imported = import_file(&directory(&[("nginx.conf", text.as_str())]), "nginx.conf");
        assert_eq!(places(&imported, Severity::Refused), ["nginx.conf:2"], "{rule}");

        let routes = parse(&section(&imported)).route;
        let statuses: Vec<_> =
            routes.into_iter().map(|route| route.respond.map(|respond| respond.status)).collect();
        assert_eq!(statuses, [Some(403); 2], "{rule}");
    }
}

#[test]
fn port_that_rejects_all_handshakes_needs_no_certificate() {
    let text = "server { listen 80; } server { listen 443 ssl; ssl_reject_handshake on; }";
    let imported = import_file(&directory(&[("nginx.conf", text)]), "nginx.conf");
    assert_eq!(parse(&section(&imported)).listener.len(), 1);
}

#[test]
fn index_that_leads_to_another_file_is_reported() {
    for (step, count) in [("root /other;", 1), ("rewrite ^ /b.html;", 1), ("", 0)] {
        let text = format!("server {{ root /srv; location = /index.html {{ {step} }} }}");
        let imported = import_file(&directory(&[("nginx.conf", text.as_str())]), "nginx.conf");
        assert_eq!(places(&imported, Severity::Differs).len(), count, "{step}");
    }
}
