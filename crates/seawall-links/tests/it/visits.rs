//! What a link's settings do to a visit.

use std::time::Duration;

use futures_util::future::join_all;
use seawall_links::Config;
use seawall_policy::{Clock, Wall};
use seawall_testkit::needs;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::analytics::{FIREFOX, stats_with};
use crate::client::{call, get, shorten};
use crate::site::{Site, URL, outcome};
use crate::support::{config, start_fresh};

const HOUR: Duration = Duration::from_secs(3600);
const FOUND: &str = "302 https://example.org/";

#[tokio::test]
async fn cached_link_starts_and_expires_on_time() {
    let site = Site::sqlite().await;
    let in_hours = |hours: i64| Wall(site.clock.wall().0 + hours * 3_600_000).to_string();
    site.create("sale", json!({"not_before": in_hours(1), "expires_at": in_hours(2)})).await;
    for (state, expected) in
        [("scheduled", "404 link_not_active"), ("active", FOUND), ("expired", "410 link_expired")]
    {
        assert_eq!(site.visit("/sale", "").await, expected);
        assert_eq!(site.show("sale").await["state"], state);
        site.clock.advance_wall(HOUR);
    }
    site.edit("sale", json!({"expires_at": null})).await;
    assert_eq!(site.visit("/sale", "").await, FOUND);
}

async fn visit_limit_holds_across_processes(site: Site) {
    site.create("ten", json!({"max_visits": 10})).await;
    let head = call(site.a, "HEAD", "/ten", "", "").await;
    assert_eq!((head.status, head.header("location")), (200, None));
    let visits = join_all([site.a, site.b].repeat(20).into_iter().map(|addr| get(addr, "/ten"))).await;
    let count = |status| visits.iter().filter(|response| response.status == status).count();
    // A visit whose outcome is unknown may have been counted.
    assert!(count(302) <= 10 && count(410) <= 30, "{visits:?}");
    eventually("the limit is reached", async || site.visit("/ten", "").await == "410 link_expired").await;
    let link = site.edit("ten", json!({"max_visits": 11})).await;
    assert_eq!((&link["visits_left"], &link["state"]), (&json!(1), &json!("active")));
    eventually("the other process sees the new limit", async || get(site.b, "/ten").await.status == 302)
        .await;
    assert_eq!(site.visit("/ten", "").await, "410 link_expired");
    site.edit("ten", json!({"max_visits": null})).await;
    assert_eq!(site.edit("ten", json!({"max_visits": 2})).await["visits_left"], 2);
}

#[tokio::test]
async fn visit_limit_holds_across_processes_on_sqlite() {
    visit_limit_holds_across_processes(Site::sqlite().await).await;
}

#[tokio::test]
async fn visit_limit_holds_across_processes_on_postgres() {
    needs!(POSTGRES);
    visit_limit_holds_across_processes(Site::postgres().await).await;
}

/// The headers of a browser's request, as a balancer repeats it.
fn with_id(id: u32) -> String {
    format!("{FIREFOX}X-Seawall-Visit-Id: {id:032x}\r\nX-Seawall-Attempt: 2\r\n")
}

async fn attempts_of_one_request_use_one_visit(site: Site) {
    site.create("twice", json!({"max_visits": 2})).await;
    let visit = async |addr, id: u32| outcome(&call(addr, "GET", "/twice", &with_id(id), "").await);

    for (id, left) in [(1, 1), (2, 0)] {
        assert_eq!(tokio::join!(visit(site.a, id), visit(site.b, id)), (FOUND.to_owned(), FOUND.to_owned()));
        assert_eq!(site.show("twice").await["visits_left"], left);
    }

    // After the refusal, the process has cached that no visit is left.
    for addr in [site.a, site.b] {
        assert_eq!(visit(addr, 3).await, "410 link_expired");
        assert_eq!(visit(addr, 2).await, FOUND);
        assert_eq!(visit(addr, 3).await, "410 link_expired");
        assert_eq!(call(addr, "HEAD", "/twice", &with_id(3), "").await.status, 410);
        assert_eq!(get(addr, "/twice").await.status, 410);
        let first_attempt = with_id(2).replace("Attempt: 2", "Attempt: 1");
        assert_eq!(call(addr, "GET", "/twice", &first_attempt, "").await.status, 410);
    }
}

#[tokio::test]
async fn attempts_of_one_request_use_one_visit_on_sqlite() {
    attempts_of_one_request_use_one_visit(Site::sqlite().await).await;
}

#[tokio::test]
async fn attempts_of_one_request_use_one_visit_on_postgres() {
    needs!(POSTGRES);
    attempts_of_one_request_use_one_visit(Site::postgres().await).await;
}

