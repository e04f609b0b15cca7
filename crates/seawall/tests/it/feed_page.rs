//! The feed's pages: in real browser windows, and for who has no JavaScript.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use seawall_testkit::http::Response;
use serde_json::json;

use crate::fleet::{Site, Up, eventually, request};
use crate::webdriver::{Driver, ENTER, Window};

/// What the posts of a page say, in its order.
const SAID: &str = ".post .text";

fn start(folder: &Path) -> (Site, Up) {
    let site = Site::new(folder);
    let mut up = site.up(&["registry", "graph", "feed", "--set", "feed.shed.steps=[{}]"]);
    up.ready(&[site.registry, site.graph, site.feed]);
    (site, up)
}

/// Somebody with a browser that knows forms and cookies and nothing else.
struct Plain {
    feed: SocketAddr,
    cookie: String,
}

impl Plain {
    /// Signs up; the page they see then.
    fn new(feed: SocketAddr, handle: &str) -> (Plain, Response) {
        let mut plain = Plain { feed, cookie: String::new() };
        let page = plain.send("/signup", &[("handle", handle), ("name", handle)], &[]);
        assert_eq!(page.status, 201, "{}", page.text());
        let cookie = page.header("set-cookie").unwrap();
        assert!(cookie.ends_with("; HttpOnly; SameSite=Lax"), "{cookie}");
        plain.cookie = format!("Cookie: {}", cookie.split(';').next().unwrap());
        (plain, page)
    }

    fn get(&self, path: &str, more: &[&str]) -> Response {
        let headers = [&[&*self.cookie][..], more].concat();
        let headers: Vec<&str> = headers.into_iter().filter(|header| !header.is_empty()).collect();
        request(self.feed, "GET", path, "feed.example", &headers, b"")
    }

    fn send(&self, path: &str, fields: &[(&str, &str)], more: &[&str]) -> Response {
        let body = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let kind = "Content-Type: application/x-www-form-urlencoded";
        let headers = [&[kind, &*self.cookie][..], more].concat();
        let headers: Vec<&str> = headers.into_iter().filter(|header| !header.is_empty()).collect();
        request(self.feed, "POST", path, "feed.example", &headers, body.as_bytes())
    }

    /// Presses a button, and is sent to where it leads.
    fn does(&self, path: &str, fields: &[(&str, &str)]) -> String {
        let answer = self.send(path, fields, &[]);
        assert_eq!(answer.status, 303, "{path}: {}", answer.text());
        answer.header("location").unwrap().to_owned()
    }

    /// The post that a page shows first.
    fn first_post(&self, path: &str) -> String {
        let page = self.get(path, &[]).into_text();
        let id = page.split("class=\"post\" id=\"p").nth(1).and_then(|rest| rest.split('"').next());
        id.unwrap_or_else(|| panic!("no post: {page}")).to_owned()
    }
}

fn sign_up(window: &Window<'_>, feed: SocketAddr, handle: &str, name: &str) -> String {
    window.go(&format!("http://{feed}/"));
    window.write("#signup [name=handle]", handle);
    window.write("#signup [name=name]", name);
    window.click("#signup button");
    window.shows("h1", &format!("Welcome, {name}"));
    let token = window.texts("#token")[0].clone();
    window.click(".sheet a.button");
    token
}

fn say(window: &Window<'_>, text: &str) {
    window.write(".compose textarea", text);
    window.click(".compose button");
}

