//! Replaces the tokens that the hosts and Patroni present.
//!
//! Both the token files and the registry record each change. The files outlast a restore of the registry, and the
//! registry reaches processes that `cluster apply` does not manage.

use seawall_cluster::registry::KeyPath;
use seawall_deploy::authority::CA_CERTIFICATE;
use seawall_deploy::regions::FEDERATION_TOKEN;
use seawall_deploy::{directory, host, patroni};
use seawall_net::access::{Token, TokenFile};
use seawall_operator::regions::topology::PATRONI_NAMESPACE;
use serde::{Deserialize, Serialize};

use super::layout::{HostDir, Layout};
use super::state::{Pair, Phase};
use super::step::{Request, Step};
use super::{Change, Steps};
use crate::cmd::cluster::apply;
use crate::cmd::cluster::members::registry::Registry;
use crate::exit::Failure;

/// The token of the global registry's members, which no region accepts.
const GLOBAL: &str = "global";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct TokenChange(Vec<Replacement>);

#[derive(Serialize, Deserialize)]
struct Replacement {
    secrets: Pair<String>,
    records: Pair<Token>,
    /// The names of the files that hold the secret.
    files: Vec<String>,
    /// Set if other hosts with the same old secret get another new one.
    only_host: Option<String>,
}

impl TokenChange {
    pub(super) fn plan(layout: &Layout) -> Result<TokenChange, Failure> {
        let mut change = TokenChange::default();
        for role in &layout.hosts {
            change.add_file(role, host::OWN_TOKEN, &host::token_name(&role.host))?;
            if layout.manifest.regions {
                change.add_file(role, FEDERATION_TOKEN, "federation")?;
            }
        }
        for role in &layout.global {
            change.add_file(role, host::OWN_TOKEN, GLOBAL)?;
        }

        // Each gets its own, also where release 0.2.0 gave all the same.
        for server in layout.servers()? {
            let old = server.get("consul.token")?;
            let (new, record) = patroni::new_token(&server.role.host, layout.manifest.regions)?;
            let records = Pair { old: record_of(&layout.hosts[0], &old, &record.name)?, new: record };
            let files = layout.patroni_files.clone();
            let only_host = Some(server.role.host.clone());
            change.add(Replacement { secrets: Pair { old, new }, records, files, only_host });
        }
        Ok(change)
    }

    fn add_file(&mut self, role: &HostDir, file: &str, name: &str) -> Result<(), Failure> {
        let old = role.read(file)?.trim().to_owned();
        let old_record = record_of(role, &old, name)?;
        let (new, record) = Token::generate(name, old_record.scopes.clone()).map_err(Failure::internal)?;

        let records = Pair { old: old_record, new: record };
        self.add(Replacement {
            secrets: Pair { old, new },
            records,
            files: vec![file.to_owned()],
            only_host: None,
        });
        Ok(())
    }

    fn add(&mut self, new: Replacement) {
        if !self
            .0
            .iter()
            .any(|known| known.secrets.old == new.secrets.old && known.only_host == new.only_host)
        {
            self.0.push(new);
        }
    }
}

/// The stored form of `secret`. One from `seawall token create` is not in the file, and takes the scopes of `name`.
fn record_of(role: &HostDir, secret: &str, name: &str) -> Result<Token, Failure> {
    let invalid = |problem: String| Failure::cannot_read(&role.dir.join(host::TOKENS), problem);
    let known = TokenFile::parse(&role.read(host::TOKENS)?).map_err(invalid)?.tokens;

    let hash = Token::new(name, secret, Vec::new()).sha256;
    let model = known.iter().find(|token| token.sha256 == hash);
    let model = model.or(known.iter().rfind(|token| token.name == name && !secret.is_empty()));
    let model = model.ok_or_else(|| invalid(format!("it lacks the token that {name} presents")))?;
    Ok(Token::new(&model.name, secret, model.scopes.clone()))
}

