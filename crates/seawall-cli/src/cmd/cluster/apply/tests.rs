//! Plans for directories that `cluster init` wrote. The scenario `deployment` runs them on real hosts.

use std::fs;

use clap::Parser;
use tempfile::TempDir;

use super::effect::Action;
use super::survey::{NO_REVISION, UnitState, digest};
use super::*;
use crate::cmd::cluster::init::{self, InitArgs};

const CONFIG: &str = "/etc/seawall/seawall.toml";
const PATRONI: &str = "patroni/a.test/config.yml";

#[derive(Parser)]
struct Init {
    #[command(flatten)]
    args: InitArgs,
}

struct Cluster(TempDir);

impl Cluster {
    fn new(args: &str) -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let fixed = ["init", "--domain", "example.test", "--out", dir.path().to_str().unwrap()];
        init::run(&Init::parse_from(fixed.into_iter().chain(args.split(' '))).args).unwrap();
        Cluster(dir)
    }

    fn with_backups() -> Cluster {
        Cluster::new("--patroni a.test,b.test,c.test --backup-url /srv/backups a.test")
    }

    fn hosts(&self) -> Result<Vec<Host>, Failure> {
        render::hosts(self.0.path(), &Manifest::read(self.0.path())?)
    }

    fn first_host(&self) -> Host {
        self.hosts().unwrap().remove(0)
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.0.path().join(file), text).unwrap();
    }

    /// The first host while `file` has `new` in place of `old`.
    fn with_edit(&self, file: &str, old: &str, new: &str) -> Host {
        let text = fs::read_to_string(self.0.path().join(file)).unwrap();
        assert!(text.contains(old), "{file} lacks {old}");
        self.write(file, &text.replacen(old, new, 1));
        let host = self.first_host();
        self.write(file, &text);
        host
    }
}

/// The state of `host` after a complete run.
fn installed(host: &Host) -> Survey {
    let mut found = Survey { revision: "known".into(), ..Survey::default() };
    for role in &host.roles {
        role.files.iter().for_each(|(path, file)| put(&mut found, path, file));
        let record = role.files.iter().map(|(path, file)| (path.clone(), digest(file)));
        found.records.insert(role.kind.name().into(), record.collect());
        let running = UnitState { is_active: true, is_enabled: true, ..UnitState::default() };
        found.units.extend(role.units.iter().map(|unit| (unit.name.clone(), running)));
    }
    found
}

fn put(found: &mut Survey, path: &str, contents: &[u8]) {
    found.digests.insert(path.into(), digest(contents));
    if [".toml", ".yml", ".service"].iter().any(|suffix| path.ends_with(suffix)) {
        found.texts.insert(path.into(), contents.into());
    }
}

fn actions(host: &Host, found: &Survey) -> String {
    let plan = Plan::new(host, found, None);
    let actions = plan.steps.iter().flat_map(|step| &step.actions);
    Vec::from_iter(actions.map(|(unit, action)| format!("{} {}", action.name(), unit.name)))
        .join(", ")
        .replace(".service", "")
}

fn conflicts(host: &Host, found: &Survey) -> String {
    Plan::new(host, found, None)
        .conflicts(&History { revisions: vec!["known".into()], ..History::default() })
        .concat()
}

