//! The life of one installation on the multi-host rig: it moves from a laptop into a cluster with Patroni, which is then
//! lost and restored twice. The steps are those of `docs/operations/cluster-restore.md`.

use std::fs;
use std::path::{Path, PathBuf};

use seawall_rig::fault::process::Process;
use seawall_testkit::hosts::{Host, Network, Patroni};
use seawall_testkit::needs;
use serde_json::Value;

use super::{archive_wal, mark};
use crate::harness::{HANG, assert_contains, binary, eventually};

/// Two hosts have both roles.
const SEAWALL_HOSTS: [&str; 3] = ["both1", "both2", "sw3"];
const DATABASE_HOSTS: [&str; 3] = ["both1", "both2", "db3"];
const BACKUP_CONFIG: &str = "--config /etc/patroni/backup.toml";
const AS_SEAWALL: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups";
const AS_ADMIN: &str = "--ca-file cluster/ca.pem --token-file cluster/admin.token";
const FETCH: &str = "curl -sS --fail-with-body -m 20 --noproxy '*'";

/// Runs shell scripts on the hosts, in a directory that they share.
struct Rig {
    network: Network,
    dir: PathBuf,
}

impl Rig {
    fn host(&self, name: &str) -> &Host {
        self.network.hosts().iter().find(|host| host.name() == name).unwrap()
    }

    fn script(&self, text: &str) -> String {
        // The test's TMPDIR may be in /dev/shm, of which Patroni's hosts have their own.
        format!("unset TMPDIR; cd {}; PATH=$PWD:$PATH\n{text}", self.dir.display())
    }

    fn start(&self, host: &str, name: &str, script: &str) -> Process {
        self.host(host).start(name, "/bin/sh", &["-ec", &self.script(script)]).unwrap()
    }

    /// Runs `script`, and returns what it printed, as an error if it failed. `member` is the host's running Patroni.
    fn run_with(&self, host: &str, member: Option<&Patroni>, script: &str) -> Result<String, String> {
        let script = format!("exec >output 2>&1\n{script}");
        let shell = Path::new("/bin/sh");
        let args = ["-ec", &self.script(&script)];
        let mut process = match member {
            Some(member) => member.start_beside("run", shell, &args).unwrap(),
            None if DATABASE_HOSTS.contains(&host) => {
                Patroni::start_instead(self.host(host), &self.patroni_dir(host), "run", shell, &args).unwrap()
            }
            None => self.start(host, "run", &script),
        };

        let status = seawall_drill::block_on(process.wait_exit(3 * HANG)).unwrap().unwrap();
        let output = fs::read_to_string(self.dir.join("output")).unwrap().trim().to_owned();
        if status.success() { Ok(output) } else { Err(output) }
    }

    #[track_caller]
    fn run(&self, host: &str, script: &str) -> String {
        self.run_with(host, None, script).expect(script)
    }

    #[track_caller]
    fn beside(&self, member: &Patroni, script: &str) -> String {
        self.run_with(member.host().name(), Some(member), script).expect(script)
    }

    /// Repeats a command on the laptop until it succeeds.
    #[track_caller]
    fn retry(&self, command: &str) -> String {
        self.run(
            "laptop",
            &format!(
                "for _ in $(seq 90); do ({command}) >try 2>&1 && exec cat try; sleep 1; done; cat try; false"
            ),
        )
    }

    fn patroni_dir(&self, host: &str) -> PathBuf {
        self.dir.join("cluster/patroni").join(host)
    }

    fn up(&self, systems: &str) -> [Process; 3] {
        SEAWALL_HOSTS.map(|host| {
            self.start(host, "up", &format!("exec {AS_SEAWALL} seawall up {systems} {}", files_of(host)))
        })
    }

    fn start_patroni(&self, host: &str) -> Patroni {
        Patroni::start(self.host(host), &self.patroni_dir(host), &binary()).unwrap()
    }

