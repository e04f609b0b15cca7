//! Reads links and their properties from the files that shorteners export.

use proptest::prelude::*;
use seawall_input::Source;
use seawall_links::api::Link;
use seawall_links::import::{CSV_HEADER, LinkFile, ReadOptions, csv_row};
use serde_json::{Value, json};

/// Each link's code, domain, visits, review and properties in one object, or its rejection; and the summary.
fn read_with(file: &str, ignore_restrictions: bool) -> Result<(Vec<Value>, String), seawall_input::Error> {
    let domains = ["sho.example", "go.example"].map(str::to_owned).into();
    let (source, options) = (
        Source::from_bytes(file.as_bytes()),
        ReadOptions { domains, ignore_restrictions, ..ReadOptions::default() },
    );
    let mut file = LinkFile::open(&source, &options)?;
    let changes = file.check()?.changes;
    let (mut entries, mut links) = (file.entries()?, Vec::new());
    while let Some(entry) = entries.next_entry()? {
        let mut link = json!(entry.link).as_object().unwrap().clone();
        link.retain(|key, value| !["url", "created_at_ms"].contains(&key.as_str()) && !value.is_null());
        let properties = link.remove("properties").and_then(|properties| properties.as_object().cloned());
        link.extend(properties.unwrap_or_default());
        links.push(entry.rejection.map_or(link.into(), Value::from));
    }
    Ok((links, [source.take_notes(), changes].concat().join("\n")))
}

fn read(file: &str) -> (Vec<Value>, String) {
    read_with(file, false).unwrap()
}

#[test]
fn exports_of_other_shorteners_keep_their_properties() {
    for (file, expected, summary) in [
        // Shlink's web client, and its API.
        (
            "createdAt,domain,shortCode,shortUrl,longUrl,title,tags,visits\n\
             2023-05-02T10:30:00+02:00,go.example,a,https://go.example/a,https://a.org/,\"A, b\",x|y z,4\n",
            json!([{"code": "a", "domain": "go.example", "title": "A, b", "tags": ["x", "y z"], "forward_query": true, "clicks": 4}]),
            "query forwarding is turned on",
        ),
        (
            r#"{"shortUrls":{"data":[{"shortCode":"a","shortUrl":"https://go.example/a","longUrl":"https://a.org/","domain":null,
               "tags":["x"],"meta":{"validSince":"2020-01-01T00:00:00+01:00","validUntil":"2030-01-01T00:00:00Z","maxVisits":10},
               "visitsSummary":{"total":4,"nonBots":3,"bots":1},"title":null,"forwardQuery":true,"hasRedirectRules":true}]}}"#,
            json!([{"code": "a", "tags": ["x"], "not_before": "2019-12-31T23:00:00.000Z", "expires_at": "2030-01-01T00:00:00.000Z",
                    "max_visits": 10, "visits": 4, "clicks": 3, "forward_query": true}]),
            "redirect rules are not in the file: add them again (1 link, item 1)",
        ),
        (
            r#"[{"shortCode":"a","shortUrl":"a","longUrl":"https://a.org/","forwardQuery":false,"title":"A\nB"}]"#,
            json!([{"code": "a", "title": "A B"}]),
            "(1 link, item 1)",
        ),
        // The table of YOURLS.
        (
            "keyword,url,title,timestamp,ip,clicks\ny,https://a.org/,\"Two\r\n\tlines\",2018-01-02 03:04:05,192.0.2.9,3\n",
            json!([{"code": "y", "title": "Two lines", "clicks": 3}]),
            "title cut to one line of 512 characters (1 link, line 2)",
        ),
        // Its API.
        (
            r#"{"links":{"link_1":{"shorturl":"https://sho.example/y","url":"https://a.org/","clicks":"12"}},
               "stats":{"total_links":"2000","total_clicks":"9000"},"statusCode":200}"#,
            json!([{"code": "y", "clicks": 12}]),
            "it holds 1 of 2000 records",
        ),
        // A spreadsheet.
        (
            "url,code,custom_link,clicks\nhttps://a.org/,a,b,\"1,234\"\nhttps://a.org/,c,,many\n",
            json!([{"code": "a", "clicks": 1234}, {"code": "b"}, {"code": "c"}]),
            "unreadable click count left out (1 link, line 3)",
        ),
        // Kutt's API.
        (
            r#"{"data":[{"address":"k","target":"https://a.org/","description":"Notes","domain":"go.example","banned":false,
               "password":true,"expire_in":"2030-01-01 00:00:00","visit_count":7,"link":"https://go.example/k"}]}"#,
            json!([{"code": "k", "clicks": 7, "domain": "go.example", "title": "Notes", "disabled": true, "tags": ["needs-password"],
                    "expires_at": "2030-01-01T00:00:00.000Z"}]),
            "passwords cannot be imported",
        ),
        // Bitly.
        (
            "Link,Custom Link,Title,Destination URL,Tags,Status\nbit.example/b,https://GO.example/c,B,https://a.org/,\"x, y\",Active\n",
            json!([{"code": "b", "title": "B", "tags": ["x", "y"]}, {"code": "c", "domain": "go.example", "title": "B", "tags": ["x", "y"]}]),
            "the domain is not available here",
        ),
    ] {
        let (links, notes) = read(file);
        assert_eq!(Value::from(links), expected);
        assert!(notes.contains(summary), "{notes}");
    }
}