#[test]
fn a_unit_restarts_only_if_a_reload_does_not_suffice() {
    let cluster = Cluster::with_backups();
    let found = installed(&cluster.first_host());
    assert!(Plan::new(&cluster.first_host(), &found, None).steps.is_empty());
    for (file, old, new, expected) in [
        (settings::FILE, "", "feed.sign_up = 'closed'\n", "restart seawall"),
        (settings::FILE, "", "[[balancer.route]]\nhost = 'shop.test'\nservice = 'shop'\n", "reload seawall"),
        (settings::FILE, "", "operator.alerts.interval = '5s'\n", "reload seawall"),
        (settings::FILE, "", "balancer.workers = 3\n", "restart seawall"),
        (settings::FILE, "", "backup.snapshot_every = '2h'\n", "restart seawall, restart seawall-backup"),
        ("a.test/seawall.toml", "", "# A comment.\n", ""),
        ("a.test/seawall.service", "RestartSec=1s", "RestartSec=2s", "restart seawall"),
        ("a.test/raft.key", "", "0", "reload seawall"),
        (PATRONI, "token: \"", "token: \"0", "reload patroni"),
        (PATRONI, "ttl: 20", "ttl: 30", ""),
        (PATRONI, "    ssl: ", "    shared_buffers: 1GB\n    ssl: ", "restart patroni"),
    ] {
        let host = cluster.with_edit(file, old, new);
        assert_eq!(actions(&host, &found), expected, "{file}: {new}");
        assert_eq!(conflicts(&host, &found), "");
    }
}

#[test]
fn an_application_changes_by_a_reload_that_shows_no_variable() {
    let cluster = Cluster::with_backups();
    cluster.write("shop.env", "KEY=old");
    cluster.write(
        settings::FILE,
        "[app.shop]\ncommand = ['/only/on/hosts']\nhost = 'shop.test'\nenv_file = 'shop.env'\nenv.CA_FILE = 'old'",
    );
    let found = installed(&cluster.first_host());

    for file in ["shop.env", settings::FILE] {
        let host = cluster.with_edit(file, "old", "s3cret");
        assert_eq!(actions(&host, &found), "reload seawall", "{file}");
        assert!(!Plan::new(&host, &found, None).describe().concat().contains("s3cret"), "{file}");
    }
}

#[test]
fn only_changes_from_elsewhere_are_conflicts() {
    let cluster = Cluster::with_backups();
    let old = cluster.first_host();
    let new = cluster.with_edit(settings::FILE, "", "feed.sign_up = 'closed'\n");

    let mut found = installed(&old);
    put(&mut found, "/etc/patroni/server.pem", b"renewed on the host");
    assert!(Plan::new(&old, &found, None).steps.is_empty());
    let reissued = cluster.with_edit("patroni/a.test/server.pem", "", "\n");
    assert_eq!(actions(&reissued, &found) + &conflicts(&reissued, &found), "reload patroni");

    found.revision = "other".into();
    assert_eq!(conflicts(&old, &found), "");
    assert!(conflicts(&new, &found).contains("another copy"));

    let by_hand = Survey { revision: NO_REVISION.into(), records: Default::default(), ..installed(&old) };
    for mut found in [installed(&old), by_hand] {
        assert_eq!(conflicts(&new, &found), "");
        put(&mut found, CONFIG, b"log.level = 'debug'");
        assert!(conflicts(&new, &found).contains("seawall.toml was changed on the host"));
    }
}

#[test]
fn an_edit_on_the_host_takes_effect_once_the_directory_has_it() {
    let cluster = Cluster::with_backups();
    let mut found = installed(&cluster.first_host());
    let new = cluster.with_edit(settings::FILE, "", "feed.sign_up = 'closed'\n");
    put(&mut found, CONFIG, &new.roles[0].files[CONFIG]);
    assert_eq!(actions(&new, &found) + &conflicts(&new, &found), "restart seawall");
}

#[test]
fn archive_settings_reach_patroni() {
    let settings = "[backup]\nurl = '/srv/b'\npostgres = { archive_timeout = '5s', stanza = 'other' }\n";
    for cluster in [Cluster::with_backups(), Cluster::new("--patroni a.test,b.test,c.test a.test")] {
        let host = cluster.with_edit(settings::FILE, "", settings);
        let text = str::from_utf8(&host.roles[1].files["/etc/patroni/config.yml"]).unwrap();
        let get = |key| seawall_deploy::yaml::get(text, key).unwrap();
        assert_eq!(get("postgresql.parameters.archive_timeout"), "5");
        assert!(get("postgresql.recovery_conf.restore_command").contains("pgbackrest.conf other %f"));
    }
}