    /// Waits until the primary has both standbys, and returns it.
    fn primary<'a>(&self, members: &'a [Patroni]) -> &'a Patroni {
        let has_all = "grep sync_standby | grep -E '(\"(running|streaming)\".*){3}'";
        let cluster = parse(
            &self.retry(&format!("{FETCH} --cacert cluster/ca.pem https://db3:8008/cluster | {has_all}")),
        );
        let leader = cluster["members"].as_array().unwrap().iter().find(|it| it["role"] == "leader").unwrap();
        members.iter().find(|member| leader["name"] == member.host().name()).unwrap()
    }

    fn wait_until_healthy(&self) {
        self.run("sw3", "seawall status --config cluster/sw3/seawall.toml --wait 2m");
    }

    /// Returns once everything written so far is in the backups.
    fn archive(&self, primary: &Patroni) {
        for host in SEAWALL_HOSTS {
            self.run(host, &format!("{AS_SEAWALL} seawall backup run --only data {}", files_of(host)));
        }
        let psql = "setpriv --reuid postgres --reset-env psql -XAtq -h /run/postgresql";
        archive_wal(|sql| self.beside(primary, &format!("{psql} -c \"{sql}\"")));
    }

    fn lose_hosts(&self) {
        SEAWALL_HOSTS.iter().chain(&DATABASE_HOSTS).for_each(|host| self.host(host).kill().unwrap());
        DATABASE_HOSTS.iter().for_each(|host| Patroni::erase(self.host(host)).unwrap());
        self.run("laptop", "rm -r both1/data both2/data sw3/data");
    }

    fn restore(&self, host: &str, options: &str) -> String {
        let seawall = if SEAWALL_HOSTS.contains(&host) { files_of(host) } else { String::new() };
        let database = if DATABASE_HOSTS.contains(&host) { BACKUP_CONFIG } else { "" };
        self.run(host, &format!("seawall cluster restore {seawall} {database} {options}"))
    }
}

fn files_of(host: &str) -> String {
    format!("--config cluster/{host}/seawall.toml --data {host}/data")
}

#[track_caller]
fn parse(text: &str) -> Value {
    serde_json::from_str(text).expect(text)
}

fn stop(mut process: Process) {
    process.terminate().unwrap();
    eventually("the process has stopped", || process.check_alive().is_err());
}

/// Writes and reads a key, a link, a post and an attachment for each name.
struct Client<'a> {
    rig: &'a Rig,
    origin: &'static str,
    admin: String,
    chat_user: String,
    feed_user: String,
    messages: String,
}