impl Replacement {
    /// The files that have one of the secrets now. Hosts can be removed and replaced during a rotation.
    fn holders<'a>(&self, layout: &'a Layout) -> Result<Vec<(&'a HostDir, &str)>, Failure> {
        let mut holders = Vec::new();
        for role in layout.all().filter(|role| self.only_host.as_ref().is_none_or(|host| *host == role.host))
        {
            for name in self.files.iter().filter(|name| role.dir.join(name).exists()) {
                let text = role.read(name)?;
                if text.contains(&self.secrets.old) || text.contains(&self.secrets.new) {
                    holders.push((role, name.as_str()));
                }
            }
        }
        Ok(holders)
    }

    fn is_global(&self) -> bool {
        self.records.new.name == GLOBAL
    }

    fn acceptors<'a>(&self, layout: &'a Layout) -> Vec<&'a HostDir> {
        if self.is_global() { layout.global.iter().collect() } else { layout.registries().collect() }
    }

    /// The records that `phase` stores.
    fn records(&self, layout: &Layout, phase: Phase) -> Result<Vec<Token>, Failure> {
        let mut new = self.records.new.clone();
        new.revoked = self.holders(layout)?.is_empty();
        let mut old = self.records.old.clone();
        old.revoked = true;
        Ok(if phase == Phase::Drop { vec![old, new] } else { vec![new] })
    }

    /// Runs on this machine, because no host may learn another's token.
    fn verify(&self, layout: &Layout, phase: Phase) -> Result<(), Failure> {
        let ca = directory::read(&layout.dir.join(CA_CERTIFICATE))?;
        // Every one of these tokens may read it.
        let key = KeyPath::new(&format!("{PATRONI_NAMESPACE}/{}/leader", patroni::SCOPE));
        let line = format!("GET {}", key.get().stale().path);
        let is_in_use = !self.holders(layout)?.is_empty();

        for role in self.acceptors(layout) {
            let request = Request::new(role.registry_address()?, &ca, &line);
            for (secret, accepted) in self.secrets.to_try(phase) {
                let request = Request { authorization: Some(format!("Bearer {secret}")), ..request.clone() };
                let name = format!("token {}", self.records.new.name);
                Step::Credential { request, name, accepted: accepted && is_in_use }.run()?;
            }
        }
        Ok(())
    }
}

/// `text` with `token`. A revocation is never undone.
fn with_record(text: &str, token: &Token) -> String {
    let record = token.to_line();
    let mut lines: Vec<&str> = text.lines().collect();
    match lines.iter_mut().find(|line| line.contains(&token.sha256)) {
        Some(line) if token.revoked => *line = record.trim_end(),
        Some(_) => {}
        None => lines.push(record.trim_end()),
    }
    lines.join("\n") + "\n"
}

impl Change for TokenChange {
    fn write(&self, layout: &Layout, phase: Phase) -> Result<(), Failure> {
        for token in &self.0 {
            let records = token.records(layout, phase)?;
            for role in token.acceptors(layout) {
                let text = records.iter().fold(role.read(host::TOKENS)?, |text, new| with_record(&text, new));
                role.write(host::TOKENS, &text)?;
            }

            for (role, name) in token.holders(layout)?.into_iter().filter(|_| phase == Phase::Use) {
                role.write(name, &role.read(name)?.replace(&token.secrets.old, &token.secrets.new))?;
            }
        }
        Ok(())
    }

    fn activate(&self, layout: &Layout, phase: Phase) -> Result<(), Failure> {
        let registries = Registry::all(&layout.dir, &layout.manifest, &layout.admin_token)?;
        for token in &self.0 {
            for record in token.records(layout, phase)?.iter().filter(|it| it.revoked || !token.is_global()) {
                registries.iter().try_for_each(|registry| registry.put_token(record))?;
            }
        }

        // The check below compares two times. Renewing both lets a repetition pass after the clock was set back.
        for server in layout.servers()?.iter().filter(|_| phase == Phase::Use) {
            let unit = patroni::unit(server.file, layout.manifest.regions);
            let script = format!("touch '/etc/patroni/{}'\nhang_up '{unit}'", server.file);
            apply::run_as_root(&layout.dir, &server.role.host, &script)?;
        }
        self.0.iter().try_for_each(|token| token.verify(layout, phase))
    }

    /// Patroni does not show its token, but reloads PostgreSQL whenever it has read its own file.
    fn checks(&self, layout: &Layout, phase: Phase, steps: &mut Steps) -> Result<(), Failure> {
        for server in layout.servers()?.iter().filter(|_| phase == Phase::Use) {
            let file = format!("/etc/patroni/{}", server.file);
            steps.on(&server.role.host).push(Step::Condition {
                psql: server.psql()?,
                sql: format!("pg_conf_load_time() >= (pg_stat_file('{file}')).modification"),
                otherwise: format!("Patroni has not reloaded {file}"),
            });
        }
        Ok(())
    }
}