#[test]
fn an_archive_is_skipped_only_if_it_does_not_respond() {
    // The results of pgBackRest's calls, and the exit codes of two requests.
    for (results, expected) in
        [("0 1", [0, 1]), ("1 0", [1, 0]), ("124 1 0 0", [0, 0]), ("124 137 0", [1, 1])]
    {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("results"), results).unwrap();
        let timeout = "timeout() { read -r next rest <results; echo $rest >results; return $next; }";
        let script = format!("{timeout}\n{}", seawall_deploy::patroni::ARCHIVE_GET);
        let mut shell = std::process::Command::new("sh");
        shell.current_dir(&dir).args(["-c", &script, "sh", "config", "stanza", "file", "destination"]);
        assert_eq!([(); 2].map(|()| shell.status().unwrap().code().unwrap()), expected, "{results}");
    }
}

#[test]
fn the_archive_is_not_asked_for_a_history_that_the_server_has() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("pg_wal")).unwrap();
    for file in ["00000002.history", "segment"] {
        fs::write(dir.path().join("pg_wal").join(file), "contents").unwrap();
    }

    let script = format!("timeout() {{ return 0; }}\n{}", seawall_deploy::patroni::ARCHIVE_GET);
    for (file, is_fetched) in [("00000002.history", false), ("00000003.history", true), ("segment", true)] {
        let mut shell = std::process::Command::new("sh");
        shell.current_dir(&dir).args(["-c", &script, "sh", "config", "stanza", file, "destination"]);
        assert_eq!(shell.status().unwrap().success(), is_fetched, "{file}");
    }
}

#[test]
fn a_copy_in_progress_has_no_slot_even_in_an_older_cluster() {
    let cluster = Cluster::with_backups();
    let older = cluster.with_edit(PATRONI, "- checkpoint: fast\n    - no-slot", "checkpoint: fast");
    for host in [older, cluster.first_host()] {
        let text = str::from_utf8(&host.roles[1].files["/etc/patroni/config.yml"]).unwrap();
        assert!(text.contains("  basebackup:\n    - checkpoint: fast\n    - no-slot\n"));
    }
}

#[test]
fn a_step_of_the_wall_clock_reaches_the_log_but_not_patroni() {
    seawall_testkit::needs!(PYTHON);
    let host = Cluster::with_backups().first_host();
    let module = str::from_utf8(&host.roles[1].files["/etc/patroni/sitecustomize.py"]).unwrap();
    let script = "
import sys, time
wall = 5000
time.time = lambda: wall
exec(sys.argv[1], {})
wall = 1000
for name in ['patroni.ha', 'logging']:
    print(eval('time.time() >= 5000', {'__name__': name, 'time': time}))";
    let output = seawall_testkit::needs::command("python3").args(["-c", script, module]).output().unwrap();
    assert_eq!(output.stdout, b"True\nFalse\n", "{output:?}");
}

/// Debian's interpreter, which has Patroni's modules, with the environment of Patroni's unit.
fn python_of_patroni() -> std::process::Command {
    let mut python = seawall_testkit::needs::command("/usr/bin/python3");
    python.arg("-B").env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/src/cmd/cluster/apply"));
    python
}

#[test]
fn a_stopping_primary_does_not_claim_to_lead() {
    seawall_testkit::needs!(PATRONI);
    let script = "
from unittest.mock import Mock
from patroni.ha import Ha
for state in ['running', 'stopping']:
    ha = Mock(is_paused=lambda: False)
    ha.state_handler.state = state
    Ha._handle_dcs_error(ha)
    print(ha.check_failsafe_topology.called)";
    let output = python_of_patroni().args(["-c", script]).output().unwrap();
    assert_eq!(output.stdout, b"True\nFalse\n", "{output:?}");
}

