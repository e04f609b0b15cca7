//! Tests the balancer between third-party programs: curl as the client and nginx as the backend.

use std::fs;
use std::net::SocketAddr;

use seawall_testkit::needs;
use seawall_testkit::servers::Server;
use seawall_testkit::servers::nginx::{self, ORIGIN_BODY, Role};

use crate::harness::{Site, UpProcess, eventually, request, stdout_of};

fn curl(args: &[&str]) -> String {
    let output = needs::command("curl").args(["-sS", "-H", "Host: origin.test"]).args(args).output().unwrap();
    stdout_of(&output)
}

fn origin() -> Server {
    seawall_drill::block_on(nginx::start(Role::Origin, None)).unwrap().unwrap()
}

fn start_balancer(site: &Site, backends: &[SocketAddr]) -> UpProcess {
    let backends: Vec<String> = backends.iter().map(|b| format!("\"{b}\"")).collect();
    let file = site.dir.join("seawall.toml");
    let probe =
        "[balancer.probe]\nkind = \"tcp\"\ninterval = \"200ms\"\ntimeout = \"200ms\"\nrise = 1\nfall = 2\n";
    let route = format!("[[balancer.route]]\nhost = \"origin.test\"\nbackends = [{}]\n", backends.join(", "));
    fs::write(&file, format!("{probe}{route}")).unwrap();
    let up = site.start(&["balancer", "--config", file.to_str().unwrap()]);
    eventually("the backends are up", || {
        request(site.balancer, "GET", "/", "origin.test", &[], b"").status == 200
    });
    up
}

#[test]
fn balancer_proxies_curl_to_nginx() {
    needs!(CURL, NGINX);
    let site = Site::temporary();
    let nginx = origin();
    let _up = start_balancer(&site, &[nginx.address()]);
    let url = format!("http://{}/page", site.balancer);
    assert_eq!(curl(&[&url]), ORIGIN_BODY);
    let head = curl(&["-I", &url]);
    assert!(head.starts_with("HTTP/1.1 200") && head.to_lowercase().contains("server: nginx"), "{head}");
    // A hundred requests on one connection, as a browser would.
    let many = format!("http://{}/page/[1-100]", site.balancer);
    let connects = curl(&["-o", "/dev/null", "-w", "%{http_code} %{num_connects}\\n", &many]);
    assert_eq!(connects.lines().filter(|l| *l == "200 0").count(), 99, "{connects}");
    let missing = request(site.balancer, "GET", "/page", "nobody.test", &[], b"");
    assert_eq!((missing.status, missing.json()["error"]["code"].as_str()), (404, Some("no_route")));
}

#[test]
fn backend_failure_is_hidden_while_another_is_up() {
    needs!(NGINX);
    let site = Site::temporary();
    let (first, second) = (origin(), origin());
    let _up = start_balancer(&site, &[first.address(), second.address()]);
    let get = || request(site.balancer, "GET", "/", "origin.test", &[], b"").status;
    assert!((0..50).all(|_| get() == 200));
    drop(first);
    assert!((0..200).all(|_| get() == 200));
    drop(second);
    let response = request(site.balancer, "GET", "/", "origin.test", &[], b"");
    assert!(
        matches!(response.status, 502 | 503) && response.json()["error"]["code"].is_string(),
        "{response:?}"
    );
}
