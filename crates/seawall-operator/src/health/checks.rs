//! Each kind of finding. docs/operations/health.md lists the same codes.

use serde::Serialize;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Check {
    pub code: &'static str,
    pub remedy: &'static str,
    #[serde(skip)]
    pub exit: Exit,
}

/// When `seawall status` fails on a finding. Upgrade scripts wait for that command, so a new check of Seawall
/// itself is `IfDataAtRisk`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Always,
    /// Always, and its JSON lists the message under `problems`.
    AsProblem,
    IfDataAtRisk,
    /// Like `AsProblem`, for a user's service, which may be down on purpose.
    UnlessIgnored,
}

impl Exit {
    pub(super) fn may_be_ignored(self) -> bool {
        matches!(self, Exit::IfDataAtRisk | Exit::UnlessIgnored)
    }
}

macro_rules! checks {
    ($($name:ident = $code:literal, $exit:ident, $remedy:literal;)*) => {
        $(pub const $name: Check = Check { code: $code, remedy: $remedy, exit: Exit::$exit };)*
        pub const ALL: &[Check] = &[$($name),*];
    };
}

checks! {
    INSTANCE_DOWN = "instance-down", Always,
        "Read its log, and start `seawall up` there; `seawall cluster apply` installs and starts a cluster's hosts. \
         For a host that is lost, run `seawall cluster replace OLD NEW`.";
    INSTANCE_DEGRADED = "instance-degraded", IfDataAtRisk,
        "Repair the cause that it names. See docs/troubleshooting.md.";
    INSTANCE_UNKNOWN = "instance-unknown", IfDataAtRisk,
        "Wait for the first probe, or use a token with the scope `all:metrics`.";
    INSTANCE_NOT_ROUTED = "instance-not-routed", AsProblem,
        "Check `discovery.registry` and `discovery.token_file` on that host, and read its log.";
    NO_ACTIVE_INSTANCE = "no-active-instance", AsProblem,
        "Check that its instances reach the database, and that not all are `follower_only`.";
    SERVICE_DOWN = "service-down", UnlessIgnored,
        "For an application, run `seawall apps NAME` and `seawall logs NAME`. Otherwise run `seawall balancer \
         backends`, and start its instances.";
    SERVICE_INSTANCES = "service-instances", UnlessIgnored,
        "Wait for the instances that are starting, or find the cause with `seawall apps NAME` and `seawall logs NAME`.";
    SERVICE_DEGRADED = "service-degraded", IfDataAtRisk,
        "Run `seawall balancer backends`, then restore or remove those that are down.";
    FILE_STORE_BLOCKED = "file-store-blocked", AsProblem,
        "Read the log, then run `seawall files restore` or `seawall installation take-over`.";
    FILE_STORE_UNREACHABLE = "file-store-unreachable", IfDataAtRisk,
        "Read that host's log, and check the storage at `chat.files.url` or `feed.files.url`.";
    HISTORY_UNAVAILABLE = "history-unavailable", IfDataAtRisk,
        "Run `nodetool status` and start the missing nodes. Check `[chat.history]` on that host, and read its log.";
    HISTORY_DAMAGED = "history-damaged", IfDataAtRisk,
        "Check `chat.history.nodes` and `chat.history.keyspace`, then run `seawall history restore`.";
    HISTORY_NODE_DOWN = "history-node-down", IfDataAtRisk,
        "Run `nodetool status`, and start or replace that node before you stop another.";
    HISTORY_STALLED = "history-stalled", IfDataAtRisk,
        "Read `error` in chat's `/api/admin/history`. After a restore, run `seawall history restore --take-over`.";
    SHARD_MISSING = "shard-missing", AsProblem,
        "Put the file back, or restore a backup. See docs/storage/restore.md.";
    REGISTRY_UNREADABLE = "registry-unreadable", AsProblem,
        "Start a registry, or correct `discovery.registry` and `discovery.token_file`.";
    REGISTRY_NO_LEADER = "registry-no-leader", AsProblem,
        "Start a majority of its servers. See docs/troubleshooting.md#the-registry-has-no-leader.";
    REGISTRY_MEMBER_FAILED = "registry-member-failed", AsProblem,
        "Start it. If it is lost, run `seawall cluster replace OLD NEW` or `seawall cluster remove HOST`.";
    REGISTRY_QUORUM = "registry-quorum", IfDataAtRisk,
        "Stop no other host. Start the missing voters with `seawall cluster apply`, or add one with `seawall \
         cluster add HOST`.";
    DATABASE_UNKNOWN = "database-unknown", IfDataAtRisk,
        "If the primary has just failed, wait for the failover and ask again. Otherwise pass the hosts' \
         configuration with `--config`, on a machine that reaches PostgreSQL.";
    DATABASE_NO_PRIMARY = "database-no-primary", IfDataAtRisk,
        "Start PostgreSQL or promote a standby. With Patroni, `patronictl list` and its log say what it waits \
         for.";
    DATABASE_TWO_PRIMARIES = "database-two-primaries", IfDataAtRisk,
        "Stop the server with the older timeline and keep its files, then rebuild it as a standby.";
    DATABASE_ONE_COPY = "database-one-copy", IfDataAtRisk,
        "Start a standby. With synchronous replication, commits wait until then.";
    DATABASE_SYNCHRONOUS_CLIENT = "database-synchronous-client", IfDataAtRisk,
        "Stop that client until `synchronous_standby_names` names a standby, or a failover can lose commits. Run \
         `pg_basebackup` with `--no-slot`.";
    DATABASE_STANDBY = "database-standby", IfDataAtRisk,
        "Start it, as `seawall cluster apply` does, and check its log, disk and network. If it cannot catch up, \
         run `patronictl reinit`.";
    DATABASE_WRITES_HELD = "database-writes-held", IfDataAtRisk,
        "Run `seawall region status`, and repair the link to that region or its standbys.";
    BACKUP_FAILING = "backup-failing", Always,
        "Read that host's log, and run `seawall backup verify` there. See docs/troubleshooting.md#backups-fail.";
    BACKUP_OFF = "backup-off", IfDataAtRisk,
        "Set `backup.url`. See docs/storage/backup.md.";
    POSTGRES_BACKUP_UNKNOWN = "postgres-backup-unknown", IfDataAtRisk,
        "Set `backup.url` in `settings.toml` and run `seawall cluster apply`, or without Patroni run `seawall backup \
         schedule` on each database host. If something else takes the backups, add this code to \
         `operator.ignore_findings`.";
    POSTGRES_BACKUP_FAILING = "postgres-backup-failing", IfDataAtRisk,
        "On the primary, run `seawall backup setup`, then `seawall backup run` and `seawall backup verify` with \
         `--only postgres`.";
    POSTGRES_BACKUP_OVERDUE = "postgres-backup-overdue", IfDataAtRisk,
        "Check that `seawall backup schedule` runs on the primary, and read its log.";
    HOST_UNKNOWN = "host-unknown", IfDataAtRisk,
        "Upgrade the host if it runs 0.2.0 or older. Otherwise use a token with the scope `all:metrics`.";
    CLOCK_OFFSET = "clock-offset", IfDataAtRisk,
        "Synchronise its clock, for example with `timedatectl set-ntp true`.";
    DISK_SPACE = "disk-space", IfDataAtRisk,
        "Free some space, or enlarge the volume. See docs/storage/retention.md.";
    DISK_FAILING = "disk-failing", IfDataAtRisk,
        "Check `dmesg` and `iostat -x` there, and whether a snapshot has left the file system frozen.";
    CERTIFICATE_EXPIRY = "certificate-expiry", IfDataAtRisk,
        "Run `seawall cluster rotate ca`, replace a certificate of your own, or find the failed ACME renewal in \
         the log.";
    DATABASE_CERTIFICATE = "database-certificate", IfDataAtRisk,
        "Check `systemctl status seawall-renew` there, run `seawall cluster rotate ca`, or replace a certificate \
         of your own.";
    VERSIONS_DIFFER = "versions-differ", IfDataAtRisk,
        "Finish the upgrade with `seawall cluster apply`.";
    SETTINGS_DIFFER = "settings-differ", IfDataAtRisk,
        "Compare `seawall config explain KEY` on those hosts. Set the key in `settings.toml`, and run `seawall \
         cluster apply`.";
    SETTINGS_NOT_APPLIED = "settings-not-applied", IfDataAtRisk,
        "Run `seawall config check` there, then send SIGHUP. If this remains, restart the process.";
}

/// Why `entry`, which should be `CODE` or `CODE:SUBJECT`, cannot be ignored.
pub(crate) fn refuse_ignoring(entry: &str) -> Option<String> {
    let code = entry.split_once(':').map_or(entry, |(code, _)| code);
    match ALL.iter().find(|check| check.code == code) {
        Some(check) if check.exit.may_be_ignored() => None,
        Some(_) => Some(format!("{code} cannot be ignored; remove it")),
        None => Some(format!("unknown code {code:?}; `seawall doctor` shows each finding's code")),
    }
}