#[test]
fn two_people_meet_in_two_browsers() {
    let dir = tempfile::tempdir().unwrap();
    let (site, _up) = start(dir.path());
    let driver = Driver::start(dir.path());
    let ada = driver.open(1280, 800);
    let token = sign_up(&ada, site.feed, "ada", "Ada");
    ada.shows(".empty", "There is nothing here yet");
    say(&ada, "hello\nworld");
    ada.shows(SAID, "hello\nworld");

    let bob = driver.open(390, 844);
    sign_up(&bob, site.feed, "bob", "Bob");
    bob.write(".find input", &format!("@Ada{}", ENTER));
    bob.shows("h1", "Ada");
    bob.click(".towards .button");
    bob.shows(".towards", "Unfollow");
    bob.click(".brand");
    bob.shows(SAID, "hello\nworld");

    // What comes while he looks is announced, and there when he asks.
    eventually("the hint appears", || {
        // Again, because what came in the second in which he looked is no news.
        say(&ada, "something new");
        std::thread::sleep(Duration::from_millis(500));
        bob.script("return !document.querySelector('#new').hidden") == true
    });
    bob.shows("#new", "new post");
    bob.click("#new");
    bob.shows(SAID, "something new");

    // Whoever looks elsewhere keeps no connection, and is told when they come back.
    let looks = |is: bool| {
        let hidden =
            format!("Object.defineProperty(document, 'hidden', {{value: {}, configurable: true}})", !is);
        bob.script(&format!("{hidden}; document.dispatchEvent(new Event('visibilitychange'))"));
    };
    eventually("he has a place to come back to", || bob.script("return last !== ''") == true);
    std::thread::sleep(Duration::from_millis(1_100));
    looks(false);
    say(&ada, "while nobody looked");
    ada.shows(SAID, "while nobody looked");
    assert_eq!(bob.script("return document.querySelector('#new').hidden"), true);
    looks(true);
    bob.shows("#new", "1 new post");
    bob.click("#new");
    bob.shows(SAID, "while nobody looked");

    // One click, another one to change one's mind, and words.
    bob.click("[name=reaction][value=like]");
    bob.shows(".post .chosen", "👍 1");
    bob.click(".post .chosen");
    eventually("it is taken back", || bob.texts(".post .chosen").is_empty());
    bob.click(".react summary");
    bob.click(".menu [value=love]");
    bob.shows(".post .chosen", "❤️ 1");
    bob.click(".post .when");
    say(&bob, "well said");
    bob.shows(".comment .text", "well said");
    ada.click("#notices");
    eventually("ada is told", || {
        ada.reload();
        let told = ada.texts(".one").join(" ");
        ["follows you", "reacted to", "commented on"].iter().all(|what| told.contains(what))
    });

    // The way out, and in again.
    ada.go(&format!("http://{}/@me", site.feed));
    ada.click("form[action='/logout'] button");
    ada.write("#login [name=token]", "wrong");
    ada.click("#login button");
    ada.shows(".wrong", "not valid");
    ada.write("#login [name=token]", &token);
    ada.click("#login button");
    ada.shows(SAID, "hello\nworld");
    assert_eq!(ada.script("return document.cookie"), "", "scripts cannot read it");
}

#[test]
fn what_others_write_is_text_and_never_a_page() {
    const SCRIPT: &str = "<script>window.owned = true</script>";
    const IMAGE: &str = "\"><img src=x onerror=\"window.owned = true\">";
    const AREA: &str = "</textarea></title><img src=x onerror=\"window.owned = true\">";
    let dir = tempfile::tempdir().unwrap();
    let (site, _up) = start(dir.path());
    let (mallory, _) = Plain::new(site.feed, "mallory");
    let about = format!("{AREA}{SCRIPT}");
    mallory.does("/me", &[("name", IMAGE), ("about", &about)]);
    let url = "https://example.org/\"><img/src=x/onerror=window.owned=true>";
    mallory.does("/post", &[("text", SCRIPT), ("url", url)]);
    let post = mallory.first_post("/@me");
    mallory.does(&format!("/post/{post}/comment"), &[("text", IMAGE)]);

    let driver = Driver::start(dir.path());
    let ada = driver.open(1280, 800);
    sign_up(&ada, site.feed, "ada", AREA);
    let is_harmless = |what: &str| {
        let bad = "return document.querySelectorAll('main img, main script, body > img').length";
        assert_eq!(ada.script(bad), 0, "{what}");
        assert_eq!(ada.script("return window.owned === undefined"), true, "{what}");
    };
    is_harmless("home");
    ada.go(&format!("http://{}/@mallory", site.feed));
    ada.shows(".person h1", IMAGE);
    ada.shows(".person .text", &about);
    is_harmless("a person");
    ada.click(".towards .button");
    ada.click(".brand");
    ada.shows(SAID, SCRIPT);
    let hrefs = ada.script("return [...document.querySelectorAll('.link')].map(a => a.href)");
    assert_eq!(hrefs, json!(["https://example.org/%22%3E%3Cimg/src=x/onerror=window.owned=true%3E"]));
    is_harmless("home with posts");
    ada.click(".post .when");
    ada.shows(".comment .text", IMAGE);
    is_harmless("a post");
    // What was refused is shown again, in a field.
    ada.script("document.querySelector('.compose textarea').maxLength = 1e6");
    ada.script(&format!(
        "document.querySelector('.compose textarea').value = {} + 'x'.repeat(2000)",
        json!(AREA)
    ));
    ada.click(".compose button");
    ada.shows("#trouble", "at most 2000 characters");
    assert!(ada.texts("textarea")[0].starts_with(AREA));
    is_harmless("a refusal");
    ada.go(&format!("http://{}/@me", site.feed));
    ada.shows(".person h1", AREA);
    is_harmless("oneself");
}

