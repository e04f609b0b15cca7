//! Active checks. The script finds its targets in the `Meta` of a service, because their ports vary.

use seawall_testkit::free_address;
use seawall_testkit::http::receiver::Receiver;
use serde_json::json;

use super::assert_like_consul;
use crate::harness::registry;

#[tokio::test]
async fn active_checks_equal_consuls() {
    let [ok, busy, broken, moved] = [(); 4].map(|()| Receiver::start());
    ok.respond("200 OK", "all fine");
    busy.respond("429 Too Many Requests", "later");
    broken.respond("500 ", "");
    moved.respond(&format!("302 Found\r\nLocation: {}", ok.url("/")), "");
    let address = |target: &Receiver| target.url("").replace("http://", "");
    let meta = json!({
        "ok": address(&ok),
        "busy": address(&busy),
        "broken": address(&broken),
        "moved": address(&moved),
        "closed": free_address().unwrap(),
    });
    let pairs: Vec<_> =
        meta.as_object().unwrap().iter().map(|(key, value)| format!("{key}={value}")).collect();
    let registry = registry().await;
    registry.register(&json!({"Name": "targets", "Meta": meta}).to_string()).await;
    let settings =
        format!(r#"check_update_interval="0s" service{{name="targets" meta{{{}}}}}"#, pairs.join(" "));
    assert_like_consul("checks", &settings, registry.addr).await;
}
