//! YOURLS's built-in actions.

use seawall_net::page::Form;
use seawall_net::problem::Problem;
use serde_json::{Value, json};

use super::format::Reply;
use crate::api::problems::{bad_query, link_not_found};
use crate::api::{CreateLink, problem};
use crate::compat::{Client, to_seconds};
use crate::link::StoredLink;
use crate::service::Filter;
use crate::summary::{Entry, Order, Query, RANKED_MAX, SortKey, Summary};

/// The release whose responses these follow, and its schema.
const VERSION: &str = "1.10.0";
const DB_VERSION: &str = "507";

/// Plug-ins shorten the same URL again and again, and rely on getting one link.
pub(super) async fn shorten(client: &Client, form: &Form) -> Result<Reply, Problem> {
    let new = CreateLink {
        url: form.text("url").to_owned(),
        alias: form.filled("keyword").map(str::to_owned),
        title: form.filled("title").map(str::to_owned),
        ..CreateLink::default()
    };
    let (link, is_new) = client.find_or_create(&new).await?;
    let outcome = if is_new { "added to database" } else { "already exists in database" };

    let short_url = client.service.domains.short_url(&link.id);
    let mut fields = json!({
        "status": "success",
        "code": "",
        "message": format!("{} {outcome}", link.url),
        "errorCode": "",
        "statusCode": "200",
        "url": {"keyword": link.id.code.as_str(), "url": link.url, "title": title(&link), "date": date(&link), "ip": ""},
        "title": title(&link),
        "shorturl": short_url,
    });
    if !is_new {
        // Shortening must work while the analytics store is down.
        let totals = client.service.analytics.totals(std::slice::from_ref(&link.id), &client.caller).await;
        fields["url"]["clicks"] = totals[0].unwrap_or(0).into();
    }
    Ok(Reply { fields, simple: short_url })
}

pub(super) async fn expand(client: &Client, form: &Form) -> Result<Reply, Problem> {
    let link = find(client, form).await?;
    let fields = json!({
        "keyword": link.id.code.as_str(),
        "shorturl": client.service.domains.short_url(&link.id),
        "longurl": link.url,
        "title": title(&link),
    });
    Ok(Reply { simple: link.url, ..success(fields) })
}

pub(super) async fn url_stats(client: &Client, form: &Form) -> Result<Reply, Problem> {
    let entry = client.with_clicks(find(client, form).await?).await?;
    Ok(success(json!({"link": describe(&entry, client)})))
}

pub(super) async fn stats(client: &Client, form: &Form) -> Result<Reply, Problem> {
    let start = number(form, "start")?;
    let ranked = start.saturating_add(number(form, "limit")?);
    let filter = form.text("filter");
    let key = match filter {
        "" | "top" | "bottom" => SortKey::TotalClicks,
        "last" => SortKey::Created,
        "rand" | "random" => SortKey::Random,
        _ => return Err(bad_query("filter: use top, bottom, last or rand")),
    };

    let order = Order { key, is_ascending: filter == "bottom" };
    let summary = client.summary(Query { order, ranked: ranked.min(RANKED_MAX), ..Query::default() }).await?;
    if ranked.min(summary.all.links as usize) > RANKED_MAX {
        return Err(bad_query(format!("limit: the list ends after {RANKED_MAX} links; use /api/v1/links")));
    }

    let mut fields = json!({"stats": totals(&summary)});
    for (at, entry) in summary.ranked.iter().skip(start).enumerate() {
        fields["links"][format!("link_{}", at + 1)] = describe(entry, client);
    }
    Ok(success(fields))
}

pub(super) async fn db_stats(client: &Client) -> Result<Reply, Problem> {
    let summary = client.summary(Query::default()).await?;
    Ok(success(json!({"db-stats": totals(&summary)})))
}

pub(super) fn version(form: &Form) -> Reply {
    let mut fields = json!({"version": VERSION});
    if form.text("db") == "1" {
        fields["db_version"] = DB_VERSION.into();
    }
    Reply { fields, simple: VERSION.to_owned() }
}

/// `shorturl` is a code, or a whole short URL.
async fn find(client: &Client, form: &Form) -> Result<StoredLink, Problem> {
    let text = form.text("shorturl");
    if !text.contains("://") {
        return client.find(text, None).await;
    }
    if client.service.parse_short_url(text).is_none() {
        return Err(link_not_found());
    }

    let filter = Filter { text: text.to_owned(), ..Filter::default() };
    let page = client.service.search(&filter, None, 1, &client.caller, client.deadline).await;
    page.map_err(problem)?.links.pop().ok_or_else(link_not_found)
}

fn number(form: &Form, name: &str) -> Result<usize, Problem> {
    form.filled(name).unwrap_or("0").parse().map_err(|_| bad_query(format!("{name}: use a number from 0")))
}

fn success(mut fields: Value) -> Reply {
    fields["statusCode"] = "200".into();
    fields["message"] = "success".into();
    Reply { fields, simple: "statistics need format=json or format=xml".to_owned() }
}

fn totals(summary: &Summary) -> Value {
    json!({"total_links": summary.all.links, "total_clicks": summary.all.total_clicks})
}

fn describe(entry: &Entry, client: &Client) -> Value {
    json!({
        "shorturl": client.service.domains.short_url(&entry.link.id),
        "url": entry.link.url,
        "title": title(&entry.link),
        "timestamp": date(&entry.link),
        "ip": "",
        "clicks": entry.total_clicks,
    })
}

fn title(link: &StoredLink) -> &str {
    link.title.as_deref().unwrap_or(&link.url)
}

fn date(link: &StoredLink) -> String {
    to_seconds(link.created_at).replace('T', " ")
}
