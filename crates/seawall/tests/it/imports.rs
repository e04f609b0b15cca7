//! Runs every command that reads a file on the formats and encodings that real tools save.

use std::fs;
use std::process::Output;

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};

use crate::harness::{Site, UpProcess, assert_exit, http_get, json_of, piped, request, stdout_of};

/// One running system and a directory for files.
struct System {
    name: &'static str,
    site: Site,
    _up: UpProcess,
}

impl System {
    fn start(name: &'static str) -> System {
        System::start_with(name, &[])
    }

    fn start_with(name: &'static str, args: &[&str]) -> System {
        let site = Site::temporary();
        let up = site.start(&[&[name, "--set", &format!("{name}.shed.steps=[{{}}]")], args].concat());
        System { name, site, _up: up }
    }

    fn import(&self, content: impl AsRef<[u8]>, options: &[&str]) -> Output {
        let file = self.site.dir.join("input");
        fs::write(&file, content).unwrap();
        self.site.run(&[&[self.name, "import", file.to_str().unwrap()], options].concat())
    }

    fn export(&self) -> String {
        stdout_of(&self.site.run(&[self.name, "export"]))
    }

    /// Every link as `code url created_at`, sorted.
    fn links(&self) -> Vec<String> {
        let describe = |line: &str| {
            let link: Value = serde_json::from_str(line).unwrap();
            ["code", "url", "created_at"].map(|key| link[key].as_str().unwrap()).join(" ")
        };
        let mut links: Vec<_> = self.export().lines().map(describe).collect();
        links.sort();
        links
    }

    fn urls(&self) -> Vec<String> {
        let mut urls: Vec<_> =
            self.links().iter().map(|link| link.split(' ').nth(1).unwrap().to_owned()).collect();
        urls.sort();
        urls
    }

