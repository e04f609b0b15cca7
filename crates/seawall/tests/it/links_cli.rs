//! `seawall links …` against a running server.

use std::fs;
use std::io::Write;
use std::process::{Command, Output, Stdio};

use seawall_testkit::needs;
use serde_json::{Value, json};

use crate::harness::{
    Site, UpProcess, assert_contains, assert_exit, binary, eventually, json_lines_of, json_of, piped,
    request, stdout_of,
};

const URL: &str = "https://example.org/";

struct Links {
    site: Site,
    addr: String,
    _up: UpProcess,
}

impl Links {
    fn start() -> Links {
        let site = Site::temporary();
        let settings = [
            "links.shed.steps=[{}]",
            "links.public_url=https://sho.example",
            "links.domains=[\"go.example\"]",
        ];
        let up = site.start(&[&["links"], &settings.map(|setting| ["--set", setting]).concat()[..]].concat());
        Links { addr: site.links.to_string(), site, _up: up }
    }

    /// `command` is split at spaces; `more` is not.
    fn run_with(&self, command: &str, more: &[&str]) -> Output {
        let mut links = Command::new(binary());
        links.args(["links", "--addr", &self.addr]).args(command.split(' ')).args(more);
        links.env("TZ", "CET-1").current_dir(&self.site.dir).output().unwrap()
    }

    fn run(&self, command: &str) -> Output {
        self.run_with(command, &[])
    }

    fn text(&self, command: &str) -> String {
        stdout_of(&self.run(command))
    }

    fn pipe(&self, input: &str, command: &str) -> Output {
        piped(
            &["links", "--addr", &self.addr].into_iter().chain(command.split(' ')).collect::<Vec<_>>(),
            input,
        )
    }

    fn show(&self, link: &str) -> Value {
        json_of(&self.run(&format!("show {link} --json")))
    }

    /// The first word of each line, sorted.
    fn names(&self, command: &str) -> Vec<String> {
        let mut names: Vec<_> =
            self.text(command).lines().map(|line| line.split(' ').next().unwrap().to_owned()).collect();
        names.sort();
        names
    }

    fn visit(&self, code: &str) -> u16 {
        let browser = "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:127.0) Gecko/20100101 Firefox/127.0";
        request(self.site.links, "GET", &format!("/{code}"), "sho.example", &[browser], b"").status
    }

    /// Whether the password leads to the link's destination.
    fn opens(&self, code: &str, encoded_password: &str) -> bool {
        let (form, body) =
            ("Content-Type: application/x-www-form-urlencoded", format!("password={encoded_password}"));
        let response =
            request(self.site.links, "POST", &format!("/{code}"), "sho.example", &[form], body.as_bytes());
        response.header("location") == Some(URL)
    }
}

#[track_caller]
fn assert_fields(link: &Value, expected: &Value) {
    for (key, value) in expected.as_object().unwrap() {
        assert_eq!(&link[key], value, "{key}");
    }
}

#[test]
fn every_property_is_set_shown_and_cleared() {
    let links = Links::start();
    fs::write(links.site.dir.join("password"), "\u{feff} open sesame\r\n").unwrap();
    let options = "--tag a,b --tag c --not-before 2020-01-01 --expires-at 2999-06-01T09:00 --max-visits 5 \
                   --password-file password --redirect-status 307 --forward-query";
    let rule = "device=ios,android language=de https://example.org/app?a=b";
    let more = ["--title", "pay\u{202e}llun", "--rule", rule];
    let created = links.run_with(&format!("shorten {URL} --alias full {options}"), &more);
    assert_eq!(stdout_of(&created), "https://sho.example/full\n");
    let expected = json!({
        "title": "pay\u{202e}llun", "tags": ["a", "b", "c"], "not_before": "2019-12-31T23:00:00.000Z",
        "expires_at": "2999-06-01T08:00:00.000Z", "max_visits": 5, "has_password": true, "redirect_status": 307,
        "forward_query": true, "rules": [{"devices": ["ios", "android"], "languages": ["de"], "url": "https://example.org/app?a=b"}],
    });
    assert_fields(&links.show("https://sho.example/full"), &expected);
    assert!(links.opens("full", "+open+sesame") && !links.opens("full", "open+sesame"));
    assert_contains(&links.text("show full"), &[rule, "a, b, c", "5 (4 left)", r"pay\u{202e}llun"]);
    for command in ["show full", "show full --json", "ls --long", "ls --json", "export"] {
        assert!(!links.text(command).contains('\u{202e}'), "{command}");
    }

    let more = [
        "--rule",
        "language=fr https://example.org/fr",
        "--rule",
        "device=ios,android language=de https://example.org/new",
    ];
    let edited =
        json_of(&links.run_with("edit full --json --url https://example.org/2 --tag d --untag A,b", &more));
    assert_fields(&edited, &json!({"url": "https://example.org/2", "tags": ["c", "d"], "max_visits": 5}));
    assert_eq!(
        [&edited["rules"][0]["url"], &edited["rules"][1]["url"]],
        ["https://example.org/new", "https://example.org/fr"]
    );
    assert_eq!(json_of(&links.run("edit full --json --clear tags --tag only"))["tags"], json!(["only"]));
    assert_exit(&links.run("edit full --title late --if-version 0"), 1, &["full: ", "version 2", "409"]);

    links.text("edit full --clear title,tags,not-before,expires-at,max-visits,password,redirect-status,forward-query,rules");
    let plain = json_of(&links.run(&format!("shorten {URL} --json")));
    for key in expected.as_object().unwrap().keys() {
        assert_eq!(links.show("full")[key], plain[key], "{key}");
    }
    assert_eq!(json_of(&links.run("edit full --json --not-before 7d"))["state"], "scheduled");
}

