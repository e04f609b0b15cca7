//! The users' services in the console and in `seawall plan`, and their history after a restart.

use rustix::process::{Pid, Signal, kill_process};
use seawall_testkit::layout::check;
use seawall_testkit::needs;
use seawall_testkit::webdriver::Driver;

use super::{configure, encoded, open};
use crate::harness::{Site, UpProcess, assert_contains, eventually, http_get, request, stdout_of};

/// The registry stands in for the shop. `stock` has no instance.
fn sections(site: &Site) -> String {
    format!(
        "[balancer.pool.shop]\nbackends = ['{}']\n\
         [[balancer.route]]\nhost = 'shop.test'\npool = 'shop'\n\
         [[balancer.route]]\nhost = 'stock.test'\nservice = 'stock'\n\
         [operator.scaling.group.mailer]\n\
         driver = 'local'\ncommand = ['sleep', '120']\nworker = true\nmin = 1\nmax = 1\n",
        site.registry
    )
}

#[test]
fn pools_and_workers_are_shown_and_planned_and_their_history_survives_a_restart() {
    needs!(CHROMIUM);
    let site = Site::temporary();
    let up =
        site.start(&["registry", "balancer", "operator", "--config", &configure(&site, &sections(&site))]);
    eventually("the shop's requests are counted", || {
        request(site.balancer, "GET", "/v1/status/leader", "shop.test", &[], b"");
        has_shop_requests(&site)
    });

    pages_show_the_services(&site);
    assert_eq!(http_get(site.operator, "/console/services/nothing").status, 404);
    assert_contains(&stdout_of(&site.run(&["plan"])), &["\nmailer ", "\nshop ", "\nstock "]);
    stop(up);

    // No balancer runs now, so all of this comes from the snapshot.
    let up = site.start(&["operator"]);
    assert!(has_shop_requests(&site), "{}", up.log());
    assert_eq!(http_get(site.operator, "/console/services/shop").status, 200);
    stop(up);

    std::fs::write(site.dir.join("data/operator/series"), "damaged").unwrap();
    let up = site.start(&["operator"]);
    eventually("the damage is logged", || up.log().contains("cannot restore all series"));
    assert!(!has_shop_requests(&site));
}

fn pages_show_the_services(site: &Site) {
    let driver = Driver::start(&site.dir);
    let window = driver.open(1280, 800);

    open(&window, site, "");
    window.wait_for_text(".problems", "stock");
    window.wait_for_text(".topology ul", "shop.test");
    window.wait_for_text(".unrouted", "mailer");
    assert!(window.texts(".node:is(.links, .chat, .feed, .database)").is_empty());
    check(&window, "overview-services");

    for (path, selector, text) in [
        ("/services", "[data-key=stock]", "down"),
        ("/services/shop", "#budget", "objective of 99.9%"),
        ("/services/mailer", "#instances", "healthy"),
    ] {
        open(&window, site, path);
        window.wait_for_text(selector, text);
        check(&window, &path.replace('/', "-")[1..]);
    }
}

fn has_shop_requests(site: &Site) -> bool {
    let query = encoded(r#"sum(increase(seawall_balancer_pool_requests_total{pool="shop"}[1h])) > 0"#);
    let response = http_get(site.operator, &format!("/api/v1/query?query={query}")).json();
    !response["data"]["result"].as_array().unwrap().is_empty()
}

fn stop(mut up: UpProcess) {
    let pid = Pid::from_raw(up.process.pid().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::TERM).unwrap();
    assert_eq!(up.wait_exit(), Some(0), "{}", up.log());
}