    fn follow(&self, code: &str) -> Option<String> {
        http_get(self.site.links, &format!("/{code}")).header("location").map(str::to_owned)
    }
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn exports_of_other_shorteners_keep_codes_and_dates() {
    let links = System::start("links");
    let exports: [(&str, &[&str]); 11] = [
        (
            "createdAt,domain,shortCode,shortUrl,longUrl,title,tags,visits\r\n\
             2023-05-02T10:30:00+02:00,s.test,Shl1,https://s.test/Shl1,\"https://a.org/?d=1,2\",\"A, b\",x|y,4\r\n",
            &["Shl1 https://a.org/?d=1,2 2023-05-02T08:30:00.000Z"],
        ),
        (
            r#"{"shortUrls":{"data":[{"shortCode":"Shl2","longUrl":"https://a.org/s","dateCreated":"2023-05-02T08:30:00+00:00"}],"pagination":{}}}"#,
            &["Shl2 https://a.org/s 2023-05-02T08:30:00.000Z"],
        ),
        (
            "\"keyword\",\"url\",\"title\",\"timestamp\",\"ip\",\"clicks\"\n\
             \"y\",\"https://a.org/y\",\"Why\",\"2018-01-02 03:04:05\",\"192.0.2.9\",\"3\"\n",
            &["y https://a.org/y 2018-01-02T03:04:05.000Z"],
        ),
        (
            r#"{"links":{"link_1":{"shorturl":"https://y.test/y2","url":"https://a.org/y2","timestamp":"2018-01-02 03:04:05"}}}"#,
            &["y2 https://a.org/y2 2018-01-02T03:04:05.000Z"],
        ),
        (
            r#"{"total":1,"limit":10,"data":[{"id":"1-2","address":"Kutt1","target":"https://a.org/k","banned":false,"password":false,"expire_in":null,"created_at":"2022-02-02T02:02:02.222Z","link":"https://k.test/Kutt1"}]}"#,
            &["Kutt1 https://a.org/k 2022-02-02T02:02:02.222Z"],
        ),
        (
            "Link,Custom Link,Date created,Title,Destination URL,Engagements,Status\n\
             https://b.test/Bit1,,2021-01-01 01:01:01,One,https://a.org/1,1,Active\n\
             b.test/Bit2,https://b.test/two,2021-01-02 01:01:01,Two,https://a.org/2,2,Active\n",
            &[
                "Bit1 https://a.org/1 2021-01-01T01:01:01.000Z",
                "Bit2 https://a.org/2 2021-01-02T01:01:01.000Z",
                "two https://a.org/2 2021-01-02T01:01:01.000Z",
            ],
        ),
        (
            r#"{"links":[{"created_at":"2020-10-26T17:20:40+0000","link":"https://b.test/Bit3","custom_bitlinks":["https://b.test/three"],"long_url":"https://a.org/3"}]}"#,
            &[
                "Bit3 https://a.org/3 2020-10-26T17:20:40.000Z",
                "three https://a.org/3 2020-10-26T17:20:40.000Z",
            ],
        ),
        (
            r#"[{"path":"Sio","originalURL":"https://a.org/i","createdAt":1600000000000}]"#,
            &["Sio https://a.org/i 2020-09-13T12:26:40.000Z"],
        ),
        (
            "Our links;;;\n;;;\nTitle;URL;Alias;Date\n#1 offer;https://a.org/o?a,b;offer;01/02/2024\n;https://a.org/p;p;13/02/2024\n",
            &[
                "offer https://a.org/o?a,b 2024-02-01T00:00:00.000Z",
                "p https://a.org/p 2024-02-13T00:00:00.000Z",
            ],
        ),
        (
            "url\tslug\tcreated\nhttps://a.org/t\ttab\t1 Mar 2024\n",
            &["tab https://a.org/t 2024-03-01T00:00:00.000Z"],
        ),
        ("url,alias\nhttps://a.org/u?x=1,first\n", &["first https://a.org/u?x=1 "]),
    ];
    for (file, expected) in exports {
        let summary = stdout_of(&links.import(file, &[]));
        assert_eq!(summary, format!("imported {}, rejected 0\n", expected.len()), "{file}");
    }
    let mut expected = exports.map(|(_, expected)| expected).concat();
    expected.sort_unstable();
    let stored = links.links();
    assert!(
        stored.len() == expected.len() && stored.iter().zip(expected).all(|(s, e)| s.starts_with(e)),
        "{stored:#?}"
    );
    assert_eq!(links.follow("y").as_deref(), Some("https://a.org/y"));
}

#[test]
fn export_round_trips_into_empty_system() {
    needs!(POSTGRES);
    // From SQLite to PostgreSQL, so that both engines import.
    let postgres = seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let from = System::start("links");
    let to = System::start_with("links", &["--set", &format!("store.url={}", postgres.url())]);
    assert_eq!(stdout_of(&to.import(from.export(), &[])), "imported 0, rejected 0\n");
    stdout_of(&from.site.run(&["links", "shorten", "https://a.org/?q=a,b;\"c\""]));
    stdout_of(&from.site.run(&["links", "shorten", "https://a.org/", "--alias", "NULL"]));
    let rows: String =
        (0..450).map(|n| format!("{n},https://a.org/{n},{}\n", 1_600_000_000_123_u64 + n)).collect();
    stdout_of(&from.import(format!("code,url,created_at\n{rows}"), &[]));
    let export = from.export();

    assert_eq!(stdout_of(&to.import(&export, &["--dry-run"])), "dry run: would import 452, reject 0\n");
    assert_eq!(to.export(), "");
    for existing in [0, 452] {
        let output =
            piped(&["links", "--addr", &to.site.links.to_string(), "import", "-", "--json"], &export);
        let summary = json_of(&output);
        assert_eq!((&summary["imported"], &summary["existing"]), (&452.into(), &existing.into()));
        assert_eq!(to.links(), from.links());
    }
}

#[test]
fn properties_survive_export_and_import() {
    let flags = ["--set", "links.domains=[\"go.example\"]", "--set", "links.public_url=https://sho.example"];
    let start = || System::start_with("links", &flags);
    let from = start();
    let properties = json!({
        "title": "=1+1; \"Zoë\", 波", "tags": ["a|b"], "not_before": "2020-01-01T00:00:00.123Z", "max_visits": 3,
        "expires_at": "2999-01-01T00:00:00Z", "redirect_status": 308, "forward_query": true,
        "rules": [{"devices": ["ios"], "url": "https://a.org/ios?a=1,2"}],
    });
    let links = json!({"links": [
        {"url": "https://a.org/1", "code": "-full", "properties": properties},
        {"url": "https://a.org/2", "code": "-full", "domain": "go.example"},
        {"url": "https://a.org/3", "code": "007", "properties": {"max_visits": 1, "title": "NULL"}},
        {"url": "https://a.org/4", "code": "off", "properties": {"disabled": true}},
        {"url": "https://a.org/5", "code": "past", "properties": {"expires_at": "2020-01-01T00:00:00Z"}},
        {"url": "https://a.org/6", "code": "soon", "properties": {"not_before": "2999-01-01T00:00:00Z"}},
        {"url": "https://a.org/7", "code": "held", "review": {"verdict": "held", "reason": "new domain"}},
        {"url": "https://a.org/8", "code": "blocked", "review": {"verdict": "blocked", "reason": "phishing, twice"}},
        {"url": "https://a.org/9", "code": "secret", "properties": {"password": "x"}},
    ]});
    request(from.site.links, "POST", "/api/v1/import", "localhost", &[], links.to_string().as_bytes());
    assert!(from.follow("-full").is_some() && from.follow("007").is_some());
    let comparable = |system: &System| {
        let mut links: Vec<Value> =
            system.export().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        links.iter_mut().for_each(|link| link["clicks"] = Value::Null);
        links.sort_by_key(|link| link["url"].to_string());
        links
    };
    let mut expected = comparable(&from);
    assert_eq!((expected.len(), &expected[0]["visits_left"]), (9, &2.into()));
    let closed =
        json!({"has_password": false, "disabled": true, "state": "disabled", "tags": ["needs-password"]});
    expected[8].as_object_mut().unwrap().extend(closed.as_object().unwrap().clone());

    for format in [&[][..], &["--csv"]] {
        let (to, export) = (start(), stdout_of(&from.site.run(&[&["links", "export"], format].concat())));
        assert_exit(&to.import(&export, &[]), 0, &["passwords cannot be imported"]);
        assert_eq!(comparable(&to), expected, "{export}");
        assert_eq!(
            ["007", "off", "past", "soon", "held", "blocked", "secret"].map(|code| to.follow(code)),
            [const { None }; 7]
        );
    }
}

#[test]
fn url_list_is_imported_in_any_encoding() {
    let links = System::start("links");
    let list = "https://a.org/first\r\n# a comment\r\nhttps://a.org/café\r\nhttps://a.org/?q=a,b\r\n\"https://a.org/x,y\"\r\n";
    let windows_1252: Vec<u8> = list.chars().map(|c| c as u8).collect();
    for file in [
        format!("\u{feff}{list}").into_bytes(),
        utf16(list),
        windows_1252,
        list.replace('\n', "").into_bytes(),
    ] {
        assert_eq!(stdout_of(&links.import(file, &[])), "imported 4, rejected 0\n");
        let expected =
            ["https://a.org/?q=a,b", "https://a.org/caf%C3%A9", "https://a.org/first", "https://a.org/x,y"];
        assert_eq!(links.urls(), expected);
    }
    for list in ["https://a.org/?q=a,b\n", "https://a.org/@52.5,13.4,9z\nhttps://a.org/@48.1,11.5,9z\n"] {
        stdout_of(&links.import(list, &[]));
        assert!(list.lines().all(|url| links.urls().contains(&url.to_owned())), "{list}");
    }
    let rare_comma = links.import("https://a.org/1\nhttps://a.org/2,x\nhttps://a.org/3\n", &[]);
    assert_exit(&rare_comma, 0, &["line 2", "is read as one URL"]);
}

#[test]
fn ambiguous_file_imports_nothing_and_explains_the_fix() {
    let links = System::start("links");
    let good: String = (0..300).map(|n| format!("https://a.org/{n},g{n},2024-01-01\n")).collect();
    let ambiguous_date = format!("url,code,date\n{good}https://a.org/d,d,01/02/2024\n");
    let long_line = format!("url,code,date\n{good}https://a.org/{}\n", "x".repeat(70_000));
    let cases: [(&str, &[&str], &[&str]); 13] = [
        (&ambiguous_date, &["line 302", "01/02/2024", "--date-order dmy"], &["--date-order", "dmy"]),
        (&long_line, &["line 302", "longer than 65536 bytes"], &[]),
        (
            "url,target\nhttps://a.org/no,https://a.org/t\n",
            &["line 1", "--url-column"],
            &["--url-column", "target"],
        ),
        (
            "url,link\nhttps://a.org/l,https://s.test/l\n",
            &["line 1", "--url-column"],
            &["--url-column", "url"],
        ),
        ("url,code,alias\nhttps://a.org/c,no,c\n", &["line 1", "--code-column"], &["--code-column", "alias"]),
        ("Ziel;Name\nhttps://a.org/z;z\n", &["line 2", "--columns"], &["--columns", "url,code"]),
        ("https://a.org/h,h\nhttps://a.org/i?x=1,i\n", &["line 1", "--columns"], &["--columns", "url,code"]),
        ("m\thttps://a.org/m\n", &["line 1", "--columns"], &["--columns", "code,url"]),
        ("https://a.org/title\tA title\n", &["line 1", "--columns"], &["--columns", "url,-"]),
        ("https://a.org/title A title\n", &["line 1", "--columns"], &[]),
        ("url,code\nhttps://a.org/?a,b,q\n", &["line 2", "3 fields", "quotes"], &[]),
        ("url,code\nhttps://a.org/1,s\nhttps://a.org/2,s\n", &["line 3", "line 2", "same code"], &[]),
        ("url,date\nhttps://a.org/1,soon\n", &["line 2", "\"soon\"", "--date-column -"], &[]),
    ];
    for (file, message, _) in cases {
        assert_exit(&links.import(file, &[]), 1, &[message, &["nothing was imported"]].concat());
    }
    assert_eq!(links.export(), "");
    for (file, _, fix) in cases.into_iter().filter(|(_, _, fix)| !fix.is_empty()) {
        stdout_of(&links.import(file, fix));
    }
    for code in ["d", "l", "c", "z", "h", "m"] {
        assert_eq!(links.follow(code), Some(format!("https://a.org/{code}")));
    }
    let urls = links.urls();
    assert!(["https://a.org/t", "https://a.org/title"].iter().all(|url| urls.contains(&(*url).to_owned())));
    assert_eq!(urls.len(), 300 + 9);
}

#[test]
fn rejected_links_are_reported_and_others_imported() {
    let links = System::start("links");
    stdout_of(&links.import("url,code\nhttps://a.org/old,taken\n", &[]));
    let file = "url,code,expires,rank\nhttps://a.org/new,taken,,1\nftp://a.org/,ftp,,1\nhttps://a.org/s,secret,soon,1\n\
                https://a.org/,admin,,1\n,empty,,1\nhttps://a.org/ok,ok,false,1\n";
    let output = links.import(file, &[]);
    let lines = ["line 2: ", "alias_taken", "line 3: ", "line 4: ", "not an expiry", "line 5: ", "line 6: "];
    assert_exit(&output, 1, &[&lines[..], &["not imported: \"rank\""]].concat());
    assert_eq!(output.stdout, b"imported 1, rejected 5\n");
    assert_eq!(links.urls(), ["https://a.org/ok", "https://a.org/old"]);
    links.import(file, &["--ignore-restrictions"]);
    assert_eq!(links.follow("secret").as_deref(), Some("https://a.org/s"));

    let input = links.site.dir.join("input");
    assert_exit(&links.import(file, &["--map", input.to_str().unwrap()]), 2, &["would overwrite"]);
    assert_eq!(fs::read_to_string(input).unwrap(), file);
}

#[test]
fn graph_import_reads_saved_files_and_detects_truncation() {
    let graph = System::start("graph");
    let user = |id: u32| format!(r#"{{"object":{{"id":"{id}","type":"user","fields":{{"name":"Zoë"}}}}}}"#);
    let end = r#"{"end":{"objects":2,"associations":0}}"#;
    let empty = graph.export();
    let incomplete = format!("{}\n{end}\n", user(1));
    let output = graph.import(&incomplete, &[]);
    assert_exit(&output, 1, &["line 2", "incomplete", "2 objects", "--allow-incomplete"]);
    let output = graph.import(format!("{}\n{{\"next\":\"x\"}}\n", user(1)), &[]);
    assert_exit(&output, 1, &["line 2", "incomplete"]);
    assert_eq!(graph.export(), empty);
    assert_exit(&graph.import(&incomplete, &["--allow-incomplete"]), 0, &["incomplete"]);
    let output = graph.import(format!("\u{feff}{}\n", user(2)), &[]);
    assert_exit(&output, 0, &["if this file is an export, it is incomplete"]);

    let complete = graph.import(utf16(&format!("{}\r{}\r{end}\r", user(3), user(4))), &[]);
    assert!(complete.status.success() && complete.stderr.is_empty(), "{complete:?}");
    stdout_of(&graph.import(format!("[\n{},\n{}\n]", user(5).replace(',', ",\n  "), user(6)), &[]));
    assert_eq!(graph.export().matches("\"Zoë\"").count(), 6);
}

#[test]
fn spreadsheet_trace_replays_like_clean_trace() {
    let replay = |trace: &[u8]| piped(&["policy", "replay", "s0-chat", "--json", "--trace", "-"], trace);
    let clean =
        stdout_of(&replay(b"time,outcome,latency_ms\n1700000000,success,12.5\n1700000001,failed,1500\n"));
    assert!(clean.contains("\"calls\":2"), "{clean}");
    for trace in [
        b"time;outcome;latency_ms\n1700000000;success;12,5\n1700000001;failed;1.500\n".to_vec(),
        utf16("Calls\t\t\r\n\r\nLatency (ms)\tTimestamp\tStatus Code\r\n12.5\t1700000000000\t200\r\n1500\t1700000001000\t500.0\r\n"),
        b"Date,Time,Outcome,Latency\r11/14/2023,10:13:20 PM,success,12.5 ms\r11/14/2023,10:13:21 PM,failed,1.5 s\r".to_vec(),
        br#"[{"Time":"2023-11-14 22:13:20","outcome":"success","latencyMs":12.5},{"ts":1700000001,"status":500,"took":"1.5s"}]"#.to_vec(),
    ] {
        assert_eq!(stdout_of(&replay(&trace)), clean, "{}", trace.escape_ascii());
    }
    let output = replay(b"time,outcome,latency_ms\n01/02/2024 10:00,success,1\n");
    assert_exit(&output, 1, &[":2: ", "--date-order"]);
    assert_exit(&replay(b"time,outcome,latency_ms\n45352.39,success,1\n"), 0, &["spreadsheet day numbers"]);
    assert_exit(&replay(b"time;outcome;latency_ms\n1;success;1,234\n"), 1, &[":2: ", "--decimal"]);
}

#[test]
fn feed_train_reads_csv() {
    let output = piped(
        &["feed", "train", "--interactions", "-"],
        "source,target,time\n7,8,1600000000\n8,7,1600000060\n",
    );
    assert_exit(&output, 1, &["2 interactions read"]);
}

#[test]
fn config_and_token_files_accept_windows_encodings() {
    let site = Site::temporary();
    let path = |name: &str| site.dir.join(name).display().to_string();
    fs::write(path("seawall.toml"), utf16("[links]\r\npublic_url = \"https://s.test\"\r\n")).unwrap();
    fs::write(path("token"), "\u{feff}a-token\r\n").unwrap();
    let _up = site.start(&["links", "--config", &path("seawall.toml")]);
    let output =
        site.run(&["links", "--token-file", &path("token"), "shorten", "https://a.org/", "--alias", "abc"]);
    assert_eq!(stdout_of(&output), "https://s.test/abc\n");
}

#[test]
fn every_rejected_row_is_named() {
    let links = System::start("links");
    let output =
        links.import(format!("url,max_visits\nhttps://a.org/,\n{}", "https://a.org/,1\n".repeat(30)), &[]);

    assert_exit(&output, 1, &["line 3: ", "line 32: ", "line 2 is the same link"]);
    assert_eq!(output.stdout, b"imported 1, rejected 30\n");
}
