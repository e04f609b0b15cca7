//! Traces through real processes. OpenTelemetry's Python SDK starts them, and its protobuf classes decode the export.

use std::net::SocketAddr;

use seawall_drill::block_on;
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};

use crate::chat_server::string;
use crate::harness::{Site, UpProcess, assert_contains, assert_exit, eventually, http_get, request};
use crate::leadership::{Data, start_systems};
use crate::python;

/// In every text that a user writes.
const PRIVATE: &str = "private";

struct Collector(Receiver);

impl Collector {
    /// Only the requests that Python sends are sampled, and the rate limit is out of the way.
    fn settings(&self, more: &[&str]) -> Vec<String> {
        let endpoint = format!("tracing.endpoint={}", self.0.url(""));
        let own = [&*endpoint, "tracing.sample_ratio=0", "tracing.spans_per_second_max=100000"];
        own.iter().chain(more).flat_map(|setting| ["--set".to_owned(), (*setting).to_owned()]).collect()
    }

    /// Sends each request in a new trace, and returns the traces' ids.
    fn call<const N: usize>(&self, requests: [(Value, u16); N]) -> [String; N] {
        let all = json!(requests.iter().map(|(request, _)| request).collect::<Vec<_>>()).to_string();
        let results =
            python::run("otel_py.py", needs::OPENTELEMETRY_PY, &["call", &self.0.url("/v1/traces"), &all]);
        let results: Value = serde_json::from_str(&results).unwrap();
        std::array::from_fn(|index| {
            assert_eq!(results[index][1], requests[index].1, "{}", requests[index].0);
            string(&results[index][0])
        })
    }

    /// Stops the processes, which flush their spans, and decodes all.
    fn finish(self, processes: &mut [&mut UpProcess]) -> Spans {
        processes.iter_mut().for_each(|up| up.process.terminate().unwrap());
        processes.iter_mut().for_each(|up| assert_eq!(up.wait_exit(), Some(0), "{}", up.log()));
        let (file, bodies) = (processes[0].site.dir.join("spans"), self.0.requests());
        assert!(!bodies.iter().any(|request| request.body.contains(PRIVATE)), "a span holds a user's text");
        std::fs::write(&file, Vec::from_iter(bodies.into_iter().flat_map(|request| request.bytes))).unwrap();
        Spans(
            serde_json::from_str(&python::run(
                "otel_py.py",
                needs::OPENTELEMETRY_PY,
                &["decode", file.to_str().unwrap()],
            ))
            .unwrap(),
        )
    }
}

struct Spans(Vec<Value>);

impl Spans {
    /// From the root to `span`. Panics if a parent is missing.
    fn ancestry<'a>(&'a self, span: &'a Value) -> Vec<&'a Value> {
        assert!(span["start"].as_u64() <= span["end"].as_u64(), "{span}");
        if span["parent"] == "" {
            return vec![span];
        }
        let parent =
            self.0.iter().find(|other| (&other["trace"], &other["id"]) == (&span["trace"], &span["parent"]));
        let parent = parent.unwrap_or_else(|| panic!("the parent of {span} was not exported"));
        assert!(parent["start"].as_u64() <= span["start"].as_u64(), "{span} starts before {parent}");
        assert_eq!(span["is_parent_remote"], span["kind"] == "server", "{span}");
        [self.ancestry(parent), vec![span]].concat()
    }

    /// The chains of spans below Python's root whose descriptions start like `expected`.
    fn chains(&self, trace: &str, expected: &[&str]) -> Vec<Vec<&Value>> {
        let of_trace = self.0.iter().filter(|span| span["trace"] == trace);
        let chains = of_trace.map(|span| self.ancestry(span)).filter(|chain| {
            assert_eq!(describe(chain[0]), "python client root");
            chain.len() == expected.len() + 1
                && chain[1..].iter().zip(expected).all(|(span, start)| describe(span).starts_with(start))
        });
        chains.map(|chain| chain[1..].to_vec()).collect()
    }