#[test]
fn password_comes_from_standard_input_or_a_prompt() {
    needs!(SCRIPT);
    let links = Links::start();
    stdout_of(&links.pipe("#piped\n", &format!("shorten {URL} --alias secret --password-file -")));
    assert!(links.opens("secret", "%23piped"));
    assert_exit(&links.run("edit secret --ask-password"), 2, &["--password-file"]);
    assert_exit(&links.run("edit - --password-file -"), 2, &["both"]);

    // `script` gives the command a terminal.
    let line = format!("{} links --addr {} edit secret --ask-password", binary().display(), links.addr);
    let screen = links.site.dir.join("screen");
    let mut script = needs::command("script");
    script
        .args(["-qec", &line, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(fs::File::create(&screen).unwrap());
    let mut script = script.spawn().unwrap();
    let mut keyboard = script.stdin.take().unwrap();
    // The prompt discards what was typed before it turned the echo off.
    eventually("the prompts are answered", || {
        let _ = keyboard.write_all(b"typed\n");
        script.try_wait().unwrap().is_some()
    });
    assert!(script.wait().unwrap().success());
    assert_contains(&fs::read_to_string(screen).unwrap(), &["Password: ", "Repeat it: "]);
    assert!(links.opens("secret", "typed"));
}

#[test]
fn many_links_are_created_found_changed_and_deleted() {
    let links = Links::start();
    let urls: String = (0..120).map(|n| format!("{URL}{n}\n")).collect();
    let created = links.pipe(&format!("{urls}ftp://example.org/\n"), "shorten - --tag batch");
    assert_exit(&created, 1, &["ftp://example.org/: ", "400"]);
    let created = String::from_utf8(created.stdout).unwrap();
    assert!(created.lines().map(|line| line.split_once(' ').unwrap().1).eq(urls.lines()));
    links.text(&format!("shorten {URL} --alias twin --title Spring"));
    assert_eq!(
        links.text(&format!("shorten {URL}go --alias twin --domain go.example")),
        "https://go.example/twin\n"
    );

    assert_eq!(links.text("domains"), "sho.example\ngo.example\n");
    assert_eq!(links.text("ls spring"), format!("twin         {URL}\n"));
    assert_eq!(links.names("ls --domain go.example"), ["twin@go.example"]);
    assert_exit(&links.run("ls"), 0, &["stopped after 100"]);
    let batch = links.names("ls --tag batch --all");
    assert_eq!(batch.len(), 120);

    stdout_of(&links.pipe(&links.text("ls --tag batch --all --long"), "disable -"));
    assert_eq!(links.names("ls --state disabled --all"), batch);
    assert_eq!(links.visit(&batch[0]), 410);
    stdout_of(&links.pipe(&created, "edit - --tag more"));
    assert_eq!(json_lines_of(&links.run("export --tag more")).len(), 120);
    stdout_of(&links.pipe(&links.text("export --state disabled"), "enable -"));
    assert_eq!(links.visit(&batch[0]), 302);

    assert_exit(&links.pipe(&created, "rm -"), 2, &["delete 120 links", "--yes"]);
    assert_exit(&links.pipe(&format!("{created}not//a/code\n"), "rm - --yes"), 1, &["line 121"]);
    assert_eq!(links.names("ls --all").len(), 122);
    stdout_of(&links.pipe(&created, "rm - --yes"));
    assert_exit(&links.run("rm -y missing twin https://sho.example/twin"), 1, &["missing: ", "404"]);
    assert_eq!(links.names("ls"), ["twin@go.example"]);
    assert_exit(&links.run("show twin"), 1, &["deleted"]);
}

#[test]
fn concurrent_tag_edits_all_apply() {
    let links = Links::start();
    links.text(&format!("shorten {URL} --alias shared"));
    std::thread::scope(|scope| {
        for n in 0..6 {
            let links = &links;
            scope.spawn(move || links.text(&format!("edit shared --tag t{n}")));
        }
    });
    assert_eq!(links.show("shared")["tags"].as_array().unwrap().len(), 6);
}

#[test]
fn bad_arguments_change_nothing() {
    let links = Links::start();
    links.text(&format!("shorten {URL} --alias abc"));
    let before = links.text("export");
    for (command, code, message) in [
        ("edit abc", 2, "nothing to change"),
        ("edit abc --expires-at soon", 2, "7d"),
        ("edit abc --clear colour", 2, "redirect-status"),
        ("edit abc --rule ios", 2, "device=ios"),
        ("edit abc --password hunter2", 2, "--password-file"),
        ("edit abc --title new --redirect-status 303", 1, "use 301, 302, 307 or 308"),
        ("edit abc a//b --title new", 2, "not a code"),
        ("shorten https://example.org/1 https://example.org/2 --alias two", 2, "--alias"),
        ("shorten https://example.org/ --domain other.example", 1, "links.domains"),
        ("qr abc --output abc.jpg", 2, "--format"),
        ("qr missing --output missing.png", 1, "no such link"),
    ] {
        assert_exit(&links.run(command), code, &[message]);
    }
    assert_eq!(links.text("export"), before);
    assert!(!links.site.dir.join("missing.png").exists());
}

#[test]
fn qr_code_is_written_in_the_format_of_its_file() {
    let links = Links::start();
    links.text(&format!("shorten {URL} --alias abc --domain go.example"));
    links.text("qr abc@go.example --output abc.PNG --size 300");
    let served = request(
        links.site.links,
        "GET",
        "/api/v1/links/abc/qr?domain=go.example&format=png&size=300",
        "localhost",
        &[],
        b"",
    );
    assert_eq!(fs::read(links.site.dir.join("abc.PNG")).unwrap(), served.body);
    assert_contains(&links.text("qr https://go.example/abc"), &["<svg"]);
}

#[test]
fn review_blocks_lists_and_approves() {
    let links = Links::start();
    links.text(&format!("shorten {URL} --alias abc"));
    assert_contains(&links.text("review block abc --reason phishing"), &["blocked"]);
    assert_contains(&links.text("enable abc"), &["blocked"]);
    assert_eq!(links.text("review ls"), "");
    let blocked = links.text("review ls --blocked");
    assert_contains(&blocked, &["abc", "phishing", URL]);
    assert_exit(&links.run("review approve abc --if-version 0"), 1, &["409"]);
    stdout_of(&links.pipe(&blocked, "review approve -"));
    assert_eq!(links.visit("abc"), 302);
}

#[test]
fn statistics_print_as_table_json_and_csv() {
    let links = Links::start();
    links.text(&format!("shorten {URL} --alias abc"));
    assert_eq!([links.visit("abc"), links.visit("abc")], [302; 2]);
    eventually("the clicks are counted", || json_of(&links.run("stats abc --json"))["clicks"] == 2);
    assert_contains(
        &links.text("stats abc --from 2d --interval hour"),
        &["+01:00", "clicks     2", "HOUR", "direct"],
    );
    let march = "stats abc --from 2025-03-01 --to 2025-03-02 --time-zone -05:00";
    let period = json!({"from": "2025-03-01T00:00:00-05:00", "to": "2025-03-03T00:00:00-05:00", "clicks": 0});
    assert_fields(&json_of(&links.run(&format!("{march} --json"))), &period);
    assert_contains(&links.text(&format!("{march} --csv")), &["clicks,", "2025-03-02"]);
    assert_exit(&links.run("stats abc --erase"), 2, &["--yes"]);
    links.text("stats abc --erase --yes");
    assert_eq!(json_of(&links.run("stats abc --json"))["total_clicks"], 0);
}

#[test]
fn export_reports_missing_clicks_and_a_search_without_matches() {
    let site = Site::temporary();
    let _up = site.start(&["links", "--set", "links.analytics.enabled=false"]);
    stdout_of(&site.run(&["links", "shorten", URL]));

    assert_exit(&site.run(&["links", "export"]), 0, &["no click count for 1 of the links"]);
    assert_exit(&site.run(&["links", "export", "links.csv"]), 0, &["no link matches \"links.csv\""]);
}

#[test]
fn owner_is_shown_and_listed_by_name() {
    let links = Links::start();
    fs::write(links.site.dir.join("ada.key"), links.text("keys create ada")).unwrap();
    links.text(&format!("--token-file ada.key shorten {URL} --alias menu.pdf"));
    links.text(&format!("shorten {URL} --alias other"));
    assert_exit(&links.run("export"), 1, &["the export is incomplete", "--token-file"]);
    assert_eq!(links.names("ls"), ["other"]);

    fs::write(links.site.dir.join("root.key"), links.text("keys create root --level admin")).unwrap();
    let id = links.show("menu.pdf --token-file root.key")["owner"].as_str().unwrap().to_owned();
    assert!(links.text("--token-file root.key show menu.pdf").contains(&format!(" ada ({id})\n")));
    assert!(links.text("--token-file ada.key show menu.pdf").contains(&format!("  {id}\n")));
    assert_eq!(links.names("--token-file root.key ls --owner ada"), ["menu.pdf"]);
    assert_eq!(links.names(&format!("--token-file ada.key ls --owner {id}")), ["menu.pdf"]);
    assert_exit(&links.run("--token-file root.key ls --owner bob"), 1, &["no key has this name"]);
}
