//! GeoDNS, as dig and HAProxy see it.

mod protocol;
mod steering;

use std::net::SocketAddr;

use seawall_balancer::geodns::api::Status;
use seawall_testkit::free_address;
use seawall_testkit::needs;

use crate::backend::{Backend, Behavior};
use crate::fixture::{Fixture, wait_until};

/// A balancer with the regions `us` (192.0.2.1), `eu` (.2) and `ap` (.3), each with one backend.
struct Dns {
    fixture: Fixture,
    addr: SocketAddr,
    backends: [Backend; 3],
    config: String,
}

impl Dns {
    /// `edit` changes the keys of `[balancer]`.
    fn start(edit: impl FnOnce(String) -> String) -> Dns {
        let (addr, backends) = (free_address().unwrap(), [(); 3].map(|()| Backend::start(Behavior::Respond)));
        let [us, eu, ap] = backends.each_ref().map(|backend| backend.addr);
        let config = edit(format!(
            "route = []
            probe = {{ kind = 'http', interval = '300ms', timeout = '300ms', fall = 3, rise = 1 }}
            pool = {{ us.backends = ['{us}'], eu.backends = ['{eu}'], ap.backends = ['{ap}'] }}
            [geodns]
            listen = ['{addr}']
            default_regions = ['us']
            region = [
                {{ name = 'us', pool = 'us', addresses = ['192.0.2.1'], networks = ['10.1.128.0/24'] }},
                {{ name = 'eu', pool = 'eu', addresses = ['192.0.2.2', '2001:db8::2'], networks = ['10.1.0.0/16', 'fd00::/8'], failover = ['ap', 'us'] }},
                {{ name = 'ap', pool = 'ap', addresses = ['192.0.2.3'], networks = ['127.0.0.3'] }},
            ]
            [[geodns.zone]]
            name = 'z.test'
            nameservers = ['ns.z.test', 'ns.other.test']
            geo_names = ['www.z.test', '*.app.z.test']
            records = [{{ name = 'ns.z.test', type = 'A', value = '192.0.2.53' }}]"
        ));
        let dns = Dns { fixture: Fixture::from_toml(&config), addr, backends, config };
        dns.wait_for_health("up up up");
        dns
    }

    fn wait_for_health(&self, expected: &str) {
        wait_until(&format!("the regions are {expected}"), || {
            let status: Status = serde_json::from_slice(&self.fixture.admin_get("/geodns").body).unwrap();
            status.regions.iter().map(|region| &*region.health).eq(expected.split(' '))
        });
    }

    fn dig(&self, args: &str) -> String {
        dig(self.addr, args)
    }

    /// Where a client in `subnet` is sent.
    fn address_for(&self, subnet: &str) -> String {
        self.dig(&format!("www.z.test +short +subnet={subnet}"))
    }

    fn expect(&self, args: &str, parts: &[&str]) {
        let output = self.dig(args);
        assert!(!output.contains("malformed") && !output.contains("extra bytes"), "{output}");
        parts.iter().for_each(|part| assert!(output.contains(part), "{args}: no {part:?} in {output}"));
    }
}

/// dig's output, with single spaces between its words.
fn dig(server: SocketAddr, args: &str) -> String {
    let mut command = needs::command("dig");
    command.args(["-r", &format!("@{}", server.ip()), "-p", &server.port().to_string(), "+norecurse"]);
    let output = command.args(args.split(' ')).output().unwrap();
    String::from_utf8(output.stdout).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
}
