//! The balancer on several hosts, some of which go silent: their packets are dropped, and no error is reported.

mod anycast;
mod edge;
mod fixture;
mod kernel_l4;

use std::sync::Mutex;

use seawall_testkit::hosts::{Host, network};
use seawall_testkit::needs;
use serde_json::json;

use self::fixture::{Deployment, admin, curl, read, serving, up, write};
use crate::harness::{assert_contains, eventually};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// Whether the balancer's last log line about the backend's health says that it is down.
fn is_down(balancer: &Host, backend: &Host) -> bool {
    let (log, address) = (read(balancer, "up.stderr"), format!("{}:443", backend.ip()));
    let last = log.lines().rfind(|line| {
        line.contains(&address) && (line.contains("backend is down") || line.contains("backend is up"))
    });
    last.is_some_and(|line| line.contains("backend is down"))
}

#[test]
fn silent_http1_backend_causes_no_client_errors_and_returns() {
    needs!(CURL, HOSTS, NGINX);
    silence_a_backend_under_traffic("http1");
}

#[test]
fn silent_http2_backend_causes_no_client_errors_and_returns() {
    needs!(CURL, HOSTS, NGINX);
    silence_a_backend_under_traffic("http2");
}

fn silence_a_backend_under_traffic(protocol: &str) {
    let [client, edge, steady, flaky] = &network(["client", "edge", "steady", "flaky"]);
    let deployment = Deployment::new();
    let config = format!(
        "route = [{{ pool = 'web' }}]
        [balancer.pool.web]
        backends = ['{}:443', '{}:443']
        tls.ca_file = '{}'
        protocol = '{protocol}'
        algorithm = 'round-robin'
        probe.path = '/healthz'
        try_timeout = '2s'",
        steady.ip(),
        flaky.ip(),
        deployment.ca_file()
    );
    let _servers =
        [deployment.backend(steady), deployment.backend(flaky), deployment.balancer(edge, &config)];

    let responses = Mutex::new(String::new());
    let wait_for_responses = |backends: &[&Host]| {
        responses.lock().unwrap().clear();
        for backend in backends {
            eventually(backend.name(), || responses.lock().unwrap().contains(backend.name()));
        }
    };
    std::thread::scope(|scope| {
        let faults = scope.spawn(|| {
            wait_for_responses(&[steady, flaky]);
            flaky.silence().unwrap();
            eventually("the backend is down", || is_down(edge, flaky));
            wait_for_responses(&[steady]);
            flaky.restore().unwrap();
            eventually("the backend is up", || !is_down(edge, flaky));
            wait_for_responses(&[steady, flaky]);
        });
        while !faults.is_finished() {
            let bodies = deployment.get(client, edge, "/[1-20]");
            let bodies = bodies.unwrap_or_else(|error| panic!("{error}{}", read(edge, "up.stderr")));
            responses.lock().unwrap().push_str(&bodies);
        }
    });
}