#[test]
fn overlong_titles_and_tags_are_cut() {
    let tags: Vec<String> = (0..25).map(|n| format!("{n},{}", "é".repeat(70))).collect();
    let (links, notes) =
        read(&json!({"url": "https://a.org/", "title": "é".repeat(600), "tags": tags}).to_string());
    assert_eq!(links[0]["title"], "é".repeat(512));
    assert_eq!(links[0]["tags"].as_array().unwrap().len(), 20);
    assert_eq!(links[0]["tags"][0], format!("0 {}", "é".repeat(62)));
    assert!(notes.contains("title cut") && notes.contains("tags cut"), "{notes}");
}

#[test]
fn restricted_link_never_comes_back_open() {
    let one = |column: &str, cell: &str, ignores| {
        read_with(&format!("url,{column}\nhttps://a.org/,{cell}\n"), ignores).unwrap().0.remove(0)
    };
    for (column, restricted, public, is_optional) in [
        ("disabledAt", "2024-01-01", "false", true),
        ("Expires On", "2020-01-01", "Never", true),
        ("expired", "yes", "no", true),
        ("clicksLimit", "5", "0", true),
        ("Status", "Paused", "Active", true),
        ("state", "expired", "active", true),
        ("Active", "FALSCH", "WAHR", true),
        ("ttl", "3600", "0", true),
        ("password", "$2a$12$hash", "NULL", false),
        ("secret_key", "9f3a", "", false),
        ("url_password", "p", "", false),
        ("PIN", "1234", "", false),
        ("url_expires_at", "2020-01-01", "", true),
        ("Start date", "2999-01-01", "", true),
        ("is_private", "1", "0", true),
        ("visibility", "team", "Public", true),
        ("allowed_ips", "192.0.2.1", "[]", true),
        ("login_required", "yes", "no", true),
        ("status", "pending", "live", true),
        ("enabled", "nej", "true", true),
        ("state", "held", "active", false),
        ("review", "blocked", "approved", false),
    ] {
        assert_ne!(one(column, restricted, false), json!({}), "{column}");
        assert_eq!(one(column, public, false), json!({}), "{column}");
        assert_eq!(one(column, restricted, true) == json!({}), is_optional, "{column}");
    }
    assert!(one("expires", "01/02/2030", false).as_str().unwrap().contains("--date-order"));
    assert_eq!(one("expiredUrl", "https://a.org/gone", false), json!({}));
}

