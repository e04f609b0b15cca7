//! The store through PgBouncer in transaction mode: the shared suites, and what a pooler must not be left with.

use seawall_store::{Files, Server};
use seawall_testkit::needs;
use seawall_testkit::servers::pgbouncer::PgBouncer;
use seawall_testkit::servers::postgres::Cluster;

use crate::moving::{job, run_move};
use crate::postgres::{database, fast_server};
use crate::support::{
    Client, Engine, TABLES, block_on, increment_with_event, insert, no_registry, options, run_cases,
};
use crate::{conformance, grouping, use_cases};

struct Pooled {
    pooler: PgBouncer,
    server: Cluster,
}

impl Pooled {
    fn start(settings: &[&str]) -> Pooled {
        let server = fast_server();
        Pooled { pooler: block_on(PgBouncer::start(&server, settings)).unwrap(), server }
    }

    /// Creates a database and returns its URL at the pooler.
    fn database(&self, number: usize) -> String {
        let name = format!("case_{number}");
        database(&self.server, &name);
        self.pooler.url(&name)
    }
}

#[test]
fn pgbouncer_passes_conformance_suite() {
    needs!(PGBOUNCER);
    let pooled = Pooled::start(&[]);
    run_cases(conformance::CASES, |number| Engine::on(Some(pooled.database(number)), 1));
}

#[test]
fn pgbouncer_supports_all_use_cases() {
    needs!(PGBOUNCER);
    let pooled = Pooled::start(&[]);
    run_cases(use_cases::USE_CASES, |number| use_cases::Fixture::on(Some(&pooled.database(number))));
}

#[test]
fn pgbouncer_groups_match_single_sqlite_writes() {
    needs!(PGBOUNCER);
    let pooled = Pooled::start(&["default_pool_size = 4", "server_idle_timeout = 1"]);
    grouping::assert_groups_match_single_writes(|number| Engine::on(Some(pooled.database(number)), 1));
}

#[test]
fn pooled_backend_is_left_without_session_state() {
    needs!(PGBOUNCER);
    const STATE: &str =
        "SELECT (SELECT count(*) FROM pg_settings WHERE source = 'session' AND name <> 'application_name')
                              + (SELECT count(*) FROM pg_prepared_statements)
                              + (SELECT count(*) FROM pg_listening_channels())
                              + (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory')";
    // With one backend, the check sees the session that the store used.
    let pooled = Pooled::start(&["default_pool_size = 1"]);
    let url = pooled.database(0);
    let e = Engine::on(Some(url.clone()), 2);
    let _changed = e.shard().changed();
    block_on(e.commit(increment_with_event(1)));
    assert_eq!(block_on(e.counter()), 1);
    let direct = pooled.server.url().replace("/postgres", "/case_0");
    assert_eq!(format!("{:?}", e.verify(&url)), format!("{:?}", e.verify(&direct)));
    Client::new(&url).run(&format!("DO $$ BEGIN ASSERT ({STATE}) = 0; END $$")).unwrap();
}

#[test]
fn move_through_a_pooler_is_refused() {
    needs!(PGBOUNCER);
    let pooled = Pooled::start(&[]);
    let e = Engine::new(1);
    block_on(e.commit(insert(1)));
    let message = run_move(&job(&e, &pooled.database(0))).unwrap_err().to_string();
    assert!(message.contains("a move cannot run through a connection pooler"), "{message}");
    assert_eq!(block_on(e.items()), [1]);
}

#[test]
fn absent_server_is_transient_and_unknown_user_is_not() {
    needs!(PGBOUNCER);
    let is_transient = |url: &str| {
        let (data, server) = (tempfile::tempdir().unwrap(), Server::parse(url, None).unwrap());
        let files = Files::on_servers(options(data.path(), 7), vec![server], no_registry());
        files.open("test", 1, TABLES).map(drop).unwrap_err().is_transient()
    };
    let mut pooled = Pooled::start(&[]);
    let urls = [pooled.server.url(), pooled.pooler.url("postgres")];
    for url in &urls {
        assert!(!is_transient(&url.replace("bench@", "unknown@")), "{url}");
        assert!(!is_transient(&url.replace("/postgres", "/nowhere")), "{url}");
    }
    block_on(pooled.server.crash()).unwrap();
    // PgBouncer's response changes once its own attempt has failed.
    for url in urls.iter().chain(&urls) {
        assert!(is_transient(url), "{url}");
    }
}
