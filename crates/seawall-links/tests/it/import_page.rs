//! `/admin/import`, driven as a browser would submit its forms.

use std::net::SocketAddr;
use std::time::Duration;

use seawall_links::Config;
use seawall_net::host::{Failpoints, Host};
use seawall_testkit::http::{Response, request};
use tempfile::tempdir;

use crate::client::{all_codes, call, get, shorten};
use crate::support::{config, files, host, start, start_fresh, try_start};

const PATH: &str = "/admin/import";
/// A stalled machine ends a step early, but not every time.
const STEPS_MAX: usize = 20;

struct Browser {
    addr: SocketAddr,
    cookie: String,
    page: Response,
}

impl Browser {
    async fn open(addr: SocketAddr) -> Browser {
        let page = call(addr, "GET", PATH, "Host: localhost\r\n", "").await;
        Browser {
            addr,
            cookie: page.header("set-cookie").unwrap().split(';').next().unwrap().to_owned(),
            page,
        }
    }

    /// Submits the page's hidden fields and `fields`, by the button for `step`.
    async fn submit(&mut self, step: &str, fields: &[(&str, &[u8])]) -> &str {
        let hidden = self.page.text().split(r#"type="hidden" name=""#).skip(1).map(|input| {
            let parts: Vec<&str> = input.splitn(4, '"').collect();
            (parts[0], parts[2].as_bytes())
        });
        let mut body = Vec::new();
        for (name, value) in hidden.chain(fields.iter().copied()).chain([("step", step.as_bytes())]) {
            let head = format!("--boundary\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n");
            body.extend([head.as_bytes(), value, b"\r\n"].concat());
        }
        body.extend(b"--boundary--\r\n");
        let headers = format!(
            "Host: localhost\r\nCookie: {}\r\nContent-Type: multipart/form-data; boundary=boundary\r\n",
            self.cookie
        );
        self.page = request(self.addr, "POST", PATH, &headers, &body).await;
        self.page.text()
    }

    /// Continues until the page no longer offers it, and returns the counts of created, existing and rejected links.
    async fn finish(&mut self, step: &str) -> [u32; 3] {
        let step = format!("continue-{step}");
        for _ in 0..STEPS_MAX {
            // Reads that timed out may have opened the store's breaker for a moment.
            if self.page.text().contains(r#"role="alert""#) {
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
            if self.page.text().contains(&step) {
                self.submit(&step, &[]).await;
            }
        }
        ["created", "existing", "rejected"].map(|id| {
            let (_, rest) = self.page.text().split_once(&format!(r#"id="{id}">"#)).unwrap();
            rest.split('<').next().unwrap().parse().unwrap()
        })
    }
}

#[tokio::test]
async fn preview_creates_nothing_and_confirming_is_repeatable() {
    let (data, p) = start_fresh(config()).await;
    shorten(p.addr, r#"{"url":"https://example.org/old","alias":"old"}"#).await;
    let file = "URL;Code;Title;<i>Clicks\r\nhttps://example.org/new;new;<script>Zoë</script>;7\r\n\
                https://example.org/old;old;;1\r\nftp://example.org/<b>;ftp;;1\r\nhttps://example.org/x;old2;;1\r\n";
    let windows_1252: Vec<u8> = file.chars().map(|c| c as u8).collect();
    let mut browser = Browser::open(p.addr).await;
    browser.submit("preview", &[("file", &windows_1252)]).await;
    assert_eq!(browser.finish("preview").await, [2, 1, 1]);
    let preview = browser.page.clone();
    for part in ["Zoë", "not imported", "target", r#"data-label="Line">4<"#, "Import 2 links"] {
        assert!(preview.text().contains(part), "{part}: {}", preview.text());
    }
    assert!(!["<script>", "<i>", "example.org/<b>"].iter().any(|markup| preview.text().contains(markup)));
    assert_eq!(all_codes(p.addr, 10).await, ["old"]);

    let other = start(data.path()).await;
    browser.addr = other.addr;
    browser.submit("import", &[]).await;
    browser.finish("import").await;
    assert_eq!(get(p.addr, "/api/v1/links/new").await.json()["title"], "<script>Zoë</script>");
    browser.page = preview;
    browser.submit("import", &[]).await;
    assert_eq!(browser.finish("import").await, [0, 3, 1]);
}

#[tokio::test]
async fn ambiguous_file_is_kept_while_an_option_is_chosen() {
    let (_data, p) = start_fresh(config()).await;
    let mut browser = Browser::open(p.addr).await;
    let page =
        browser.submit("preview", &[("text", b"url,code,date\nhttps://example.org/,d,01/02/2024")]).await;
    assert!(page.contains("line 2") && page.contains("“dmy” in the option “Date order”"), "{page}");
    browser.submit("preview", &[("date-order", b"dmy")]).await;
    browser.submit("import", &[]).await;
    browser.finish("import").await;
    assert_eq!(get(p.addr, "/api/v1/links/d").await.json()["created_at"], "2024-02-01T00:00:00.000Z");
}

#[tokio::test]
async fn bad_uploads_import_nothing() {
    let (_data, p) = start_fresh(config()).await;
    let link = "https://example.org/\n";
    let (many, large) = (link.repeat(5001), link.repeat(60_000));
    for (field, value, status, message) in [
        ("file", "", 400, "not empty"),
        ("file", &many, 400, "more than 5000 links"),
        ("file", &large, 413, "larger than 1 MiB"),
        ("file", "PK\x03\x04 a workbook", 400, "save it as CSV"),
        ("text", link, 400, "not both"),
        ("encoding", "morse", 400, "The option “Encoding”: "),
        ("columns", "url,colour", 400, "The option “Columns"),
        ("csrf", "forged", 403, "expired"),
    ] {
        let mut browser = Browser::open(p.addr).await;
        let page = browser.submit("import", &[("file", link.as_bytes()), (field, value.as_bytes())]).await;
        assert!(page.contains(message), "{message}");
        assert_eq!(browser.page.status, status, "{message}");
    }
    assert!(all_codes(p.addr, 10).await.is_empty());
}

/// The failpoint allows 200 reads a second, so this preview cannot finish in one step.
#[tokio::test]
async fn slow_store_makes_a_step_continue() {
    let data = tempdir().unwrap();
    let host = Host { plants: Failpoints::new(&["slow-store".to_owned()]).unwrap(), ..host() };
    let files = files(data.path(), &host.clock, 1);
    let p = try_start(
        Config { store_breaker: Config::default().store_breaker, ..config() },
        host,
        files,
        data.path(),
    )
    .await
    .unwrap();
    let urls: String = (0..550).map(|n| format!("https://example.org/{n}\n")).collect();
    let mut browser = Browser::open(p.addr).await;
    assert!(browser.submit("preview", &[("file", urls.as_bytes())]).await.contains("Check the rest"));
    assert_eq!(browser.finish("preview").await, [550, 0, 0]);
    browser.submit("import", &[]).await;
    let [created, existing, _] = browser.finish("import").await;
    assert_eq!((created + existing, all_codes(p.addr, 1000).await.len()), (550, 550));
}

#[tokio::test]
async fn messages_name_the_pages_options_and_the_items_of_one_line() {
    let (_data, p) = start_fresh(config()).await;
    for (file, message) in [
        ("url,date\nhttps://a.org/,2024-03-01 09:30", "use the option “Time zone” to override"),
        ("url,expires\nhttps://a.org/,01/02/2034", "“mdy” in the option “Date order”"),
        ("a\thttps://a.org/", "with “url,code” in the option “Columns"),
        ("url,code,alias\nhttps://a.org/,a,b", "choose with the option “Column of the code”."),
        (r#"[{"url":"https://a.org/"},{"url":"mailto:a@a.org"}]"#, ">1, item 2<"),
        (r#"[{"url":"https://a.org/"},{"url":"https://a.org/","date":"soon"}]"#, "item 2: "),
        (
            r#"[{"url":"https://a.org/","code":"a"},{"url":"https://b.org/","code":"a"}]"#,
            "item 2: item 1 has",
        ),
    ] {
        let mut browser = Browser::open(p.addr).await;
        if browser.submit("preview", &[("file", file.as_bytes())]).await.contains("continue-preview") {
            browser.finish("preview").await;
        }
        let page = browser.page.text();
        assert!(page.contains(message) && !page.contains("--"), "{message}: {page}");
    }
}
