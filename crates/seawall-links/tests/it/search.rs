//! Searching and filtering the list.

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::site::{Site, URL, outcome};

/// The codes on all pages.
async fn find(site: &Site, query: &str) -> Vec<String> {
    let (mut codes, mut after) = (Vec::new(), String::new());
    loop {
        let response = site.api("GET", &format!("links?{query}{after}"), Value::Null).await;
        assert_eq!(response.status, 200, "{}", response.text());
        let page = response.json();
        codes.extend(
            page["links"].as_array().unwrap().iter().map(|link| link["code"].as_str().unwrap().to_owned()),
        );
        let Some(next) = page["next"].as_str() else { return codes };
        after = format!("&after={next}");
    }
}

async fn import(site: &Site, links: Vec<Value>) {
    for links in links.chunks(100) {
        let response = site.api("POST", "import", json!({"links": links})).await;
        assert!(response.status == 200 && !response.text().contains("rejected"), "{}", response.text());
    }
}

async fn filters_find_links_newest_first(site: Site) {
    let links = [
        json!({"code": "Alpha", "url": "https://example.org/Spring-Sale", "properties": {"tags": ["News Letter"]}}),
        json!({"code": "beta", "url": URL, "properties": {"title": "MÜNCHEN 100% \"Sale\"", "tags": ["news"]}}),
        json!({"code": "gamma", "url": "https://bäckerei.example/Frühstück", "domain": "go.example", "properties": {"title": "東京 ΑΣΟΣ", "disabled": true}}),
        json!({"code": "delta", "url": URL, "properties": {"title": "sale"}}),
    ];
    let dated = (1..).zip(links).map(|(ms, mut link)| {
        link["created_at_ms"] = ms.into();
        link
    });
    import(&site, dated.collect()).await;
    site.api("DELETE", "links/delta", Value::Null).await;
    for (query, expected) in [
        ("sort=newest&limit=1", "gamma beta Alpha"),
        ("q=SALE", "beta Alpha"),
        ("q=sale+alph", "Alpha"),
        ("q=m%C3%BCnchen", "beta"),
        ("q=%E6%9D%B1", "gamma"),
        // "ΑΣ", which lower-cases to a final sigma, and "οσ", which has none.
        ("q=%CE%91%CE%A3", "gamma"),
        ("q=%CE%BF%CF%83", "gamma"),
        ("q=b%C3%A4ckerei", "gamma"),
        ("q=FR%C3%9CHST%C3%9CCK", "gamma"),
        ("q=https://b%C3%A4ckerei.example/fr%C3%BChst%C3%BCck", "gamma"),
        ("q=https://sho.example/Alpha", "Alpha"),
        ("q=go.example/Alpha/", "Alpha"),
        ("q=GO.example:8080/gamma%3Fa=https://b", "gamma"),
        ("q=sho.example/gamma", ""),
        ("q=sho.example/delta", ""),
        ("q=sho.example/Alpha&tag=news", ""),
        ("owner=0123456789abcdef", ""),
        ("q=0%25", "beta"),
        ("q=%22sale%22", "beta"),
        ("q=_", ""),
        ("q=%5C%00'", ""),
        ("tag=NEWS", "beta"),
        ("tag=news+letter", "Alpha"),
        ("domain=go.example", "gamma"),
        ("domain=sho.example", "beta Alpha"),
        ("state=disabled", "gamma"),
        ("state=active&q=example", "beta Alpha"),
        ("state=held", ""),
        ("state=deleted", "delta"),
        ("state=deleted&q=sho.example/delta", "delta"),
        ("q=prin", "Alpha"),
    ] {
        assert_eq!(find(&site, query).await.join(" "), expected, "{query}");
    }
    assert_eq!(find(&site, "limit=1").await.len(), 3);

    site.edit("beta", json!({"title": "Marzipan"})).await;
    assert_eq!(find(&site, "q=marzipan").await, ["beta"]);

    for query in
        ["state=asleep", "sort=oldest", "q=a&after=Alpha", "after=1~Alpha", "domain=a+b", "owner=%00"]
    {
        assert_eq!(
            outcome(&site.api("GET", &format!("links?{query}"), Value::Null).await),
            "400 bad_query",
            "{query}"
        );
    }
}

#[tokio::test]
async fn filters_find_links_newest_first_on_sqlite() {
    filters_find_links_newest_first(Site::sqlite().await).await;
}

#[tokio::test]
async fn filters_find_links_newest_first_on_postgres() {
    needs!(POSTGRES);
    filters_find_links_newest_first(Site::postgres().await).await;
}

#[tokio::test]
async fn pages_across_shards_neither_skip_nor_repeat_links_of_one_age() {
    let site = Site::sqlite().await;
    let link = |n: usize| {
        let domain = ["sho.example", "go.example"][n % 2];
        json!({"code": format!("c{}", n / 2), "domain": domain, "url": URL, "created_at_ms": n / 50})
    };
    import(&site, (0..200).map(link).collect()).await;
    let all = find(&site, "sort=newest&limit=1000").await;
    assert_eq!(all.len(), 200);
    for limit in [1, 7] {
        assert_eq!(find(&site, &format!("sort=newest&limit={limit}")).await, all);
    }
}

#[tokio::test]
async fn search_continues_beyond_one_window_of_rows() {
    needs!(POSTGRES);
    let site = Site::start(tempdir().unwrap(), Some(Cluster::start_new(&[]).await.unwrap()), 1).await;
    // A search for 1,000 links walks windows of 5,000 rows, so these are the first and the last row of two.
    let url = |n| if [0, 99, 100, 5099].contains(&n) { "https://example.org/needle" } else { URL };
    import(
        &site,
        (0..5100).map(|n| json!({"code": format!("c{n}"), "url": url(n), "created_at_ms": n})).collect(),
    )
    .await;
    for query in ["q=needle", "q=needle&limit=1000", "q=dl"] {
        assert_eq!(find(&site, query).await, ["c5099", "c100", "c99", "c0"], "{query}");
    }
}

#[tokio::test]
async fn pages_neither_skip_nor_repeat_while_links_change() {
    for order in ["", "&sort=newest", "&q=example"] {
        let site = Site::sqlite().await;
        let expected: Vec<String> = (10..30).map(|n| format!("kept{n}")).collect();
        import(&site, expected.iter().map(|code| json!({"code": code, "url": URL})).collect()).await;

        let mut seen = Vec::new();
        let mut after = String::new();
        loop {
            let page = site.api("GET", &format!("links?limit=3{order}{after}"), Value::Null).await.json();
            let links = page["links"].as_array().unwrap();
            seen.extend(links.iter().map(|link| link["code"].as_str().unwrap().to_owned()));
            let Some(next) = page["next"].as_str() else { break };
            after = format!("&after={next}");

            site.api("DELETE", &format!("links/{}", seen[seen.len() - 1]), Value::Null).await;
            site.edit(&seen[0], json!({"title": next})).await;
            site.create(&format!("new{}", seen.len()), json!({})).await;
        }

        seen.retain(|code| code.starts_with("kept"));
        seen.sort();
        assert_eq!(seen, expected, "{order}");
    }
}
