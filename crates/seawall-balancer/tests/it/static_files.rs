//! Static files: the search, the root's boundary, validators and ranges.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{CWD, FileType, Mode, mknodat};
use seawall_testkit::needs;
use tempfile::TempDir;

use crate::fixture::wait_until;
use crate::script::Script;

const MODIFIED: &str = "Sun, 09 Sep 2001 01:46:40 GMT";

fn write(path: &Path, content: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
    File::open(path).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000_000)).unwrap();
}

/// Creates the files `names` under `www`, each holding its name. `ROOT` in `routes` sets that root.
fn serve(names: &[&str], routes: &str) -> (TempDir, Script) {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("www");
    for name in names {
        write(&root.join(name), name);
    }

    let routes = routes.replace("ROOT", &format!("root_dir = {root:?}"));
    (dir, Script::start(&format!("route = [{routes}]")))
}

#[test]
fn paths_lead_to_files_indexes_redirects_and_fallbacks() {
    let (_dir, script) = serve(
        &["index.html", "a b.CSS", "docs/index.html", "bare/data", "app/about.html"],
        "{ files = { ROOT } },
         { path_prefix = '/alias', strip_prefix = true, files = { ROOT } },
         { path_prefix = '/app', files = { ROOT, try = ['{path}', '{path}.html', '/index.html'] } }",
    );
    let mut client = script.fixture.client();

    for (path, file, content_type) in [
        ("/", "index.html", "text/html"),
        ("/a%20b.CSS?v=1", "a b.CSS", "text/css"),
        ("//docs//", "docs/index.html", "text/html"),
        ("/alias/bare/data", "bare/data", "application/octet-stream"),
        ("/app/about", "app/about.html", "text/html"),
        ("/app/users/7", "index.html", "text/html"),
        ("/app", "index.html", "text/html"),
    ] {
        let response = client.get(path).unwrap();
        assert_eq!((response.status, response.text()), (200, file), "{path}");
        assert_eq!(response.header("content-type"), Some(content_type), "{path}");
    }

    for (path, location) in [
        ("/docs?a=1", "/docs/?a=1"),
        ("//docs", "/docs/"),
        ("/alias", "/alias/"),
        ("/alias/docs", "/alias/docs/"),
    ] {
        let response = client.get(path).unwrap();
        assert_eq!((response.status, response.header("location")), (301, Some(location)), "{path}");
    }

    let too_long = format!("/{}", "x".repeat(300));
    for (path, status) in [("/bare/", 403), ("/none", 404), ("/index.html/", 404), (too_long.as_str(), 404)] {
        assert_eq!(client.get(path).unwrap().status, status, "{path}");
    }
    let refused = client.call("DELETE", "/index.html", "", b"").unwrap();
    assert_eq!((refused.status, refused.header("allow")), (405, Some("GET, HEAD")));
}

#[test]
fn missing_file_gets_the_whole_page_and_text_gets_the_charset() {
    let (dir, script) = serve(
        &["404.html", "a.txt", "a.png"],
        "{ files = { ROOT, not_found = '/404.html', charset = 'utf-8' } }",
    );
    let conditions = format!("Range: bytes=0-1\r\nIf-Modified-Since: {MODIFIED}\r\n");

    for (path, headers, status, file, content_type) in [
        ("/a.txt", "", 200, "a.txt", "text/plain; charset=utf-8"),
        ("/a.png", "", 200, "a.png", "image/png"),
        ("/none", conditions.as_str(), 404, "404.html", "text/html; charset=utf-8"),
    ] {
        let response = script.fixture.client().call("GET", path, headers, b"").unwrap();
        assert_eq!((response.status, response.text()), (status, file));
        assert_eq!(response.header("content-type"), Some(content_type));
    }

    fs::remove_file(dir.path().join("www/404.html")).unwrap();
    assert_eq!(script.fixture.get("/none").error_code(), "not_found");
}

#[test]
fn request_without_a_file_reaches_the_backend_with_its_body() {
    let (_dir, script) = serve(&["a.txt"], "{ pool = 'app', files = { ROOT, try = ['{path}'] } }");

    let mut client = script.request("POST /login", "content-length: 5\r\n");
    client.send("hello");
    let mut backend = script.accept();
    assert!(backend.read_to("hello").starts_with("post /login "));
    backend.respond("ok");
    assert_eq!(client.status(), 200);

    assert_eq!(script.fixture.get("/a.txt").text(), "a.txt");
}