#[tokio::test]
async fn replayed_visit_obeys_later_changes_of_the_link() {
    let site = Site::sqlite().await;
    for (code, method, suffix, body, expected) in [
        ("blocked", "PUT", "/review", json!({"verdict": "blocked"}), "410 link_blocked"),
        ("deleted", "DELETE", "", Value::Null, "410 link_deleted"),
        ("disabled", "PATCH", "", json!({"disabled": true}), "410 link_disabled"),
        ("locked", "PATCH", "", json!({"password": "secret"}), "403 password_required"),
    ] {
        site.create(code, json!({"max_visits": 1})).await;
        assert_eq!(site.visit(&format!("/{code}"), &with_id(1)).await, FOUND);

        let changed = site.api(method, &format!("links/{code}{suffix}"), body).await;
        assert!(changed.status < 300, "{changed:?}");
        assert_eq!(site.visit(&format!("/{code}"), &with_id(1)).await, expected);
    }

    // The link expires within the replay window.
    let expires_at = Wall(site.clock.wall().0 + 30_000).to_string();
    site.create("ending", json!({"max_visits": 1, "expires_at": expires_at})).await;
    assert_eq!(site.visit("/ending", &with_id(1)).await, FOUND);
    site.clock.advance_wall(Duration::from_secs(31));
    assert_eq!(site.visit("/ending", &with_id(1)).await, "410 link_expired");
}

#[tokio::test]
async fn old_or_malformed_visit_id_counts_as_a_new_visit() {
    let site = Site::sqlite().await;
    for (code, id, pause) in
        [("old", "a".repeat(32), 61), ("long", "a".repeat(33), 0), ("odd", "z".repeat(32), 0)]
    {
        site.create(code, json!({"max_visits": 2})).await;
        let headers = format!("X-Seawall-Visit-Id: {id}\r\n");
        for expected in [FOUND, FOUND, "410 link_expired"] {
            assert_eq!(site.visit(&format!("/{code}"), &headers).await, expected, "{code}");
            site.clock.advance_wall(Duration::from_secs(pause));
        }
    }
}

#[tokio::test]
async fn replayed_visit_counts_no_second_click() {
    let (_data, links) = start_fresh(config()).await;
    let link = json!({"url": URL, "alias": "five", "max_visits": 5});
    assert_eq!(shorten(links.addr, &link.to_string()).await.status, 201);

    // The last visit counts as a bot's. Once it shows, so do the others.
    for headers in [with_id(1), with_id(1), "User-Agent: curl/8.5.0\r\n".to_owned()] {
        assert_eq!(outcome(&call(links.addr, "GET", "/five", &headers, "").await), FOUND);
    }
    eventually("the last visit is counted", async || stats_with(links.addr, "five", 2).await["bots"] == 1)
        .await;
    assert_eq!(stats_with(links.addr, "five", 2).await["clicks"], 1);
}

#[tokio::test]
async fn only_the_right_password_passes_and_uses_a_visit() {
    let site = Site::sqlite().await;
    let link =
        site.create("vault", json!({"password": "gr ün&", "max_visits": 1, "redirect_status": 307})).await;
    assert!(link["has_password"] == true && !link.to_string().contains("argon2"), "{link}");
    let post = async |form: &str| outcome(&call(site.a, "POST", "/vault", "", form).await);
    assert_eq!(site.visit("/vault?password=gr+%C3%BCn%26", "").await, "403 password_required");
    assert_eq!(call(site.a, "HEAD", "/vault", "", "").await.header("location"), None);
    assert_eq!(post("").await, "403 password_required");
    assert_eq!(post("password=green").await, "403 wrong_password");
    assert_eq!(post(&"x".repeat(3000)).await, "413 body_too_large");
    assert_eq!(post("password=gr+%C3%BCn%26").await, format!("303 {URL}"));
    assert_eq!(post("password=gr+%C3%BCn%26").await, "410 link_expired");
}

#[tokio::test]
async fn wrong_passwords_are_limited_per_client() {
    let site = Site::sqlite().await;
    site.create("vault", json!({"password": "right"})).await;
    let post = async |client: &str, password: &str| {
        call(
            site.a,
            "POST",
            "/vault",
            &format!("X-Forwarded-For: {client}\r\n"),
            &format!("password={password}"),
        )
        .await
    };
    for _ in 0..12 {
        assert_eq!(post("203.0.113.1", "right").await.status, 303);
    }
    for _ in 0..10 {
        assert_eq!(post("203.0.113.1", "wrong").await.status, 403);
    }
    eventually("guesses are refused", async || {
        post("203.0.113.1", "wrong").await.header("retry-after").is_some()
    })
    .await;
    assert_eq!(post("203.0.113.2", "right").await.status, 303);
}

#[tokio::test]
async fn first_matching_rule_decides_and_the_query_is_forwarded() {
    let site = Site::sqlite().await;
    let rules = json!([
        {"devices": ["ios"], "languages": ["de"], "url": "https://example.org/ios-de"},
        {"devices": ["ios", "android"], "url": "https://example.org/app?from=link"},
        {"languages": ["pt-BR"], "url": "https://example.org/br"},
    ]);
    site.create("app", json!({"rules": rules, "forward_query": true})).await;
    let (iphone, windows) =
        ("Mozilla/5.0 (iPhone; CPU iPhone OS 17_5 like Mac OS X)", "Mozilla/5.0 (Windows NT 10.0)");
    for (agent, language, path, target) in [
        (iphone, "de-CH,de;q=0.9", "/app", "ios-de"),
        (iphone, "en,de;q=0.9", "/app?utm_source=a%20b", "app?from=link&utm_source=a%20b"),
        (windows, "pt-br", "/app", "br"),
        (windows, "pt", "/app/?x", "?x"),
    ] {
        let headers = format!("User-Agent: {agent}\r\nAccept-Language: {language}\r\n");
        assert_eq!(site.visit(path, &headers).await, format!("{FOUND}{target}"));
    }
}

