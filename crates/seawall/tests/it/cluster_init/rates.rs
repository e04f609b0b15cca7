//! The balancers of a new cluster share their rate limits, with the generated certificates and tokens.

use std::fs;

use seawall_testkit::{free_address, needs};

use super::{HOSTS, Operator};
use crate::harness::{Site, UpProcess, eventually, stdout_of};

const ROUTE: &str = "
[[balancer.route]]
host = 'links.example.test'
path = '/limited'
respond.status = 204
rate = { rate = '1/h', burst = 3 }
";

/// Starts the balancer of `host`, with the addresses of all hosts replaced by those of `fleet`.
fn start(operator: &Operator, host: &str, site: &Site, fleet: &[(&str, Site)]) -> UpProcess {
    let file = operator.path(&format!("out/{host}/seawall.toml"));
    let mut text = fs::read_to_string(&file).unwrap() + ROUTE;
    for (host, site) in fleet {
        text = text.replace(&format!("{host}:8081"), &site.admin.to_string());
    }
    fs::write(&file, text.replace("0.0.0.0:8443", &site.balancer.to_string())).unwrap();

    let settings = vec![
        format!("--config={}", file.display()),
        format!("--set=balancer.admin.listen={}", site.admin),
        format!("--set=discovery.registry=['{}']", site.registry),
        // No registry runs, so only the token file counts.
        "--set=exposure.shared_tokens=false".to_owned(),
        "--set=up.advertise=127.0.0.1".to_owned(),
    ];
    site.up_with(&["balancer"], settings)
}

#[test]
fn balancers_share_a_rate_limit() {
    needs!(CURL);
    let operator = Operator::new();
    let postgres = format!("postgres://app@{}/app?sslmode=disable", free_address().unwrap());
    let init = format!("cluster init --out out --domain example.test --postgres {postgres} {HOSTS}");
    stdout_of(&operator.seawall(&init));
    let fleet = Vec::from_iter(HOSTS.split(' ').map(|host| (host, Site::temporary())));
    let _processes = Vec::from_iter(fleet.iter().map(|(host, site)| start(&operator, host, site, &fleet)));

    let curl = |args: &str| {
        let output = operator.run("curl", &format!("-q -i --noproxy * --cacert out/ca.pem {args}"));
        String::from_utf8(output.stdout).unwrap()
    };
    let token = fs::read_to_string(operator.path("out/metrics.token")).unwrap();
    let wait_for_reports = |site: &Site, count: u32| {
        let args = format!("--oauth2-bearer {} https://{}/metrics", token.trim(), site.admin);
        let sample = format!("_rate_reports_total {count}\n");
        eventually(&sample, || curl(&args).contains(&sample));
    };
    let status = |site: &Site| {
        let target = format!("--connect-to ::{} https://links.example.test/limited", site.balancer);
        curl(&format!("-H x-forwarded-for:198.51.100.1 {target}")).split(' ').nth(1).unwrap().to_owned()
    };

    fleet.iter().for_each(|(_, site)| wait_for_reports(site, 0));
    for (_, site) in &fleet {
        assert_eq!(status(site), "204");
        wait_for_reports(site, 3);
    }
    for (_, site) in &fleet {
        assert_eq!(status(site), "429");
    }
}