    #[track_caller]
    fn chain(&self, traces: &[String], expected: &[&str]) -> Vec<&Value> {
        traces.iter().flat_map(|trace| self.chains(trace, expected)).next().unwrap_or_else(|| {
            let spans = self.0.iter().filter(|span| traces.iter().any(|trace| span["trace"] == **trace));
            let show = |span| Vec::from_iter(self.ancestry(span).into_iter().map(describe)).join(" > ");
            panic!("no {expected:?} in {:#?}", Vec::from_iter(spans.map(show)))
        })
    }
}

fn describe(span: &Value) -> String {
    let service = string(&span["resource"]["service.name"]).replace("seawall-", "");
    format!("{service} {} {}", string(&span["kind"]), string(&span["name"]))
}

/// A request for Python to send. `line` is a method and a target.
fn http(to: SocketAddr, host: &str, line: &str, header: &str, body: Value) -> Value {
    let (method, target) = line.split_once(' ').unwrap();
    let mut headers = json!({"Host": host, "Content-Type": "application/json"});
    if let Some((name, value)) = header.split_once(": ") {
        headers[name] = value.into();
    }
    json!([to, method, target, headers, body])
}

fn strs(args: &[String]) -> Vec<&str> {
    args.iter().map(String::as_str).collect()
}

#[test]
fn trace_runs_from_a_client_through_the_balancer_into_every_system() {
    needs!(OPENTELEMETRY_PY);
    let (collector, site) = (Collector(Receiver::start()), Site::temporary());
    let routes =
        [("links", site.links), ("chat", site.chat), ("feed", site.feed), ("registry", site.registry)];
    let routes =
        routes.map(|(name, addr)| format!("{{host='{name}.localhost', backends=['{addr}']}}")).join(",");
    let settings =
        [&*format!("balancer.route=[{routes}]"), "feed.rank_timeout=30s", "tracing.resource={'a.b'='c'}"];
    let args =
        [&["registry", "balancer", "links"].map(str::to_owned)[..], &collector.settings(&settings)].concat();
    let mut up = start_systems(&site, &strs(&args));
    site.wait_until_routed();
    let (data, code) = (Data::create(&site), site.shorten("https://example.org/private"));
    for host in ["chat", "feed", "registry"] {
        let host = format!("{host}.localhost");
        eventually("the route works", || {
            request(site.balancer, "GET", "/-/ready", &host, &[], b"").status == 200
        });
    }
    let to = |system: &str, line: &str, header: &str, body| {
        http(site.balancer, &format!("{system}.localhost"), line, header, body)
    };
    let traces = collector.call([
        (to("links", &format!("GET /{code}?q=private"), "", Value::Null), 302),
        (to("links", &format!("GET /{code}"), "tracestate: a=1", Value::Null), 302),
        (to("links", "POST /api/v1/links", "", json!({"url": "https://example.org/private"})), 201),
        (to("registry", "PUT /v1/kv/private", "", json!(PRIVATE)), 200),
        (to("chat", &format!("POST {}", data.messages), &data.chat_user, json!({"content": PRIVATE})), 200),
        (to("feed", "POST /api/v1/posts", &data.feed_user, json!({"text": PRIVATE})), 201),
        (to("feed", "POST /api/v1/posts", &data.feed_user, json!({"text": "private too"})), 201),
        (to("feed", "GET /api/v1/home", &data.feed_user, Value::Null), 200),
    ]);
    let metrics = http_get(site.links, "/metrics");
    assert_contains(metrics.text(), &["seawall_tracing_spans_dropped_total 0"]);
    let spans = collector.finish(&mut [&mut up]);

    let below_balancer = |index: usize, rest: &[&str]| {
        spans.chain(&traces[index..=index], &[&["balancer server", "balancer client"], rest].concat())
    };
    let redirect = below_balancer(1, &["links server GET /{code}"]);
    assert_eq!(describe(redirect[0]), "balancer server GET links.localhost");
    assert_eq!(redirect[1]["attributes"]["server.port"], site.links.port());
    let attributes = json!({
        "http.request.method": "GET", "http.route": "/{code}", "http.response.status_code": 302,
        "network.protocol.version": "1.1", "url.scheme": "http",
    });
    assert_eq!(redirect[2]["attributes"], attributes);
    assert_eq!([&redirect[2]["state"], &redirect[2]["resource"]["a.b"]], ["a=1", "c"]);
    below_balancer(2, &["links server POST /api/v1/links", "links client commit"]);
    below_balancer(3, &["registry server PUT /v1/kv/{*name}", "registry internal raft propose"]);
    below_balancer(4, &["chat server POST /api/v10/channels/{", "chat client commit"]);
    below_balancer(
        5,
        &[
            "feed server POST /api/v1/posts",
            "feed client PIPELINE MULTI",
            "graph server PIPELINE MULTI",
            "graph client commit",
        ],
    );
    below_balancer(7, &["feed server GET /api/v1/home", "feed client PIPELINE", "graph server PIPELINE"]);
    below_balancer(7, &["feed server GET /api/v1/home", "feed client POST", "feed server POST /v1/rank"]);
    let is_expected =
        |span: &&Value| traces.iter().any(|trace| span["trace"] == **trace) && span["is_error"] == false;
    assert_eq!(spans.0.iter().find(|span| !is_expected(span)), None);
}

