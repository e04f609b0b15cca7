//! A tour of all pages. It is one test because starting the browser takes seconds.

use seawall_testkit::layout::check;
use seawall_testkit::needs;
use seawall_testkit::webdriver::{Driver, ENTER, Window};
use seawall_testkit::{free_address, free_ports};
use serde_json::json;

use super::{SCRIPT, configure, encoded, open, put};
use crate::harness::{Site, UpProcess, eventually, http_get, request};

#[test]
fn every_page_fits_stays_live_and_shows_users_text_as_text() {
    needs!(CHROMIUM);
    let site = Site::temporary();
    let sections = format!(
        "[operator.alerts]\ninterval = '1s'\n\
         [[operator.alerts.rules]]\nname = 'Lost'\nexpr = 'max(up == 0)'\nsummary = {SCRIPT:?}\naction = {SCRIPT:?}\n\
         [operator.scaling]\ninterval = '1s'\nwindow = '5s'\n[operator.scaling.group.links]\n\
         [backup]\nurl = {:?}\n",
        site.dir.join("backups"),
    );
    let mut up = site.up_all(&["--config", &configure(&site, &sections)]);
    let other = Site { links: free_address().unwrap(), ..site.in_subdirectory("other") };
    // A service's instances share their store.
    std::os::unix::fs::symlink(site.dir.join("data"), other.dir.join("data")).unwrap();
    let mut other_links = other.start(&["links"]);
    let driver = Driver::start(&site.dir);
    let window = driver.open(1280, 800);

    balancer_leads_to_the_console(&window, &site);
    traffic_is_charted(&window, &site);
    registry_shows_users_text(&window, &site);
    for (path, selector, text) in [
        ("/systems/graph", "#degradation", "normal"),
        ("/health", "#hosts", "GiB"),
        ("/balancers", ".backends", "closed"),
        ("/storage", "#owners", "256 ranges"),
        ("/storage", "#backups", "current"),
        ("/scaling", "#groups", "driver observe"),
        ("/resilience", "#drills", "never run"),
        ("/nothing", "h1", "Not found"),
    ] {
        open(&window, &site, path);
        window.wait_for_text(selector, text);
        check(&window, &path.replace('/', "-")[1..]);
    }
    silent_process_is_shown_without_a_reload(&window, &site, &mut other_links);
    thirty_hosts_fit(&window, &site);

    up.process.pause().unwrap();
    eventually("the page says that it is stale", || window.texts("#offline:not([hidden])").len() == 1);
    check(&window, "offline");
    up.process.resume().unwrap();
    eventually("the page is live again", || window.texts("#offline[hidden]").len() == 1);
}

fn balancer_leads_to_the_console(window: &Window<'_>, site: &Site) {
    assert_eq!(http_get(site.balancer, "/").error_code(), "no_route");
    let browser = "Accept: text/html";
    for (path, host, headers) in [
        ("/console", "localhost", &[browser][..]),
        ("/", "other.example", &[browser]),
        ("/", "localhost", &[browser, "X-Forwarded-For: 192.0.2.1"]),
    ] {
        assert_eq!(request(site.balancer, "GET", path, host, headers, b"").error_code(), "no_route");
    }
    window.navigate(&format!("http://{}/", site.balancer));
    check(window, "welcome");
    window.click(".button");
    assert_eq!(window.texts("h1"), ["Overview"]);
}

fn traffic_is_charted(window: &Window<'_>, site: &Site) {
    eventually("the charts show the requests", || {
        request(site.balancer, "GET", "/zzzzzzz", "links.localhost", &[], b"");
        let figures = window.texts(".figures strong");
        figures[0] != "0/s" && figures[2].ends_with("s") && !window.texts(".Seconds rect").is_empty()
    });
    window.wait_for_text(".node.links", "2/2 ready");
    window.wait_for_text(".node.database", "reachable");
    check(window, "overview");
    window.click("[href='?period=7d']");
    assert_eq!(window.texts(".x-axis :first-child"), ["7 days ago"; 3]);
}

fn registry_shows_users_text(window: &Window<'_>, site: &Site) {
    let hostile = format!("{SCRIPT}{}", "w".repeat(80));
    let check_of = json!({"CheckID": "c", "ServiceID": hostile, "Name": hostile, "Output": hostile, "Status": "critical"});
    let service =
        json!({"ID": hostile, "Service": hostile, "Tags": [hostile], "Meta": {"a": hostile}, "Port": 80});
    let entry = json!({"Node": hostile, "Address": "127.0.0.1", "Service": service, "Check": check_of});
    put(site, "/v1/catalog/register", &[], &entry.to_string());
    put(site, &format!("/v1/kv/{0}/{0}", encoded(&hostile)), &[], &hostile);

    open(window, site, "/registry");
    window.wait_for_text("#members", "leader");
    window.wait_for_text("#services", "1 critical");
    check(window, "registry");
    window.type_text("[name=filter]", &format!("<img{ENTER}"));
    assert_eq!(window.texts("#services .name"), [hostile.as_str()]);
    window.click("#services .name");
    assert_eq!(window.texts("tbody .muted"), [hostile.as_str()]);
    check(window, "service");

    open(window, site, "/registry/keys");
    check(window, "keys");
    window.click(".keys a");
    window.click(".keys a");
    assert_eq!(window.texts(".value"), [hostile.as_str()]);
    check(window, "key");

    // A new row appears above what the user is doing.
    open(window, site, "/registry");
    window.set_viewport(390, 300);
    window.type_text("[name=filter]", "half a wo");
    window
        .script("window.link = document.querySelector('[data-key=links] a'); link.focus(); scrollTo(0, 50)");
    put(site, "/v1/agent/service/register", &[], r#"{"Name": "a-new-one"}"#);
    window.wait_for_text("#services", "a-new-one");
    assert_eq!(
        window.script("return [document.activeElement === link, link.text, scrollY]"),
        json!([true, "links", 50])
    );
    assert_eq!(window.value("[name=filter]"), "half a wo");
}

fn silent_process_is_shown_without_a_reload(window: &Window<'_>, site: &Site, links: &mut UpProcess) {
    open(window, site, "");
    links.process.pause().unwrap();
    window.wait_for_text("#summary", &format!("links at {}", links.site.links));
    assert_eq!(window.texts(".node.links .warn"), ["1/2 ready"]);
    window.wait_for_text("#summary", SCRIPT);
    check(window, "overview-down");
    for (path, selector, text) in [
        ("/systems/links", "#instances", "Last responded"),
        ("/health", "#findings", "instance-down"),
        ("/alerts", "tbody", SCRIPT),
        ("/balancers", "h2", "links"),
    ] {
        open(window, site, path);
        window.wait_for_text(selector, text);
        check(window, &format!("{}-down", &path.replace('/', "-")[1..]));
    }
}

/// Nothing listens on these hosts.
fn thirty_hosts_fit(window: &Window<'_>, site: &Site) {
    let port = free_ports(1).unwrap()[0];
    for host in 2..=30 {
        let service = json!({"Name": "chat", "ID": host.to_string(), "Address": format!("127.0.0.{host}"), "Port": port});
        put(site, "/v1/agent/service/register", &[], &service.to_string());
    }
    open(window, site, "");
    eventually("the hosts are down", || window.texts(".hosts .card.bad").len() == 29);
    assert_eq!((window.texts(".hosts .card").len(), window.texts(".problems li").len()), (30, 8));
    check(window, "overview-30-hosts");
}