impl Client<'_> {
    fn sign_up(rig: &Rig) -> Client<'_> {
        let post = |path: &str, user: &str, body: &str, field: &str| {
            let command =
                format!("{FETCH} -H 'Authorization:{user}' --json '{body}' http://127.0.0.1:{path}");
            parse(&rig.retry(&command))[field].as_str().unwrap().to_owned()
        };
        let chat_user = post("7020/api/admin/users", "", r#"{"username":"ada"}"#, "token");
        let guild = post("7020/api/v10/guilds", &chat_user, r#"{"name":"home"}"#, "id");
        let channel =
            post(&format!("7020/api/v10/guilds/{guild}/channels"), &chat_user, r#"{"name":"notes"}"#, "id");
        let feed_token = post("7040/api/v1/users", "", r#"{"handle":"ada","name":"Ada"}"#, "token");
        Client {
            rig,
            origin: "http://127.0.0.1",
            admin: String::new(),
            chat_user,
            feed_user: format!("Bearer {feed_token}"),
            messages: format!("7020/api/v10/channels/{channel}/messages"),
        }
    }

    #[track_caller]
    fn call(&self, user: &str, path: &str, options: &str) -> String {
        let url = format!("{}:{path}", self.origin);
        self.rig
            .retry(&format!("{FETCH} --cacert cluster/ca.pem -H 'Authorization:{user}' {options} '{url}'"))
    }

    fn write(&self, name: &str) {
        self.call(&self.admin, &format!("8500/v1/kv/app/{name}"), "-X PUT -d 1");
        self.call(
            &self.admin,
            "7010/api/v1/links",
            &format!(r#"--json '{{"url":"https://example.org/{name}"}}'"#),
        );
        self.call(&self.feed_user, "7040/api/v1/posts", &format!(r#"--json '{{"text":"{name}"}}'"#));
        self.call(&self.chat_user, &self.messages, &format!("-F 'files[0]={name};filename=note.txt'"));
    }

    #[track_caller]
    fn assert_state(&self, present: &[&str]) {
        let download = |message: &Value| {
            let path = message["attachments"][0]["url"].as_str().unwrap().splitn(4, '/').last().unwrap();
            self.call("", &format!("7020/{path}"), "")
        };
        let messages = parse(&self.call(&self.chat_user, &self.messages, ""));
        let me = parse(&self.call(&self.feed_user, "7040/api/v1/users/me", ""));
        for found in [
            self.call(&self.admin, "8500/v1/kv/app/?keys", ""),
            self.call(&self.admin, "7010/api/v1/links", ""),
            self.call(
                &self.feed_user,
                &format!("7040/api/v1/users/{}/posts", me["id"].as_str().unwrap()),
                "",
            ),
            messages.as_array().unwrap().iter().map(download).collect(),
        ] {
            assert_contains(&found, present);
            assert!(!found.contains("a-mistake"), "{found}");
        }
    }
}

/// Writes the cluster's directory, and gives each user its files. Seawall's user cannot reach the build directory.
fn install(rig: &Rig) {
    fs::copy(binary(), rig.dir.join("seawall")).unwrap();
    let script = format!(
        "chmod 755 .
         seawall cluster init --out cluster --domain test --backup-url $PWD/backups --files-url $PWD/files \
           --postgres-bin-dir {bin_dir} --patroni {databases} {hosts}
         sed -i 's/archive_timeout: 60/archive_timeout: 10/' cluster/patroni/*/config.yml
         for file in cluster/patroni/*/backup.toml; do echo 'archive_timeout = \"10s\"' >> $file; done
         install -d -o 65534 backups files both1/data both2/data sw3/data
         install -d -o postgres -m 700 backups/postgres
         chown -R 65534:65534 cluster",
        bin_dir = Patroni::bin_dir().unwrap().display(),
        databases = DATABASE_HOSTS.join(","),
        hosts = SEAWALL_HOSTS.join(" "),
    );
    rig.run("laptop", &script);
}

/// Takes the stopped laptop's state into the cluster, and leaves only Patroni running.
fn move_in(rig: &Rig) -> [Patroni; 3] {
    let registry = rig.start("laptop", "up", "exec seawall up registry");
    rig.retry("seawall registry snapshot save laptop.snapshot");
    stop(registry);

    let registries = rig.up("registry");
    rig.run("sw3", "seawall status registry --config cluster/sw3/seawall.toml --wait 2m");
    rig.run(
        "laptop",
        &format!("seawall registry restore laptop.snapshot --addr https://sw3:8500 {AS_ADMIN}"),
    );

    // The first primary is not the host that restores.
    let first = rig.start_patroni("db3");
    rig.retry(&format!("{FETCH} --cacert cluster/ca.pem https://db3:8008/primary"));
    let members = [first, rig.start_patroni("both1"), rig.start_patroni("both2")];
    rig.primary(&members);

    let url = "postgres://seawall@both1,both2,db3/seawall?sslmode=verify-full&sslrootcert=cluster/ca.pem";
    let command = format!(
        "seawall store move --from sqlite://seawall-data --to '{url}' --password-file cluster/sw3/postgres.password"
    );
    rig.run(
        "laptop",
        &format!("{command}; {command} --complete; cp -r seawall-data/files/. files; chown -R 65534 files"),
    );
    registries.into_iter().for_each(stop);
    members
}

/// On the laptop, as a new host that reaches the old cluster, and as one that reaches only its backups.
fn assert_refused_while_it_runs(rig: &Rig) {
    let seawall = "seawall cluster restore --config cluster/sw3/seawall.toml --data copy";
    assert_contains(&rig.run_with("laptop", None, seawall).unwrap_err(), &["still runs", "both1:8300"]);

    rig.run("laptop", "cp cluster/patroni/both1/members .
        sed \"s|^data_dir.*|data_dir = '$PWD/copy'\\nwork_dir = '$PWD/work'|\" cluster/patroni/both1/backup.toml > backup.toml");
    rig.host("laptop").silence().unwrap();
    let database = rig.run_with("laptop", None, "seawall cluster restore --config backup.toml");
    assert_contains(&database.unwrap_err(), &["still runs", "still archives"]);
    rig.host("laptop").restore().unwrap();
    assert!(!rig.dir.join("copy").exists() && !rig.dir.join("work").exists());
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn laptop_moves_into_a_patroni_cluster_which_is_lost_and_restored_twice() {
    needs!(CURL, HOSTS, PATRONI, PGBACKREST);
    // Patroni's hosts have a /dev/shm of their own.
    let dir = tempfile::tempdir_in("/tmp").unwrap();
    let network = Network::create_in(dir.path(), &["laptop", "both1", "both2", "sw3", "db3"]).unwrap();
    let rig = Rig { network, dir: dir.path().to_owned() };
    install(&rig);

    let laptop = rig.start("laptop", "up", "exec seawall up");
    let mut client = Client::sign_up(&rig);
    client.write("on-laptop");
    stop(laptop);

    let members = move_in(&rig);
    let _processes = rig.up("");
    rig.wait_until_healthy();
    client.origin = "https://sw3";
    client.admin = format!("Bearer {}", rig.run("laptop", "cat cluster/admin.token"));
    client.assert_state(&["on-laptop"]);

    let primary = rig.primary(&members);
    rig.beside(primary, &format!("seawall backup setup {BACKUP_CONFIG}"));
    rig.beside(primary, &format!("seawall backup run --only postgres {BACKUP_CONFIG}"));
    client.write("in-cluster");
    rig.archive(primary);
    let until = format!("--until {}", mark());
    client.write("a-mistake");
    rig.archive(primary);
    assert_refused_while_it_runs(&rig);

    // The file store and one host's backups are lost too.
    rig.lose_hosts();
    rig.run("laptop", "rm -r files/* backups/data-sw3");
    assert_contains(&rig.restore("sw3", &until), &["stays empty", "backup of both1", "files restore"]);
    assert_contains(&rig.restore("db3", &until), &["Patroni copies it from both1"]);
    assert_contains(&rig.restore("both2", &until), &["from snapshot", "Patroni copies it from both1"]);
    assert_contains(&rig.restore("both1", &until), &["from backup", "seawall cluster apply"]);

    // A standby that starts first must not create a database.
    let _processes = rig.up("");
    let early = rig.start_patroni("db3");
    rig.retry("tail -n 1 db3/patroni.stderr | grep 'waiting for leader to bootstrap'");
    let members = [early, rig.start_patroni("both1"), rig.start_patroni("both2")];
    let primary = rig.primary(&members);
    rig.run("sw3", &format!("{AS_SEAWALL} seawall files restore {}", files_of("sw3")));
    rig.wait_until_healthy();
    client.assert_state(&["on-laptop", "in-cluster"]);

    // Without a `backup setup` or a new backup of PostgreSQL in between.
    client.write("once-restored");
    rig.archive(primary);
    rig.lose_hosts();
    for host in ["both1", "both2", "sw3", "db3"] {
        rig.restore(host, "--take-over");
    }

    let members = DATABASE_HOSTS.map(|host| rig.start_patroni(host));
    let _processes = rig.up("");
    let primary = rig.primary(&members);
    for member in &members {
        rig.beside(member, &format!("seawall backup setup --take-over {BACKUP_CONFIG}"));
    }
    rig.wait_until_healthy();
    client.write("twice-restored");
    client.assert_state(&["on-laptop", "in-cluster", "once-restored", "twice-restored"]);
    for verb in ["run", "verify"] {
        rig.beside(primary, &format!("seawall backup {verb} --only postgres {BACKUP_CONFIG}"));
    }
}