#[test]
fn write_that_was_given_up_is_not_delivered_when_its_backend_returns() {
    needs!(CURL, HOSTS, NGINX);
    let [client, edge, silent, steady] = &network(["client", "edge", "silent", "steady"]);
    let deployment = Deployment::new();
    let pool = |keys: &str| {
        format!(
            "{{ backends = ['{}:443', '{}:443'], tls.ca_file = '{}', algorithm = 'round-robin', \
             probe.kind = 'none', {keys} backend_keepalive = '1h' }}",
            silent.ip(),
            steady.ip(),
            deployment.ca_file()
        )
    };
    let config = format!(
        "pool.retried = {}
        pool.hedged = {}
        pool.expired = {}
        pool.abandoned = {}
        route = [
            {{ path = '/retried', pool = 'retried' }},
            {{ path = '/hedged', pool = 'hedged' }},
            {{ path = '/expired', pool = 'expired', deadline = '2s' }},
            {{ path = '/abandoned', pool = 'abandoned' }},
        ]",
        pool("try_timeout = '2s',"),
        pool("hedge = { after = '2s' },"),
        pool(""),
        pool(""),
    );
    let _servers =
        [deployment.backend(silent), deployment.backend(steady), deployment.balancer(edge, &config)];
    let sockets = |state: &str| {
        let destination = silent.ip().to_string();
        let listed = edge.command("ss").args(["-Htn", "state", state, "dst", &destination]).output().unwrap();
        assert!(listed.status.success());
        String::from_utf8(listed.stdout).unwrap().lines().count()
    };

    for path in ["/retried", "/hedged", "/expired", "/abandoned"] {
        eventually("the pool has a connection to the backend", || {
            deployment.get(client, edge, path).is_ok_and(|body| body.contains(silent.name()))
        });
        let open = sockets("established");

        silent.silence().unwrap();
        let url = format!("https://{}{path}", edge.ip());
        eventually("a write has used that connection", || {
            drop(curl(client, &["--cacert", deployment.ca_file(), "--max-time", "4", "-X", "DELETE", &url]));
            sockets("established") < open
        });
        assert_eq!(sockets("fin-wait-1"), 0, "the kernel is still sending {path}");
        silent.restore().unwrap();
    }
}

#[test]
fn idle_connections_to_a_silent_backend_end_whatever_the_idle_timeout() {
    needs!(CURL, HOSTS, NGINX, OPENSSL);
    let [client, edge, silent, steady] = &network(["client", "edge", "silent", "steady"]);
    let deployment = Deployment::new();
    let (ip, tls) = (silent.ip(), format!("tls.ca_file = '{}'", deployment.ca_file()));
    let config = format!(
        "idle_timeout = '1h'
        probe.kind = 'none'
        pool.http1 = {{ backends = ['{ip}:443'], {tls} }}
        pool.http2 = {{ backends = ['{ip}:443'], {tls}, protocol = 'http2' }}
        pool.steady = {{ backends = ['{}:443'], {tls} }}
        pool.tcp = {{ backends = ['{ip}:443'], probe.kind = 'none' }}
        route = [
            {{ host = 'http1', pool = 'http1' }},
            {{ host = 'http2', pool = 'http2' }},
            {{ host = 'steady', pool = 'steady' }},
        ]
        [[balancer.listener]]\nname = 'tcp'\nlisten = '{}:444'\nprotocol = 'tcp'\npool = 'tcp'
        [exposure]\ninsecure = true",
        steady.ip(),
        edge.ip()
    );
    let _servers =
        [deployment.backend(silent), deployment.backend(steady), deployment.balancer(edge, &config)];

    let open = |(name, to, port, host, fields): (&'static str, &Host, u16, &str, &str)| {
        let request = format!("GET /idle/ HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n");
        let mut process =
            deployment.open(client, name, &format!("{}:{port}", to.ip()), &request, &["-quiet"]);
        eventually(name, || {
            process.check_alive().unwrap();
            read(client, &format!("{name}.stdout")).contains("first message")
        });
        (name, process)
    };
    // These show that neither idleness nor the silence itself ends a connection.
    let controls = [("steady", edge, 443, "steady", ""), ("direct", silent, 443, "any", "")].map(open);
    let mut cases = [
        ("stream", edge, 443, "http1", ""),
        ("websocket", edge, 443, "http1", "Connection: upgrade\r\nUpgrade: websocket\r\n"),
        ("http2", edge, 443, "http2", ""),
        ("tcp", edge, 444, "any", ""),
    ]
    .map(open);

    silent.silence().unwrap();
    for (name, process) in &mut cases {
        eventually(&format!("the {name} connection ends"), || process.check_alive().is_err());
    }
    for (_, mut process) in controls {
        process.check_alive().unwrap();
    }
}

