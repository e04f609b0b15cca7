//! Sends the HTTP/1.1 cases through nginx, HAProxy and the balancer. Where those two agree, the balancer must
//! agree with them, unless `cases/differences.txt` gives a reason.

use std::collections::BTreeSet;

use seawall_testkit::free_address;
use seawall_testkit::needs;
use seawall_testkit::servers::program::NGINX;

use super::balancer_for;
use super::http1::{exchange, host_of, response_origins};
use super::origin::Origin;
use super::peers::{self, HAPROXY, Peer};
use super::table::{self, REQUESTS, RESPONSES};

const DIFFERENCES: &str = include_str!("cases/differences.txt");

/// The messages that a proxy passed on, as the method or status and the body. Empty if it refused the case.
type Verdict = Vec<(String, Vec<u8>)>;

/// Whether these are the versions that the differences describe. Others are stricter or laxer in places.
fn are_reference_versions() -> bool {
    peers::run(NGINX, &["-v"]).contains("nginx/1.22.")
        && peers::run(HAPROXY, &["-v"]).contains("version 2.6.")
}

/// Each case's name and the verdicts of nginx, HAProxy and the balancer.
fn verdicts() -> Vec<(&'static str, [Verdict; 3])> {
    let origin = Origin::start();
    let proxy = format!("location / {{ proxy_pass http://{}; proxy_http_version 1.1; }}", origin.addr);
    let nginx = Peer::nginx(free_address().unwrap(), "", &proxy);
    let haproxy = Peer::haproxy(free_address().unwrap(), origin.addr);
    let mut all = Vec::new();

    let fixture = balancer_for(origin.addr);
    for [name, request, _] in table::rows(REQUESTS) {
        let verdicts = [nginx.addr, haproxy.addr, fixture.data].map(|proxy| {
            exchange(proxy, "a", request);
            origin.take_requests().into_iter().map(|request| (request.word(0), request.body)).collect()
        });
        all.push((name, verdicts));
    }

    let (_origins, fixture) = response_origins();
    for (case, [name, request, response, _]) in table::rows(RESPONSES).into_iter().enumerate() {
        origin.respond_with(response);
        let verdicts = [nginx.addr, haproxy.addr, fixture.data].map(|proxy| {
            let responses = exchange(proxy, &host_of(case), request).responses.into_iter();
            let passed = responses.filter(|response| !response.is_interim() && response.word(1) != "502");
            passed.map(|response| (response.word(1), response.body)).collect()
        });
        all.push((name, verdicts));
    }
    all
}

#[test]
fn balancer_agrees_with_nginx_and_haproxy() {
    needs!(HAPROXY, NGINX);
    let mut listed: BTreeSet<&str> = table::rows(DIFFERENCES).into_iter().map(|[name, _]| name).collect();
    let (is_reference, mut failures, mut unanimous) = (are_reference_versions(), Vec::new(), 0);
    let show = |verdict: &Verdict| {
        verdict.iter().map(|(word, body)| format!("{word} {}", table::show(body))).collect::<Vec<_>>()
    };
    for (name, [nginx, haproxy, ours]) in verdicts() {
        if nginx != haproxy {
            continue;
        }
        unanimous += usize::from(ours == nginx);
        // Passing on something else is a disagreement about a boundary, which no reason excuses.
        let is_boundary = !ours.is_empty() && !nginx.is_empty();
        if ours != nginx && (is_boundary || (is_reference && !listed.remove(name))) {
            failures.push(format!("{name}: both pass on {:?}, the balancer {:?}", show(&nginx), show(&ours)));
        }
    }
    failures.extend(
        listed.iter().filter(|_| is_reference).map(|name| format!("{name}: listed, but no difference")),
    );
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    println!("all three agree on {unanimous} cases");
    assert!(unanimous >= 100, "the peers agree on only {unanimous} cases; are they working?");
}