#[test]
fn trace_follows_a_request_to_the_process_that_owns_its_key() {
    needs!(OPENTELEMETRY_PY, POSTGRES);
    let collector = Collector(Receiver::start());
    let database = block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let registry = Site::temporary().start(&["registry"]);
    let args = collector.settings(&[&format!("store.url={}", database.url())]);
    let [mut first, mut second] = [(); 2].map(|()| {
        start_systems(&Site { registry: registry.site.registry, ..Site::temporary() }, &strs(&args))
    });
    for addr in [&first.site, &second.site].into_iter().flat_map(|site| [site.graph, site.feed, site.chat]) {
        eventually("the ranges are shared", || {
            let report = http_get(addr, "/-/ownership").json();
            let owners = report["members"].as_array().unwrap().iter().filter(|m| m["ranges"] != json!([]));
            report["is_settled"] == true && owners.count() == 2
        });
    }
    let data = Data::create(&first.site);
    let to_both = |addr: fn(&Site) -> SocketAddr, line: &str, header: &str, body: Value, status| {
        [&first, &second].map(|up| (http(addr(&up.site), "localhost", line, header, body.clone()), status))
    };
    let [a, b] = to_both(
        |site| site.graph,
        &format!("PATCH {}", data.object),
        "",
        json!({"set": {"name": PRIVATE}}),
        200,
    );
    let [c, d] =
        to_both(|site| site.feed, "POST /api/v1/posts", &data.feed_user, json!({"text": PRIVATE}), 201);
    let [e, f] = to_both(
        |site| site.chat,
        &format!("POST {}", data.messages),
        &data.chat_user,
        json!({"content": PRIVATE}),
        200,
    );
    let traces = collector.call([a, b, c, d, e, f]);
    let spans = collector.finish(&mut [&mut first, &mut second]);

    for expected in [
        [
            "graph server PATCH /v1/objects/{id}",
            "graph client leader write",
            "graph server leader write",
            "graph client",
        ],
        [
            "feed server POST /api/v1/posts",
            "feed client POST",
            "feed server POST /api/v1/posts",
            "feed client PIPELINE MULTI",
        ],
        [
            "chat server POST /api/v10/",
            "chat client POST",
            "chat server POST /-/owner/submit",
            "chat client commit",
        ],
    ] {
        let chain = spans.chain(&traces, &expected);
        assert_ne!(chain[0]["resource"]["service.instance.id"], chain[2]["resource"]["service.instance.id"]);
    }
}

