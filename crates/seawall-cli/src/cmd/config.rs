//! `seawall config check|show|explain`.

use std::process::ExitCode;

use seawall_net::auth::redact;
use serde_json::json;
use toml::{Table, Value};

use crate::config::{self, Config, ConfigSource};
use crate::exit::Failure;
use crate::up::System;

pub(crate) fn check(systems: &[System], source: &ConfigSource, json: bool) -> Result<ExitCode, Failure> {
    crate::left_out::require(systems)?;
    let systems = if systems.is_empty() { &System::ALL } else { systems };
    let mut verdict = "the configuration is valid";
    let result = Config::load_to_start(source.file.as_deref(), &source.set, systems).map(|mut config| {
        #[cfg(feature = "operator")]
        if systems.contains(&System::Operator) {
            let unusable = config.with_users_keys(&config.operator.scaling.check_commands());
            if !unusable.is_empty() {
                verdict = "Seawall can start, but cannot deploy every application on this machine";
            }
            config.warnings.extend(unusable);
        }
        if systems.contains(&System::Agent) {
            let has_tls = config.tls.files().is_some();
            config.warnings.extend(config.agent.check_files(has_tls).unwrap_or_default());
        }
        config
    });
    if !json {
        for warning in &result?.warnings {
            // That of a policy has the label after its line number.
            let label = if warning.contains("warning: ") { "" } else { "warning: " };
            println!("{label}{warning}");
        }
        println!("{verdict}");
        return Ok(ExitCode::SUCCESS);
    }
    let (problems, warnings) = match result {
        Ok(config) => (Vec::new(), config.warnings),
        Err(Failure::Config(problems)) => (problems, Vec::new()),
        Err(other) => return Err(other),
    };
    println!("{}", json!({ "good": problems.is_empty(), "problems": problems, "warnings": warnings }));
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { Failure::Config(problems).code() })
}

pub(crate) fn show(source: &ConfigSource, json: bool) -> Result<ExitCode, Failure> {
    let config = load_redacted(source)?;
    if json {
        let mut shown = json!(config);
        config::renamed::add_old_names(&mut shown);
        println!("{shown}");
    } else {
        print!("{}", table(&config)?);
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn explain(key: &str, source: &ConfigSource, json: bool) -> Result<ExitCode, Failure> {
    let name = config::renamed::current_key(key).replace(".degradation.rung", ".degradation.level");
    let current = table(&load_redacted(source)?)?;
    let default = table(&Config::default())?;
    let value = look_up(&current, &name);
    // What a list of routes happens to contain by default is not the default of a route's key.
    let default = look_up(&default, &name).filter(|_| !name.contains('['));
    let (Some(value), Some(default)) = (value, default) else {
        return explain_without_default(key, value, json);
    };
    let meaning = config::comment(&name).unwrap_or_default();
    if json {
        println!("{}", json!({"key": key, "meaning": meaning, "default": default, "value": value}));
    } else {
        println!("{name}: {meaning}\n  default {default}\n  now     {value}");
    }
    Ok(ExitCode::SUCCESS)
}

/// Explains a key of a listener, certificate, pool or route.
fn explain_without_default(key: &str, value: Option<&Value>, json: bool) -> Result<ExitCode, Failure> {
    let (example, meaning) = config::examples::find(key).unzip();
    if example.is_none() && value.is_none() {
        return Err(Failure::Usage(format!(
            "unknown key {key}; `seawall config show` lists all keys, except the unset ones of the \
             balancer's listeners, pools and routes"
        )));
    }
    let meaning = meaning.unwrap_or_default();
    if json {
        println!(
            "{}",
            json!({"key": key, "meaning": meaning, "default": null, "example": example, "value": value})
        );
        return Ok(ExitCode::SUCCESS);
    }
    println!("{key}: {meaning}");
    if let Some(example) = example {
        println!("  example {example}");
    }
    if let Some(value) = value {
        println!("  now     {value}");
    }
    Ok(ExitCode::SUCCESS)
}

/// Loads the configuration for display, with the passwords in its URLs and the values of variables masked.
fn load_redacted(source: &ConfigSource) -> Result<Config, Failure> {
    let mut config = source.load()?;
    for url in &mut config.store.url {
        *url = redact(url);
    }
    for url in config.sharded_mut().into_iter().flat_map(|system| system.urls_mut()) {
        *url = redact(url);
    }

    #[cfg(feature = "operator")]
    redact_operator(&mut config);
    Ok(config)
}

/// A build without the operator keeps none of these keys, and refuses applications.
#[cfg(feature = "operator")]
fn redact_operator(config: &mut Config) {
    for webhook in &mut config.operator.alerts.webhooks {
        webhook.redact();
    }

    let of_apps = config.app.values_mut().map(|app| &mut app.env);
    let of_groups = config.operator.scaling.group.values_mut().map(|group| &mut group.env);
    for value in of_apps.chain(of_groups).flat_map(|env| env.values_mut()) {
        *value = "***".to_owned();
    }
}

fn table(config: &Config) -> Result<Table, Failure> {
    let table = Table::try_from(config);
    let mut table =
        table.map_err(|e| Failure::Internal(format!("cannot serialize the configuration: {e}")))?;
    config::renamed::rename_levels(&mut table);
    Ok(table)
}

fn look_up<'a>(table: &'a Table, key: &str) -> Option<&'a Value> {
    let (first, rest) = key.split_once('.').unwrap_or((key, ""));
    let value = match first.strip_suffix(']').and_then(|first| first.split_once('[')) {
        Some((list, index)) => table.get(list)?.get(index.parse::<usize>().ok()?)?,
        None => table.get(first)?,
    };
    if rest.is_empty() { Some(value) } else { look_up(value.as_table()?, rest) }
}
