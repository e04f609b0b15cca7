//! Three balancer processes behind round robin share certificates from Pebble through a real registry.

use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Once, mpsc};
use std::{fs, io, thread};

use seawall_cluster::registry::KeyValue;
use seawall_testkit::servers::pebble::{BLOCKED, Pebble};
use seawall_testkit::wait::HANG;
use seawall_testkit::{free_address, needs};

use crate::harness::{Site, UpProcess, eventually, http_get, stdout_of};

const DOMAINS: [&str; 10] =
    ["a.test", "b.test", "c.test", "d.test", "e.test", "f.test", "g.test", "h.test", "i.test", "j.test"];
/// How many orders one balancer runs at once.
const ORDERS_MAX: usize = 4;

struct Balancer<'a> {
    site: Site,
    https: SocketAddr,
    pebble: &'a Pebble,
    challenge: &'a str,
}

impl<'a> Balancer<'a> {
    fn new(registry: &Site, pebble: &'a Pebble, challenge: &'a str) -> Balancer<'a> {
        let site = Site { registry: registry.registry, ..Site::temporary() };
        fs::write(site.dir.join("acme.key"), "k".repeat(64)).unwrap();
        Balancer { site, https: free_address().unwrap(), pebble, challenge }
    }

    /// Writes the configuration, and returns its path.
    fn configure(&self, domains: &[&str]) -> String {
        let text = format!(
            "[balancer]
             workers = 1
             route = [{{ redirect.to = '/a' }}]
             listener = [{{ name = 'secure', listen = '{}', protocol = 'https' }}]
             {}
             challenge = '{}'
             datacenter = 'dc1'
             shared_key_file = {:?}",
            self.https,
            self.pebble.section(domains).replace("[acme]", "[balancer.acme]"),
            self.challenge,
            self.site.dir.join("acme.key"),
        );
        let file = self.site.dir.join("seawall.toml");
        fs::write(&file, text).unwrap();
        file.to_str().unwrap().to_owned()
    }

    fn start(&self, domains: &[&str]) -> UpProcess {
        self.site.start(&["balancer", "--config", &self.configure(domains)])
    }

    fn wait_for_metric(&self, sample: &str) {
        let line = format!("\nseawall_balancer_{sample}\n");
        eventually(sample, || http_get(self.site.admin, "/metrics").into_text().contains(&line));
    }

    fn wait_until_all_are_trusted(&self) {
        self.wait_for_metric("acme_certificates_missing 0");

        let mut curl = needs::command("curl");
        curl.args(["-q", "-sS", "--fail-early", "--noproxy", "*", "--max-time", "60"]);
        curl.args(["--connect-to", &format!("::{}", self.https), "--cacert"]).arg(&self.pebble.root);
        curl.args(DOMAINS.map(|domain| format!("https://{domain}/")));
        eventually("curl trusts every name", || curl.output().unwrap().status.success());
    }
}

/// Relays each connection to the next target that accepts it. The first one waits until `gate` has been called,
/// and the receiver reports its arrival.
fn round_robin(listen: SocketAddr, targets: [SocketAddr; 3], gate: Option<Arc<Once>>) -> mpsc::Receiver<()> {
    let listener = TcpListener::bind(listen).unwrap();
    let (arrived, arrivals) = mpsc::channel();
    thread::spawn(move || {
        for (turn, client) in listener.incoming().enumerate() {
            if let Some(gate) = gate.as_ref().filter(|_| turn == 0) {
                arrived.send(()).unwrap();
                gate.wait();
            }

            let client = client.unwrap();
            let server = (turn..turn + 3).find_map(|i| TcpStream::connect(targets[i % 3]).ok()).unwrap();
            relay(&client, &server);
            relay(&server, &client);
        }
    });
    arrivals
}

fn relay(from: &TcpStream, to: &TcpStream) {
    let mut from = from.try_clone().unwrap();
    let mut to = to.try_clone().unwrap();
    thread::spawn(move || {
        drop(io::copy(&mut from, &mut to));
        drop(to.shutdown(Shutdown::Write));
    });
}

