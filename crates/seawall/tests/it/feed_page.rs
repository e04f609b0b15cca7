//! Tests the feed's web pages, in a real browser and without JavaScript.

use std::net::SocketAddr;

use seawall_testkit::http::Response;
use seawall_testkit::needs;
use seawall_testkit::webdriver::{Driver, Window};
use serde_json::json;

use crate::feed::FeedFixture;
use crate::feed_journey::wait_until_saved;
use crate::harness::{Site, eventually, request};

/// Selects the text of a page's posts, in order.
pub(crate) const POSTS: &str = ".post .text";

/// A client that supports only forms and cookies.
struct FormClient {
    feed: SocketAddr,
    cookie: String,
}

impl FormClient {
    /// Signs up and returns the client with the welcome page.
    fn new(feed: SocketAddr, handle: &str) -> (FormClient, Response) {
        let mut client = FormClient { feed, cookie: String::new() };
        let page = client.send("/signup", &[("handle", handle), ("name", handle)], &[]);
        assert_eq!(page.status, 201, "{}", page.text());
        let cookie = page.header("set-cookie").unwrap();
        assert!(cookie.ends_with("; HttpOnly; SameSite=Lax"), "{cookie}");
        client.cookie = format!("Cookie: {}", cookie.split(';').next().unwrap());
        (client, page)
    }

    fn get(&self, path: &str, extra_headers: &[&str]) -> Response {
        let headers = [&[&*self.cookie][..], extra_headers].concat();
        let headers: Vec<&str> = headers.into_iter().filter(|header| !header.is_empty()).collect();
        request(self.feed, "GET", path, "feed.example", &headers, b"")
    }

    fn send(&self, path: &str, fields: &[(&str, &str)], extra_headers: &[&str]) -> Response {
        let body = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let content_type = "Content-Type: application/x-www-form-urlencoded";
        let headers = [&[content_type, &*self.cookie][..], extra_headers].concat();
        let headers: Vec<&str> = headers.into_iter().filter(|header| !header.is_empty()).collect();
        request(self.feed, "POST", path, "feed.example", &headers, body.as_bytes())
    }

    /// Submits a form and returns the redirect target.
    fn submit(&self, path: &str, fields: &[(&str, &str)]) -> String {
        let response = self.send(path, fields, &[]);
        assert_eq!(response.status, 303, "{path}: {}", response.text());
        response.header("location").unwrap().to_owned()
    }

    fn first_post(&self, path: &str) -> String {
        let page = self.get(path, &[]).into_text();
        let id = page.split("class=\"post\" id=\"p").nth(1).and_then(|rest| rest.split('"').next());
        id.unwrap_or_else(|| panic!("no post: {page}")).to_owned()
    }
}

fn sign_up(window: &Window<'_>, feed: SocketAddr, handle: &str, name: &str) {
    window.navigate(&format!("http://{feed}/join"));
    window.type_text("#signup [name=name]", handle);
    window.type_text("#signup [name=display_name]", name);
    window.type_text("#signup [name=password]", "correct horse");
    window.click("#signup button");
}

