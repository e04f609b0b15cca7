//! Finds an order whose URL was lost in a crash, in the account's list of orders (RFC 8555 §7.1.2.1).
//!
//! Let's Encrypt has no such list, but answers a repeated request with the pending order.

use std::time::Duration;

use http::header::LINK;
use instant_acme::{Account, Order};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::client::Client;

const TIMEOUT: Duration = Duration::from_secs(60);
const PAGES_MAX: usize = 32;
/// From the end of the list, where the newest are.
const ORDERS_MAX: usize = 64;

/// An order for `domain` that has not been finalized, and so suits any key. After an error the caller places another.
pub(super) async fn find(account: &Account, client: &Client, domain: &str) -> Option<Order> {
    timeout(TIMEOUT, search(account, client, domain)).await.ok()?
}

async fn search(account: &Account, client: &Client, domain: &str) -> Option<Order> {
    let identifiers = json!([{ "type": "dns", "value": domain }]);
    for url in list(account, client).await?.into_iter().rev().take(ORDERS_MAX) {
        let Some((order, _)) = read(account, client, &url).await else { continue };
        let is_open = matches!(order["status"].as_str(), Some("pending" | "ready"));
        if is_open && order["identifiers"] == identifiers {
            return account.order(url).await.ok();
        }
    }
    None
}

async fn list(account: &Account, client: &Client) -> Option<Vec<String>> {
    let (details, _) = read(account, client, account.id()).await?;
    let mut url = details["orders"].as_str()?.to_owned();

    let mut orders = Vec::new();
    for _ in 0..PAGES_MAX {
        let (page, next) = read(account, client, &url).await?;
        orders.extend(page["orders"].as_array()?.iter().filter_map(Value::as_str).map(str::to_owned));
        let Some(next) = next else { break };
        url = next;
    }
    Some(orders)
}

/// A resource of the account, and the URL of its next page.
async fn read(account: &Account, client: &Client, url: &str) -> Option<(Value, Option<String>)> {
    // This is the only request that `instant-acme` signs for any URL. Its result lacks the fields needed here.
    drop(account.order(url.to_owned()).await);
    let (headers, body) = client.take_response()?;

    let next = headers.get_all(LINK).iter().find_map(|link| next_page(link.to_str().ok()?));
    Some((serde_json::from_slice(&body).ok()?, next))
}

fn next_page(link: &str) -> Option<String> {
    let (url, parameters) = link.strip_prefix('<')?.split_once('>')?;
    parameters.contains("rel=\"next\"").then(|| url.to_owned())
}
