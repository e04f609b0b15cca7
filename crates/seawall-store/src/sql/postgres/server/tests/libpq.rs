//! Differential tests: each connection string gets the same session from a real server as it does in `psql`, or both
//! fail.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use seawall_net::host::chain;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::servers::postgres_tls::serve;
use seawall_testkit::servers::program::Program;
use seawall_testkit::tls::{Authority, Issued};
use seawall_testkit::wait::eventually_blocking;
use tempfile::TempDir;

use super::{Server, parse};

const SESSION: &str = "
    SELECT concat_ws(' ', current_user, current_database(),
        CASE WHEN inet_client_addr() IS NULL THEN 'unix' WHEN ssl THEN 'tls' ELSE 'clear' END, client_dn,
        replace(current_setting('application_name'), 'psql', 'seawall'), current_setting('work_mem'))
    FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
const SET_UP: &str = r#"
    CREATE ROLE app LOGIN PASSWORD 'secret'; CREATE ROLE "a@b" LOGIN PASSWORD 'p@:/ ''\ü';
    CREATE ROLE alice LOGIN; CREATE ROLE encrypted LOGIN; CREATE ROLE unencrypted LOGIN;
    CREATE DATABASE "my db"; SELECT pg_reload_conf()"#;
const HBA: &str = "
    local all app scram-sha-256
    local all all trust
    host all bench all trust
    hostssl all encrypted all trust
    hostnossl all unencrypted all trust
    host all encrypted,unencrypted all reject
    hostssl all alice all cert
    host all all all scram-sha-256\n";

/// A part of the session's description, or of our error.
type Expected<'a> = Result<&'a str, &'a str>;

struct Fixture {
    cluster: Cluster,
    port: String,
    home: TempDir,
}

impl Fixture {
    async fn start() -> Fixture {
        let cluster = Cluster::start_new(&[]).await.unwrap();
        let query = |sql: &str| cluster.psql(sql.as_bytes()).unwrap().trim().to_owned();
        let (port, loaded) = (query("SHOW port"), query("SELECT pg_conf_load_time()"));
        // `hostssl` lines only cause a warning while TLS is off.
        cluster.set_hba(HBA).unwrap();
        query(SET_UP);
        eventually_blocking("the rules are loaded", || query("SELECT pg_conf_load_time()") != loaded);
        Fixture { cluster, port, home: tempfile::tempdir().unwrap() }
    }

