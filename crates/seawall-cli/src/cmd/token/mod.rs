//! `seawall token create|import|list|revoke`, on a token file or on a cluster's registry.

mod file;
mod registry;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use seawall_net::access::{Scope, Token};
use seawall_policy::Wall;
use serde_json::{Value, json};

use super::http::ServerArgs;
use super::terminal::{self, escape};
use super::time::{TimeArg, ZoneArg};
use crate::config::ConfigSource;
use crate::exit::Failure;

const NAME_LEN_MAX: usize = 64;

#[derive(Args)]
#[command(
    after_help = "Without --file, the tokens are kept in the registry. That needs a token with the scope \
                        all:admin, and exposure.shared_tokens = true on every host."
)]
pub(crate) struct TokenArgs {
    /// Use this token file (see exposure.token_file) instead of the registry
    #[arg(long, value_name = "FILE", global = true, conflicts_with = "addr")]
    file: Option<PathBuf>,
    /// Act on every federated datacenter, such as the regions of one cluster, and not only on the server's own
    #[arg(long, global = true, conflicts_with = "file")]
    all_datacenters: bool,
    #[command(flatten)]
    remote: ServerArgs,
    #[command(flatten)]
    source: ConfigSource,
    /// Print JSON, one value per line
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Create a token and print it; only its hash is stored
    #[command(after_help = "  seawall token create ci --scope links:write --file tokens > ci.token\n  \
                            seawall token create web --scope registry:read --scope registry:write:key:web/")]
    Create {
        /// Name for lists and errors: letters, digits, `.`, `_` and `-`
        #[arg(value_parser = name)]
        name: String,
        /// SYSTEM:LEVEL (repeatable). SYSTEM is registry, balancer, links, chat, graph, feed, operator or all; LEVEL is metrics,
        /// read, write or admin. registry:read and registry:write may end in :KIND:PREFIX or :exact-KIND:NAME,
        /// where KIND is key, service, node or event
        #[arg(long, value_name = "SCOPE", required = true)]
        scope: Vec<Scope>,
        /// When it stops working: a date or time, or a period from now such as 90d (default: never)
        #[arg(long, value_name = "TIME")]
        expires_at: Option<TimeArg>,
        #[command(flatten)]
        zone: ZoneArg,
    },
    /// Add the tokens of another token file, such as that of a machine that moves into a cluster
    Import {
        /// The token file; only hashes are copied, and a name that is taken gets a suffix
        #[arg(value_name = "FILE")]
        from: PathBuf,
    },
    /// List the tokens' names and scopes
    List,
    /// Revoke a token; running servers refuse it within about a second
    Revoke {
        /// The token's name
        name: String,
    },
}

/// Where tokens are kept.
trait Store {
    fn list(&mut self) -> Result<Vec<Token>, Failure>;

    /// Adds the token, or replaces the one with the same hash.
    fn put(&mut self, token: &Token) -> Result<(), Failure>;
}

