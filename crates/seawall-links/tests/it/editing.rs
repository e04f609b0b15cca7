//! Editing links, one at a time and in bulk.

use futures_util::future::join_all;
use seawall_links::storage::{SCHEMA, SET};
use seawall_store::{Batch, Expect, IdempotencyKey, Op, Sql, WriteOutcome};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::{HANG, eventually};
use serde_json::{Value, json};
use siphasher::{sip, sip128};

use crate::client::{call, get};
use crate::site::{Site, URL, outcome, store};
use crate::support::host;

async fn edits_reach_every_process(site: Site) {
    site.create("spring", json!({"title": " Frühling ", "tags": ["Mail", "mail", "2027"]})).await;
    assert_eq!(outcome(&get(site.b, "/spring").await), format!("302 {URL}"));
    for (change, expected) in [
        (json!({"url": "HTTPS://example.org/new"}), "302 https://example.org/new"),
        (json!({"disabled": true}), "410 link_disabled"),
        (json!({"disabled": null, "redirect_status": 308}), "308 https://example.org/new"),
        (json!({"password": "secret"}), "403 password_required"),
        (json!({"password": null, "redirect_status": null}), "302 https://example.org/new"),
    ] {
        site.edit("spring", change).await;
        assert_eq!(site.visit("/spring", "").await, expected);
        eventually(expected, async || outcome(&get(site.b, "/spring").await) == expected).await;
    }
    let link = site.show("spring").await;
    assert_eq!(
        (&link["title"], &link["tags"], &link["version"]),
        (&json!("Frühling"), &json!(["Mail", "2027"]), &json!(5))
    );
    let link = site.edit("spring", json!({"title": null, "tags": null})).await;
    assert_eq!((&link["title"], &link["tags"]), (&Value::Null, &json!([])));

    assert_eq!(site.api("DELETE", "links/spring", Value::Null).await.status, 204);
    assert_eq!(outcome(&site.api("PATCH", "links/spring", json!({"title": "x"})).await), "410 link_deleted");
    assert_eq!(
        outcome(&site.api("PATCH", "links/autumn", json!({"title": "x"})).await),
        "404 link_not_found"
    );
}

#[tokio::test]
async fn edits_reach_every_process_on_sqlite() {
    edits_reach_every_process(Site::sqlite().await).await;
}

#[tokio::test]
async fn edits_reach_every_process_on_postgres() {
    needs!(POSTGRES);
    edits_reach_every_process(Site::postgres().await).await;
}

#[tokio::test]
async fn concurrent_edits_of_different_fields_all_apply() {
    let site = Site::sqlite().await;
    site.create("shared", json!({})).await;
    let changes = [
        json!({"title": "T"}),
        json!({"tags": ["t"]}),
        json!({"max_visits": 9}),
        json!({"forward_query": true}),
    ];
    let edits = changes.iter().zip([site.a, site.b].into_iter().cycle()).map(async |(change, addr)| {
        call(addr, "PATCH", "/api/v1/links/shared", "", &change.to_string()).await.status
    });
    assert_eq!(join_all(edits).await, [200; 4]);
    let link = site.show("shared").await;
    for (field, value) in changes.iter().flat_map(|change| change.as_object().unwrap()) {
        assert_eq!(&link[field], value);
    }
}

#[tokio::test]
async fn stale_version_is_refused_unless_the_edit_is_a_repeat() {
    let site = Site::sqlite().await;
    site.create("doc", json!({})).await;
    let first = site.edit("doc", json!({"title": "first", "version": 0})).await;
    assert_eq!(site.edit("doc", json!({"title": "first", "version": 0})).await, first);
    let stale = site.api("PATCH", "links/doc", json!({"title": "second", "version": 0})).await;
    assert_eq!(outcome(&stale), "409 version_conflict");
    assert_eq!(site.show("doc").await, first);
}

