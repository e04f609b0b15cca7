//! The registry, discovery and the balancer on several hosts that know each other by name, with TLS and tokens.

use std::fs;
use std::path::Path;

use seawall_rig::fault::process::Process;
use seawall_testkit::hosts::{Host, network};
use seawall_testkit::needs;
use seawall_testkit::tls::Authority;
use serde_json::Value;

use crate::harness::{binary, eventually};

const TOKEN: &str = "a-token-for-all-systems-0123456789";
const REGISTRY: &str = "https://127.0.0.1:8500";
const LINKS: &str = "http://links.localhost:8080";
const ALL: &[&str] = &["registry", "balancer", "links"];

struct Site {
    ca: Authority,
    /// The links' database, which stands in for a database server.
    store: tempfile::NamedTempFile,
}

impl Site {
    /// Starts `seawall up SYSTEMS` in a mount namespace with the host's own `/etc/hosts`.
    fn up(&self, host: &Host, systems: &[&str]) -> Process {
        let (name, dir, tls) = (host.name(), host.dir(), seawall_testkit::node::files(&self.ca));
        let config = format!(
            "up.advertise = '{name}'
            tls = {{ cert_file = {:?}, key_file = {:?}, ca_file = {:?} }}
            exposure.token_file = 'token'
            discovery = {{ registry = ['h1:8500', 'h2:8500', 'h3:8500'], token_file = 'own-token' }}
            links = {{ listen = '0.0.0.0:7010', shards = 1 }}
            [registry]
            listen = '0.0.0.0:8500'
            [registry.cluster]
            listen = '0.0.0.0:8300'
            join = ['h1:8300', 'h2:8300', 'h3:8300']
            key_file = 'token'
            election = '500ms'
            [balancer]
            workers = 1
            config_key = 'balancer'
            route = [
                {{ host = 'links.localhost', service = 'links' }},
                {{ host = 'registry.localhost', service = 'registry' }},
            ]",
            tls.cert_file, tls.key_file, tls.ca_file
        );
        fs::write(dir.join("seawall.toml"), config).unwrap();
        for file in ["token", "own-token"] {
            fs::write(dir.join(file), TOKEN).unwrap();
        }
        if fs::create_dir(dir.join("data")).is_ok() {
            std::os::unix::fs::symlink(self.store.path(), dir.join("data/links-0.db")).unwrap();
        }
        let script = r#"cd "$0" && mount --bind hosts /etc/hosts && exec "$@" --data data"#;
        let binary = binary();
        let args = ["--mount", "sh", "-c", script, text(dir), text(&binary), "up"];
        host.start(&systems.join("-"), "unshare", &[&args, systems].concat()).unwrap()
    }