pub(crate) fn run(args: TokenArgs) -> Result<ExitCode, Failure> {
    // First, because each open file locks its directory.
    let imported = match &args.verb {
        Verb::Import { from } => file::FileStore::open(from, false)?.list()?,
        _ => Vec::new(),
    };
    let mut store: Box<dyn Store + '_> = match &args.file {
        Some(path) => Box::new(file::FileStore::open(
            path,
            matches!(args.verb, Verb::Create { .. } | Verb::Import { .. }),
        )?),
        None => Box::new(registry::RegistryStore::open(&args.remote, &args.source, args.all_datacenters)?),
    };
    let tokens = store.list()?;
    let valid_named = |name: &str| -> Vec<Token> {
        tokens.iter().filter(|token| token.name == name && !token.revoked).cloned().collect()
    };
    match args.verb {
        Verb::Create { name, scope, expires_at, zone } => {
            if valid_named(&name).iter().any(|token| token.expired_at().is_none()) {
                return Err(Failure::Failed(format!(
                    "a token named {name} exists; revoke it or choose another name"
                )));
            }
            let (secret, mut token) = Token::generate(&name, scope).map_err(Failure::internal)?;
            token.expires_ms = expires_at.map(|at| future_ms(at, &zone)).transpose()?;
            store.put(&token)?;
            let mut created = describe(&token);
            created["token"] = secret.clone().into();
            terminal::print(args.json, &created, || secret.clone())?;
        }
        Verb::Import { .. } => print_list(&import(&mut *store, &tokens, imported)?, args.json)?,
        Verb::List => print_list(&tokens, args.json)?,
        Verb::Revoke { name } => {
            if tokens.iter().all(|token| token.name != name) {
                return Err(Failure::Failed(format!(
                    "no token is named {}; see `seawall token list`",
                    escape(&name)
                )));
            }
            for mut token in valid_named(&name) {
                token.revoked = true;
                store.put(&token)?;
            }
            terminal::print(args.json, &json!({"name": name, "revoked": true}), || "revoked".to_owned())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the tokens that it has added or revoked. A known token gains nothing.
fn import(store: &mut dyn Store, known: &[Token], mut tokens: Vec<Token>) -> Result<Vec<Token>, Failure> {
    // Of several records of one token, a revoked one counts.
    tokens.sort_by_key(|token| (token.sha256.clone(), !token.revoked));
    tokens.dedup_by(|a, b| a.sha256 == b.sha256);
    tokens.retain(|new| !known.iter().any(|old| old.sha256 == new.sha256 && (old.revoked || !new.revoked)));

    for token in &mut tokens {
        // Revoking it by name must not revoke the other one.
        if known.iter().any(|old| old.name == token.name && old.sha256 != token.sha256) {
            token.name = format!("{}-{:.8}", token.name, token.sha256);
        }
        store.put(token)?;
    }
    Ok(tokens)
}

fn future_ms(time: TimeArg, zone: &ZoneArg) -> Result<i64, Failure> {
    let now = zone.now()?;
    let at = time.timestamp(&now)?;
    if at <= now.timestamp() {
        return Err(Failure::Usage(format!("--expires-at: {at:.0} is not in the future")));
    }
    Ok(at.as_millisecond())
}

fn describe(token: &Token) -> Value {
    let mut fields = json!({"name": token.name, "scopes": token.scopes});
    if let Some(rules) = &token.rules {
        fields["rules"] = json!(rules.as_slice());
    }
    if let Some(at) = token.expires_ms {
        fields["expires_at"] = Wall(at).to_string().into();
    }
    fields
}

fn print_list(tokens: &[Token], as_json: bool) -> Result<(), Failure> {
    let width = tokens.iter().map(|token| token.name.len()).fold("name".len(), usize::max);
    if !as_json {
        terminal::print_line(&format!("{:width$}  {:7}  scopes", "name", "state"))?;
    }
    for token @ Token { name, scopes, revoked, .. } in tokens {
        let mut fields = describe(token);
        fields["revoked"] = (*revoked).into();
        terminal::print(as_json, &fields, || {
            let rules = token.rules.iter().flat_map(|rules| rules.as_slice()).map(ToString::to_string);
            let scopes: Vec<String> = scopes.iter().map(Scope::to_string).chain(rules).collect();
            let state = if *revoked { "revoked" } else { token.expired_at().map_or("valid", |_| "expired") };
            let until = token.expires_ms.map(|at| format!("  (until {})", Wall(at))).unwrap_or_default();
            escape(&format!("{name:width$}  {state:7}  {}{until}", scopes.join(" ")))
        })?;
    }
    Ok(())
}

fn name(text: &str) -> Result<String, String> {
    let is_valid = (1..=NAME_LEN_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| format!("use 1 to {NAME_LEN_MAX} letters, digits, `.`, `_` and `-`"))
}
