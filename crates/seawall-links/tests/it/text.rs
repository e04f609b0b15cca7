//! Awkward but ordinary text in every field and path parameter: it round-trips, or gets a 4xx that names the field.

use std::collections::HashSet;

use seawall_testkit::http::Response;
use seawall_testkit::needs;
use seawall_testkit::text::{Sample, percent_encoded, samples};
use serde_json::{Value, json};
use url::Url;

use crate::access::routes;
use crate::client::{call, get};
use crate::login::Browser;
use crate::pages::BLANK_FIELDS;
use crate::site::{Site, URL};
use crate::support::seed;

/// The length of the samples for a field that has a syntax instead of a limit.
const SHORT: usize = 64;

/// A link's fields: the name in the API, the name and the label in the forms, and the limit of free text.
const FIELDS: [(&str, &str, &str, Option<usize>); 10] = [
    ("title", "title", "title", Some(512)),
    ("tags", "tags", "tags", Some(64)),
    ("url", "url", "url", None),
    ("alias", "alias", "alias", None),
    ("domain", "domain", "domain", None),
    ("not_before", "not_before", "starts", None),
    ("expires_at", "expires_at", "expires", None),
    ("rules", "rule1_url", "rules", None),
    ("rules", "rule1_languages", "rules", None),
    ("rules", "rule1_countries", "rules", None),
];

