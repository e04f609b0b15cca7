//! The review page, over plain HTTP requests.

use serde_json::json;

use super::{api, codes_in, create, status};
use crate::keys::{Client, REMOTE};
use crate::login::Browser;
use crate::support::{config, start_fresh};

const PAGE: &str = "/admin/review";

#[tokio::test]
async fn administrator_holds_approves_and_blocks_links() {
    let (_data, p) = start_fresh(config()).await;
    let script = "<script>alert(1)</script>";
    let link = json!({"alias": "abc", "url": "https://example.org/?a=1&lt;b", "title": script});
    api(p.addr, "POST", "links", link).await;
    let mut browser = Browser::new(p.addr, REMOTE);
    let (_, secret) = Client::new(p.addr, "").issue(json!({"name": "root", "level": "admin"})).await;
    browser.sign_in(&secret, PAGE).await;
    assert!(browser.get(PAGE).await.text().contains("No link is waiting"));

    let unknown = browser.post(PAGE, &[("code", "\"><b>"), ("verdict", "blocked")]).await;
    assert_eq!(unknown.status, 404);
    assert!(unknown.text().contains("There is no such link") && !unknown.text().contains("\"><b>"));
    assert_eq!(
        browser.post(PAGE, &[("code", " abc "), ("verdict", "held"), ("reason", script)]).await.status,
        303
    );
    let page = browser.get(PAGE).await.into_text();
    assert!(page.contains("The link abc is held.") && page.contains(r#"name="version" value="1""#), "{page}");
    assert!(page.contains("alert(1)") && !page.contains(script) && !page.contains("1&lt;b"), "{page}");

    api(p.addr, "PATCH", "links/abc", json!({"url": "https://example.net/swapped"})).await;
    let approval = |version| [("code", "abc"), ("verdict", "approved"), ("version", version)];
    let outdated = browser.post(PAGE, &approval("1")).await;
    assert_eq!((outdated.status, status(p.addr, "abc").await), (409, 403));
    assert!(outdated.text().contains("example.net/swapped"));
    assert_eq!((browser.post(PAGE, &approval("2")).await.status, status(p.addr, "abc").await), (303, 302));

    browser.post(PAGE, &[("code", "abc"), ("verdict", "blocked"), ("version", "0")]).await;
    assert_eq!(status(p.addr, "abc").await, 410);
    assert!(browser.get("/admin/review?state=blocked").await.text().contains("example.net/swapped"));
    assert_eq!(browser.get("/admin/review?state=active").await.status, 400);
    p.stop().await;
}

#[tokio::test]
async fn review_needs_the_admin_level() {
    let (_data, p) = start_fresh(config()).await;
    create(p.addr, "abc", "https://example.org/").await;
    let local = Client::new(p.addr, "");
    let (_, writer) = local.issue(json!({"name": "writer", "level": "write", "all_links": true})).await;
    let (_, admin) = local.issue(json!({"name": "root", "level": "admin"})).await;
    let mut browser = Browser::new(p.addr, REMOTE);
    browser.sign_in(&writer, PAGE).await;
    assert_eq!(browser.get(PAGE).await.status, 403);
    let refused = browser.post(PAGE, &[("code", "abc"), ("verdict", "blocked")]).await;
    assert!(refused.status == 403 && refused.text().contains("admin level"), "{refused:?}");

    let block = async |client: Client| {
        client.send("PUT", "/api/v1/links/abc/review", json!({"verdict": "blocked"})).await.status
    };
    assert_eq!(
        [block(Client::bearer(p.addr, &writer)).await, block(Client::new(p.addr, REMOTE)).await],
        [403, 401]
    );
    assert_eq!(codes_in(p.addr, "active").await, ["abc"]);
    assert_eq!(block(Client::bearer(p.addr, &admin)).await, 200);
    p.stop().await;
}
