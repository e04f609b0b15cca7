use std::fs;
use std::path::Path;

use seawall_drill::scenario::app::AppReport;

use super::{environment, settings};
use crate::config::Config;

const CONFIG: &str = r#"
[app.shop]
command = ["true"]
host = "shop.example.org"
instances = "3..10"
calls = ["stock"]
env = { QUEUE = "amqp://shop:production@queue", CACHE = "redis://cache" }
pass_env = ["production"]

[app.stock]
command = ["true"]

[app.production]
command = ["true"]

[balancer]
config_key = "production"

[balancer.pool.stock]
backends = ["production.example.org:80"]
try_timeout = "700ms"

[[balancer.route]]
host = "shop.example.org"
pool = "shop"
deadline = "9s"

[[balancer.route]]
host = "shop.example.org"
path_prefix = "/legacy"
backends = ["production.example.org:80"]
"#;

fn load(dir: &Path, settings: &[String]) -> Config {
    let file = dir.join("seawall.toml");
    fs::write(&file, CONFIG).unwrap();
    fs::write(dir.join("production"), "DB=postgres://shop:secret@db/shop\nMODE=fast\n").unwrap();
    fs::write(dir.join(".env"), "KEY=secret\n").unwrap();

    let dir = dir.display();
    let mut set = vec![format!("app.shop.dir={dir}"), format!("app.shop.env_file={dir}/production")];
    set.extend_from_slice(settings);
    Config::load(Some(&file), &set).unwrap()
}

#[test]
fn scratch_settings_have_the_users_policies_and_nothing_of_production() {
    let dir = tempfile::tempdir().unwrap();
    let config = load(dir.path(), &[]);
    let apps = settings::applications(&config, "shop").unwrap();
    assert_eq!(Vec::from_iter(apps.iter().map(|app| app.name.as_str())), ["shop", "stock"]);

    let mut text = settings::balancer(&config, &apps).unwrap().to_string();
    text.extend(apps.iter().map(|app| app.settings.to_string()));
    assert!(text.contains("\"700ms\"") && text.contains("\"9s\""), "{text}");
    assert!(!text.contains("production") && !text.contains("127.0.0.1"), "{text}");

    assert_eq!(settings::host(&config, "shop").unwrap(), "shop.example.org");
    assert_eq!(settings::host(&config, "stock"), None);
    assert!(settings::applications(&config, "nothing").is_err());
}

#[test]
fn productions_environment_is_refused_without_quoting_it() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().canonicalize().unwrap();
    let config = load(&dir, &[]);
    assert!(environment::check(&config, &dir.join("production")).is_err());

    let file = dir.join("drill");
    for (text, problem) in [
        ("# test\nexport MODE='fast'\nMORE=1\nDB = postgres://shop:secret@db/shop", "is a copy"),
        ("KEY=\"secret\"", "is a copy"),
        ("DB=postgres://shop:secret@db/shop\nMODE=slow", "credentials in DB"),
        ("JOBS=amqp://shop:production@queue", "credentials in JOBS"),
        ("CACHE=redis://cache", "credentials in CACHE"),
        ("STRIPE_KEY=secret", "credentials in STRIPE_KEY"),
    ] {
        fs::write(&file, text).unwrap();
        let error = environment::check(&config, &file).unwrap_err().to_string();
        assert!(error.contains(problem) && !error.contains("secret"), "{error}");
    }

    fs::write(&file, "DB=postgres://test:test@db/test\nMODE=fast").unwrap();
    assert_eq!(
        environment::check(&config, &file).unwrap(),
        ["these have the same values as in production: MODE"]
    );
}

#[test]
fn every_remedy_is_a_valid_setting() {
    let dir = tempfile::tempdir().unwrap();
    let unchanged = load(dir.path(), &[]);
    for instances in [1, 3] {
        let report = AppReport::with_every_miss("shop", &["stock".to_owned()], instances);
        for remedy in report.remedies.iter().filter(|remedy| !remedy.settings.is_empty()) {
            assert!(load(dir.path(), &remedy.settings) != unchanged, "{remedy:?}");
        }
    }
}
