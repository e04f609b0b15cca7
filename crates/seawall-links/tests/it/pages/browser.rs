//! One tour of all pages in Chromium. It is one test because starting the browser takes seconds.

use std::net::SocketAddr;
use std::path::Path;

use http::HeaderMap;
use seawall_links::visitor::Visit;
use seawall_policy::Wall;
use seawall_testkit::layout::check;
use seawall_testkit::needs;
use seawall_testkit::wait::eventually_blocking as eventually;
use seawall_testkit::webdriver::{Driver, ENTER, Window};
use serde_json::{Value, json};

use super::{SCRIPT, api, config, new_key, qr, read, start_with_token};
use crate::client::call;
use crate::store_failures::{NO_LINKS, inject_fault, shard};
use crate::support::open_service;

const IPHONE: &str =
    "Mozilla/5.0 (iPhone; CPU iPhone OS 17_5 like Mac OS X) Version/17.5 Mobile/15E148 Safari/604.1";
const ANDROID: &str = "Mozilla/5.0 (Linux; Android 10; K) Chrome/126.0.0.0 Mobile Safari/537.36";
const WINDOWS: &str = "Mozilla/5.0 (Windows NT 10.0; Win64; x64; rv:127.0) Gecko/20100101 Firefox/127.0";
/// WebDriver's keys for Ctrl+V.
const PASTE: &str = "\u{E009}v";
const ROWS: &str = ".links .name";

struct Tour<'a> {
    window: Window<'a>,
    addr: SocketAddr,
    data: &'a Path,
}

// The browser's calls block this thread, and the server runs on the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_page_works_in_a_browser() {
    needs!(CHROMIUM, AXE, TZDATA, ZBAR);
    let (data, process) = start_with_token().await;
    let driver = Driver::start(data.path());
    let tour = Tour { window: driver.open(1280, 800), addr: process.addr, data: data.path() };
    tour.window.devtools("Emulation.setTimezoneOverride", &json!({"timezoneId": "Europe/Berlin"}));
    tour.sign_in().await;
    tour.shorten().await;
    tour.add_links().await;
    tour.search();
    tour.statistics().await;
    tour.overview();
    tour.edit().await;
    tour.stale_edit().await;
    tour.users_text().await;
    tour.delete();
    tour.import().await;
    tour.review().await;
    tour.keys();
    tour.visitors().await;
}