#[test]
fn same_code_on_two_domains_is_no_duplicate() {
    let file = |domains: &[&str]| {
        let rows = domains.iter().enumerate().map(|(n, domain)| format!("https://a.org/{n},x,{domain}\n"));
        read_with(&format!("url,code,domain\n{}", rows.collect::<String>()), false).map(|(links, _)| links)
    };
    let links = file(&["old.example", "go.example", "sho.example"]).unwrap();
    assert!(links[0].as_str().unwrap().contains("add \"old.example\" to links.domains"));
    assert_eq!(links[1..], [json!({"code": "x", "domain": "go.example"}), json!({"code": "x"})]);
    let links = file(&["old.example", "older.example"]).unwrap();
    assert!(links[0].is_object() && links[1].is_string(), "{links:?}");
    for same in [["", "sho.example"], ["old.example", "OLD.example"]] {
        assert!(file(&same).unwrap_err().message.contains("the same code"));
    }
}

#[test]
fn row_that_would_be_merged_with_a_different_one_is_rejected() {
    for (rows, is_rejected) in [
        (",,\nhttps://a.org/,,1,", true),
        (",1,\nHTTPS://A.org,,,", true),
        (",1,\nhttps://a.org/,,1,", true),
        (",,One\nhttps://a.org/,,,Two", true),
        ("a,,\nhttps://a.org/,a,1,", true),
        ("a,1,\nhttps://a.org/,a,1,", false),
        (",,\nhttps://a.org/,b,1,", false),
        (",,One\nhttps://a.org/,,,One", false),
    ] {
        let (links, _) = read(&format!("url,code,max_visits,title\nhttps://a.org/,{rows}\n"));
        assert!(links[0].is_object(), "{rows}");
        assert_eq!(links[1].to_string().contains("line 2 is the same link"), is_rejected, "{rows}");
    }
}

/// A table of links with these cells as their titles.
fn with_titles(cells: &[impl AsRef<str>], separator: char) -> String {
    let rows = cells.iter().enumerate().map(|(n, cell)| format!("k{n}~https://a.org/~{}~0\n", cell.as_ref()));
    format!("keyword~url~title~clicks\n{}", rows.collect::<String>()).replace('~', &separator.to_string())
}

#[test]
fn dumps_and_spreadsheets_with_tabs_keep_every_row_and_title() {
    for (cells, titles) in [
        (["\"Open", "b", "27\""], ["\"Open", "b", "27\""]),
        (["\"Best\" deals", "\"Whole\"", "c"], ["\"Best\" deals", "\"Whole\"", "c"]),
        (["a\r\\nb", r"C:\\new", r"a\tb"], ["a b", r"C:\new", "a b"]),
        ([r"C:\new", r"C:\Users", "27\""], [r"C:\new", r"C:\Users", "27\""]),
        (["\"27\"\"\"", r"C:\new", "c"], ["27\"", r"C:\new", "c"]),
        (["\"a\nb\"", "\"a\tb\"", "c"], ["a b", "a b", "c"]),
    ] {
        for line_end in ["\n", "\r\n"] {
            let (links, _) = read(&with_titles(&cells, '\t').replace('\n', line_end));
            assert_eq!(links.iter().map(|link| link["title"].clone()).collect::<Vec<_>>(), titles);
        }
    }
}