#[test]
fn everything_works_without_javascript() {
    let dir = tempfile::tempdir().unwrap();
    let (site, _up) = start(dir.path());
    let (ada, welcome) = Plain::new(site.feed, "ada");
    let token = ada.cookie.split('=').nth(1).unwrap();
    assert!(welcome.text().contains(token) && welcome.header("cache-control") == Some("no-store"));
    let (bob, _) = Plain::new(site.feed, "bob");

    assert_eq!(ada.does("/post", &[("text", "one\r\ntwo"), ("url", "")]), "/");
    let post = ada.first_post("/");
    assert!(ada.get("/", &[]).text().contains(">one\ntwo<"));
    let referer = ["Referer: http://feed.example/@ada?after=5-1"];
    let followed = bob.send("/@ada/follow", &[], &referer);
    assert_eq!(followed.header("location"), Some("/@ada?after=5-1"));
    assert_eq!(bob.first_post("/?order=latest"), post);
    for (deed, fields, leads_to) in [
        ("react", &[("reaction", "wow")][..], format!("/#p{post}")),
        ("share", &[], format!("/#p{post}")),
        ("comment", &[("text", "hm")], format!("/post/{post}#comments")),
        ("unreact", &[], format!("/#p{post}")),
        ("hide", &[], format!("/?hidden={post}")),
        ("unhide", &[], format!("/post/{post}")),
    ] {
        assert_eq!(bob.does(&format!("/post/{post}/{deed}"), fields), leads_to, "{deed}");
    }
    let page = bob.get(&format!("/post/{post}"), &[]).into_text();
    assert!(page.contains(">hm<") && page.contains("name=\"comment\""), "{page}");
    assert!(bob.get(&format!("/post/{post}/why"), &[]).text().contains("You follow its author."));
    assert!(bob.get("/@ada/followers", &[]).text().contains("@bob"));
    eventually("ada is told", || ada.get("/notices", &[]).text().contains("commented on"));

    // Refusals are pages, and what was written is not lost.
    let refused = bob.send(&format!("/post/{post}/delete"), &[], &[]);
    assert_eq!(refused.status, 403);
    assert!(refused.text().contains("Only its author may change this."), "{}", refused.text());
    let refused = bob.send("/post", &[("text", "look"), ("url", "javascript:alert(1)")], &[]);
    assert!(refused.status == 400 && refused.text().contains("\nlook</textarea>"), "{}", refused.text());
    let browser = ["Accept: text/html,application/xhtml+xml"];
    for path in ["/@nobody_here", "/post/5", "/nothing", "/find?handle=%20"] {
        let missing = bob.get(path, &browser);
        assert!(missing.status == 404 && missing.text().contains("There is nothing here"), "{path}");
    }

    // Strangers may read; what is for users sends them to the door.
    let stranger = Plain { feed: site.feed, cookie: String::new() };
    assert!(stranger.get("/@ada", &[]).text().contains("one\ntwo"));
    for path in ["/", "/notices"] {
        assert_eq!(stranger.get(path, &[]).header("location"), Some("/login"), "{path}");
    }
    assert_eq!(stranger.does("/post", &[("text", "x")]), "/login");
    assert_eq!(ada.does(&format!("/post/{post}/delete"), &[]), "/");
    assert!(!bob.get("/", &[]).text().contains("one\ntwo"));
    let left = ada.send("/logout", &[], &[]);
    assert!(left.header("set-cookie").unwrap().starts_with("seawall_feed=; Path=/; Max-Age=0"));
}

