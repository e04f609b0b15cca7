//! Replaces the passwords of the databases that Patroni runs.
//!
//! A role has one password at a time, and so has Patroni: each of its roles alternates with a twin. Seawall instead
//! tries both passwords for one role, because it must be able to end the sessions of its other processes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use seawall_deploy::authority::CA_CERTIFICATE;
use seawall_deploy::{patroni, random_hex, yaml};
use seawall_net::key_ring::KeyRing;
use serde::{Deserialize, Serialize};

use super::layout::{self, Layout, Server};
use super::state::{Pair, Phase};
use super::step::{Login, Request, Step};
use super::{Change, Steps, keys};
use crate::cmd::backup::postgres::ROLES_SCRIPT;
use crate::exit::Failure;

pub(super) const NOT_OURS: &str =
    "this cluster was created without --patroni; see \"Your own database\" in docs/operations/secrets.md";

const PASSWORD_FILE: &str = "postgres.password";
const BOOTSTRAP_SCRIPT: &str = "bootstrap.sql";
/// Seawall's role and its database.
const OWNER: &str = "seawall";
const TWIN_SUFFIX: &str = "_b";

// Sections of Patroni's configuration.
const REPLICATION: &str = "postgresql.authentication.replication";
const REWIND: &str = "postgresql.authentication.rewind";
const API: &str = "restapi.authentication";

/// No standby may be there to confirm the commit, and the passwords must stay out of the log.
const SCRIPT_START: &str = "-- Written by `seawall cluster rotate`.\n\
    SET synchronous_commit = local;\nSET log_statement = none;\nSET log_min_duration_statement = -1;\n\
    SET log_min_error_statement = panic;\nSET password_encryption = 'scram-sha-256';\nBEGIN;\n";
/// What Patroni grants to the role of `pg_rewind`.
const REWIND_FUNCTIONS: &str = "pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), \
    pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean)";

#[derive(Serialize, Deserialize)]
pub(super) struct DatabaseChange {
    owner_password: Pair<String>,
    replication: Pair<Login>,
    rewind: Pair<Login>,
    api: Pair<Login>,
}

impl DatabaseChange {
    pub(super) fn plan(layout: &Layout) -> Result<DatabaseChange, Failure> {
        let servers = layout.servers()?;
        let server = servers.first().ok_or_else(|| Failure::Usage(NOT_OURS.to_owned()))?;
        let old = KeyRing::parse(&layout.hosts[0].read(PASSWORD_FILE)?).current().to_owned();
        let api = login(server, API)?;

        Ok(DatabaseChange {
            owner_password: Pair { old, new: random_hex()? },
            replication: with_twin(login(server, REPLICATION)?)?,
            rewind: with_twin(login(server, REWIND)?)?,
            api: Pair { new: Login { user: api.user.clone(), password: random_hex()? }, old: api },
        })
    }

    fn script(&self, phase: Phase) -> String {
        let password = literal(self.owner_password.valid(phase)[0]);
        let mut sql = format!("{SCRIPT_START}ALTER ROLE {OWNER} PASSWORD {password};\n");
        for login in self.replication.valid(phase) {
            sql +=
                &set_role(&login.user, &format!("LOGIN REPLICATION PASSWORD {}", literal(&login.password)));
        }
        for login in self.rewind.valid(phase) {
            sql += &set_role(&login.user, &format!("LOGIN PASSWORD {}", literal(&login.password)));
            sql += &format!("GRANT EXECUTE ON FUNCTION {REWIND_FUNCTIONS} TO \"{}\";\n", login.user);
        }
        if phase == Phase::Drop {
            for old in [&self.replication.old, &self.rewind.old] {
                sql += &set_role(&old.user, "NOLOGIN PASSWORD NULL");
            }
        }
        sql + "COMMIT;\n"
    }

    fn patroni_config(&self, yml: &str, phase: Phase) -> Result<String, Failure> {
        let mut yml = admit_twins(&admit_twins(yml, &self.replication), &self.rewind);
        if phase != Phase::Accept {
            for (section, pair) in
                [(REPLICATION, &self.replication), (REWIND, &self.rewind), (API, &self.api)]
            {
                yml = yaml::set(&yml, &format!("{section}.username"), &pair.new.user)?;
                yml = yaml::set(&yml, &format!("{section}.password"), &format!("\"{}\"", pair.new.password))?;
            }
        }
        Ok(yml)
    }