#[tokio::test]
async fn invalid_fields_are_named_and_change_nothing() {
    let site = Site::sqlite().await;
    let before = site.create("kept", json!({"not_before": "2001-01-01T00:00:00+01:00"})).await;
    assert_eq!(before["not_before"], "2000-12-31T23:00:00.000Z");
    let rule = |rule: Value| json!({"rules": [rule]});
    for (mut fields, code, named) in [
        (json!({"url": "javascript:alert(1)"}), "bad_scheme", "http"),
        (json!({"url": "https://GO.example./x"}), "own_domain", ""),
        (json!({"url": null}), "bad_body", "string"),
        (json!({"colour": "red"}), "bad_body", "colour"),
        (json!({"title": "x".repeat(513)}), "bad_field", "title"),
        (json!({"title": "a\0b"}), "bad_field", "title"),
        (json!({"tags": ["a,b"]}), "bad_field", "tags"),
        (json!({"tags": [" "]}), "bad_field", "tags"),
        (json!({"tags": (0..21).map(|n| n.to_string()).collect::<Vec<_>>()}), "bad_field", "tags"),
        (json!({"expires_at": "2030-01-01T00:00:00"}), "bad_field", "expires_at"),
        (json!({"expires_at": "2030-02-30T00:00:00Z"}), "bad_field", "expires_at"),
        (
            json!({"not_before": "2030-01-01T00:00:00Z", "expires_at": "2030-01-01T00:00:00Z"}),
            "bad_field",
            "not_before",
        ),
        (json!({"max_visits": 0}), "bad_field", "max_visits"),
        (json!({"max_visits": -1}), "bad_body", "-1"),
        (json!({"password": ""}), "bad_field", "password"),
        (json!({"redirect_status": 200}), "bad_field", "redirect_status"),
        (rule(json!({"url": URL})), "bad_field", "rule 1"),
        (rule(json!({"url": "http://10.0.0.1/", "devices": ["ios"]})), "bad_field", "private"),
        (rule(json!({"url": URL, "devices": ["toaster"]})), "bad_body", "toaster"),
        (rule(json!({"url": URL, "languages": ["german"]})), "bad_field", "german"),
        (rule(json!({"url": URL, "countries": ["uk"]})), "bad_field", "GB"),
        (rule(json!({"url": URL, "countries": ["DE"]})), "bad_field", "links.geo"),
    ] {
        fields["forward_query"] = true.into();
        let patched = site.api("PATCH", "links/kept", fields.clone()).await;
        fields["alias"] = "new".into();
        fields.as_object_mut().unwrap().entry("url").or_insert(URL.into());
        for response in [patched, site.api("POST", "links", fields.clone()).await] {
            assert_eq!(outcome(&response), format!("400 {code}"), "{fields}");
            assert!(response.text().contains(named), "{fields}: {}", response.text());
        }
    }
    assert_eq!(site.show("kept").await, before);
    assert_eq!(site.visit("/new", "").await, "404 link_not_found");
}

#[tokio::test]
async fn idempotency_key_covers_every_property() {
    let site = Site::sqlite().await;
    let send = async |fields: Value| {
        call(site.a, "POST", "/api/v1/links", "Idempotency-Key: k\r\n", &fields.to_string()).await
    };
    let first = send(json!({"url": URL, "password": "one"})).await.json();
    assert_eq!(send(json!({"password": "one", "url": URL})).await.json()["code"], first["code"]);
    for other in [
        json!({"url": URL}),
        json!({"url": URL, "password": "two"}),
        json!({"url": URL, "password": "one", "domain": "go.example"}),
    ] {
        assert_eq!(outcome(&send(other).await), "422 idempotency_key_reused");
    }
}