/// The balancers' records of their domains.
fn records(registry: &Site) -> Vec<KeyValue> {
    let body = http_get(registry.registry, "/v1/kv/seawall/acme/?recurse").body;
    let entries: Vec<KeyValue> = serde_json::from_slice(&body).unwrap_or_default();
    for entry in &entries {
        let text = String::from_utf8_lossy(&entry.value);
        assert!(!text.contains("PRIVATE KEY") && !text.contains("key_pkcs8"), "{} is in clear", entry.key);
    }
    entries.into_iter().filter(|entry| entry.key.contains("/domains/")).collect()
}

#[test]
fn fleet_in_two_datacenters_orders_each_certificate_once_and_outlives_the_registry() {
    needs!(CURL, PEBBLE);
    let pebble = Pebble::start().unwrap();
    let site = Site::temporary();
    let registry = site.start(&["registry"]);
    let remote = Site::temporary();
    let federation = format!("--set=registry.federation.datacenters.dc1=['{}']", site.registry);
    let _remote = remote.start(&["registry", "--set=registry.datacenter=dc2", &federation]);
    let fleet = [&site, &site, &remote].map(|registry| Balancer::new(registry, &pebble, "tls-alpn-01"));
    round_robin(pebble.https, fleet.each_ref().map(|balancer| balancer.https), None);

    let mut processes = fleet.each_ref().map(|balancer| balancer.start(&[BLOCKED]));
    for (balancer, up) in fleet.iter().zip(&mut processes) {
        balancer.configure(&DOMAINS);
        up.process.hang_up().unwrap();
    }
    fleet.iter().for_each(Balancer::wait_until_all_are_trusted);
    drop(processes);

    // One balancer refills an empty registry, and a new one gets everything from there.
    stdout_of(&site.run(&["registry", "kv", "delete", "--recurse", "seawall/acme/"]));
    assert!(records(&site).is_empty());
    let _first = fleet[0].start(&DOMAINS);
    eventually("the certificates are shared again", || records(&site).len() == DOMAINS.len());
    let new = Balancer::new(&site, &pebble, "tls-alpn-01");
    let _new = new.start(&DOMAINS);
    new.wait_until_all_are_trusted();

    drop(registry);
    let _second = fleet[1].start(&DOMAINS);
    fleet[1].wait_until_all_are_trusted();
    fleet[1].wait_for_metric("acme_registry_down 1");
    assert_eq!(pebble.orders().unwrap(), DOMAINS.len());
}

#[test]
fn others_complete_the_orders_of_a_killed_balancer() {
    needs!(CURL, PEBBLE);
    let pebble = Pebble::start().unwrap();
    let site = Site::temporary();
    let _registry = site.start(&["registry"]);
    let fleet = [(); 3].map(|()| Balancer::new(&site, &pebble, "http-01"));
    let gate = Arc::new(Once::new());
    let targets = fleet.each_ref().map(|balancer| balancer.site.balancer);
    let validations = round_robin(pebble.http, targets, Some(gate.clone()));

    // The others get the names later, so the first balancer dies with all its orders open.
    let [first, others @ ..] = &fleet;
    let mut processes = others.each_ref().map(|balancer| balancer.start(&[BLOCKED]));
    let mut ordering = first.start(&DOMAINS);
    validations.recv_timeout(HANG).unwrap();
    eventually("the orders are saved", || {
        ordering.log().matches("ordering a certificate").count() == ORDERS_MAX
    });
    ordering.process.kill().unwrap();
    eventually("its port is closed", || TcpStream::connect(first.site.balancer).is_err());
    gate.call_once(|| ());

    for (balancer, up) in others.iter().zip(&mut processes) {
        balancer.configure(&DOMAINS);
        up.process.hang_up().unwrap();
    }
    others.iter().for_each(Balancer::wait_until_all_are_trusted);

    let _restarted = first.start(&DOMAINS);
    first.wait_until_all_are_trusted();
    assert_eq!(pebble.orders().unwrap(), DOMAINS.len());
}