/// The error message in a response of the API, of one item of a batch, or on a page.
fn refusal(response: &Response) -> Option<String> {
    assert!(response.status < 500, "SEAWALL_SEED={}: {response:?}", seed());
    let Ok(json) = serde_json::from_str::<Value>(response.text()) else {
        let page = response.text();
        let alert =
            page.split_once(r#"role="alert""#).map_or(page, |(_, rest)| rest.split("</p>").next().unwrap());
        return (response.status >= 400).then(|| alert.to_lowercase());
    };
    json.pointer("/results/0").unwrap_or(&json)["error"]["message"].as_str().map(str::to_lowercase)
}

#[track_caller]
fn is_accepted(response: &Response, field: &str) -> bool {
    let refusal = refusal(response);
    assert!(
        refusal.as_ref().is_none_or(|message| message.contains(field)),
        "{field} is not named: {refusal:?}"
    );
    refusal.is_none()
}

/// Like [`is_accepted`], for a field that takes any printable text up to its limit.
#[track_caller]
fn accepts_free_text(response: &Response, field: &str, sample: &Sample) -> bool {
    let is_accepted = is_accepted(response, field);
    assert!(
        if is_accepted { !sample.is_too_long } else { !sample.is_plain },
        "{field} {sample:?}: {response:?}"
    );
    is_accepted
}

fn json_value(input: &str, text: &str) -> Value {
    match input {
        "tags" => json!([text]),
        "rule1_url" => json!([{"languages": ["de"], "url": text}]),
        "rule1_languages" => json!([{"languages": [text], "url": URL}]),
        "rule1_countries" => json!([{"countries": [text], "url": URL}]),
        _ => json!(text),
    }
}

#[derive(Debug, Clone, Copy)]
enum Way {
    Create,
    Bulk,
    Import,
    CreateForm,
    Update,
    EditForm,
}

/// Sets one field of the link `code`, which only an edit expects to exist.
async fn write(
    site: &Site,
    browser: &mut Browser,
    way: Way,
    code: &str,
    (field, input): (&str, &str),
    text: &str,
) -> Response {
    let value = json_value(input, text);
    let mut link = json!({"url": URL, "alias": code});
    link[field] = value.clone();
    // Of a repeated input, the first counts.
    let mut form = vec![(input, text), ("url", URL), ("alias", code), ("time_zone", "UTC")];
    if field == "rules" {
        form.extend([("rule1_url", URL), ("rule1_languages", "de")]);
    }

    match way {
        Way::Create => site.api("POST", "links", link).await,
        Way::Bulk => site.api("POST", "bulk", json!({"operations": [{"create": link}]})).await,
        Way::Import => {
            let [url, code, domain] =
                ["url", "alias", "domain"].map(|name| link.as_object_mut().unwrap().remove(name));
            let link = json!({"url": url, "code": code, "domain": domain, "properties": link});
            site.api("POST", "import", json!({"links": [link]})).await
        }
        Way::CreateForm => browser.post("/admin/links", &form).await,
        Way::Update => site.api("PATCH", &format!("links/{code}"), json!({field: value})).await,
        Way::EditForm => {
            let version = site.show(code).await["version"].to_string();
            form.extend([("version", version.as_str()), ("shown", BLANK_FIELDS)]);
            browser.post(&format!("/admin/links/{code}/edit"), &form).await
        }
    }
}

async fn link_fields(site: &Site, browser: &mut Browser) {
    for way in [Way::Create, Way::Bulk, Way::Import, Way::CreateForm, Way::Update, Way::EditForm] {
        let is_edit = matches!(way, Way::Update | Way::EditForm);
        for (field, input, label, limit) in FIELDS {
            let name = match (way, field) {
                (_, "alias" | "domain") if is_edit => continue,
                (Way::Import, "alias") => "code",
                (Way::CreateForm | Way::EditForm, _) => label,
                _ => field,
            };

            for (n, sample) in samples(seed(), limit.unwrap_or(SHORT)).iter().enumerate() {
                let is_url = input.ends_with("url");
                let text = match field {
                    _ if is_url => format!("{URL}{}", sample.text),
                    "alias" => {
                        sample.text.replacen(|c: char| c == 'a' || !c.is_ascii(), &(way as u8).to_string(), 1)
                    }
                    _ => sample.text.clone(),
                };
                let code = if is_edit { "edited".to_owned() } else { format!("{way:?}-{input}-{n}") };
                let response = write(site, browser, way, &code, (field, input), &text).await;
                let is_stored = if limit.is_some() {
                    accepts_free_text(&response, name, sample)
                } else {
                    is_accepted(&response, name)
                };

                if is_stored && field == "alias" {
                    assert_eq!(site.show(&percent_encoded(&text)).await["url"], URL);
                } else if is_stored {
                    assert!(!text.contains(['\t', '\n']), "{input} took {text:?}");
                    let stored = if is_url { Url::parse(&text).unwrap().into() } else { text };
                    assert_eq!(site.show(&code).await[field], json_value(input, &stored), "{way:?}");
                }
            }
        }
    }
}

async fn passwords(site: &Site) {
    site.create("vault", json!({})).await;
    for sample in samples(seed(), 128) {
        let response = site.api("PATCH", "links/vault", json!({"password": sample.text})).await;
        let status = if accepts_free_text(&response, "password", &sample) { 303 } else { 403 };
        let form = format!("password={}", percent_encoded(&sample.text));
        assert_eq!(call(site.a, "POST", "/vault", "", &form).await.status, status, "{sample:?}");
    }
}

async fn reasons(site: &Site, browser: &mut Browser) {
    for (n, sample) in samples(seed(), 512).iter().enumerate() {
        let review = json!({"verdict": "held", "reason": sample.text});
        let code = format!("held-{n}");
        let import = json!({"links": [{"url": URL, "code": code, "review": review}]});
        let form = [("code", "vault"), ("verdict", "held"), ("reason", &sample.text)];
        for (response, field, code) in [
            (site.api("PUT", "links/edited/review", review.clone()).await, "reason", "edited"),
            (browser.post("/admin/review", &form).await, "reason", "vault"),
            (site.api("POST", "import", import).await, "review", &code),
        ] {
            if accepts_free_text(&response, field, sample) {
                assert_eq!(site.show(code).await["review"], review);
            }
        }
    }
}

async fn key_names(site: &Site, browser: &mut Browser) {
    for sample in samples(seed(), 64) {
        for is_form in [false, true] {
            let response = if is_form {
                browser.post("/admin/keys", &[("name", &sample.text), ("level", "read")]).await
            } else {
                site.api("POST", "keys", json!({"name": sample.text})).await
            };

            if accepts_free_text(&response, "name", &sample) {
                let key = site.api("GET", "keys", Value::Null).await.json()["keys"][0].take();
                assert_eq!(key["name"], sample.text);
                site.api("DELETE", &format!("keys/{}", key["id"].as_str().unwrap()), Value::Null).await;
            }
        }
    }
}

async fn stored_text(site: Site) {
    let mut browser = Browser::new(site.a, "");
    browser.get("/admin").await;
    site.create("edited", json!({})).await;

    link_fields(&site, &mut browser).await;
    passwords(&site).await;
    reasons(&site, &mut browser).await;
    key_names(&site, &mut browser).await;
}

/// Every query parameter that the OpenAPI document has for a read, with its path.
async fn query_parameters(site: &Site) -> HashSet<(String, String)> {
    let mut found = HashSet::new();
    for (path, operations) in get(site.a, "/openapi.json").await.json()["paths"].as_object().unwrap() {
        for parameter in operations["get"]["parameters"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|parameter| parameter["in"] == "query")
        {
            found.insert((path.replace("{code}", "known"), parameter["name"].as_str().unwrap().to_owned()));
        }
    }
    assert!(found.len() > 15, "{found:?}");
    found
}

async fn api_parameters(site: &Site, queries: &HashSet<(String, String)>, text: &str) {
    for (path, name) in queries {
        let response = get(site.a, &format!("{path}?{name}={}", percent_encoded(text))).await;
        let name = match name.as_str() {
            "domain" if path.contains("known") => "no such link",
            _ if path.contains("webhooks") => "destination",
            name => name,
        };
        is_accepted(&response, name);
    }

    for (path, body, name) in [
        ("keys", json!({"name": "a", "domain": text}), "domain"),
        ("keys", json!({"name": "a", "expires_at": text}), "expires_at"),
        ("webhooks/retry", json!({"destination": text}), "destination"),
        ("webhooks/discard", json!({"destination": text}), "destination"),
        ("bulk", json!({"operations": [{"delete": {"code": text}}]}), "no such link"),
        ("bulk", json!({"operations": [{"delete": {"code": "known", "domain": text}}]}), "no such link"),
    ] {
        assert!(!is_accepted(&site.api("POST", path, body).await, name), "{path} {text:?}");
    }
}

async fn page_parameters(browser: &mut Browser, text: &str) {
    for (path, names) in [
        ("/admin", &["q", "tag", "domain", "state", "owner", "after", "created"][..]),
        ("/admin/overview", &["tag", "domain", "sort"]),
        ("/admin/review", &["state", "after"]),
        ("/admin/links/known", &["from", "to", "period"]),
        ("/admin/login", &["next"]),
    ] {
        for name in names {
            let response = browser.get(&format!("{path}?{name}={}", percent_encoded(text))).await;
            is_accepted(&response, if *name == "after" { "no such page" } else { name });
        }
    }

    for (path, input, name) in [
        ("/admin/login", "key", "key"),
        ("/admin/keys/rotate", "id", "this id"),
        ("/admin/keys/revoke", "id", "this id"),
        ("/admin/review", "code", "no such link"),
        ("/admin/links", "time_zone", "time zone"),
        ("/admin/links", "max_visits", "visit limit"),
        ("/admin/links", "utm_source", "url"),
        ("/admin/links", "form_id", "form"),
    ] {
        let form = [
            (input, text),
            ("url", URL),
            ("verdict", "held"),
            ("time_zone", "UTC"),
            ("expires_at", "2999-01-01T00:00"),
        ];
        is_accepted(&browser.post(path, &form).await, name);
    }

    let file =
        json!({"url": format!("{URL}{}", percent_encoded(text)), "title": text, "tags": [text]}).to_string();
    let imported = browser.upload("/admin/import", &[("step", "import"), ("text", &file)]).await;
    assert!(imported.text().contains(r#"id="rejected">0<"#), "{imported:?}");
    for (option, name) in [
        ("url-column", "column"),
        ("columns", "columns"),
        ("time-zone", "time zone"),
        ("encoding", "encoding"),
    ] {
        let form = [("step", "preview"), ("text", &file), (option, text)];
        assert!(!is_accepted(&browser.upload("/admin/import", &form).await, name), "{option}");
    }
}

async fn parameters(site: Site) {
    let mut browser = Browser::new(site.a, "");
    browser.get("/admin").await;
    site.create("known", json!({})).await;
    let queries = query_parameters(&site).await;
    let mut routes = routes::served().await;
    routes.insert("GET /{code}".to_owned());

    for Sample { text, .. } in samples(seed(), SHORT) {
        for (method, template) in routes.iter().filter_map(|route| route.split_once(' ')) {
            let [before, _, after] = template.split(['{', '}']).collect::<Vec<_>>()[..] else { continue };
            let path = format!("{before}{}{after}", percent_encoded(&text));
            let response = match method {
                "POST" if path.starts_with("/admin/") => {
                    browser.post(&path, &[("version", "0"), ("shown", BLANK_FIELDS)]).await
                }
                "PUT" => call(site.a, method, &path, "", r#"{"verdict":"held"}"#).await,
                "PATCH" => call(site.a, method, &path, "", "{}").await,
                _ => call(site.a, method, &path, "", "").await,
            };
            assert_eq!(response.status, 404, "{method} {path}: {response:?}");
        }
        api_parameters(&site, &queries, &text).await;
        page_parameters(&mut browser, &text).await;
    }
}

#[tokio::test]
async fn text_round_trips_or_is_refused_on_sqlite() {
    stored_text(Site::sqlite().await).await;
}

#[tokio::test]
async fn text_round_trips_or_is_refused_on_postgres() {
    needs!(POSTGRES);
    stored_text(Site::postgres().await).await;
}

#[tokio::test]
async fn parameters_take_any_text_on_sqlite() {
    parameters(Site::sqlite().await).await;
}

#[tokio::test]
async fn parameters_take_any_text_on_postgres() {
    needs!(POSTGRES);
    parameters(Site::postgres().await).await;
}
