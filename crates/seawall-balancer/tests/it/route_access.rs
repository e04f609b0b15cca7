//! Address rules and fixed responses.

use std::fs;

use crate::route_rules::{get, start};
use crate::script::Script;

#[test]
fn the_first_matching_address_rule_decides() {
    let (backend, fixture) = start(
        "trusted_proxies = ['127.0.0.1']
        [[route]]
        pool = 'app'
        access = [{ deny = '192.0.2.9' }, { allow = ['192.0.2.0/24', '2001:db8::/32'] }, { deny = 'all' }]",
    );
    for (chain, status) in [
        ("192.0.2.1", 200),
        ("2001:db8::1", 200),
        ("192.0.2.9", 403),
        ("::ffff:192.0.2.9", 403),
        ("192.0.2.1, 203.0.113.1", 403),
        ("unknown", 403),
    ] {
        assert_eq!(get(&fixture, "/", &format!("x-forwarded-for: {chain}\r\n")).status, status, "{chain}");
    }
    assert_eq!(backend.requests(), 2);
}

#[test]
fn no_spelling_of_a_path_passes_a_deny_rule() {
    let (backend, fixture) = start(
        r"route = [
            { path_prefix = '/admin', pool = 'app', access = [{ allow = '192.0.2.1' }, { deny = 'all' }] },
            { path_regex = '^/uploads/.*\.php$', respond.status = 403 },
            { path_regex = '^/repos/[^/]+/keys$', respond.status = 403 },
            { path = '/api/heapDump', respond.status = 403 },
            { path_starts_with = '/api', replace_prefix = '/', pool = 'app' },
            { pool = 'app' },
        ]",
    );
    let denied = "/admin /admin/?a //admin /%61dmin /admin%2Fa /%2fadmin /./admin /a/../admin /a/%2e%2E/admin \
                  /../admin http://one.test/admin /uploads/a%2Ephp /uploads/%0A.php /uploads/%FF.php \
                  /ADMIN/a /a/../Admin /uploads/a.PHP/ /api/heapdump /api/heapDump/. /apiheapDump";
    let ambiguous = r"/admin;a /;/admin /;a%2Fb/admin /admin\a /%5Cadmin /a/..;/admin /a/..%2Fadmin /admin%00
                      /admin%0a /uploads/a.php;b /ADMIN%3Ba //a/admin /\a%5Cb/admin /repos/a%2Fb/keys";
    for (targets, status) in [(denied, 403), (ambiguous, 400)] {
        for target in targets.split_whitespace() {
            assert_eq!(get(&fixture, target, "x-forwarded-for: 192.0.2.1\r\n").status, status, "{target}");
        }
    }
    assert_eq!(backend.requests(), 0);

    for (target, forwarded) in [
        ("/admins;a", "/admins;a"),
        ("/bucket/./a/../key?b", "/bucket/./a/../key?b"),
        ("/admin/../a", "/a"),
        ("/a//../admin", "/a/admin"),
        ("/a/../admin/%2e%2e/b", "/b"),
        ("/../a", "/a"),
        ("/api/a/heapDump", "/a/heapDump"),
        (r"/api\a/heapDump", "/%5Ca/heapDump"),
    ] {
        assert_eq!(fixture.get(target).status, 200, "{target}");
        assert_eq!(backend.pop_request().head.split(' ').nth(1), Some(forwarded));
    }
}

#[test]
fn exceptions_to_a_deny_rule_stay_open() {
    let (_backend, fixture) = start(
        r"route = [
            { respond.status = 403 },
            { path_regex = '\.php$', respond.status = 403 },
            { path = '/docs', respond.status = 403 },
            { path_prefix = '/docs/', pool = 'app' },
            { path_prefix = '/docs/local', pool = 'app', access = [{ deny = '192.0.2.1' }] },
            { path_prefix = '/Public', before_regex = true, pool = 'app' },
            { path_regex = '^/Feed/$', pool = 'app' },
        ]",
    );
    for target in ["/docs/", "/docs/A%2Fb;c/", "/docs/LOCAL;a", "/Public/a;b", "/Public/a.php", "/Feed/"] {
        assert_eq!(fixture.get(target).status, 200, "{target}");
    }
}

#[test]
fn a_method_in_lower_case_does_not_pass_a_deny_rule() {
    let script = Script::start("route = [{ methods = ['DELETE'], respond.status = 403 }, { pool = 'app' }]");
    assert_eq!(script.request("delete /", "").status(), 400);
}

#[test]
fn a_rule_on_a_file_covers_the_paths_that_lead_to_it() {
    let root = tempfile::tempdir().unwrap();
    for name in ["a", "b", "c"] {
        fs::create_dir(root.path().join(name)).unwrap();
        fs::write(root.path().join(name).join("index.html"), name).unwrap();
    }
    let files = format!(
        "files = {{ root_dir = '{}', try = ['{{path}}', '{{path}}.html', '{{path}}/', '/a/index.html'] }}",
        root.path().display()
    );
    let (_backend, fixture) = start(&format!(
        "trusted_proxies = ['127.0.0.1']
        route = [
            {{ {files} }},
            {{ {files}, path = '/a/index.html', access = [{{ deny = '192.0.2.9' }}] }},
            {{ path = '/c/index.html', respond.status = 404 }},
            {{ {files}, path_starts_with = '/alias', replace_prefix = '/' }},
            {{ path_prefix = '/alias/a', respond.status = 403 }},
            {{ {files}, path = '/alias/a/', replace_prefix = '/a/' }},
            {{ path_regex = '^/alias/b/.*html', respond.status = 403 }},
        ]"
    ));

    for (client, targets, status) in [
        (9, "/a/ //%61/. /a/index /missing /alias/b/ /aliasb/ /aliasb/index.html /alias/missing", 403),
        (9, "/b/ /c/index /alias/c/ /alias/a/", 200),
        (9, "/c/", 404),
        (1, "/a/ /a/index /missing", 200),
    ] {
        for target in targets.split(' ') {
            let response = get(&fixture, target, &format!("x-forwarded-for: 192.0.2.{client}\r\n"));
            assert_eq!(response.status, status, "{client} {target}");
        }
    }
}

#[test]
fn fixed_responses_and_refusals_have_the_headers_of_their_route() {
    let (_backend, fixture) = start(
        "trusted_proxies = ['127.0.0.1']
        [[route]]
        respond = { body = '{}', content_type = 'application/json' }
        access = [{ deny = '192.0.2.9' }]
        rate = { rate = '1/h', burst = 1 }
        success_headers.set.cache-control = 'max-age=60'
        response_headers.add.access-control-allow-origin = '*'",
    );
    for (client, status, body) in [(1, 200, "{}"), (1, 429, "rate_limited"), (9, 403, "forbidden")] {
        let response = get(&fixture, "/", &format!("x-forwarded-for: 192.0.2.{client}\r\n"));
        assert_eq!(response.status, status);
        assert_eq!(response.header("access-control-allow-origin"), Some("*"), "{status}");
        assert_eq!(response.header("content-type"), Some("application/json"));
        assert_eq!(response.header("cache-control").is_some(), status == 200);
        assert!(response.into_text().contains(body), "{status}");
    }
}
