//! Parsing and validation of the section.

use super::*;

#[test]
fn default_config_is_valid_and_round_trips() {
    let default = Config::default();
    assert_eq!(default.check(), [] as [&str; 0]);
    let text = toml::to_string(&default).unwrap();
    assert_eq!(toml::from_str::<Config>(&text).unwrap(), default, "{text}");
}

#[test]
fn partial_breaker_section_keeps_balancer_defaults() {
    let config: Config =
        toml::from_str::<Config>("[breaker]\nopen = { for = '5s' }\nhalf_open.admit = 7").unwrap();
    let preset = breaker::Policy::failure_ratio();
    assert_eq!((config.breaker.open.for_, config.breaker.half_open.admit), (Duration::from_secs(5), 7));
    assert_eq!((&config.breaker.trip, config.breaker.half_open.close_after), (&preset.trip, 3));
    let error = toml::from_str::<Config>("[breaker]\nopn = {}").unwrap_err().to_string();
    assert!(error.contains("opn"), "{error}");
}

#[test]
fn both_probe_profiles_are_valid() {
    for probe in [Probe::default(), Probe::slow()] {
        assert_eq!(Config { probe, ..Config::default() }.check(), [] as [&str; 0]);
    }
}

#[test]
fn check_reports_all_errors_at_once() {
    let text = r#"
        listen = "127.0.0.1:1"
        in_flight_max = 0
        deadline = "1ms"
        connect_timeout = "0s"
        try_timeout = "3s"
        panic_threshold = 1.5
        admin.listen = "127.0.0.1:1"
        retry = { attempts = 9, backoff.base = "0s" }
        retry_budget.ratio = 2.0
        probe = { path = "ready", fall = 0 }
        breaker.trip = []
        [[route]]
        host = "a b"
        service = "links"
        [[route]]
        host = "two.test"
        service = "links"
        backends = ["127.0.0.1:2"]
        [[route]]
        host = "TWO.test"
        [[route]]
        host = "*.test"
        path_prefix = "api"
        service = "Link Service"
        [[route]]
        host = "*"
        backends = ["127.0.0.1:0", "127.0.0.1:0"]
    "#;
    let errors = toml::from_str::<Config>(text).unwrap().check();
    let keys: Vec<&str> = errors.iter().map(|w| w.split_once(": ").unwrap().0).collect();
    assert_eq!(
        keys,
        [
            "balancer.in_flight_max",
            "balancer.deadline",
            "balancer.connect_timeout",
            "balancer.try_timeout",
            "balancer.panic_threshold",
            "balancer.retry.attempts",
            "balancer.retry_budget.ratio",
            "balancer.probe.path",
            "balancer.probe.fall",
            "balancer.breaker.trip",
            "balancer.admin.listen",
            "balancer.route[0].host",
            "balancer.route[1].service",
            "balancer.route[2].host",
            "balancer.route[2].service",
            "balancer.route[3].path_prefix",
            "balancer.route[3].service",
            "balancer.route[4].backends",
            "balancer.route[4].backends",
        ],
        "{errors:#?}"
    );
}

#[test]
fn unknown_key_is_rejected_by_name() {
    for text in ["listn = '127.0.0.1:1'", "[probe]\nlistn = 1", "[[route]]\nhost = '*'\nlistn = 1"] {
        let error = toml::from_str::<Config>(text).unwrap_err().to_string();
        assert!(error.contains("listn"), "{error}");
    }
}

/// The errors of a section, from parsing or from checking.
fn errors(text: &str) -> String {
    toml::from_str::<Config>(text).map_or_else(|error| error.to_string(), |config| config.check().join("\n"))
}