#[tokio::test]
async fn each_domain_has_its_own_codes_and_falls_back_to_the_default() {
    let site = Site::sqlite().await;
    let on = async |host: &str, path: &str| site.visit(path, &format!("Host: {host}\r\n")).await;
    site.create("sale", json!({"domain": "SHO.example"})).await;
    assert_eq!(on("go.example", "/sale").await, FOUND);
    let link = site.create("sale", json!({"domain": "go.example", "url": "https://example.org/go"})).await;
    assert_eq!(link["short_url"], "https://go.example/sale");
    let books = site.api("POST", "links", json!({"url": URL, "domain": "bücher.example"})).await.json();
    let path = format!("/{}", books["code"].as_str().unwrap());
    assert_eq!(on("xn--bcher-kva.example", &path).await, FOUND);
    assert_eq!(on("sho.example", &path).await, "404 link_not_found");
    for path in ["/sale", "/sale."] {
        assert_eq!(on("GO.example.:443", path).await, format!("{FOUND}go"));
        assert_eq!(on("sho.example", path).await, FOUND);
    }
    let create = async |domain| {
        outcome(&site.api("POST", "links", json!({"url": URL, "alias": "sale", "domain": domain})).await)
    };
    assert_eq!(create("go.example").await, "409 alias_taken");
    assert_eq!(create("other.example").await, "400 unknown_domain");

    assert_eq!(site.api("DELETE", "links/sale?domain=go.example", Value::Null).await.status, 204);
    assert_eq!(on("go.example", "/sale").await, "410 link_deleted");
    assert_eq!(on("sho.example", "/sale").await, FOUND);
}

#[tokio::test]
async fn only_links_that_keep_the_method_redirect_a_post() {
    let site = Site::sqlite().await;
    site.create("hook", json!({"redirect_status": 307})).await;
    site.create("plain", json!({})).await;
    assert_eq!(outcome(&call(site.a, "POST", "/hook", "", "{}").await), format!("307 {URL}"));
    for path in ["/plain", "/unknown"] {
        assert_eq!(outcome(&call(site.a, "POST", path, "", "{}").await), "405 method_not_allowed");
    }
}

#[tokio::test]
async fn caches_keep_only_what_every_visitor_gets_and_never_past_expiry() {
    let (_data, links) = start_fresh(Config { cdn_ttl: HOUR, ..config() }).await;
    let cache_control = async |mut fields: Value| {
        fields["url"] = URL.into();
        let link = shorten(links.addr, &fields.to_string()).await.json();
        let response = get(links.addr, &format!("/{}", link["code"].as_str().unwrap())).await;
        response.header("cache-control").unwrap().to_owned()
    };
    assert_eq!(cache_control(json!({"title": "T"})).await, "public, max-age=0, s-maxage=3600");
    assert_eq!(cache_control(json!({"redirect_status": 301})).await, "public, max-age=90, s-maxage=3600");
    let rules = json!({"rules": [{"devices": ["ios"], "url": URL}], "redirect_status": 301});
    for fields in [rules, json!({"max_visits": 5}), json!({"password": "p"}), json!({"forward_query": true})]
    {
        assert_eq!(cache_control(fields).await, "private, max-age=0, no-store");
    }
    let expires_at = Wall(links.host.clock.wall().0 + 1_800_000).to_string();
    let header = cache_control(json!({"expires_at": expires_at})).await;
    let seconds: u32 = header.strip_prefix("public, max-age=0, s-maxage=").unwrap().parse().unwrap();
    assert!(seconds <= 1800, "{header}");
}

#[tokio::test]
async fn previews_neither_use_up_a_visit_nor_learn_the_target() {
    let site = Site::sqlite().await;
    site.create("once", json!({"max_visits": 1})).await;
    site.create("always", json!({})).await;

    for agent in
        ["Slackbot-LinkExpanding 1.0", "WhatsApp/2.23.20.0", "Mozilla/5.0 (compatible; AhrefsBot/7.0)"]
    {
        let headers = format!("User-Agent: {agent}\r\n");
        let preview = call(site.a, "GET", "/once", &headers, "").await;
        assert_eq!((preview.status, preview.header("location")), (200, None), "{agent}");
        assert!(preview.header("cache-control").unwrap().contains("no-store"));
        assert_eq!(site.visit("/always", &headers).await, format!("302 {URL}"));
    }

    assert_eq!(site.visit("/once", "User-Agent: curl/8.5.0\r\n").await, format!("302 {URL}"));
    assert_eq!(site.visit("/once", "").await, "410 link_expired");
}