#[test]
fn user_content_is_rendered_as_text_not_html() {
    needs!(CHROMIUM);
    const SCRIPT: &str = "<script>window.owned = true</script>";
    const IMAGE: &str = "\"><img src=x onerror=\"window.owned = true\">";
    const AREA: &str = "</textarea></title><img src=x onerror=\"window.owned = true\">";
    let mut fixture = FeedFixture::start(&[]);
    let (mallory, _) = FormClient::new(fixture.site.feed, "mallory");
    let about = format!("{AREA}{SCRIPT}");
    mallory.submit("/me", &[("name", IMAGE), ("about", &about)]);
    let url = "https://example.org/\"><img/src=x/onerror=window.owned=true>";
    let text = format!("{SCRIPT}{AREA} {url} javascript:window.owned=true @ada{IMAGE}");
    let driver = Driver::start(&fixture.site.dir);
    let ada = driver.open(1280, 800);
    sign_up(&ada, fixture.site.feed, "ada", AREA);
    mallory.submit("/post", &[("text", &text), ("url", url)]);
    let post = mallory.first_post("/@me");
    mallory.submit(&format!("/post/{post}/comment"), &[("text", IMAGE)]);

    let open = |path: &str| ada.navigate(&format!("http://{}{path}", fixture.site.feed));
    // The content security policy would stop a script too, so this looks for the elements themselves.
    let assert_shown_as_text = |selector: &str, text: &str| {
        ada.wait_for_text(selector, text);
        let injected = "body script, [onerror], img[src=x], a[href^=javascript]";
        assert_eq!(ada.texts(injected), [""; 0], "{selector}");
        assert_eq!(ada.script("return window.owned === undefined"), true, "{selector}");
    };
    open("/");
    assert_shown_as_text(".people .name", IMAGE);
    assert_shown_as_text(".recent .text", &text);
    let hrefs = ada
        .script("return [...document.querySelectorAll('.text a, .link')].map(a => a.getAttribute('href'))");
    let attached = "https://example.org/%22%3E%3Cimg/src=x/onerror=window.owned=true%3E";
    assert_eq!(hrefs, json!(["https://example.org/", "/@ada", attached]));
    ada.type_text(".find input", "mallory");
    assert_shown_as_text(".matches .name", IMAGE);
    open("/find?q=%22%3E%3Cimg+src=x%3E");
    assert_shown_as_text("h1", "\"><img src=x>");
    ada.wait_for_text("#notices .badge", "1");
    open("/notifications");
    assert_shown_as_text(".excerpt", SCRIPT);
    open("/@mallory");
    assert_shown_as_text(".person h1", IMAGE);
    assert_shown_as_text(".person .text", &about);
    open(&format!("/post/{post}"));
    assert_shown_as_text(".comment .text", IMAGE);

    // Parts that scripts put into the page, and the copy that they save.
    open("/@me");
    assert_shown_as_text(".person h1", AREA);
    open("/");
    ada.set_value(".compose textarea", &text);
    ada.click(".compose .button");
    assert_shown_as_text("#items .text", &text);
    ada.click("#items .last summary");
    ada.click("#items [href$=edit]");
    assert_shown_as_text("dialog textarea", &text);
    wait_until_saved(&ada, "data-author=\"ada\"");
    let rejected = mallory.send("/post", &[("text", &format!("{AREA}{}", "x".repeat(5000)))], &[]);
    assert!(
        rejected.status == 400
            && rejected.text().contains("onerror")
            && !rejected.text().contains("<img src=x")
    );
    fixture.up.process.kill().unwrap();
    ada.reload();
    ada.wait_for_text("#offline", "cannot be reached");
    assert_shown_as_text("#items .text", &text);
}