    /// Writes a private file in the home directory, and returns its path.
    fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> String {
        let file = self.home.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, contents).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        file.display().to_string()
    }

    fn copy(&self, name: &str, from: &Path) -> String {
        self.write(name, fs::read(from).unwrap())
    }

    /// The defaults lead to this server, so that no case can reach another one.
    fn env<'a>(&'a self, env: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let home = self.home.path().to_str().unwrap();
        let defaults = [
            ("HOME", home),
            ("PGHOST", "127.0.0.1"),
            ("PGPORT", &self.port),
            ("PGUSER", "bench"),
            ("PGDATABASE", "postgres"),
            ("PGCONNECT_TIMEOUT", "60"),
        ];
        [&defaults, env].concat()
    }

    fn server(&self, url: &str) -> Server {
        parse(url, &self.env(&[])).unwrap()
    }

    /// Checks our result only, for where it differs from libpq's.
    async fn check(&self, url: &str, env: &[(&str, &str)], expected: Expected<'_>) -> Option<String> {
        let found = match parse(url, &self.env(env)) {
            Ok(server) => session(&server).await,
            Err(message) => Err(message),
        };
        match (&found, expected) {
            (Ok(text), Ok(part)) | (Err(text), Err(part)) if text.contains(part) => found.ok(),
            _ => panic!("{url} {env:?}: expected {expected:?}, found {found:?}"),
        }
    }

    async fn compare_in(&self, url: &str, env: &[(&str, &str)], expected: Expected<'_>) {
        let url = &url.replace("PORT", &self.port);
        let ours = self.check(url, env, expected).await;
        let psql = Program { name: "psql" }.find().unwrap();
        let mut psql = Command::new(psql);
        let output =
            psql.env_clear().envs(self.env(env)).args(["-XAtw", "-c", SESSION, "-d", url]).output().unwrap();
        let theirs =
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned());
        assert_eq!(ours, theirs, "{url} {env:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    async fn compare(&self, cases: &[(&str, Expected<'_>)]) {
        for (url, expected) in cases {
            self.compare_in(url, &[], *expected).await;
        }
    }

    /// Runs an `openssl` command in the home directory.
    fn openssl(&self, args: &str) {
        let output =
            needs::command("openssl").args(args.split(' ')).current_dir(&self.home).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

async fn session(server: &Server) -> Result<String, String> {
    let (client, connection, _) =
        server.connect(&seawall_net::clock::SystemClock::new()).await.map_err(|error| chain(&error))?;
    tokio::select! {
        row = client.query_one(SESSION, &[]) => Ok(row.unwrap().get(0)),
        closed = connection => panic!("the connection ended: {closed:?}"),
    }
}

#[tokio::test]
async fn syntax_and_environment_match_psql() {
    needs!(POSTGRES);
    let f = Fixture::start().await;
    let sockets = f.cluster.psql(b"SHOW unix_socket_directories").unwrap().trim().to_owned();
    let closed = seawall_testkit::free_address().unwrap();
    f.compare(&[
        ("postgres://", Ok("bench postgres clear seawall 4MB")),
        ("postgresql://app:secret@localhost:PORT/my%20db", Ok("app my db clear")),
        ("postgres://a%40b:p%40%3A%2F%20'%5C%C3%BC@127.0.0.1/", Ok("a@b postgres")),
        ("postgres://bench:x@:PORT/x?user=app&password=secret&dbname=postgres&", Ok("app postgres")),
        ("postgres:///?application_name=a+b%26c&options=-c%20work_mem%3D7MB", Ok("a+b&c 7MB")),
        (&format!("postgres://{closed},127.0.0.1:PORT/?target_session_attrs=read-write"), Ok("clear")),
        (&format!("host=127.0.0.1,localhost port={},PORT", closed.port()), Ok("clear")),
        (&format!("postgres://{}/postgres", sockets.replace('/', "%2F")), Ok("unix")),
        (&format!("postgres:///?host={sockets}&sslmode=verify-full"), Ok("unix")),
        ("host=db.invalid hostaddr=127.0.0.1", Ok("clear")),
        (r"  user = a@b password='p@:/ \'\\ü'dbname=my\ db ", Ok("a@b my db")),
        ("user=nobody user=bench keepalives_idle=5 keepalives_count=2 gssencmode=disable", Ok("bench")),
        ("user=app", Err("it requires a password")),
        ("user=app password=wrong", Err("it rejected the user or the password")),
        ("user=app dbname='' password=secret", Err("no such database")),
        ("postgres:///%zz", Err("percent-encoded")),
        ("postgres:///?sslmode", Err("NAME=VALUE")),
        ("dbname='postgres", Err("closing quote")),
        ("sslmode=prefer", Ok("clear")),
        ("sslmode=require", Err("it does not offer TLS")),
        ("postgres:///?ssl=true", Err("it does not offer TLS")),
        ("user=app password=secret channel_binding=require", Err("channel_binding=require needs TLS")),
    ])
    .await;
    for (url, env, expected) in [
        ("user=app", &[("PGPASSWORD", "secret")][..], Ok("app")),
        ("user=app password=secret", &[("PGPASSWORD", "wrong")], Ok("app")),
        ("postgres://", &[("PGAPPNAME", "x"), ("PGOPTIONS", "-c work_mem=9MB")], Ok("x 9MB")),
        ("postgres://", &[("PGHOST", &sockets)], Ok("unix")),
        ("postgres://", &[("PGSSLMODE", "require")], Err("it does not offer TLS")),
        ("postgres://", &[("PGREQUIRESSL", "1")], Err("it does not offer TLS")),
        ("sslmode=disable", &[("PGSSLMODE", "require")], Ok("clear")),
    ] {
        f.compare_in(url, env, expected).await;
    }

    // The kernel delivers 0.0.0.0 on the loopback interface, but it is no loopback address.
    f.check("host=0.0.0.0", &[], Err("it does not offer TLS")).await;
    f.compare(&[("host=0.0.0.0 sslmode=disable", Ok("clear")), ("host=0.0.0.0 sslmode=prefer", Ok("clear"))])
        .await;
}

#[tokio::test]
async fn password_files_match_psql_and_are_read_for_each_connection() {
    needs!(POSTGRES);
    let f = Fixture::start().await;
    let lines = format!(
        "#*:*:*:app:comment\nlocalhost:*:*:app:wrong\n127.0.0.1:1:*:app:wrong\n*:*:my db:app:wrong\n\
         127.0.0.1:{}:postgres:app:secret\r\n*:*:*:a@b:p@\\:/ '\\\\ü:more\n",
        f.port
    );
    let pgpass = f.write(".pgpass", lines);
    let other = f.write("other", "*:*:*:*:secret");
    f.compare(&[
        ("user=app", Ok("app")),
        ("user=a@b", Ok("a@b")),
        ("user=app host=localhost", Err("rejected")),
        ("user=app dbname='my db'", Err("rejected")),
        (&format!("user=app host=localhost passfile={other}"), Ok("app")),
    ])
    .await;
    f.compare_in("user=app host=localhost", &[("PGPASSFILE", &other)], Ok("app")).await;
    f.compare_in("user=app", &[("PGPASSWORD", "wrong")], Err("rejected")).await;
    fs::set_permissions(&pgpass, fs::Permissions::from_mode(0o640)).unwrap();
    f.compare(&[("user=app", Err(".pgpass is ignored because others can access it"))]).await;

    let file = f.write("password", "old\nsecret\nalso older\n");
    let server = f.server("user=app").with_password_file(Path::new(&file));
    assert!(session(&server).await.unwrap_err().contains("rejected"));
    f.write("password", "old\nalso secret\n");
    session(&server).await.unwrap();
    f.write("password", "\nsecret\n");
    session(&server).await.unwrap();
    fs::remove_file(&file).unwrap();
    assert!(session(&server).await.unwrap_err().contains(&format!("cannot read {file}")));
    session(&f.server("user=app password=secret").with_password_file(Path::new(&file))).await.unwrap();
}

#[tokio::test]
async fn slow_login_completes_unless_the_url_limits_it() {
    needs!(POSTGRES);
    let f = Fixture::start().await;
    let ca = Authority::new();
    serve(&f.cluster, &ca.issue(&["localhost"]), ca.ca_file());
    let url =
        format!("host=127.0.0.1 port={} user=bench dbname=postgres options='-c post_auth_delay=4'", f.port);

    let limited = parse(&format!("{url} connect_timeout=2"), &[]).unwrap();
    assert_eq!(session(&limited).await, Err(chain(&limited.no_response())));

    let found = session(&parse(&url, &[]).unwrap()).await.unwrap();
    assert!(found.contains("tls"), "{found}");
}

#[tokio::test]
async fn tls_modes_match_psql() {
    needs!(POSTGRES);
    let (f, ca, foreign) = (Fixture::start().await, Authority::new(), Authority::new());
    serve(&f.cluster, &ca.issue(&["localhost"]), ca.ca_file());
    let (root, other) = (ca.ca_file().display(), foreign.ca_file().display());
    let identity = |name: &str, issued: Issued| {
        format!(
            "user=alice sslmode=require sslcert={} sslkey={}",
            issued.cert.display(),
            f.copy(name, &issued.key)
        )
    };
    f.compare(&[
        ("postgres://", Ok("tls")),
        ("sslmode=disable", Ok("clear")),
        ("sslmode=allow", Ok("clear")),
        ("sslmode=allow user=encrypted", Ok("tls")),
        ("sslmode=disable user=encrypted", Err("requires TLS")),
        ("sslmode=prefer user=unencrypted", Ok("clear")),
        ("sslmode=require user=unencrypted", Err("rejected")),
        ("host=0.0.0.0", Ok("tls")),
        ("sslmode=require sslsni=0", Ok("tls")),
        ("sslmode=verify-ca", Err("set sslrootcert")),
        (&format!("sslmode=verify-ca sslrootcert={root}"), Ok("tls")),
        (&format!("sslmode=verify-full sslrootcert={root}"), Err("for another host name")),
        (&format!("sslmode=verify-full sslrootcert={root} host=localhost"), Ok("tls")),
        (&format!("sslmode=verify-full sslrootcert={root} host=localhost hostaddr=127.0.0.1"), Ok("tls")),
        (&format!("sslmode=verify-ca sslrootcert={other}"), Err("not signed by a trusted CA")),
        (&format!("sslmode=require sslrootcert={other}"), Err("not signed by a trusted CA")),
        (&format!("sslmode=prefer sslrootcert={other}"), Ok("clear")),
        ("postgres://app:secret@localhost/?sslmode=require&channel_binding=require", Ok("app postgres tls")),
        ("sslmode=require channel_binding=require", Err("channel_binding=require needs")),
        ("user=alice sslmode=require", Err("a client certificate")),
        (&identity("own", ca.issue(&["alice"])), Ok("alice postgres tls /CN=alice")),
        (&identity("foreign", foreign.issue(&["alice"])), Err("rejected the client certificate")),
        (&identity("expired", ca.issue_expired(&["alice"])), Err("client certificate has expired")),
    ])
    .await;
    f.check("host=0.0.0.0 user=unencrypted", &[], Err("rejected")).await;
    f.check("host=localhost sslrootcert=system", &[], Err("not signed by a trusted CA")).await;
    f.check("sslmode=require sslrootcert=/nowhere", &[], Err("/nowhere: cannot read")).await;

    // The default files, which a server that was parsed earlier reads too.
    let server = f.server("user=alice sslmode=require");
    let alice = ca.issue(&["alice"]);
    f.copy(".postgresql/postgresql.crt", &alice.cert);
    f.copy(".postgresql/postgresql.key", &alice.key);
    f.copy(".postgresql/root.crt", foreign.ca_file());
    f.compare(&[("sslmode=require", Err("not signed by a trusted CA"))]).await;
    session(&server).await.unwrap_err();
    f.copy(".postgresql/root.crt", ca.ca_file());
    f.compare(&[("user=alice sslmode=verify-full host=localhost", Ok("/CN=alice"))]).await;
    session(&server).await.unwrap();
}

#[tokio::test]
async fn kinds_of_server_certificate_match_psql() {
    needs!(OPENSSL, POSTGRES);
    let (f, ca) = (Fixture::start().await, Authority::new());
    let login = "user=app password=secret channel_binding=require";
    let verified = |host: &str, root: &Path| {
        format!("{login} sslmode=verify-full host={host} hostaddr=127.0.0.1 sslrootcert={}", root.display())
    };
    for (issued, host, expected) in [
        (ca.issue_expired(&["localhost"]), "localhost", Err("its certificate has expired")),
        (ca.issue(&["db.test", "127.0.0.1"]), "127.0.0.1", Ok("tls")),
        (ca.issue_common_name("*.db.test"), "a.db.test", Ok("tls")),
        (ca.issue_common_name("*.db.test"), "a.b.db.test", Err("for another host name")),
    ] {
        serve(&f.cluster, &issued, ca.ca_file());
        f.compare_in(&verified(host, ca.ca_file()), &[], expected).await;
    }

    // The two recipes of PostgreSQL's manual: a self-signed certificate, and one below it without extensions. Their
    // hash functions decide the channel binding.
    let new = "req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj";
    f.openssl(&format!("{new} /CN=root.test -x509 -sha384 -keyout root.key -out root.crt"));
    f.openssl(&format!("{new} /CN=root.test -x509 -keyout twin.key -out twin.crt"));
    f.openssl(&format!("{new} /CN=leaf.test -keyout leaf.key -out leaf.csr"));
    f.openssl("x509 -req -in leaf.csr -CA root.crt -CAkey root.key -CAcreateserial -out leaf.crt");
    let file = |name: &str| f.home.path().join(name);
    for (name, version) in [("root", "TLSv1.3"), ("leaf", "TLSv1.3"), ("leaf", "TLSv1.2")] {
        f.cluster
            .psql(format!("ALTER SYSTEM SET ssl_max_protocol_version = '{version}'").as_bytes())
            .unwrap();
        let issued = Issued { cert: file(&format!("{name}.crt")), key: file(&format!("{name}.key")) };
        serve(&f.cluster, &issued, ca.ca_file());
        let host = format!("{name}.test");
        f.compare(&[
            (&format!("{login} sslmode=require"), Ok("tls")),
            (&verified(&host, &file("root.crt")), Ok("tls")),
            (&verified("other.test", &file("root.crt")), Err("for another host name")),
            (&verified(&host, &file("twin.crt")), Err("not signed by a trusted CA")),
        ])
        .await;
    }
}
