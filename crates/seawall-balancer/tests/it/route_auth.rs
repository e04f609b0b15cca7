//! Basic and forward authentication.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tempfile::NamedTempFile;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, wait_until};
use crate::route_rules::{get, start, values};
use crate::script::{Peer, Script};

const ANN: &str = "ann:open: sesame, please";

fn basic(credentials: &str) -> String {
    format!("authorization: Basic {}\r\n", STANDARD.encode(credentials))
}

/// One route with the user [`ANN`] and these further keys.
fn with_passwords(keys: &str) -> (Backend, Fixture, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, "\u{feff}# staff\nann:$apr1$saltsalt$X1.VTZvgn5r359jiGyLkN/:Ann\n").unwrap();
    let (backend, fixture) = start(&format!(
        "trusted_proxies = ['127.0.0.1']\n[[route]]\npool = 'app'\nbasic_auth.user_file = '{}'\n{keys}",
        file.path().display()
    ));
    (backend, fixture, file)
}

/// The test plays the service. `keys` are further keys of `forward_auth`.
fn with_service(keys: &str) -> (Backend, Script) {
    let backend = Backend::start(Behavior::Respond);
    let script = Script::start(&format!(
        "pool.site = {{ backends = ['{}'], stale_if_error = '1h' }}
        retry.attempts = 1
        route = [{{ pool = 'site', buffer_body = true, body_max = '1KiB', forward_auth = {{ pool = 'app', path = '/verify', {keys} }} }}]",
        backend.addr
    ));
    (backend, script)
}

fn respond(service: &mut Peer, status: u16, fields: &str) {
    service.send(&format!("HTTP/1.1 {status} X\r\n{fields}content-length: 0\r\nconnection: close\r\n\r\n"));
}

#[test]
fn only_a_password_in_the_current_file_is_admitted() {
    let (backend, fixture, file) =
        with_passwords("request_headers.set = { remote-user = '{user}', x-copy = '{header.absent}' }");
    assert_eq!(get(&fixture, "/", &basic(ANN)).status, 200);
    let head = backend.pop_request().head;
    assert_eq!(values(&head, "remote-user"), ["ann"]);
    assert!(!head.contains("x-copy"), "{head}");

    let two_users = format!("{}{}", basic(ANN), basic("root:"));
    for fields in [String::new(), basic("ann:"), basic("ann"), basic("bob:open: sesame, please"), two_users] {
        let response = get(&fixture, "/", &fields);
        assert_eq!(response.status, 401, "{fields}");
        assert_eq!(response.header("www-authenticate"), Some("Basic realm=\"Restricted\""));
    }
    assert_eq!(backend.requests(), 0);

    for (contents, status) in [("", 401), ("ann", 503)] {
        fs::write(&file, contents).unwrap();
        wait_until("the file is read again", || get(&fixture, "/", &basic(ANN)).status == status);
    }
}

#[test]
fn satisfy_combines_addresses_and_passwords() {
    for (satisfy, expected) in [("all", [401, 200, 403, 403]), ("any", [200, 200, 401, 200])] {
        let (_backend, fixture, _file) = with_passwords(&format!(
            "satisfy = '{satisfy}'\naccess = [{{ allow = '192.0.2.1' }}, {{ deny = 'all' }}]"
        ));
        let statuses = [(1, "a:b"), (1, ANN), (2, "a:b"), (2, ANN)].map(|(client, credentials)| {
            get(&fixture, "/", &format!("x-forwarded-for: 192.0.2.{client}\r\n{}", basic(credentials))).status
        });
        assert_eq!(statuses, expected, "{satisfy}");
    }
}

#[test]
fn another_spelling_is_redirected_to_the_route_that_authenticates() {
    let (backend, fixture, _file) = with_passwords("path_prefix = '/admin/'\n[[route]]\npool = 'app'");
    for (target, location) in [("/admin?a", "/admin/?a"), ("//ADMIN/A%20b", "/admin/A%20b")] {
        let response = fixture.get(target);
        assert_eq!((response.status, response.header("location")), (302, Some(location)));
    }
    assert_eq!(backend.requests(), 0);
}