#[test]
fn everything_works_without_javascript() {
    let fixture = FeedFixture::start(&[]);
    let (ada, welcome) = FormClient::new(fixture.site.feed, "ada");
    let token = ada.cookie.split('=').nth(1).unwrap();
    assert!(welcome.text().contains(token) && welcome.header("cache-control") == Some("no-store"));
    let (bob, _) = FormClient::new(fixture.site.feed, "bob");

    assert_eq!(ada.submit("/post", &[("text", "one\r\ntwo"), ("url", "")]), "/");
    let post = ada.first_post("/");
    assert!(ada.get("/", &[]).text().contains(">one\ntwo<"));
    let referer = ["Referer: http://feed.example/@ada?after=5-1"];
    let followed = bob.send("/@ada/follow", &[], &referer);
    assert_eq!(followed.header("location"), Some("/@ada?after=5-1"));
    assert_eq!(bob.first_post("/?order=latest"), post);
    for (action, fields, location) in [
        ("react", &[("reaction", "wow")][..], format!("/#p{post}")),
        ("share", &[], format!("/#p{post}")),
        ("comment", &[("text", "hm")], format!("/post/{post}#comments")),
        ("unreact", &[], format!("/#p{post}")),
        ("hide", &[], format!("/?hidden={post}")),
        ("unhide", &[], format!("/post/{post}")),
    ] {
        assert_eq!(bob.submit(&format!("/post/{post}/{action}"), fields), location, "{action}");
    }
    let page = bob.get(&format!("/post/{post}"), &[]).into_text();
    assert!(page.contains(">hm<") && page.contains("/delete?comment="), "{page}");
    assert!(bob.get(&format!("/post/{post}/why"), &[]).text().contains("You follow its author."));
    assert!(bob.get("/@ada/followers", &[]).text().contains("@bob"));
    eventually("ada is notified", || ada.get("/notices", &[]).text().contains("commented on"));

    assert!(bob.get(&format!("/post/{post}"), &[]).text().contains("Undo share"));
    assert!(ada.get(&format!("/post/{post}/edit"), &[]).text().contains("\none\ntwo</textarea>"));
    assert_eq!(
        ada.submit(&format!("/post/{post}/edit"), &[("text", "one\ntwo, three")]),
        format!("/post/{post}")
    );
    assert!(bob.get("/", &[]).text().contains("two, three"));
    assert!(ada.get(&format!("/post/{post}/delete"), &[]).text().contains("Delete this post?"));
    assert_eq!(bob.get(&format!("/post/{post}/edit"), &[]).status, 403);
    assert!(bob.get("/find?q=%40Ada", &[]).text().contains("Unfollow"));
    bob.submit("/@ada/mute", &[]);
    assert!(!bob.get("/", &[]).text().contains("two, three"));
    assert!(bob.get("/@me/mutes", &[]).text().contains("/@ada/unmute"));
    assert_eq!(ada.get("/@bob/mutes", &[]).status, 404);
    bob.submit("/@ada/unmute", &[]);

    // Errors are HTML pages that preserve the user's input.
    let rejected = bob.send(&format!("/post/{post}/delete"), &[], &[]);
    assert_eq!(rejected.status, 403);
    assert!(rejected.text().contains("Only its author may change this."), "{}", rejected.text());
    let rejected = bob.send("/post", &[("text", "look"), ("url", "javascript:alert(1)")], &[]);
    assert!(rejected.status == 400 && rejected.text().contains("\nlook</textarea>"), "{}", rejected.text());
    let browser = ["Accept: text/html,application/xhtml+xml"];
    for path in ["/@nobody_here", "/post/5", "/nothing", "/find?handle=%20"] {
        let missing = bob.get(path, &browser);
        assert!(missing.status == 404 && missing.text().contains("There is nothing here"), "{path}");
    }

    // Unauthenticated clients may read public pages; the others redirect to the login page.
    let anonymous = FormClient { feed: fixture.site.feed, cookie: String::new() };
    assert!(anonymous.get("/@ada", &[]).text().contains("one\ntwo"));
    for path in ["/", "/notifications", "/notices"] {
        assert_eq!(anonymous.get(path, &[]).header("location"), Some("/login"), "{path}");
    }
    assert_eq!(anonymous.submit("/post", &[("text", "x")]), "/login");
    assert_eq!(ada.submit(&format!("/post/{post}/delete"), &[]), "/");
    assert!(!bob.get("/", &[]).text().contains("one\ntwo"));
    let logout = ada.send("/logout", &[], &[]);
    assert!(logout.header("set-cookie").unwrap().starts_with("seawall_feed=; Path=/; Max-Age=0"));
}

#[test]
fn shared_post_shows_when_it_was_written() {
    let fixture = FeedFixture::start(&[]);
    let ([ada], (bob, _)) = (fixture.create_users(["ada"]), FormClient::new(fixture.site.feed, "bob"));
    let post = fixture.post(&ada, "old");
    request(
        fixture.site.graph,
        "DELETE",
        &format!("/v1/assocs/{}/authored/{post}", ada.id),
        "localhost",
        &[],
        b"",
    );
    let backdated =
        json!({"association": {"id1": ada.id, "type": "authored", "id2": post, "time": 1_000_000_000}});
    let imported = request(
        fixture.site.graph,
        "POST",
        "/v1/import",
        "localhost",
        &[],
        format!("{backdated}\n").as_bytes(),
    );
    assert_eq!(imported.json()["associations"], 1);
    bob.submit(&format!("/post/{post}/share"), &[]);
    eventually("the share has the post's date", || {
        bob.get("/@me", &[]).text().contains(">2001-09-09</time>")
    });
}

