//! Regular expressions, plain prefixes, several hosts, and rewriting.

use crate::route_rules::{get, start, values};
use crate::script::Script;

#[test]
fn paths_take_precedence_as_in_nginx() {
    let (_backend, fixture) = start(
        r"route = [
            { respond.body = 'all' },
            { headers.upgrade = 'websocket', respond.body = 'upgrade' },
            { path_starts_with = '/doc', respond.body = 'text' },
            { path_prefix = '/docs', respond.body = 'segment' },
            { path_prefix = '/img', before_regex = true, respond.body = 'before' },
            { path_prefix = '/img/new', respond.body = 'longer' },
            { path_regex = '(?i)\.png$', respond.body = 'first' },
            { path_regex = '^/docs/a\.(png|gif)$', respond.body = 'second' },
            { path_regex = 'svg$', within = '/img', respond.body = 'nested' },
            { path = '/logo.png', respond.body = 'exact' },
            { hosts = ['a.test', '*.b.test'], respond.body = 'hosts' },
        ]",
    );
    for (target, route) in [
        ("/do?a.png", "all"),
        ("/docsx", "text"),
        ("/docs/a", "segment"),
        ("/docs/a.png", "first"),
        ("/docs/a.gif", "second"),
        ("/img/a.png", "before"),
        ("/img/new/a.PNG", "first"),
        ("/img/a.svg", "nested"),
        ("/img/new/a.svg", "longer"),
        ("/logo.png", "exact"),
    ] {
        assert_eq!(fixture.get(target).into_text(), route, "{target}");
    }
    for (host, route) in [("a.test", "hosts"), ("x.b.test", "hosts"), ("b.test", "all")] {
        assert_eq!(fixture.client().with_host(host).get("/").unwrap().into_text(), route, "{host}");
    }
    assert_eq!(get(&fixture, "/", "connection: upgrade\r\nupgrade: WebSocket\r\n").into_text(), "upgrade");
}

#[test]
fn rewritten_paths_keep_their_meaning_and_stay_under_their_prefix() {
    let (backend, fixture) = start(
        "route = [
            { pool = 'app', path_prefix = '/api', replace_prefix = '/v2/' },
            { pool = 'app', path_starts_with = '/files', replace_prefix = '/public/' },
            { pool = 'app', path_regex = '^/u/(?<id>.*)', rewrite.to = '/user?id={re.id}' },
            { pool = 'app', path_prefix = '/r', rewrite = { regex = '^/r/x(.*)', to = '/s/{re.1}?' } },
            { pool = 'app', path_prefix = '/s3', preserve_path = true },
            { pool = 'app', preserve_path = false },
            { path_regex = '^/old(.*)', redirect.to = '/{re.1}' },
        ]",
    );
    for (target, forwarded) in [
        ("/api?q", "/v2/?q"),
        ("//%61pi/a%2Fb?q", "/v2/a%2Fb?q"),
        ("/file%73x%20y", "/public/x%20y"),
        ("/files/a", "/public//a"),
        ("/u/1&admin=1?q", "/user?id=1%26admin%3D1&q"),
        ("/r/xa%3F%25%20%0D%0A?q", "/s/a%3F%25%20%0D%0A"),
        ("/r/y?q", "/r/y?q"),
        ("/s3/./a", "/s3/./a"),
        ("/b/./a", "/b/a"),
    ] {
        assert_eq!(fixture.get(target).status, 200, "{target}");
        assert_eq!(backend.pop_request().head.split(' ').nth(1), Some(forwarded));
    }

    for target in ["/files../secret", "/files%2e%2e/secret", "/r/x../secret"] {
        assert_eq!(fixture.get(target).error_code(), "bad_target", "{target}");
    }
    assert_eq!(fixture.get("/old/other.test").header("location"), Some("/other.test"));
}

#[test]
fn locations_from_a_backend_are_rewritten_by_the_first_matching_rule() {
    let script = Script::start(
        "route = [{ pool = 'app', rewrite_location = [
            { from = 'http://inner/', to = '/' }, { from = '/', to = '{scheme}://{host}/app/' }] }]",
    );
    for (name, sent, received) in [
        ("location", "http://inner/a?b", "/a?b"),
        ("location", "http://inner//other.test", "/other.test"),
        ("location", "/a", "http://one.test/app/a"),
        ("location", "http://other.test/", "http://other.test/"),
        ("refresh", "5; url=http://inner/a", "5; url=/a"),
    ] {
        let (mut client, mut backend) = script.forward("GET /", "");
        backend.send(&format!(
            "HTTP/1.1 302 Found\r\n{name}: {sent}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
        ));
        assert_eq!(values(&client.head(), name), [received]);
    }
}