#[test]
fn satisfy_combines_passwords_and_the_service() {
    let (_backend, service) =
        start("route = [{ headers.cookie = 's=1', respond = {} }, { respond.status = 403 }]");
    for (satisfy, expected) in [("all", [401, 401, 403, 200]), ("any", [401, 200, 200, 200])] {
        let (_backend, fixture, _file) = with_passwords(&format!(
            "satisfy = '{satisfy}'\nforward_auth = {{ pool = 'sso', path = '/' }}\n[pool.sso]\nbackends = ['{}']",
            service.data
        ));
        let statuses = [("a:b", 0), ("a:b", 1), (ANN, 0), (ANN, 1)].map(|(credentials, session)| {
            get(&fixture, "/", &format!("cookie: s={session}\r\n{}", basic(credentials))).status
        });
        assert_eq!(statuses, expected, "{satisfy}");
    }
}

#[test]
fn logins_and_guesses_count_once_against_the_rate_limit() {
    let (_backend, fixture, _file) = with_passwords("rate = { rate = '1/h', burst = 2 }");
    let statuses = [ANN, "ann:guess", ANN].map(|credentials| {
        get(&fixture, "/", &format!("x-forwarded-for: 192.0.2.1\r\n{}", basic(credentials))).status
    });
    assert_eq!(statuses, [200, 401, 429]);
}

#[test]
fn the_service_sees_the_routed_request_and_alone_supplies_the_identity() {
    let (backend, script) =
        with_service("copy_headers = ['remote-user', 'remote-groups', 'mail>x-mail'], copy_cookies = true");
    let forged = ["Remote-User", "Remote_Groups"].map(|name| format!("{name}: forged\r\n")).concat();
    let claims = "x-original-url: /public\r\nx-forwarded-for: 192.0.2.1\r\n";
    let mut client =
        script.request("POST //%61dmin?a", &format!("{forged}{claims}cookie: s=1\r\ncontent-length: 4\r\n"));
    client.send("body");

    let mut service = script.accept();
    let head = service.head();
    assert!(head.starts_with("get /verify ") && !head.contains("forged"), "{head}");
    for (name, value) in [
        ("cookie", "s=1"),
        ("x-forwarded-method", "post"),
        ("x-forwarded-for", "127.0.0.1"),
        ("x-forwarded-uri", "/admin?a"),
        ("x-original-url", "http://one.test/admin?a"),
    ] {
        assert_eq!(values(&head, name), [value]);
    }

    respond(&mut service, 200, "remote-user: ann\r\nmail: a@one.test\r\nset-cookie: s=2\r\n");
    assert_eq!(values(&client.head(), "set-cookie"), ["s=2"]);
    let received = backend.pop_request();
    assert!(!received.head.contains("forged"), "{}", received.head);
    assert_eq!(values(&received.head, "remote-user"), ["ann"]);
    assert_eq!(values(&received.head, "x-mail"), ["a@one.test"]);
    assert_eq!(received.body, b"body");
}

#[test]
fn any_status_but_2xx_denies() {
    let (backend, script) = with_service("login = '{auth_location}?rd={escaped_url}'");
    for (status, expected, location) in [
        (401, "302", "/login?rd=http%3a//one.test/a%3fb%26c"),
        (303, "303", "/login"),
        (403, "403", "/login"),
        (500, "503", ""),
        (502, "503", ""),
    ] {
        let (mut client, mut service) = script.forward("GET /a?b&c", "");
        respond(&mut service, status, "location: /login\r\n");

        let head = client.head();
        assert_eq!(&head[9..12], expected);
        assert_eq!(values(&head, "location").concat(), location);
    }
    assert_eq!(backend.requests(), 0);
}

#[test]
fn a_broken_or_silent_service_denies() {
    for response in ["", "nonsense\r\n\r\n", "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\ncut"] {
        let (backend, script) = with_service("timeout = '1m'");
        let (mut client, mut service) = script.forward("GET /", "");
        service.send(response);
        drop(service);
        assert_eq!(client.status(), 503, "{response}");
        assert_eq!(backend.requests(), 0);
    }

    let (_backend, script) = with_service("timeout = '50ms'");
    assert_eq!(script.fixture.get("/").error_code(), "auth_unavailable");
}

#[test]
fn an_authenticated_response_is_never_served_stale() {
    let (mut backend, script) = with_service("timeout = '1m'");
    let status = || {
        let (mut client, mut service) = script.forward("GET /", "");
        respond(&mut service, 200, "");
        client.status()
    };
    assert_eq!(status(), 200);

    backend.kill();
    assert!(status() >= 500);
}