#[test]
fn balancers_serve_while_the_registry_is_silent_and_catch_up() {
    needs!(CURL, HOSTS, NGINX);
    let names = ["client", "edge1", "edge2", "registry", "old", "new"];
    let [client, edge1, edge2, registry, old, new] = &network(names);
    let (deployment, address) = (Deployment::new(), format!("{}:8500", registry.ip()));
    let config = format!(
        "registry.listen = '{address}'\nregistry.advertise = '{}'
        exposure = {{ insecure = true, token_file = '{}' }}",
        registry.ip(),
        write(registry, "tokens", TOKEN)
    );
    let call = |path: &str, args: &[&str]| {
        curl(registry, &[args, &["--oauth2-bearer", TOKEN, &format!("http://{address}{path}")]].concat())
    };
    let _registry = serving(up(registry, "registry", &config), || call("/-/ready", &[]));
    // Moves the service to `backend`, and its route to a path with the backend's name.
    let publish = |backend: &Host| {
        let instance = json!({"Name": "web", "Address": backend.ip(), "Port": 443}).to_string();
        call("/v1/agent/service/register", &["-X", "PUT", "--data-binary", &instance]).unwrap();
        let document = format!("[[balancer.route]]\npath = '/{}'\npool = 'web'", backend.name());
        call("/v1/kv/edge/config", &["-X", "PUT", "--data-binary", &document]).unwrap();
    };
    publish(old);
    let _backends = [old, new].map(|host| deployment.backend(host));
    let edges = [edge1, edge2];
    let _balancers = edges.map(|edge| {
        let config = format!(
            "config_key = 'edge/config'
            route = [{{ path = '/file', pool = 'web' }}]
            pool.web = {{ service = 'web', tls.ca_file = '{}' }}
            [discovery]\nregistry = ['{address}']\ntoken_file = '{}'",
            deployment.ca_file(),
            write(edge, "token", TOKEN)
        );
        deployment.balancer(edge, &config)
    });
    let serves = |edge: &Host, backend: &Host| {
        let body = deployment.get(client, edge, &format!("/{}", backend.name()));
        body.is_ok_and(|body| body.trim() == backend.name())
    };
    let all_report = |state: &str| {
        edges.iter().all(|edge| admin(edge, "/-/ready")["state"].as_str().unwrap().starts_with(state))
    };
    let all_serve = |backend: &Host| edges.iter().all(|edge| serves(edge, backend));
    eventually("both follow the registry", || all_serve(old) && all_report("ready"));

    registry.silence().unwrap();
    publish(new);
    eventually("both report the registry", || {
        let has_reported = all_report("degraded: cannot read the configuration");
        assert!(all_serve(old), "{}{}", read(edge1, "up.stderr"), read(edge2, "up.stderr"));
        has_reported
    });

    registry.restore().unwrap();
    eventually("both catch up", || all_serve(new) && all_report("ready"));
}

#[test]
fn session_resumes_on_another_host_with_the_same_ticket_key() {
    needs!(CURL, HOSTS, OPENSSL);
    let [client, first, second, other] = &network(["client", "first", "second", "other"]);
    let deployment = Deployment::new();
    let _balancers = [(first, "a"), (second, "a"), (other, "b")].map(|(host, digit)| {
        let key = write(host, "tickets.key", &digit.repeat(64));
        deployment.balancer(host, &format!("ticket_key_file = '{key}'\nroute = [{{ redirect.to = '/a' }}]"))
    });
    for version in ["-tls1_2", "-tls1_3"] {
        let session = client.dir().join(version);
        let steps =
            [(first, "-sess_out", "New, "), (second, "-sess_in", "Reused, "), (other, "-sess_in", "New, ")];
        for (host, option, handshake) in steps {
            let (name, to) = (format!("{}{version}", host.name()), format!("{}:443", host.ip()));
            let request = "GET / HTTP/1.1\r\nHost: any\r\nConnection: close\r\n\r\n";
            let options = [version, option, session.to_str().unwrap()];
            let mut process = deployment.open(client, &name, &to, request, &options);
            eventually("the response is complete", || process.check_alive().is_err());
            assert_contains(&read(client, &format!("{name}.stdout")), &[handshake, "HTTP/1.1 30"]);
        }
    }
}