#[test]
fn a_demoted_primary_hands_over_or_starts_again_once_no_commit_can_be_lost() {
    seawall_testkit::needs!(PATRONI);
    let script = "
from unittest.mock import Mock
from patroni.ha import Ha
for state, is_synchronous, has_lock in [
    ('shut down', True, True), ('in production', True, True),
    ('shut down', False, True), ('in production', False, True), ('shut down', False, False),
]:
    ha = Mock(is_synchronous_mode=lambda: is_synchronous, has_lock=lambda *_: has_lock)
    ha._async_executor.scheduled_action = 'demoting self because DCS is not accessible and I was a leader'
    ha.state_handler = Mock(state='stopping', controldata=lambda: {'Database cluster state': state})
    Ha.handle_long_action_in_progress(ha)
    print(ha.release_leader_key_voluntarily.called, ha.state_handler.is_running().signal_kill.called)";
    let output = python_of_patroni().args(["-c", script]).output().unwrap();
    assert_eq!(
        output.stdout, b"True False\nFalse False\nFalse True\nFalse False\nFalse False\n",
        "{output:?}"
    );
}

#[test]
fn standbys_honour_a_failsafe_claim_until_its_sender_steps_down() {
    seawall_testkit::needs!(PATRONI);
    let script = "
from unittest.mock import Mock
from patroni.dcs import Cluster, Member
from patroni.ha import Failsafe
failsafe = Failsafe(Mock(ttl=3600))
failsafe.update({'name': 'a', 'conn_url': '', 'api_url': ''})
for name, role in [('b', 'replica'), ('a', 'master'), ('a', 'demoted'), ('a', 'replica')]:
    cluster = Cluster.empty()
    cluster.members.append(Member(0, name, None, {'role': role}))
    print(failsafe.update_cluster(cluster).leader_name)";
    let output = python_of_patroni().args(["-c", script]).output().unwrap();
    assert_eq!(output.stdout, b"a\na\nNone\nNone\n", "{output:?}");
}