#[test]
fn index_or_fallback_that_a_backend_runs_is_not_sent() {
    let (_dir, script) = serve(
        &["index.html", "a/index.php", "a/b/index.html", "c/index.cgi"],
        "{ pool = 'app' },
         { path_regex = '[.]php$', pool = 'app' },
         { path = '/', files = { ROOT } },
         { path_prefix = '/a', files = { ROOT, index = ['index.php', 'index.html'] } },
         { path = '/a/b/index.html', redirect.to = '/a/b/' },
         { path_regex = '^/c/$', files = { ROOT, index = ['index.cgi'] } },
         { path_prefix = '/alias', strip_prefix = true, files = { ROOT, index = ['index.php'] } },
         { path_prefix = '/script', files = { ROOT, try = ['/a/index.php'] } },
         { path_prefix = '/page', files = { ROOT, try = ['/index.html'] } }",
    );

    for (paths, status) in [("/a/ //%61/ /c/ /alias/a/ /script/x", 403), ("/ /a/b/ /page/x", 200)] {
        for path in paths.split(' ') {
            assert_eq!(script.fixture.get(path).status, status, "{path}");
        }
    }
}

#[test]
fn no_path_or_link_leaves_the_root() {
    let (dir, script) = serve(
        &["a.txt", "sub/b.txt", "../secret"],
        "{ files = { ROOT, precompressed = ['gzip'] } },
         { path_starts_with = '/alias', replace_prefix = '/', files = { ROOT } }",
    );
    let root = dir.path().join("www");
    let secret = dir.path().join("secret");
    for (link, target) in [
        ("inside", "a.txt"),
        ("relative", "../secret"),
        ("absolute", secret.to_str().unwrap()),
        ("up", ".."),
        ("sub/index.html", "../../secret"),
        ("a.txt.gz", "../secret"),
    ] {
        symlink(target, root.join(link)).unwrap();
    }
    mknodat(CWD, root.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();

    let get =
        |path: &str| script.fixture.client().call("GET", path, "Accept-Encoding: gzip\r\n", b"").unwrap();
    for path in ["/inside", "/a.txt", "/alias/a.txt"] {
        assert_eq!(get(path).text(), "a.txt", "{path}");
    }

    let absolute = format!("/{}", secret.display());
    for path in [
        "/relative",
        "/absolute",
        "/up/secret",
        "/sub/",
        "/pipe",
        "/../secret",
        "/%2e%2e/secret",
        "/..%2fsecret",
        "/%252e%252e/secret",
        "/alias../secret",
        "/a.txt%00",
        absolute.as_str(),
    ] {
        let response = get(path);
        assert!(matches!(response.status, 400 | 403 | 404), "{path}: {response:?}");
    }
}

#[test]
fn root_follows_a_switched_link() {
    let (dir, script) = serve(&[], "{ files = { ROOT } }");
    assert_eq!(script.fixture.get("/").status, 404);

    for release in ["v1", "v2"] {
        write(&dir.path().join(release).join("index.html"), release);
        symlink(release, dir.path().join("next")).unwrap();
        fs::rename(dir.path().join("next"), dir.path().join("www")).unwrap();
        wait_until("the release is served", || script.fixture.get("/").text() == release);
    }
}

#[test]
fn conditions_use_the_etag_and_the_date() {
    let (_dir, script) = serve(&["a.txt"], "{ files = { ROOT } }");
    let mut client = script.fixture.client();
    let etag = "\"3b9aca00-5\"";

    let head = client.call("HEAD", "/a.txt", "", b"").unwrap();
    let fields = ["etag", "last-modified", "content-length"].map(|name| head.header(name).unwrap());
    assert_eq!(fields, [etag, MODIFIED, "5"]);

    for (conditions, status) in [
        ("If-None-Match: \"x\", W/ETAG", 304),
        ("If-None-Match: *", 304),
        ("If-None-Match: \"x\"|If-Modified-Since: DATE", 200),
        ("If-Modified-Since: DATE", 304),
        ("If-Modified-Since: Mon, 10 Sep 2001 01:46:40 GMT", 200),
        ("If-Match: ETAG", 200),
        ("If-Match: W/ETAG", 412),
        ("If-Unmodified-Since: DATE", 200),
        ("If-Unmodified-Since: Sat, 08 Sep 2001 01:46:40 GMT", 412),
        ("Range: bytes=1-|If-Range: ETAG", 206),
        ("Range: bytes=1-|If-Range: DATE", 206),
        ("Range: bytes=1-|If-Range: W/ETAG", 200),
    ] {
        let headers =
            conditions.replace("ETAG", etag).replace("DATE", MODIFIED).replace('|', "\r\n") + "\r\n";
        assert_eq!(client.call("GET", "/a.txt", &headers, b"").unwrap().status, status, "{conditions}");
    }
}

#[test]
fn ranges_select_bytes_of_small_and_large_files() {
    let (dir, script) = serve(&[], "{ files = { ROOT } }");
    let mut client = script.fixture.client();

    for length in [70, 700_000] {
        let content = "0123456".repeat(length / 7);
        write(&dir.path().join(format!("www/{length}.txt")), &content);
        let mut get = |ranges: &str| {
            client.call("GET", &format!("/{length}.txt"), &format!("Range: bytes={ranges}\r\n"), b"").unwrap()
        };

        for (spec, range) in
            [("2-4", 2..5), ("5-", 5..length), ("-3", length - 3..length), ("1-9999999", 1..length)]
        {
            let response = get(spec);
            let expected = format!("bytes {}-{}/{length}", range.start, range.end - 1);
            assert_eq!((response.status, response.header("content-range")), (206, Some(expected.as_str())));
            assert!(Some(response.text()) == content.get(range), "{spec}");
        }
        for (spec, status) in [("700000-", 416), ("-0", 416), ("4-2", 416), ("x", 416), ("0-,0-", 200)] {
            assert_eq!(get(spec).status, status, "{spec}");
        }

        let response = get("0-1, 4-5");
        let boundary =
            response.header("content-type").unwrap().split_once("byteranges; boundary=").unwrap().1;
        let head = format!("\r\n--{boundary}\r\nContent-Type: text/plain\r\nContent-Range: bytes");
        let expected =
            format!("{head} 0-1/{length}\r\n\r\n01{head} 4-5/{length}\r\n\r\n45\r\n--{boundary}--\r\n");
        assert_eq!(response.text(), expected);
    }
}

#[test]
fn precompressed_copy_goes_to_clients_that_accept_it() {
    let (_dir, script) = serve(
        &["a.css", "a.css.gz", "a.css.br"],
        "{ files = { ROOT, precompressed = ['zstd', 'br', 'gzip'] } }",
    );
    let mut client = script.fixture.client();

    for (accepted, file, encoding) in [
        ("gzip, br, zstd", "a.css.br", Some("br")),
        ("GZIP;q=0.5, br; q=0", "a.css.gz", Some("gzip")),
        ("zstd", "a.css", None),
    ] {
        let response =
            client.call("GET", "/a.css", &format!("Accept-Encoding: {accepted}\r\n"), b"").unwrap();
        assert_eq!(response.text(), file);
        let fields = ["content-encoding", "content-type", "vary"].map(|name| response.header(name));
        assert_eq!(fields, [encoding, Some("text/css"), Some("Accept-Encoding")]);
    }
}

#[test]
fn curl_downloads_files_in_each_protocol_and_encoding() {
    needs!(CURL);
    let (dir, script) = serve(&[], "{ files = { ROOT }, compress = {} }");

    for lines in [200, 40_000] {
        let content: String = (0..lines).map(|line: u32| line.to_string() + "\n").collect();
        write(&dir.path().join(format!("www/{lines}.txt")), &content);
        let url = format!("http://{}/{lines}.txt", script.fixture.data);

        for protocol in ["--http1.0", "--http1.1", "--http2-prior-knowledge"] {
            for encoding in ["identity", "gzip"] {
                let output = needs::command("curl")
                    .args(["-fsS", "--noproxy", "*", "-m", "60", "--compressed", protocol, url.as_str()])
                    .args(["-w", "%{stderr}%{size_download}", "-H"])
                    .arg(format!("Accept-Encoding: {encoding}"))
                    .output()
                    .unwrap();
                assert!(
                    output.status.success() && output.stdout == content.as_bytes(),
                    "{protocol} {encoding}"
                );

                let received: usize = String::from_utf8(output.stderr).unwrap().parse().unwrap();
                assert_eq!(received < content.len(), encoding == "gzip", "{protocol}");
            }
        }
    }
}

#[test]
fn idle_balancer_holds_no_file_open() {
    let (dir, script) = serve(&[], "{ files = { ROOT } }");
    let path = dir.path().canonicalize().unwrap().join("www/large");
    write(&path, &"x".repeat(50_000));
    assert_eq!(script.fixture.get("/large").status, 200);

    let is_file = |entry: fs::DirEntry| fs::read_link(entry.path()).is_ok_and(|target| target == path);
    wait_until("the file is closed", || !fs::read_dir("/proc/self/fd").unwrap().flatten().any(is_file));
}