#[tokio::test]
async fn bulk_reports_each_operation_and_can_be_repeated() {
    let site = Site::sqlite().await;
    for alias in ["old", "gone", "taken"] {
        site.create(alias, json!({})).await;
    }
    let operations = json!({"operations": [
        {"create": {"url": URL}},
        {"create": {"url": URL}},
        {"create": {"url": URL, "alias": "taken"}},
        {"update": {"code": "old", "set": {"disabled": true}}},
        {"update": {"code": "none", "set": {"disabled": true}}},
        {"delete": {"code": "gone"}},
    ]});
    let send = async || {
        call(site.a, "POST", "/api/v1/bulk", "Idempotency-Key: k\r\n", &operations.to_string()).await.json()
    };
    let first = send().await;
    let results = first["results"].as_array().unwrap();
    assert_eq!(
        results.iter().map(|result| result["status"].as_u64().unwrap()).collect::<Vec<_>>(),
        [201, 201, 409, 200, 404, 204]
    );
    assert_ne!(results[0]["link"]["code"], results[1]["link"]["code"]);
    assert_eq!(results[2]["error"]["code"], "alias_taken");
    assert_eq!(send().await, first);
    assert_eq!(site.visit("/old", "").await, "410 link_disabled");
    assert_eq!(site.visit("/gone", "").await, "410 link_deleted");

    let delete = json!({"delete": {"code": "taken"}});
    let create = json!({"create": {"url": URL}});
    let too_many = [vec![delete.clone()], vec![create; 100]].concat();
    for operations in [json!([delete, delete]), json!([delete, {"rename": {}}]), json!(too_many)] {
        assert_eq!(
            outcome(&site.api("POST", "bulk", json!({"operations": operations})).await),
            "400 bad_body"
        );
    }
    assert_eq!(site.visit("/taken", "").await, format!("302 {URL}"));
}

const FIRST_SECRET: Sql =
    Sql { name: "secret", text: "INSERT INTO links_secret (hk, secret) VALUES ($1, $2)" };
const FIRST_INSERT: Sql = Sql {
    name: "insert",
    text: "INSERT INTO links (hk, code, url, created_at) VALUES ($1, 'old', $2, 1000) RETURNING code, url, created_at, deleted_at",
};

/// Writes a link and its idempotency key as release 0.1.0 did, and then upgrades.
async fn first_schema_is_migrated(database: Option<Cluster>) {
    let (data, host, secret) = (tempfile::tempdir().unwrap(), host(), [7; 16]);
    {
        let set = store(data.path(), database.as_ref(), &host, 9).open(SET, 1, &SCHEMA[..1]).unwrap();
        let (shard, hk) = (set.get(0), set.hk(b"old"));
        let key = IdempotencyKey {
            hk,
            key: sip128::SipHasher24::new_with_key(&secret).hash(b"k\0old").as_bytes(),
            fingerprint: sip::SipHasher24::new_with_key(&secret).hash(URL.as_bytes()),
        };
        for (key, sql, args) in [
            (None, &FIRST_SECRET, vec![shard.hk_min().into(), secret.into()]),
            (Some(key), &FIRST_INSERT, vec![hk.into(), URL.into()]),
        ] {
            let batch = Batch {
                hk,
                key,
                owned: None,
                ops: vec![Op { sql, args, expect: Expect::Any }],
                tell: Vec::new(),
            };
            assert!(matches!(
                shard.write(batch, host.clock.now() + HANG).await,
                WriteOutcome::Committed { .. }
            ));
        }
    }
    let site = Site::start(data, database, 1).await;
    let body = json!({"url": URL, "alias": "old"}).to_string();
    let replay = call(site.a, "POST", "/api/v1/links", "Idempotency-Key: k\r\n", &body).await;
    assert_eq!((replay.status, replay.header("idempotent-replayed")), (201, Some("true")));
    assert_eq!(site.visit("/old?a=1", "Host: go.example\r\n").await, format!("302 {URL}"));
    assert_eq!(site.edit("old", json!({"title": "T"})).await["created_at"], "1970-01-01T00:00:01.000Z");
}

#[tokio::test]
async fn first_schema_is_migrated_on_sqlite() {
    first_schema_is_migrated(None).await;
}

#[tokio::test]
async fn first_schema_is_migrated_on_postgres() {
    needs!(POSTGRES);
    first_schema_is_migrated(Some(Cluster::start_new(&[]).await.unwrap())).await;
}