    /// The response bodies, or the error if a request fails, hangs or has a status of 400 or above.
    fn curl(&self, from: &Host, args: &[&str]) -> Result<String, String> {
        let mut curl = from.command("curl");
        // Half of the balancer's idle timeout, which would otherwise end a request to a stopped backend.
        curl.args(["-sS", "--fail", "--fail-early", "--noproxy", "*", "--max-time", "30"]);
        curl.args(["--oauth2-bearer", TOKEN, "--cacert", text(self.ca.ca_file())]);
        let output = curl.args(args).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    fn json(&self, from: &Host, args: &[&str]) -> Value {
        self.curl(from, args).map_or(Value::Null, |body| serde_json::from_str(&body).unwrap())
    }

    /// The pool `links`: its freshness and the number of eligible backends.
    fn links_pool(&self, balancer: &Host) -> (String, usize) {
        let all = self.json(balancer, &["https://127.0.0.1:8081/backends"]);
        let pool =
            all["pools"].as_array().and_then(|pools| pools.iter().find(|pool| pool["name"] == "links"));
        pool.map_or_else(Default::default, |pool| {
            let backends = pool["backends"].as_array().unwrap().iter();
            let eligible =
                backends.filter(|backend| backend["why_not"].is_null() && backend["health"] == "up");
            (pool["freshness"].as_str().unwrap().to_owned(), eligible.count())
        })
    }

    fn wait_for_metrics(&self, registry: &Host, lines: &[&str]) {
        eventually(&format!("{} reports {lines:?}", registry.name()), || {
            let metrics = self.curl(registry, &[&format!("{REGISTRY}/metrics")]).unwrap_or_default();
            lines.iter().all(|line| metrics.contains(&format!("seawall_registry_{line}\n")))
        });
    }

    /// Runs `steps` while `edge` redirects without a failure.
    fn under_traffic(&self, edge: &Host, code: &str, steps: impl FnOnce() + Send) {
        std::thread::scope(|scope| {
            let steps = scope.spawn(steps);
            while !steps.is_finished() {
                if let Err(error) = self.curl(edge, &["--rate", "50/s", &format!("{LINKS}/{code}?[1-20]")]) {
                    panic!(
                        "{error}{}",
                        fs::read_to_string(edge.dir().join("balancer-links.stderr")).unwrap()
                    );
                }
            }
        });
    }

    /// Changes the balancers' configuration at `registry`, and waits until `edge` has the change and has dropped
    /// one backend. Its own instance stays registered.
    fn wait_for_failover(&self, edge: &Host, registry: &Host, route: &str) {
        let document = format!(
            "balancer.route = [{{ host = 'links.localhost', service = 'links' }}, \
             {{ host = '{route}.localhost', service = 'links' }}]"
        );
        let write = ["-X", "PUT", "-d", &document, &format!("{REGISTRY}/v1/kv/balancer")];
        eventually("the key is written", || self.curl(registry, &write).is_ok());
        eventually("the balancer follows the other registries", || {
            if let Ok(passing) =
                self.curl(registry, &[&format!("{REGISTRY}/v1/health/service/links?passing")])
            {
                assert!(passing.contains(&format!("links-{}-", edge.ip())), "{passing}");
            }
            self.curl(edge, &[&format!("http://{route}.localhost:8080/-/ready")]).is_ok()
                && self.links_pool(edge) == ("fresh".into(), 3)
        });
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// As on Debian, a host's own name is 127.0.1.1.
fn write_hosts_file(host: &Host, known: &[&Host]) {
    let others = known.iter().filter(|other| other.name() != host.name());
    let others: String = others.map(|other| format!("{} {}\n", other.ip(), other.name())).collect();
    fs::write(host.dir().join("hosts"), format!("127.0.1.1 {}\n{others}", host.name())).unwrap();
}

#[test]
fn cluster_by_name_serves_through_silence_stop_and_shutdown() {
    needs!(CURL, HOSTS);
    let [h1, h2, h3, edge] = &network(["h1", "h2", "h3", "edge"]);
    let all = [h1, h2, h3, edge];
    let store = tempfile::NamedTempFile::new_in(edge.dir()).unwrap();
    let site = Site { ca: Authority::new(), store };
    let wait_for_all = || {
        eventually("all backends are in rotation", || site.links_pool(edge) == ("fresh".into(), 4));
        site.wait_for_metrics(h3, &["has_leader 1", "voters 3", "failure_tolerance 1"]);
    };

    // The first process starts before any other name resolves.
    write_hosts_file(h1, &[]);
    let _first = site.up(h1, ALL);
    let log = || fs::read_to_string(h1.dir().join("registry-balancer-links.stderr")).unwrap();
    eventually("the lookup fails", || log().contains("cannot resolve h2:8300"));
    eventually("the store exists", || site.curl(h1, &["https://127.0.0.1:7010/-/ready"]).is_ok());
    all.iter().for_each(|host| write_hosts_file(host, &all));
    let (mut second, mut third) = (site.up(h2, ALL), site.up(h3, ALL));
    let _edge = site.up(edge, &["balancer", "links"]);
    wait_for_all();
    assert!(
        log().contains("registry voters changed") && !log().contains("another registry node"),
        "{}",
        log()
    );
    let link =
        site.json(edge, &["--json", r#"{"url":"https://example.org/"}"#, &format!("{LINKS}/api/v1/links")]);
    let code = link["code"].as_str().unwrap();
    eventually("the registry's API is behind the balancer", || {
        let nodes = site.json(edge, &["http://registry.localhost:8080/v1/catalog/service/consul"]);
        (0..3).all(|i| nodes[i]["Node"] == all[i].name() && nodes[i]["Address"] == all[i].ip().to_string())
    });

    // Each fault hits the registry that the edge has moved to.
    site.under_traffic(edge, code, || {
        h1.silence().unwrap();
        site.wait_for_failover(edge, h3, "silent");
        eventually("the isolated host knows that its list is old", || site.links_pool(h1).0 == "cached");
        eventually("its registry is not ready", || {
            site.curl(h1, &[&format!("{REGISTRY}/-/ready")]).is_err_and(|error| error.contains("503"))
        });
        site.wait_for_metrics(h1, &["has_leader 0"]);
        site.wait_for_metrics(h3, &["has_leader 1", "healthy_voters 2", "failure_tolerance 0"]);
        h1.restore().unwrap();
        wait_for_all();

        second.pause().unwrap();
        site.wait_for_failover(edge, h3, "stopped");
        second.resume().unwrap();
        wait_for_all();

        third.terminate().unwrap();
        eventually("the process has exited", || third.check_alive().is_err());
        site.wait_for_failover(edge, h1, "gone");
    });

    let _third = site.up(h3, ALL);
    wait_for_all();
    let _fourth = site.up(edge, &["registry"]);
    site.wait_for_metrics(edge, &["has_leader 1", "voters 4"]);

    fs::write(edge.dir().join("own-token"), "not-a-known-token").unwrap();
    eventually("the replaced token is presented and refused", || {
        fs::read_to_string(edge.dir().join("balancer-links.stderr"))
            .unwrap()
            .contains("the token is not known")
    });
}
