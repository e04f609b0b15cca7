//! Makes a running server archive its WAL to the repository.

use std::fs;
use std::io::ErrorKind;

use serde::Deserialize;

use super::process::POLL_INTERVAL;
use super::record::Outcome;
use super::server::Server;
use super::{Error, PgBackRest, Stage};

/// Polls for a reloaded configuration to take effect: at least 10 s.
const RELOAD_POLLS_MAX: usize = 500;

/// How far [`PgBackRest::setup`] got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setup {
    /// A WAL segment has reached the repository.
    Archiving,
    /// The server is a standby, and will archive once it is promoted.
    Standby,
    /// `archive_mode` takes effect only when the server restarts.
    NeedsRestart,
    /// Patroni owns the server's settings, and lacks those of [`super::Postgres::server_settings`].
    NeedsPatroni,
}

#[derive(Deserialize)]
pub(super) struct State {
    pub(super) is_standby: bool,
    /// 0 on a standby.
    pub(super) timeline: u32,
    /// How far the WAL is on disk. Empty on a standby.
    pub(super) position: String,
    /// As [`super::record`] stores it.
    pub(super) needs_verify_retry: bool,
    mode: String,
    command: String,
    library: String,
    timeout: String,
    wal_level: String,
}

impl State {
    pub(super) fn read(server: &Server) -> Result<State, Error> {
        let sql = "SELECT pg_is_in_recovery() AS is_standby, current_setting('archive_mode') AS mode,
            current_setting('archive_command') AS command, current_setting('wal_level') AS wal_level,
            coalesce(current_setting('archive_library', true), '') AS library,
            CASE WHEN pg_is_in_recovery() THEN 0
                ELSE ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint END AS timeline,
            CASE WHEN pg_is_in_recovery() THEN '' ELSE pg_current_wal_flush_lsn()::text END AS position,
            EXISTS (SELECT FROM pg_roles WHERE rolname = 'seawall_backup_status'
                AND shobj_description(oid, 'pg_authid') LIKE '%needs_verify_retry\": true%') AS needs_verify_retry,
            (SELECT setting FROM pg_settings WHERE name = 'archive_timeout') AS timeout";
        let row = server.query("postgres", sql)?.pop();
        row.ok_or(Error::Output { command: "psql", reason: "no row".to_owned() })
    }

    fn has(&self, settings: &[(&str, String); 3]) -> bool {
        [&self.mode, &self.command, &self.timeout] == settings.each_ref().map(|(_, value)| value)
    }
}

impl PgBackRest {
    /// Writes pgBackRest's configuration, creates the stanza, turns archiving on and tests it. It can be repeated.
    ///
    /// It refuses a restored server while the original archives. With `takes_over`, this server supersedes any other.
    pub fn setup(&self, takes_over: bool, report: &dyn Fn(Stage)) -> Result<Setup, Error> {
        let postgres = &self.config.postgres;
        let server = self.server()?;
        let state = State::read(&server)?;
        let settings = postgres.server_settings();
        let is_patroni = postgres.data_dir.join("patroni.dynamic.json").exists();
        if !is_patroni {
            refuse_conflicts(&state, &postgres.config_file().display().to_string())?;
        }

        self.runner.create_dir(&postgres.work_dir)?;
        // First, so that wrong credentials or a wrong passphrase never replace a configuration that works.
        self.open_repository(&server, &state).map_err(|error| self.explain_denial(error))?;
        if !takes_over {
            self.require_own_config()?;
            if !state.is_standby {
                self.require_sole_primary(state.timeline, report)?;
            }
        }
        self.runner.write(&postgres.config_file(), self.options.render(postgres))?;

        if !state.has(&settings) {
            if is_patroni {
                return Ok(Setup::NeedsPatroni);
            }
            let changes = settings.iter().map(|(name, value)| format!("ALTER SYSTEM SET {name} = '{value}'"));
            let statements: Vec<String> = changes.chain(["SELECT pg_reload_conf()".to_owned()]).collect();
            server.execute("postgres", &statements)?;
            if state.mode != "on" {
                return Ok(Setup::NeedsRestart);
            }
            wait_for_reload(&server, &settings)?;
        }
        if state.is_standby {
            return Ok(Setup::Standby);
        }

        self.run_on(&server, "check", &[])?;
        if takes_over {
            self.record_take_over(state.timeline)?;
        }
        self.record(Outcome::Archiving, Some(&self.info()?));
        Ok(Setup::Archiving)
    }

    fn open_repository(&self, server: &Server, state: &State) -> Result<(), Error> {
        if let Some(directory) = &self.options.directory {
            self.runner.create_dir(directory)?;
        }
        if state.is_standby { self.info().map(drop) } else { self.create_stanza(server) }
    }

    /// A shared directory is usually private to the user of `seawall up`, which created it.
    fn explain_denial(&self, error: Error) -> Error {
        let Some(directory) = &self.options.directory else { return error };
        let is_denied = match &error {
            Error::Io { source, path, .. } => {
                source.kind() == ErrorKind::PermissionDenied && path == directory
            }
            Error::Failed { message, .. } | Error::Repository(message) => {
                message.contains("Permission denied") && message.contains(&*directory.to_string_lossy())
            }
            _ => false,
        };
        if is_denied { self.runner.no_access(directory) } else { error }
    }

    fn create_stanza(&self, server: &Server) -> Result<(), Error> {
        match self.run_on(server, "stanza-create", &[]) {
            // Upgrading the stanza by itself would let a new, empty server take the place of a lost one.
            Err(Error::Failed { message, .. }) if message.contains("do not match the database") => {
                Err(Error::Setup(format!(
                    "the stanza {} holds the backups of another server or major version; restore them, or \
                     choose a new backup.postgres.stanza",
                    self.config.postgres.stanza
                )))
            }
            other => other.map(drop),
        }
    }

    /// Fails unless the server archives to the repository that this configuration names.
    pub(super) fn require_setup(&self, state: &State) -> Result<(), Error> {
        let postgres = &self.config.postgres;
        let installed = fs::read_to_string(postgres.config_file()).unwrap_or_default();
        let wanted = self.options.render(postgres);
        // Release 0.2.0 wrote the file without this line.
        let is_installed = installed == wanted || installed == wanted.replace("log-level-stderr=warn\n", "");
        let is_current = is_installed && state.has(&postgres.server_settings());
        if is_current { Ok(()) } else { Err(Error::NotSetUp) }
    }
}

fn refuse_conflicts(state: &State, config_file: &str) -> Result<(), Error> {
    let is_foreign = state.mode != "off" && !state.command.is_empty() && !state.command.contains(config_file);
    let problem = if state.wal_level == "minimal" {
        "archiving needs wal_level = replica or logical"
    } else if is_foreign || !state.library.is_empty() {
        // The command is not quoted, because it may hold a secret.
        "the server already archives its WAL elsewhere; to replace that, clear archive_command and archive_library"
    } else {
        return Ok(());
    };
    Err(Error::Setup(problem.to_owned()))
}

fn wait_for_reload(server: &Server, settings: &[(&str, String); 3]) -> Result<(), Error> {
    for _ in 0..RELOAD_POLLS_MAX {
        if State::read(server)?.has(settings) {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(Error::Setup("the server's command line overrides archive_command or archive_timeout".to_owned()))
}