impl Tour<'_> {
    fn open(&self, path: &str) {
        self.window.navigate(&format!("http://go.example:{}{path}", self.addr.port()));
    }

    #[track_caller]
    fn expect(&self, selector: &str, expected: &str) {
        let texts = self.window.texts(selector);
        let is_shown = texts.iter().any(|text| text.contains(expected));
        assert!(is_shown, "{selector} lacks {expected:?}: {texts:?} in {:?}", self.window.texts("main"));
    }

    fn fill(&self, form: &str, fields: &[(&str, &str)]) {
        for (name, value) in fields {
            self.window.set_value(&format!("{form} [name={name}]"), value);
        }
    }

    /// Clicks a link and returns the file that the browser saves.
    fn download(&self, selector: &str, name: &str) -> Vec<u8> {
        let behavior = json!({"behavior": "allow", "downloadPath": self.data});
        self.window.devtools("Browser.setDownloadBehavior", &behavior);
        self.window.click(selector);
        let file = self.data.join(name);
        eventually(&format!("{name} is saved"), || file.metadata().is_ok_and(|file| file.len() > 0));
        // The test has no TLS, which Chromium remarks on.
        let errors = self.window.take_console_errors();
        assert!(errors.iter().all(|error| error.contains("insecure connection")), "{errors:?}");
        std::fs::read(file).unwrap()
    }

    async fn sign_in(&self) {
        self.open("/admin");
        check(&self.window, "login");
        self.window.type_text("[name=key]", &format!("wrong{ENTER}"));
        self.expect("[role=alert]", "");
        check(&self.window, "login-refused");
        self.window.type_text("[name=key]", &(new_key(self.addr, "Maya", "admin", true).await + ENTER));
        self.expect(".empty", "No links yet. Paste a URL");
        check(&self.window, "list-empty");
    }

    async fn shorten(&self) {
        let window = &self.window;
        window.type_text("#shorten [name=url]", &format!("example.org/careers{ENTER}"));
        let link = &read(self.addr, "links").await["links"][0];
        assert_eq!(link["url"], "https://example.org/careers");
        check(window, "created");
        window.click("#created [data-copy]");
        window.type_text("#shorten [name=url]", PASTE);
        assert_eq!(window.value("#shorten [name=url]"), link["short_url"]);

        window.click("#options summary");
        window.click("#rule1 summary");
        window.click("[name=rule1_iOS]");
        self.fill(
            "#shorten",
            &[
                ("url", "https://example.org/sale?ref=a%2Fb&utm_source=old#top"),
                ("alias", "spring sale"),
                ("title", "Spring sale"),
                ("tags", "campaign, spring,"),
                ("expires_at", "2090-07-01T12:00"),
                ("rule1_url", "apps.example.org/ios"),
                ("utm_source", "news letter"),
            ],
        );
        window.click("#shorten button");
        self.expect("#error", "Alias: ");
        check(window, "shorten-refused");
        self.fill("#shorten", &[("alias", "spring")]);
        window.click("#options button");
        let link = read(self.addr, "links/spring").await;
        assert_eq!(link["url"], "https://example.org/sale?ref=a%2Fb&utm_source=news+letter#top");
        assert_eq!(link["tags"], json!(["campaign", "spring"]));
        assert_eq!(link["expires_at"], "2090-07-01T10:00:00.000Z");
        assert_eq!(link["rules"], json!([{"devices": ["ios"], "url": "https://apps.example.org/ios"}]));
    }

    async fn add_links(&self) {
        let target = format!("http://shop.example:{}/-/healthy", self.addr.port());
        let issues = (1..=22).map(|n| json!({"title": format!("Newsletter {n}"), "tags": ["newsletter"]}));
        let others = [
            json!({"alias": "old", "title": "Winter catalogue"}),
            json!({"alias": "held", "title": "Account notice"}),
            json!({"alias": "blocked", "title": "Free gift cards"}),
            json!({"alias": "paused", "title": "Customer survey", "disabled": true}),
            json!({"alias": "webinar", "title": "Launch webinar", "expires_at": "2020-01-01T00:00:00Z"}),
            json!({"alias": "summer", "title": "Summer sale", "not_before": "2090-01-01T00:00:00Z"}),
            json!({"alias": "spring", "domain": "brand.example", "title": "Shop poster", "tags": ["print"]}),
            json!({"alias": "press", "url": target, "password": "open sesame", "forward_query": true}),
        ];
        let operations = issues.chain(others).map(|mut link| {
            link.as_object_mut()
                .unwrap()
                .entry("url")
                .or_insert("https://example.org/articles/2026/news".into());
            link
        });
        for link in operations {
            api(self.addr, "POST", "links", link).await;
        }
        for verdict in ["held", "blocked"] {
            let review = json!({"verdict": verdict, "reason": "Reported by a visitor"});
            api(self.addr, "PUT", &format!("links/{verdict}/review"), review).await;
        }
    }

    fn search(&self) {
        let window = &self.window;
        self.open("/admin");
        check(window, "list");
        let first = window.texts(ROWS);
        window.click("[rel=next]");
        let second = window.texts(ROWS);
        assert_eq!((first.len(), second.len()), (25, 7));
        assert!(second.iter().all(|name| !first.contains(name)) && window.texts("[rel=next]").is_empty());
        for (field, value, expected) in [
            ("q", "SALE spring", "Spring sale"),
            ("tag", "print", "Shop poster"),
            ("domain", "brand.example", "Shop poster"),
            ("state", "expired", "Launch webinar"),
        ] {
            self.fill(".filters", &[("q", ""), ("tag", ""), ("domain", ""), ("state", ""), (field, value)]);
            window.click(".filters button");
            assert_eq!(window.texts(ROWS), [expected]);
            assert_eq!(window.value(&format!(".filters [name={field}]")), value);
        }
        window.click(ROWS);
        self.expect(".notice", "This link has expired");
        self.expect(".empty", "No clicks yet");
        check(window, "link-expired");
    }

    /// Records 20 days of clicks on `spring`, through a second process.
    async fn add_clicks(&self) -> usize {
        let service = open_service(&config(), self.data).await;
        let referrers = [
            "https://t.co/a",
            "",
            "https://www.linkedin.com/",
            "https://t.co/b",
            SCRIPT,
            "",
            "https://t.co/",
        ];
        let mut clicks = 0;
        for day in (0..20_usize).rev() {
            for n in 0..20 + day * 37 % 50 + 200 / (21 - day) {
                let agent = if n % 15 == 14 {
                    "Slackbot-LinkExpanding 1.0"
                } else {
                    [IPHONE, WINDOWS, ANDROID, IPHONE][n % 4]
                };
                let country = ["DE", "US", "DE", "GB", "FR", "US", "DE", "BR", "JP"][n % 9];
                let headers =
                    [("user-agent", agent), ("referer", referrers[n % 7]), ("cf-ipcountry", country)];
                let headers: HeaderMap = headers
                    .into_iter()
                    .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
                    .collect();
                let address = [192, 0, 2, (n / 6) as u8].into();
                let visit =
                    Visit { code: "spring", host: "go.example", query: None, headers: &headers, address };
                service.analytics.record_at(
                    &visit,
                    None,
                    Wall(service.clock.wall().0 - day as i64 * 86_400_000),
                );
                clicks += usize::from(n % 15 != 14);
            }
        }
        seawall_testkit::wait::eventually("the clicks are stored", async || {
            service.analytics.settle().await.is_ok()
        })
        .await;
        clicks
    }

    async fn statistics(&self) {
        let window = &self.window;
        let clicks = self.add_clicks().await + 1;
        let headers = format!("User-Agent: {WINDOWS}\r\nReferer: {SCRIPT}\r\n");
        assert_eq!(call(self.addr, "GET", "/spring", &headers, "").await.status, 302);
        let number = |selector| window.texts(selector).concat().replace(',', "").parse().unwrap_or(0_usize);
        eventually("the list shows the clicks", || {
            self.open("/admin?tag=campaign");
            number(".clicks strong") == clicks
        });
        window.click(ROWS);
        assert_eq!(number("#clicks"), clicks);
        assert!(number("#bots") > 0);
        self.expect("#details", "1 Jul 2090, 12:00 (Europe/Berlin)");
        for (ranking, first) in [("referrers", "t.co"), ("countries", "Germany"), ("devices", "Phone")] {
            assert_eq!(window.texts(&format!("#{ranking} th"))[0], first);
        }
        check(window, "link");

        let csv = String::from_utf8(self.download("#csv", "spring-stats.csv")).unwrap();
        let days = csv.lines().filter(|line| line.starts_with("day,"));
        assert_eq!(
            days.map(|line| line.split(',').nth(2).unwrap().parse::<usize>().unwrap()).sum::<usize>(),
            clicks
        );
        window.click("[href*='period=7d']");
        assert!((1..clicks / 2).contains(&number("#clicks")));
        window.click("#dates summary");
        self.fill("#dates", &[("from", "2020-01-01"), ("to", "2020-01-02")]);
        window.click("#dates button");
        self.expect(".empty", "No clicks in this period");
        check(window, "link-dates");

        assert_eq!(qr::decode(&self.download("#qr [href$=png]", "spring.png")), "https://go.example/spring");
        self.open("/admin/links/spring@brand.example");
        window.set_color_scheme("dark");
        assert_eq!(qr::decode(&window.screenshot()), "https://brand.example/spring");
    }

    fn overview(&self) {
        let window = &self.window;
        self.open("/admin/overview");
        self.expect("#top li", "go.example/spring");
        self.expect("#by-domain th", "brand.example");
        check(window, "overview");
        window.assert_accessible();

        window.click("#by-tag [href$='tag=newsletter']");
        window.click("#stats [href*='period=7d']");
        self.expect("#count", "22 links");
        assert_eq!(window.texts("#clicks"), ["0"]);
        check(window, "overview-tag");
    }

    async fn edit(&self) {
        let window = &self.window;
        // Values that the form cannot show exactly: seconds, the repeated hour of Berlin's autumn, and an order.
        let rules = json!([
            {"devices": ["android", "mobile"], "languages": ["de", "pt-BR"], "url": "https://example.org/a"},
            {"countries": ["US"], "url": "https://example.org/b"},
        ]);
        let exact = json!({"not_before": "2025-10-26T01:30:15.250Z", "password": "old", "rules": rules});
        api(self.addr, "PATCH", "links/spring", exact).await;
        let mut expected = read(self.addr, "links/spring").await;
        let save = async |expected: &mut Value, changes: Value| {
            window.click("#edit button");
            self.expect("[role=status]", "saved");
            let link = read(self.addr, "links/spring").await;
            expected.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            (expected["updated_at"], expected["clicks"]) =
                (link["updated_at"].clone(), link["clicks"].clone());
            assert_eq!(link, *expected);
        };
        self.open("/admin/links/spring/edit");
        check(window, "edit");
        self.fill("#edit", &[("title", "Spring sale 2027")]);
        save(&mut expected, json!({"title": "Spring sale 2027", "version": 2})).await;

        window.click("[href$=edit]");
        for name in ["disabled", "forward_query", "remove_password", "rule1_remove"] {
            window.click(&format!("[name={name}]"));
        }
        let fields =
            [("tags", ""), ("not_before", ""), ("time_zone", "America/New_York"), ("redirect_status", "308")];
        self.fill("#edit", &fields);
        self.fill("#edit", &[("url", "https://example.org/new"), ("max_visits", "many")]);
        window.click("#edit button");
        self.expect("#error", "Visit limit: ");
        check(window, "edit-refused");
        self.fill("#edit", &[("max_visits", "5000")]);
        let changes = json!({
            "url": "https://example.org/new", "tags": [], "disabled": true, "state": "disabled", "not_before": null,
            "expires_at": "2090-07-01T16:00:00.000Z", "max_visits": 5000, "visits_left": 5000, "has_password": false,
            "redirect_status": 308, "forward_query": true, "rules": [rules[1]], "version": 3,
        });
        save(&mut expected, changes).await;
    }

    async fn stale_edit(&self) {
        self.open("/admin/links/paused/edit");
        api(self.addr, "PATCH", "links/paused", json!({"title": "Theirs", "tags": ["theirs"]})).await;
        self.fill("#edit", &[("title", "Mine")]);
        let stored = async || {
            let link = read(self.addr, "links/paused").await;
            json!([link["title"], link["tags"]])
        };
        self.window.click("#edit button");
        self.expect("#error", "this link was changed after you opened it");
        assert_eq!(stored().await, json!(["Theirs", ["theirs"]]));
        assert_eq!(self.window.value("[name=tags]"), "theirs");
        check(&self.window, "edit-stale");
        self.window.click("#edit button");
        assert_eq!(stored().await, json!(["Mine", ["theirs"]]));
    }

    /// Script, and text that is too long for a line, in every field that a page shows again.
    async fn users_text(&self) {
        let (window, alias) = (&self.window, "W".repeat(64));
        let (title, url) =
            (format!("</title>{SCRIPT}{alias}"), format!("https://example.org/'{alias}{alias}#{SCRIPT}"));
        let link = json!({"alias": alias, "url": url, "title": title, "tags": [SCRIPT, alias]});
        let url = api(self.addr, "POST", "links", link).await["url"].as_str().unwrap().to_owned();
        self.open(&format!("/admin?created={alias}"));
        check(window, "text-created");
        window.type_text("[name=q]", &format!("{SCRIPT}{ENTER}"));
        assert_eq!((window.value("[name=q]"), window.texts(ROWS)), (SCRIPT.to_owned(), vec![title.clone()]));
        window.click(".links a.badge");
        assert_eq!(window.value("[name=tag]"), SCRIPT);
        check(window, "text-list");
        window.click(ROWS);
        assert_eq!(window.texts("h1, #details dd a"), [&*title, &url, SCRIPT, &alias]);
        check(window, "text-link");
        window.click("[href$=edit]");
        assert_eq!(window.value("[name=title]"), title);
        check(window, "text-edit");
        api(self.addr, "PUT", &format!("links/{alias}/review"), json!({"verdict": "held", "reason": SCRIPT}))
            .await;
        self.open("/admin/review");
        self.expect("main", SCRIPT);
        check(window, "text-review");
        api(self.addr, "DELETE", &format!("links/{alias}"), Value::Null).await;
    }

    fn delete(&self) {
        self.open("/admin/links/old");
        self.window.click("[href$=delete]");
        check(&self.window, "delete");
        self.window.click("#delete button");
        self.expect("[role=status]", "https://go.example/old is deleted");
        self.open("/admin?q=winter");
        self.expect(".empty", "No link matches");
        check(&self.window, "list-no-match");

        self.open("/admin?q=winter&state=deleted");
        check(&self.window, "list-deleted");
        self.window.click("[href$=restore]");
        check(&self.window, "restore");
        self.window.click("#restore button");
        self.expect("[role=status]", "The link is restored");

        self.window.click("[href$=owner]");
        check(&self.window, "owner");
        self.window.click("#owner option[value=none]");
        self.window.click("#owner button");
        self.expect("[role=status]", "The owner is changed");

        self.window.click("[href$=delete]");
        self.window.click("#delete button");
        self.expect("[role=status]", "is deleted");
        self.open("/admin/links/old");
        check(&self.window, "error");
    }

    async fn import(&self) {
        self.open("/admin/import");
        check(&self.window, "import");
        let title = SCRIPT.replace('"', "\"\"");
        let rows = [
            "url,code,title",
            "https://example.org/menu,menu,Lunch menu",
            &format!("https://example.org/jobs,jobs,\"{title}\""),
            "ftp://example.org/,files,Downloads",
        ];
        let file = self.data.join("links.csv");
        std::fs::write(&file, rows.join("\n")).unwrap();
        self.window.type_text("[name=file]", file.to_str().unwrap());
        self.window.click("[value=preview]");
        assert_eq!(self.window.texts("#created, #rejected"), ["2", "1"]);
        assert_eq!(call(self.addr, "GET", "/menu", "", "").await.status, 404);
        check(&self.window, "import-preview");
        self.window.click("[value=import]");
        assert_eq!(read(self.addr, "links/jobs").await["title"], SCRIPT);
        check(&self.window, "import-done");
    }

    async fn review(&self) {
        let review = json!({"verdict": "held", "reason": "Many links to one host"});
        api(self.addr, "PUT", "links/menu/review", review).await;
        self.open("/admin/review");
        check(&self.window, "review");
        self.window.click("form:has([value=menu]) [value=approved]");
        assert_eq!(read(self.addr, "links/menu").await["state"], "active");
        self.window.click("main h2 a");
        self.expect("#details", "Reported by a visitor");
        assert_eq!(self.window.texts("#details a"), [""; 0]);
    }

    /// Ends signed in with a key that may only read.
    fn keys(&self) {
        let window = &self.window;
        self.open("/admin/keys");
        self.fill("main", &[("name", SCRIPT), ("level", "read"), ("links", "all")]);
        window.click("main button");
        let secret = window.texts(".secret").concat();
        check(window, "key-secret");
        self.open("/admin/keys");
        self.expect("tbody th", SCRIPT);
        check(window, "keys");
        window.click(".account button");
        window.type_text("[name=key]", &(secret + ENTER));
        self.expect(".account", SCRIPT);
        assert!(window.texts("main [method=post]").is_empty() && !window.texts(ROWS).is_empty());
        check(window, "list-read-only");
    }

    async fn visitors(&self) {
        let window = &self.window;
        let expect_page = |name: &str, title: &str| {
            assert_eq!(window.texts("h1"), [title]);
            let html = window.script("return document.documentElement.outerHTML").to_string();
            assert!(!html.contains(".example") && !html.contains("example.org"), "{html}");
            check(window, &format!("visitor-{name}"));
        };
        for (code, title) in [
            ("unknown", "Link not found"),
            ("old", "This link was deleted"),
            ("webinar", "This link has expired"),
            ("paused", "This link is disabled"),
            ("summer", "This link is not active yet"),
            ("held", "This link is being reviewed"),
            ("blocked", "This link was blocked"),
            ("press?from=a%26b", "This link is protected"),
        ] {
            self.open(&format!("/{code}"));
            expect_page(code.split('?').next().unwrap(), title);
        }
        window.type_text("[name=password]", &format!("wrong{ENTER}"));
        self.expect("#error", "The password is wrong");
        expect_page("wrong-password", "This link is protected");
        window.type_text("[name=password]", &format!("open sesame{ENTER}"));
        let target = format!("http://shop.example:{}/-/healthy?from=a%26b", self.addr.port());
        assert_eq!(window.script("return location.href"), target);

        self.open("/press");
        seawall_testkit::wait::eventually("guesses are limited", async || {
            while call(self.addr, "POST", "/press", "", "password=wrong").await.status == 403 {}
            window.type_text("[name=password]", &format!("wrong{ENTER}"));
            window.texts("form").is_empty()
        })
        .await;
        expect_page("rate-limited", "Too many attempts");
        inject_fault(&shard(self.data), &NO_LINKS).await;
        self.open("/uncached");
        expect_page("unavailable", "Temporarily unavailable");
    }
}