#[test]
fn forms_of_other_sites_are_refused_and_pages_are_kept_and_guarded() {
    let dir = tempfile::tempdir().unwrap();
    let (site, _up) = start(dir.path());
    let (ada, _) = Plain::new(site.feed, "ada");
    let spam = [("text", "spam")];
    for foreign in ["Origin: https://evil.example", "Origin: null", "Sec-Fetch-Site: cross-site"] {
        let refused = ada.send("/post", &spam, &[foreign]);
        assert!(
            refused.status == 403 && refused.text().contains("not ours"),
            "{foreign}: {}",
            refused.text()
        );
        assert_eq!(ada.send("/logout", &[], &[foreign]).status, 403, "{foreign}");
    }
    assert!(!ada.get("/", &[]).text().contains("spam"));
    assert_eq!(ada.send("/post", &[("text", "mine")], &["Origin: https://feed.example"]).status, 303);

    // Sent twice, as by a nervous finger: the second is the first.
    let once = [("text", "twice"), ("once", "0123456789abcdef")];
    assert_eq!((ada.does("/post", &once), ada.does("/post", &once)), ("/".to_owned(), "/".to_owned()));
    assert_eq!(ada.get("/@me", &[]).text().matches(">twice<").count(), 1);

    let page = ada.get("/@ada", &[]);
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'self'; style-src 'self';"), "{policy}");
    assert_eq!(page.header("x-content-type-options"), Some("nosniff"));
    assert!(page.header("cache-control").unwrap().starts_with("private, no-cache"));
    let known = format!("If-None-Match: {}", page.header("etag").unwrap());
    assert_eq!(ada.get("/@ada", &[&known]).status, 304);
    let style = ada.get("/assets/page.css", &[]);
    assert_eq!(style.header("cache-control"), Some("public, max-age=86400"));
    let known = format!("If-None-Match: {}", style.header("etag").unwrap());
    assert_eq!(ada.get("/assets/page.css", &[&known]).status, 304);
    assert_eq!(ada.get("/assets/mod.rs", &[]).status, 404);
}

#[test]
fn while_a_part_of_the_graph_takes_no_writes_people_read_on_and_are_told() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let mut up =
        site.up(&["registry", "graph", "feed", "--set", "graph.shards=4", "--set", "feed.shed.steps=[{}]"]);
    up.ready(&[site.registry, site.graph, site.feed]);
    let (ada, _) = Plain::new(site.feed, "ada");
    ada.does("/post", &[("text", "hello")]);
    for (level, words) in [("1", Some("less personal")), ("2", Some("not personal")), ("null", None)] {
        let pin = format!(r#"{{"level":{level}}}"#);
        request(site.feed, "PUT", "/api/v1/operator/ladder", "localhost", &[], pin.as_bytes());
        let page = ada.get("/", &[]).into_text();
        let banner = page.lines().find(|line| line.contains("class=\"banner\""));
        assert_eq!(banner.is_some(), words.is_some(), "{page}");
        assert!(banner.zip(words).is_none_or(|(banner, words)| banner.contains(words)), "{page}");
    }
    // One database of four is more than the fifth that a feed goes on with.
    let pinned = request(site.graph, "PUT", "/v1/shards/3/ladder", "localhost", &[], br#"{"level":3}"#);
    assert!((200..300).contains(&pinned.status), "{}", pinned.text());
    eventually("they are told", || ada.get("/", &[]).text().contains("connectivity issues"));
    assert!(ada.get("/", &[]).text().contains(">hello<"));
    let refused = ada.send("/post", &[("text", "not lost")], &[]);
    assert!(refused.status == 503 && refused.text().contains("not lost</textarea>"), "{}", refused.text());
}

#[test]
fn who_is_shed_is_told_as_they_asked() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    // Whatever matters less than reading is left out, at any load.
    let mut up = site.up(&[
        "registry",
        "graph",
        "feed",
        "--set",
        "feed.shed.steps=[{drop={p1=1.0,p2=1.0,p3=1.0,p4=1.0}}]",
    ]);
    up.ready(&[site.registry, site.graph, site.feed]);
    let post = |path: &str, accept: &str| {
        let answer = request(site.feed, "POST", path, "localhost", &[accept], b"handle=ada");
        assert!(answer.status == 503 && answer.header("retry-after").is_some(), "{}", answer.text());
        answer
    };
    let browser = "Accept: text/html,application/xhtml+xml";
    assert!(post("/signup", browser).text().contains("<h1>Not right now</h1>"));
    for (path, accept) in [("/signup", "Accept: */*"), ("/api/v1/users", browser)] {
        assert_eq!(post(path, accept).json()["error"]["code"], "shed", "{path}");
    }
}

#[test]
fn a_feed_that_cannot_serve_yet_says_so_on_a_page() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path());
    let _up = site.up(&["feed"]);
    let nobody = Plain { feed: site.feed, cookie: String::new() };
    eventually("it answers", || nobody.get("/", &[]).status == 503);
    let page = nobody.get("/", &[]);
    assert!(page.header("retry-after").is_some() && page.text().contains("Not right now"), "{}", page.text());
}