#[test]
fn patroni_recovers_from_interrupted_work() {
    seawall_testkit::needs!(PATRONI);
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/src/cmd/cluster/apply/tests/patroni_fixes.py");
    let output = python_of_patroni().arg(tests).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn postgresql_is_killed_after_a_crash_of_patroni_unless_it_is_paused() {
    let host = Cluster::with_backups().first_host();
    let drop_in = &host.roles[1].files["/etc/systemd/system/patroni.service.d/00-restart.conf"];
    let drop_in = str::from_utf8(drop_in).unwrap();
    assert!(
        drop_in.contains("=\"SEAWALL_PATRONI_STATE=/var/lib/postgresql/seawall/patroni.dynamic.json\"\n")
    );
    let line = drop_in.lines().find(|line| line.starts_with("ExecStopPost=")).unwrap();
    let script = line.split('\'').nth(1).unwrap().replace("$$", "$").replace("systemctl", "echo");

    let state = tempfile::NamedTempFile::new().unwrap();
    for (status, config, is_killed) in [
        ("KILL", r#"{"pause": false}"#, true),
        ("1", "", true),
        ("0", "{}", false),
        ("", "{}", false),
        ("KILL", r#"{"ttl": 20, "pause": true}"#, false),
    ] {
        fs::write(&state, config).unwrap();
        let mut shell = seawall_testkit::needs::command("/bin/sh");
        shell.args(["-c", &script]).env("EXIT_STATUS", status).env("SEAWALL_PATRONI_STATE", state.path());
        assert_eq!(shell.output().unwrap().stdout.starts_with(b"kill"), is_killed, "{status} {config}");
    }
}

#[test]
fn a_unit_that_an_early_reload_ends_starts_again() {
    let host = Cluster::with_backups().first_host();
    for (role, unit) in host.roles.iter().zip(["seawall", "patroni"]) {
        let path = format!("/etc/systemd/system/{unit}.service.d/00-restart.conf");
        assert!(str::from_utf8(&role.files[&path]).unwrap().contains("\nRestartForceExitStatus=SIGHUP\n"));

        let mut found = installed(&host);
        found.digests.remove(&path);
        assert_eq!(actions(&host, &found), "", "the drop-in needs no restart");
    }
}

#[test]
fn a_file_affects_only_the_keys_with_its_whole_name() {
    let cluster = Cluster::with_backups();
    cluster.write("s3-ca.pem", "");
    cluster.write(settings::FILE, "backup.s3.ca_file = 's3-ca.pem'");
    let found = installed(&cluster.first_host());
    for (file, expected) in
        [("patroni/a.test/ca.pem", ""), ("s3-ca.pem", "restart seawall, restart seawall-backup")]
    {
        assert_eq!(actions(&cluster.with_edit(file, "", "\n"), &found), expected, "{file}");
    }
}

#[test]
fn secrets_that_a_killed_command_has_staged_are_deleted() {
    let cluster = Cluster::with_backups();
    let killed = directory::Staging::new(cluster.0.path()).unwrap();
    let _lock = directory::lock(cluster.0.path()).unwrap();
    assert!(!killed.path().exists());
}

#[test]
fn an_interrupted_change_can_be_finished_or_undone() {
    let cluster = Cluster::with_backups();
    let old = cluster.first_host();
    let new = cluster.with_edit(settings::FILE, "", "feed.sign_up = 'closed'\n");
    let interim = Plan::new(&new, &installed(&old), None).steps[0].interim_record();
    for mut found in [installed(&old), installed(&new)] {
        found.records.insert("seawall".into(), interim.clone());
        found.units.get_mut("seawall.service").unwrap().pending = Some(Action::Restart);
        for wanted in [&old, &new] {
            assert_eq!(actions(wanted, &found) + &conflicts(wanted, &found), "restart seawall");
        }
    }
}

#[test]
fn differences_show_no_secret() {
    let cluster = Cluster::with_backups();
    let found = installed(&cluster.first_host());
    cluster.write("a.test/host.token", "s3cret");
    let route = "[[balancer.route]]\nservice = 'shop'\nheaders = { x-shop = 's3cret' }";
    cluster.write(
        settings::FILE,
        &format!("backup.url = 's3://bucket/prefix'\nlinks.redis.url = 'redis://:s3cret@r.test'\n{route}"),
    );
    let host = cluster.with_edit(PATRONI, "password: \"", "password: \"s3cret");

    let text = Plan::new(&host, &found, None).describe().join("\n");
    for part in [
        "s3://bucket/prefix",
        "service = \"shop\"",
        "+ password = (hidden)",
        "change /etc/seawall/host.token",
    ] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert!(!text.contains("s3cret") && !text.contains("- balancer.route"), "{text}");
}

#[test]
fn bad_settings_are_refused_before_any_connection() {
    let cluster = Cluster::with_backups();
    for (text, part) in [
        ("feed.sign_upp = 'closed'", "sign_upp"),
        ("feed.sign_upp = 'closed'", "merged with settings.toml)"),
        ("[feed", "settings.toml:1"),
        ("up.advertise = 'x'", "set it in each HOST/seawall.toml"),
        ("backup.identity_file = 'ca.key'", "cannot be sent"),
        ("backup.identity_file = '../key'", "cannot be sent"),
        ("backup.identity_file = 'absent'", "absent"),
    ] {
        cluster.write(settings::FILE, text);
        let error = cluster.hosts().err().unwrap().to_string();
        assert!(error.contains(part) && !error.contains(".new-"), "{error}");
    }
}

#[test]
fn status_reads_a_hosts_file_with_the_settings_unless_they_are_invalid() {
    let cluster = Cluster::with_backups();
    let dir = cluster.0.path().canonicalize().unwrap();
    let load = |text: &str| {
        cluster.write(settings::FILE, text);
        let config = crate::config::Config::load_without_environment(&dir.join("a.test/seawall.toml"));
        settings::with_settings(config.unwrap(), &[])
    };

    let ignore = "operator.ignore_findings = ['clock-offset']";
    assert_eq!(load(ignore).operator.ignore_findings, ["clock-offset"]);
    assert!(load(&format!("{ignore}\nlog.levell = 'info'")).operator.ignore_findings.is_empty());

    for file in ["phrase", "a.test/phrase"] {
        cluster.write(file, "secret");
        let config = load("backup.postgres.passphrase_file = 'phrase'");
        assert_eq!(config.backup.postgres.passphrase_file, dir.join(file));
    }
}

#[test]
fn unit_is_relaxed_only_for_applications() {
    const DROP_IN: &str = "/etc/systemd/system/seawall.service.d/applications.conf";
    let cluster = Cluster::with_backups();
    let before = cluster.first_host();
    let unit = String::from_utf8_lossy(&before.roles[0].files["/etc/systemd/system/seawall.service"]);
    assert!(unit.contains("\nMemoryDenyWriteExecute=yes\n"));
    assert!(!before.roles[0].files.contains_key(DROP_IN));

    cluster.write(settings::FILE, "[app.shop]\ncommand = ['npm', 'start']");
    let host = cluster.first_host();
    assert!(host.roles[0].files.contains_key(DROP_IN));
    assert_eq!(actions(&host, &installed(&before)), "restart seawall");
}

#[test]
fn backups_can_be_turned_on_later() {
    let cluster = Cluster::new("--patroni a.test,b.test,c.test a.test");
    let found = installed(&cluster.first_host());
    cluster.write("passphrase", "words");
    cluster.write(settings::FILE, "[backup]\nurl = '/srv/100% b'\npostgres.passphrase_file = 'passphrase'");

    let host = cluster.first_host();
    assert_eq!(actions(&host, &found), "restart seawall, restart patroni, start seawall-backup");
    assert_eq!(host.roles[1].files["/etc/patroni/passphrase"], b"words");
    let drop_in = &host.roles[0].files["/etc/systemd/system/seawall.service.d/directories.conf"];
    assert!(drop_in.ends_with(b"ReadWritePaths=\"-/srv/100%% b\"\n"));
}

#[test]
fn regions_get_a_global_registry_and_units_for_each_database() {
    let region = |name| {
        format!(
            "[[region]]\nname = '{name}'\nshare = 1\nhosts = ['{name}.test']\ndatabases = ['{name}.test']\n"
        )
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, region("us") + &region("eu") + "[witness]\nhost = 'witness.test'").unwrap();
    let hosts =
        Cluster::new(&format!("--backup-url /srv/b --regions {}", file.path().display())).hosts().unwrap();

    let mut found = installed(&hosts[0]);
    found.digests.remove("/etc/systemd/system/patroni@us.service.d/00-restart.conf").unwrap();
    assert_eq!(actions(&hosts[0], &found), "", "the drop-in needs no restart");

    assert_eq!(hosts[0].roles[1].files["/etc/patroni/members-us"], b"us.test\neu.test\n");
    assert_eq!(hosts[0].roles[1].files["/etc/patroni/members-eu"], b"eu.test\nus.test\n");
    assert_eq!(hosts[0].observers, ["eu.test"]);
    assert_eq!(
        actions(&hosts[0], &Survey::default()).replace("start ", ""),
        "seawall, seawall-relay, seawall-renew, patroni@us, seawall-backup-us, patroni@eu, seawall-backup-eu, seawall-global"
    );
    assert_eq!(actions(&hosts[2], &Survey::default()), "start seawall-global");
}

#[test]
fn only_two_sites_get_the_gate_and_it_needs_no_restart() {
    let region =
        |name| format!("[[region]]\nname = '{name}'\nhosts = ['{name}.test']\ndatabases = ['{name}.test']\n");
    for (more, has_gate) in [("", true), ("[witness]\nhost = 'witness.test'", false)] {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, region("us") + &region("eu") + more).unwrap();
        let args = format!("--regions {} --backup-url s3://bucket/backups", file.path().display());
        let host = Cluster::new(&args).first_host();

        let mut found = installed(&host);
        for path in ["/etc/systemd/system/patroni@us.service.d/00-gate.conf", "/etc/patroni/regions.toml"] {
            assert_eq!(found.digests.remove(path).is_some(), has_gate, "{path}");
        }
        assert_eq!(actions(&host, &found), "");
    }
}