#[test]
fn each_mistake_is_reported_with_its_key_and_value() {
    let route = |keys: &str| format!("[[route]]\nservice = 'a'\n{keys}");
    let backends = |list: &str| format!("[[route]]\nbackends = [{list}]");
    let pool = |keys: &str| format!("[pool.p]\nservice = 'a'\n{keys}");
    let listener = |keys: &str| format!("[[listener]]\nname = 'l'\nlisten = '127.0.0.1:1'\n{keys}");
    for (text, expected) in [
        (backends("'localhost'"), "route[0].backends: invalid address \"localhost\""),
        (backends("'10.0.0.300:80'"), "invalid address \"10.0.0.300:80\""),
        (backends("'http://localhost:3000'"), "omit the scheme"),
        (backends("'localhost:8080'"), "localhost:8080 is this balancer's own port"),
        (format!("listen = '0.0.0.0:80'\n{}", backends("'127.0.0.2:80'")), "requests would loop"),
        (backends("{ address = 'a:1', weight = 1001 }"), "a:1 has weight 1001"),
        (backends("{ address = 'a:1', wieght = 1 }"), "invalid backend"),
        (route("pool = 'p'"), "route[0].service: set exactly one of"),
        ("[[route]]\npool = 'p'".to_owned(), "route[0].pool: no pool is named \"p\""),
        (pool("[[route]]\nsplit = [{ pool = 'p', weight = 0 }]"), "route[0].split: use weights"),
        ("[[route]]\nredirect = { to = '/', status = 200 }".to_owned(), "redirect.status: use 301"),
        (route("path = '/a/../b'"), "route[0].path: invalid path \"/a/../b\""),
        (route("path = '/a'\npath_prefix = '/a'"), "either path or path_prefix"),
        (route("buffer_body = true"), "buffer_body: also set body_max"),
        (route("path = '/*.php'"), "path: \"/*.php\" has no wildcards"),
        ("[[route]]\nredirect.to = 'www.a.test{path}'".to_owned(), "redirect.to: start with a scheme"),
        (route("strip_prefix = true"), "strip_prefix: also set path_prefix"),
        (route("methods = ['get']"), "invalid method \"get\""),
        (route("listeners = ['x']"), "no listener is named \"x\""),
        (route("request_headers.set.Content-Length = '1'"), "the balancer handles Content-Length itself"),
        (route("response_headers.add.a = '{host}'"), "a has a placeholder"),
        (route("idle_timeout = '0s'"), "route[0].idle_timeout: use a positive duration"),
        (
            route("path_prefix = '/é'\n") + &route("path_prefix = '/%C3%A9'"),
            "route[1].host: an earlier route",
        ),
        (pool("hash_on = 'path'"), "pool.p.hash_on: also set algorithm"),
        (pool("hash_on = 'body'"), "invalid key \"body\""),
        (pool("hash_bound = 0.5"), "pool.p.hash_bound: use 1 to 10"),
        (pool("sticky_cookie = 'a b'"), "invalid cookie name"),
        (pool("probe.kind = 'grpc'"), "needs protocol = \"http2\""),
        (pool("retry.attempts = 6"), "pool.p.retry.attempts: use at most 7"),
        (pool("hedge.max = 9"), "pool.p.hedge.max"),
        (pool("tls.key_file = 'k'"), "pool.p.tls.key_file: also set cert_file"),
        (listener("protocol = 'https'"), "listener[0].protocol: \"https\" needs a certificate"),
        (listener("redirect_to_https = true"), "add an \"https\" listener"),
        (listener("client_ca_file = 'ca'"), "client certificates need"),
        (listener("") + &listener(""), "listener[1].name: an earlier listener"),
        ("[[listener]]\nname = 'l'\nlisten = '0.0.0.0:8080'".to_owned(), "name this listener \"default\""),
        (
            "[[listener]]\nname = 'l'\nlisten = '0.0.0.0:443'\nprotocol = 'https'".to_owned(),
            "route: an \"https\" listener would expose the default routes",
        ),
        ("trusted_proxies = ['10/8']".to_owned(), "invalid network \"10/8\""),
    ] {
        assert!(errors(&text).contains(expected), "{text}\n=> {}", errors(&text));
    }
    let valid =
        backends("'localhost:3000', 'unix:/run/a.sock', '[::1]:80', { address = 'a.test.:1', zone = 'a' }");
    assert_eq!(errors(&valid), "");
}

#[test]
fn probe_is_http_only_when_configured_or_for_own_services() {
    for (global, own, service, kind, path) in [
        ("", "", None, ProbeKind::Tcp, None),
        ("", "", Some("billing"), ProbeKind::Tcp, None),
        ("", "", Some("chat"), ProbeKind::Http, Some("/-/ready")),
        ("kind = 'http'", "", None, ProbeKind::Http, Some("/-/ready")),
        ("kind = 'tcp'", "", Some("links"), ProbeKind::Tcp, None),
        ("path = '/up'", "", None, ProbeKind::Http, Some("/up")),
        ("kind = 'tcp'", "path = '/own'", None, ProbeKind::Http, Some("/own")),
        ("path = '/up'", "kind = 'none'", None, ProbeKind::None, None),
    ] {
        let probe = toml::from_str::<Probe>(global).unwrap().for_pool(&toml::from_str(own).unwrap(), service);
        assert_eq!(
            (probe.kind, (kind == ProbeKind::Http).then_some(&*probe.path)),
            (kind, path),
            "{global} {own}"
        );
    }
}