#[test]
fn balancer_has_a_span_for_each_attempt_and_logs_the_ids() {
    needs!(OPENTELEMETRY_PY);
    for (format, logged) in
        [("text", "trace_id=\"TRACE\" span_id=\"SPAN\""), ("json", r#""trace_id":"TRACE","span_id":"SPAN"}"#)]
    {
        let (collector, site) = (Collector(Receiver::start()), Site::temporary());
        let (backends, access_log) = ([Receiver::start(), Receiver::start()], site.dir.join("access.log"));
        let [a, b] = backends.each_ref().map(|backend| backend.url("").replace("http://", ""));
        let routes = format!(
            "balancer.route=[{{host='app', backends=['{a}', '{b}']}}, \
             {{host='hidden', backends=['{a}'], request_headers.remove=['traceparent']}}, {{host='down', backends=['{}']}}]",
            site.links
        );
        let settings = [
            &*routes,
            &format!("balancer.access_log.path={}", access_log.display()),
            &format!("log.format={format}"),
            "balancer.probe.kind=tcp",
            // So that the backend which is down gets attempts.
            "balancer.panic_threshold=0.4",
        ];
        let mut up = site.start(&[&["balancer"], &strs(&collector.settings(&settings))[..]].concat());
        // A second balancer reaches the first over HTTP/2.
        let pool = format!("balancer.pool.h2={{backends=['{}'], protocol='http2'}}", site.balancer);
        let settings = ["balancer.route=[{host='app', pool='h2'}]", &pool, "balancer.probe.kind=tcp"];
        let mut front =
            Site::temporary().start(&[&["balancer"], &strs(&collector.settings(&settings))[..]].concat());
        let received = || {
            Vec::from_iter(
                backends.iter().flat_map(Receiver::requests).map(|r| r.header("traceparent").to_owned()),
            )
        };

        let invalid =
            ["traceparent: 00-00000000000000000000000000000000-00f067aa0ba902b7-01", "tracestate: a=1"];
        assert_eq!(request(site.balancer, "GET", "/", "app", &invalid, b"").status, 204);
        let restarted = backends.iter().flat_map(Receiver::requests).next().unwrap();
        assert!(
            restarted.header("traceparent").ends_with("-00")
                && !invalid[0].contains(&restarted.header("traceparent")[..35])
        );
        assert_eq!(restarted.header("tracestate"), "");

        backends.iter().for_each(|backend| backend.respond("502 Bad Gateway", ""));
        let get = |host| http(site.balancer, host, "GET /private", "", Value::Null);
        let traces = collector.call([
            (http(front.site.balancer, "app", "GET /private", "", Value::Null), 502),
            (get("hidden"), 502),
            (get("nowhere"), 404),
            (get("down"), 502),
        ]);
        let spans = collector.finish(&mut [&mut up, &mut front]);

        let mut attempts = spans.chains(
            &traces[0],
            &["balancer server GET app", "balancer client", "balancer server GET app", "balancer client"],
        );
        attempts.sort_by_key(|chain| chain[3]["start"].as_u64());
        let resends =
            Vec::from_iter(attempts.iter().map(|chain| &chain[3]["attributes"]["http.request.resend_count"]));
        assert_eq!(resends, [&Value::Null, &json!(1)]);
        assert_eq!(attempts[0][2]["attributes"]["network.protocol.version"], "2");
        for chain in attempts {
            assert!(
                chain
                    .iter()
                    .all(|span| span["is_error"] == true && span["attributes"]["error.type"] == "502")
            );
            let sent = format!("00-{}-{}-", traces[0], string(&chain[3]["id"]));
            assert!(received().iter().any(|header| header.starts_with(&sent)), "{sent}: {:?}", received());
        }
        assert!(!received().iter().any(|header| header.contains(&traces[1])));
        assert_eq!(spans.chain(&traces[2..3], &["balancer server GET"])[0]["is_error"], false);

        let down = spans.chain(&traces[3..], &["balancer server GET down"])[0];
        let with_ids =
            |pattern: &str| pattern.replace("TRACE", &traces[3]).replace("SPAN", &string(&down["id"]));
        let log = up.log();
        assert!(
            log.lines().any(|line| line.contains("request failed") && line.ends_with(&with_ids(logged))),
            "{log}"
        );
        assert_contains(
            &std::fs::read_to_string(access_log).unwrap(),
            &[&with_ids(r#""trace_id":"TRACE","span_id":"SPAN"}"#)],
        );
    }
}

#[test]
fn unusable_settings_are_refused_with_their_keys() {
    let check = |settings: [&str; 2]| {
        Site::temporary().run(&["config", "check", "--set", settings[0], "--set", settings[1]])
    };
    let invalid = check(["tracing.endpoint=localhost:4318", "tracing.sample_ratio=10"]);
    assert_exit(&invalid, 78, &["tracing.endpoint: use the URL", "tracing.sample_ratio: use 0 to 1"]);
    let unreadable = check(["tracing.endpoint=http://localhost:4318", "tracing.headers_file=absent"]);
    assert_exit(&unreadable, 78, &["tracing.headers_file: absent"]);
}
