//! Restoring deleted links, and changing owners.

use seawall_testkit::needs;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use crate::client::get;
use crate::keys::{Client, REMOTE, assert_refused};
use crate::site::Site;

const LINK: &str = "/api/v1/links/menu";
const OWNER: &str = "/api/v1/links/menu/owner";
const RESTORE: &str = "/api/v1/links/menu/restore";
const DELETED: &str = "/api/v1/links?state=deleted";

async fn links_are_restored_and_transferred(site: Site) {
    let local = Client::new(site.a, "");
    let admin = Client::bearer(site.a, &local.issue(json!({"name": "root", "level": "admin"})).await.1);
    let ada = Client::bearer(site.a, &admin.issue(json!({"name": "ada"})).await.1);
    ada.shorten("menu").await;

    restore(&site, &admin, &ada).await;
    transfer(&site, &admin, &ada).await;

    // A block outlasts a delete, and strangers do not learn the target meanwhile.
    admin.send("PUT", &format!("{LINK}/review"), json!({"verdict": "blocked"})).await;
    admin.send("DELETE", LINK, Value::Null).await;
    assert_eq!(local.and(REMOTE).get(DELETED).await.json()["links"], json!([]));
    assert_eq!(admin.send("POST", RESTORE, Value::Null).await.json()["state"], "blocked");
}

async fn restore(site: &Site, admin: &Client, owner: &Client) {
    owner.send("DELETE", LINK, Value::Null).await;
    assert_eq!(get(site.b, "/menu").await.status, 410);
    assert_eq!(owner.get(DELETED).await.json()["links"][0]["code"], "menu");
    assert_eq!(Client::new(site.a, "").get(DELETED).await.json()["links"], json!([]));
    assert_refused(&owner.send("POST", RESTORE, Value::Null).await, 403, "insufficient_scope");

    for _ in 0..2 {
        assert_eq!(admin.send("POST", RESTORE, Value::Null).await.json()["version"], 2);
    }
    eventually("the other process redirects", async || get(site.b, "/menu").await.status == 302).await;
}

async fn transfer(site: &Site, admin: &Client, owner: &Client) {
    let (elsewhere, _) = admin.issue(json!({"name": "go", "domain": "go.example"})).await;
    let (revoked, _) = admin.issue(json!({"name": "gone"})).await;
    admin.send("DELETE", &format!("/api/v1/keys/{revoked}"), Value::Null).await;
    for id in ["", "\0", "0123456789abcdef", &elsewhere, &revoked] {
        assert_refused(&admin.send("PUT", OWNER, json!({"owner": id})).await, 400, "bad_field");
    }
    assert_refused(&admin.send("PUT", OWNER, json!({})).await, 400, "bad_body");
    assert_eq!(owner.get(LINK).await.status, 200);

    let (id, secret) = admin.issue(json!({"name": "grace"})).await;
    let grace = Client::bearer(site.b, &secret);
    admin.send("PUT", OWNER, json!({"owner": id})).await;
    assert_eq!(owner.get(LINK).await.status, 404);
    assert_eq!(grace.get("/api/v1/links").await.json()["links"][0]["code"], "menu");

    admin.send("PUT", OWNER, json!({"owner": null})).await;
    assert_eq!(grace.get(LINK).await.status, 404);
}

#[tokio::test]
async fn links_are_restored_and_transferred_on_sqlite() {
    links_are_restored_and_transferred(Site::sqlite().await).await;
}

#[tokio::test]
async fn links_are_restored_and_transferred_on_postgres() {
    needs!(POSTGRES);
    links_are_restored_and_transferred(Site::postgres().await).await;
}