#[test]
fn cross_site_forms_are_rejected_and_headers_are_set() {
    let fixture = FeedFixture::start(&[]);
    let (ada, _) = FormClient::new(fixture.site.feed, "ada");
    let spam = [("text", "spam")];
    for foreign in ["Origin: https://evil.example", "Origin: null", "Sec-Fetch-Site: cross-site"] {
        let rejected = ada.send("/post", &spam, &[foreign]);
        assert!(rejected.status == 403 && rejected.text().contains("not ours"), "{foreign}: {rejected:?}");
        assert_eq!(ada.send("/logout", &[], &[foreign]).status, 403, "{foreign}");
    }
    assert!(!ada.get("/", &[]).text().contains("spam"));
    assert_eq!(ada.send("/post", &[("text", "mine")], &["Origin: https://feed.example"]).status, 303);

    // A double submit creates one post.
    let once = [("text", "twice"), ("once", "0123456789abcdef")];
    assert_eq!((ada.submit("/post", &once), ada.submit("/post", &once)), ("/".to_owned(), "/".to_owned()));
    assert_eq!(ada.get("/@me", &[]).text().matches(">twice<").count(), 1);

    let page = ada.get("/@ada", &[]);
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'self'; style-src 'self';"), "{policy}");
    assert_eq!(page.header("x-content-type-options"), Some("nosniff"));
    assert!(page.header("cache-control").unwrap().starts_with("private, no-cache"));
    let if_none_match = format!("If-None-Match: {}", page.header("etag").unwrap());
    assert_eq!(ada.get("/@ada", &[&if_none_match]).status, 304);
    let style = ada.get("/assets/page.css", &[]);
    assert_eq!(style.header("cache-control"), Some("public, max-age=86400"));
    let if_none_match = format!("If-None-Match: {}", style.header("etag").unwrap());
    assert_eq!(ada.get("/assets/page.css", &[&if_none_match]).status, 304);
    assert_eq!(ada.get("/assets/mod.rs", &[]).status, 404);
}

#[test]
fn read_only_graph_shard_keeps_reads_and_shows_banner() {
    let fixture = FeedFixture::start(&["--set", "graph.shards=4"]);
    let (ada, _) = FormClient::new(fixture.site.feed, "ada");
    ada.submit("/post", &[("text", "hello")]);
    for (level, expected) in
        [("1", Some("less personalized")), ("2", Some("not personalized")), ("null", None)]
    {
        let pin = format!(r#"{{"level":{level}}}"#);
        request(fixture.site.feed, "PUT", "/api/v1/operator/ladder", "localhost", &[], pin.as_bytes());
        let page = ada.get("/", &[]).into_text();
        let banner = page.lines().find(|line| line.contains("<p class=\"banner\""));
        assert_eq!(banner.is_some(), expected.is_some(), "{page}");
        assert!(banner.zip(expected).is_none_or(|(banner, expected)| banner.contains(expected)), "{page}");
    }
    // One shard of four exceeds the 20% that the feed tolerates.
    let pinned =
        request(fixture.site.graph, "PUT", "/v1/shards/3/ladder", "localhost", &[], br#"{"level":3}"#);
    assert!((200..300).contains(&pinned.status), "{}", pinned.text());
    eventually("the banner appears", || ada.get("/", &[]).text().contains("connectivity issues"));
    assert!(ada.get("/", &[]).text().contains(">hello<"));
    let rejected = ada.send("/post", &[("text", "not lost")], &[]);
    assert!(rejected.status == 503 && rejected.text().contains("not lost</textarea>"), "{}", rejected.text());
}

#[test]
fn shed_response_is_html_or_json_as_requested() {
    let site = Site::temporary();
    // Shed everything of lower priority than reads, at any load.
    let shed = "feed.shed.steps=[{drop={p1=1.0,p2=1.0,p3=1.0,p4=1.0}}]";
    let _up = site.start(&["registry", "graph", "feed", "--set", shed]);
    let post = |path: &str, accept: &str| {
        let response = request(site.feed, "POST", path, "localhost", &[accept], b"handle=ada");
        assert!(response.status == 503 && response.header("retry-after").is_some(), "{}", response.text());
        response
    };
    let browser = "Accept: text/html,application/xhtml+xml";
    assert!(post("/signup", browser).text().contains("<h1>Not right now</h1>"));
    for (path, accept) in [("/signup", "Accept: */*"), ("/api/v1/users", browser)] {
        assert_eq!(post(path, accept).json()["error"]["code"], "shed", "{path}");
    }
}

#[test]
fn feed_that_is_not_ready_serves_error_page() {
    let site = Site::temporary();
    let _up = site.up(&["feed"]);
    let anonymous = FormClient { feed: site.feed, cookie: String::new() };
    eventually("the feed responds", || anonymous.get("/", &[]).status == 503);
    let page = anonymous.get("/", &[]);
    assert!(page.header("retry-after").is_some() && page.text().contains("Not right now"), "{}", page.text());
}