#[test]
fn no_row_disappears_without_a_word() {
    let stray_quotes = read_with(&with_titles(&["\"Open", "b", "27\""], ','), false).unwrap_err();
    assert!(stray_quotes.to_string().starts_with("line 2: a quote is not closed before line 3"));

    let response = |code| json!({"links": {"link_1": {"url": "https://a.org/", "keyword": code}}});
    assert_eq!(read(&format!("{}\n{}", response("a"), response("b"))).0.len(), 2);
    assert_eq!(read("title,url,code\n#1 offer,https://a.org/\n").0, [json!({"title": "#1 offer"})]);

    for (file, note) in [
        ("code,url\n#1,https://a.org/\n", "line 2: skipped a row"),
        ("url,title,tags\nhttps://a.org/,\"a\nhttps://b.org/,b\"\n", "line 3: read as part of"),
        (r#"{"links":[],"archived":[{"url":"https://a.org/"}]}"#, "skipped \"archived\""),
        (r#"{"archived":[{"url":"https://a.org/"}],"links":[]}"#, "skipped \"archived\""),
    ] {
        assert!(read(file).1.contains(note), "{file}");
    }
}

proptest! {
    #[test]
    fn dump_keeps_every_row(titles in prop::collection::vec("[\"\"a,# \t\r\n\\\\]{0,4}", 1..6)) {
        let escape = |title: &String| title.replace('\\', r"\\").replace('\t', r"\t").replace('\n', r"\n");
        let (links, _) = read(&with_titles(&titles.iter().map(escape).collect::<Vec<_>>(), '\t'));
        prop_assert_eq!(links.len(), titles.len());
        prop_assert!(links.iter().all(Value::is_object));
    }

    #[test]
    fn text_in_csv_is_no_formula_and_round_trips(
        code in "[-0-9e]{1,3}|NULL",
        title in "[-=+@'\"#0é]([-=+@'\",;| 0a]{0,6}[-'\"0a])?|NULL|'?N/A",
        tag in "[-=@'\"\\[;|a]{1,3}|\\[\\]|\\[1\\]",
    ) {
        let (url, tags) = ("https://a.org/".to_owned(), vec![tag]);
        let link = Link { code, url, title: Some(title), tags, redirect_status: 302, ..Link::default() };
        let row = csv_row(&link);
        // Even parts are outside quotes.
        let unquoted = row.split('"').enumerate().map(|(n, part)| if n % 2 == 0 { part.to_owned() } else { part.replace(',', " ") });
        let unquoted = unquoted.collect::<Vec<_>>().join("\"");
        let is_formula = |cell: &str| cell.strip_prefix('"').unwrap_or(cell).starts_with(['=', '+', '-', '@']);
        prop_assert!(!unquoted.split(',').any(is_formula), "{row}");
        let expected = json!({"code": link.code, "title": link.title, "tags": link.tags});
        prop_assert_eq!(read(&format!("{CSV_HEADER}\n{row}\n")).0, [expected]);
    }
}

#[test]
fn unpublished_links_bit_columns_and_full_tag_lists_keep_their_restrictions() {
    let link = |columns: &str, cells: &str| {
        read(&format!("code\turl\t{columns}\nabc\thttps://example.org/\t{cells}\n")).0.remove(0)
    };
    for (column, cell, is_disabled) in [
        ("published", "0", true),
        ("disabled", "\\0", false),
        ("active", "\u{1}", false),
        ("active", "\\0", true),
    ] {
        assert_eq!(link(column, cell)["disabled"] == true, is_disabled, "{column} {cell:?}");
    }
    assert!(link("publish_at", "2040-01-01")["not_before"].is_string());

    let tags = Vec::from_iter((0..20).map(|n| format!("t{n}"))).join("|");
    assert_eq!(link("password\ttags", &format!("hunter2\t{tags}"))["tags"][19], "needs-password");
}

#[test]
fn code_is_the_whole_published_path() {
    for (cells, code) in [
        (",https://sho.example/go/abc", "go/abc"),
        ("abc,https://sho.example/go/abc", "go/abc"),
        ("v1.2/notes,https://sho.example/v1.2/notes", "v1.2/notes"),
        (",https://sho.example/caf%C3%A9", "café"),
        ("v1.2/notes,", "v1.2/notes"),
        ("new,https://sho.example/renew", "new"),
    ] {
        let (links, _) = read(&format!("url,keyword,shorturl\nhttps://a.org/,{cells}\n"));
        assert_eq!(links, [json!({"code": code})], "{cells}");
    }
}
