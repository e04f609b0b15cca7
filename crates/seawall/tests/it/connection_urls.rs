//! PostgreSQL and Redis URLs as providers hand them out: they work, and their passwords are never shown.

use std::fs;
use std::process::Output;

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::servers::postgres_tls::serve;
use seawall_testkit::servers::redis::nodes::Node;
use seawall_testkit::tls::Authority;

use crate::harness::{Site, assert_contains, assert_exit, eventually, http_get, seawall};

const PASSWORD: &str = "hunter2";

fn text_of(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[test]
fn config_commands_show_no_password() {
    for (setting, is_valid) in [
        ("store.url=postgres://app:hunter2@db.test/d?sslmode=require", true),
        ("store.url=postgres://db.test/d?password=hunter2", true),
        ("store.url=host=db.test password = 'a hunter2' dbname=d", true),
        ("links.analytics.database=postgres://app:hunter2@db.test/clicks", true),
        ("links.redis.url=rediss://app:hunter2@cache.test/1", true),
        ("links.redis.url=redis-sentinel://cache.test/main?sentinel_password=hunter2", true),
        ("store.url=postgres://app:a/hunter2@db.test/d", false),
        ("links.redis.url=redis://hunter2@cache.test", false),
        ("links.redis=redis://:hunter2@cache.test", false),
    ] {
        let key = setting.split('=').next().unwrap();
        for command in
            [&["show"][..], &["show", "--json"], &["check"], &["check", "--json"], &["explain", key]]
        {
            let output = seawall(&[&["config"], command, &["--set", setting]].concat());
            let text = text_of(&output);
            assert!(!text.contains(PASSWORD), "{command:?} {setting}: {text}");
            assert_eq!(output.status.success(), is_valid, "{command:?} {setting}: {text}");
            assert!(!is_valid || command[0] == "check" || text.contains("***"), "{command:?} {setting}");
        }
    }
    let missing_ca = "store.url=postgres://db.test/d?sslmode=verify-full&sslrootcert=/nowhere";
    assert_exit(
        &seawall(&["config", "check", "--set", missing_ca]),
        78,
        &["store.url: /nowhere: cannot read"],
    );
}

#[test]
fn links_runs_on_tls_urls_and_is_degraded_until_redis_accepts_it() {
    needs!(POSTGRES, REDIS);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (site, ca) = (Site::temporary(), Authority::new());
    let (issued, root) = (ca.issue(&["127.0.0.1"]), ca.ca_file().display());
    let postgres = runtime.block_on(Cluster::start_new(&[])).unwrap();
    postgres.psql(format!("CREATE ROLE app SUPERUSER LOGIN PASSWORD '{PASSWORD}'").as_bytes()).unwrap();
    postgres.set_hba("host all bench all trust\nhostssl all app all scram-sha-256\n").unwrap();
    serve(&postgres, &issued, ca.ca_file());
    let redis = runtime.block_on(Node::start_tls(ca.ca_file(), &issued, "tls-auth-clients no", &[])).unwrap();
    let store = postgres.url().replace("bench@", &format!("app:{PASSWORD}@"));
    let store =
        format!("{store}?sslmode=verify-full&sslrootcert={root}&channel_binding=require&connect_timeout=60");
    let cache =
        format!("links.redis.url=rediss://seawall:{PASSWORD}@{}?ssl_ca_certs={root}", redis.address());

    let up = site.start(&[
        "links",
        "--set",
        &format!("store.url={store}"),
        "--set",
        &cache,
        "--set",
        "log.level=debug",
    ]);
    let readiness = || http_get(site.links, "/-/ready").into_text();
    eventually("links is degraded", || {
        readiness().contains("cannot use Redis: it rejected the user or the password")
    });
    let degraded = readiness();
    let page =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/links/caching.md")).unwrap();
    let rule =
        page.lines().find(|line| line.starts_with("ACL SETUSER")).unwrap().replace("PASSWORD", PASSWORD);
    runtime.block_on(redis.cli(&rule.split(' ').collect::<Vec<_>>())).unwrap();
    eventually("links is ready", || !readiness().contains("degraded"));

    let verified = seawall(&["store", "verify", &store]);
    assert_contains(&text_of(&verified), &["all data is intact"]);
    let rejected = seawall(&["store", "verify", &store.replace(PASSWORD, "hunter22")]);
    assert_contains(&text_of(&rejected), &["it rejected the user or the password"]);
    for shown in [degraded, up.log(), up.output(), text_of(&verified), text_of(&rejected)] {
        assert!(!shown.contains(PASSWORD), "{shown}");
    }
}
