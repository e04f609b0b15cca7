//! QR codes, decoded by an independent reader. The browser test decodes the SVG.

use std::process::Command;

use seawall_testkit::needs;
use seawall_testkit::servers::program::ZBARIMG;
use serde_json::{Value, json};

use super::{api, config};
use crate::client::get;
use crate::support::start_fresh;

pub(super) fn decode(png: &[u8]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("code.png");
    std::fs::write(&file, png).unwrap();
    let mut reader = Command::new(ZBARIMG.find().unwrap());
    let output =
        reader.args(["--nodbus", "--raw", "-Sdisable", "-Sqrcode.enable"]).arg(file).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

#[tokio::test]
async fn png_has_the_requested_size_and_holds_the_short_url() {
    needs!(ZBAR);
    let (_data, process) = start_fresh(config()).await;
    let (addr, long) = (process.addr, "x".repeat(64));
    for (alias, domain) in [("menu", None), ("menu", Some("brand.example")), (&long, None)] {
        api(addr, "POST", "links", json!({"url": "https://example.org/", "alias": alias, "domain": domain}))
            .await;
    }
    for (code, query, size, expected) in [
        ("menu", "", 512_u32, "https://go.example/menu"),
        ("menu", "&size=128", 128, "https://go.example/menu"),
        ("menu", "&size=333&domain=brand.example", 333, "https://brand.example/menu"),
        (&long, "&size=128", 128, &format!("https://go.example/{long}")),
    ] {
        let image = get(addr, &format!("/api/v1/links/{code}/qr?format=png{query}")).await;
        assert_eq!(image.header("content-type"), Some("image/png"), "{image:?}");
        assert_eq!(image.body[16..24], [size.to_be_bytes(); 2].concat());
        assert_eq!(decode(&image.body), expected);
    }
    let svg = get(addr, "/api/v1/links/menu/qr?size=4096").await;
    assert_eq!(svg.header("content-type"), Some("image/svg+xml"));
    assert!(svg.text().contains(r#"width="4096""#));

    api(addr, "DELETE", "links/menu?domain=brand.example", Value::Null).await;
    for (path, expected) in [
        ("menu/qr?size=127", "bad_query"),
        ("menu/qr?size=4097", "bad_query"),
        ("menu/qr?format=gif", "bad_query"),
        ("menu/qr?color=red", "bad_query"),
        ("other/qr", "link_not_found"),
        ("menu/qr?domain=brand.example", "link_deleted"),
    ] {
        assert_eq!(get(addr, &format!("/api/v1/links/{path}")).await.error_code(), expected, "{path}");
    }
}
