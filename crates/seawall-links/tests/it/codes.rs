//! Codes in any script, and with several segments.

use seawall_links::name::in_segment;
use seawall_testkit::needs;
use serde_json::{Value, json};

use crate::client::{all_codes, get};
use crate::keys::{Client, REMOTE, assert_refused};
use crate::login::Browser;
use crate::site::{Site, URL, outcome};

/// Each code, its short URL's path, and another way to write that.
const CODES: [(&str, &str, &str); 8] = [
    ("⚡", "/%E2%9A%A1", "/%E2%9A%A1%EF%B8%8F"),
    ("café", "/caf%C3%A9", "/cafe%cc%81"),
    ("구글", "/%EA%B5%AC%EA%B8%80", "/%EA%B5%AC%EA%B8%80%E3%80%82"),
    ("1~b", "/1~b", "/1%7Eb"),
    ("sale", "/sale", "/sale%F0%9F%91%8D"),
    ("sale🎉", "/sale%F0%9F%8E%89", "/sale%F0%9F%8E%89!"),
    ("sale/2027", "/sale/2027", "/sale/2027/)."),
    ("go/stats", "/go/stats", "/go/stats~"),
];

async fn codes_are_served_and_managed(site: Site) {
    let links = CODES.map(|(code, path, _)| json!({"code": code, "url": format!("{URL}to{path}")}));
    site.api("POST", "import", json!({"links": links})).await;
    assert_eq!(all_codes(site.a, 1).await.len(), CODES.len());

    let mut browser = Browser::new(site.a, "");
    let list = browser.get("/admin").await;
    for (code, path, variant) in CODES {
        // The second visit is served from the cache.
        for written in [path, path, variant, variant] {
            assert_eq!(outcome(&get(site.b, written).await), format!("302 {URL}to{path}"), "{written}");
        }

        let segment = in_segment(code);
        assert_eq!(site.show(&segment).await["short_url"], format!("https://sho.example{path}"));
        assert!(list.text().contains(&format!("\"/admin/links/{segment}\"")), "{code}");
        for page in ["", "/edit", "/qr.svg"] {
            assert_eq!(
                browser.get(&format!("/admin/links/{segment}{page}")).await.status,
                200,
                "{code}{page}"
            );
        }

        assert_eq!(site.api("DELETE", &format!("links/{segment}"), Value::Null).await.status, 204);
        assert_eq!(site.visit(path, "").await, "410 link_deleted");
    }

    let local = Client::new(site.a, "");
    assert_refused(&local.shorten("cafe\u{301}").await, 409, "alias_taken");
    assert_refused(&local.shorten("api/v1/links").await, 400, "bad_alias");
    assert_refused(&local.and(REMOTE).shorten("s\u{430}le").await, 400, "bad_alias");

    assert_eq!(site.api("DELETE", "links/admin", Value::Null).await.status, 404);
    assert_eq!(browser.get("/admin").await.status, 200);
}

#[tokio::test]
async fn codes_are_served_and_managed_on_sqlite() {
    codes_are_served_and_managed(Site::sqlite().await).await;
}

#[tokio::test]
async fn codes_are_served_and_managed_on_postgres() {
    needs!(POSTGRES);
    codes_are_served_and_managed(Site::postgres().await).await;
}