    fn login_checks(&self, server: &Server<'_>, phase: Phase) -> Result<Vec<Step>, Failure> {
        let ca = server.role.read(CA_CERTIFICATE)?;
        let psql = server.psql()?;
        let check = |login: &Login, database: Option<&str>, accepted| Step::Login {
            psql: psql.clone(),
            login: login.clone(),
            database: database.map(str::to_owned),
            ca: ca.clone(),
            accepted,
        };

        let mut checks = Vec::new();
        checks.extend(self.replication.to_try(phase).map(|(login, accepted)| check(login, None, accepted)));
        checks.extend(
            self.rewind.to_try(phase).map(|(login, accepted)| check(login, Some("postgres"), accepted)),
        );
        if phase == Phase::Accept {
            return Ok(checks);
        }

        for (password, accepted) in self.owner_password.to_try(phase) {
            checks.push(check(
                &Login { user: OWNER.into(), password: password.clone() },
                Some(OWNER),
                accepted,
            ));
        }
        for (Login { user, password }, accepted) in self.api.to_try(phase) {
            let mut request = Request::new(server.api_address()?, &ca, "POST /reload");
            request.authorization = Some(format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))));
            checks.push(Step::Credential {
                request,
                name: "password of Patroni's REST API".into(),
                accepted,
            });
        }
        Ok(checks)
    }

    /// Each standby has changed roles before the old one is closed, and nothing stays connected with it afterwards.
    fn session_check(&self, server: &Server<'_>, phase: Phase) -> Result<Step, Failure> {
        let old = &self.replication.old.user;
        let sessions = if phase == Phase::Drop {
            let users = format!("'{old}', '{}'", self.rewind.old.user);
            format!("count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename IN ({users})")
        } else {
            format!(
                "count(*) FROM pg_stat_wal_receiver WHERE 'user={old}' = ANY (string_to_array(conninfo, ' '))"
            )
        };
        Ok(Step::Condition {
            psql: server.psql()?,
            sql: format!("(SELECT {sessions}) = 0"),
            otherwise: format!("the role {old} is still in use"),
        })
    }
}

impl Change for DatabaseChange {
    fn write(&self, layout: &Layout, phase: Phase) -> Result<(), Failure> {
        // The old password stays first. In the other order, the server could change between the two attempts.
        let passwords =
            keys::ring(&self.owner_password, if phase == Phase::Use { Phase::Accept } else { phase });
        layout.hosts.iter().try_for_each(|role| role.write(PASSWORD_FILE, &passwords))?;

        let old = literal(&self.owner_password.old);
        let current = literal(self.owner_password.valid(phase)[0]);
        for role in &layout.databases {
            role.write(ROLES_SCRIPT, &self.script(phase))?;
            role.write(BOOTSTRAP_SCRIPT, &role.read(BOOTSTRAP_SCRIPT)?.replace(&old, &current))?;
        }
        for server in layout.servers()? {
            server.role.write(server.file, &self.patroni_config(&server.yml, phase)?)?;
        }

        let Login { user, password } = self.api.valid(phase)[0];
        layout::replace(&layout.dir, patroni::CREDENTIALS, &format!("{user}:{password}\n"))
    }

    fn activate(&self, layout: &Layout, phase: Phase) -> Result<(), Failure> {
        let mut steps = Steps::default();
        for server in layout.servers()? {
            steps
                .on(&server.role.host)
                .push(Step::OnPrimary { psql: server.psql()?, sql: self.script(phase) });
        }
        steps.run(&layout.dir)
    }

    /// On every server, so that no failover can bring an earlier phase back.
    fn checks(&self, layout: &Layout, phase: Phase, steps: &mut Steps) -> Result<(), Failure> {
        for server in layout.servers()? {
            let checks = steps.on(&server.role.host);
            checks.extend(self.login_checks(&server, phase)?);
            if phase != Phase::Accept {
                checks.push(self.session_check(&server, phase)?);
            }
            if phase == Phase::Drop {
                let hosts = layout.manifest.hosts.clone();
                checks.push(Step::EndSessions { psql: server.psql()?, user: OWNER.into(), hosts });
            }
        }
        Ok(())
    }
}

/// A check that passes if `ca` has issued the server's certificate.
pub(super) fn any_login(server: &Server<'_>, ca: &str) -> Result<Step, Failure> {
    let login = login(server, REPLICATION)?;
    Ok(Step::Login { psql: server.psql()?, login, database: None, ca: ca.to_owned(), accepted: true })
}

/// The user's name needs no escaping in SQL, in YAML or in `pg_hba.conf`.
fn login(server: &Server<'_>, section: &str) -> Result<Login, Failure> {
    let user = server.get(&format!("{section}.username"))?;
    if user.is_empty() || !user.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        let problem = format!("{section}.username may have only letters, digits and _");
        return Err(Failure::cannot_read(&server.role.dir.join(server.file), problem));
    }
    Ok(Login { user, password: server.get(&format!("{section}.password"))? })
}

fn with_twin(old: Login) -> Result<Pair<Login>, Failure> {
    let user = old.user.strip_suffix(TWIN_SUFFIX).map_or(format!("{}{TWIN_SUFFIX}", old.user), str::to_owned);
    Ok(Pair { new: Login { user, password: random_hex()? }, old })
}

/// Names both roles in each `pg_hba` rule that names only the old one.
fn admit_twins(yml: &str, roles: &Pair<Login>) -> String {
    let both = format!("{},{}", roles.old.user, roles.new.user);
    let mut text = String::new();
    for line in yml.lines() {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        if matches!(words[..], ["-", "local" | "host" | "hostssl", _, user, ..] if user == roles.old.user) {
            words[3] = &both;
            text += &line[..line.len() - line.trim_start().len()];
            text += &words.join(" ");
        } else {
            text += line;
        }
        text.push('\n');
    }
    text
}

fn set_role(name: &str, options: &str) -> String {
    format!(
        "DO $$ BEGIN CREATE ROLE \"{name}\"; EXCEPTION WHEN duplicate_object THEN NULL; END $$;\n\
         ALTER ROLE \"{name}\" {options};\n"
    )
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
