//! What applications expand to, and how their problems are reported.

use std::path::Path;

use seawall_balancer::config::{Algorithm, ProbeKind};

use crate::config::compare::Settings;
use crate::config::{Config, ConfigSource};
use crate::exit::Failure;

const SHOP: &str = "[app.shop]\ncommand = ['sh']\n";
const STOCK: &str = "[app.stock]\ncommand = ['sh']\n";

fn load(text: &str) -> Result<Config, Failure> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    Config::load_without_environment(file.path())
}

#[test]
fn application_expands_beside_the_default_routes_and_only_once() {
    let keys =
        "host = 'shop.test'\ninstances = '3..10'\ncalls = ['stock']\nmetrics = '/m'\npolicy = 'request-rate'";
    let config = load(&format!("{STOCK}port = 9001\n{SHOP}{keys}\nenv.THREADS = 4")).unwrap();

    let group = &config.operator.scaling.group["shop"];
    assert_eq!([group.min, group.max], [Some(3), Some(10)]);
    assert_eq!(group.env["STOCK_URL"], "http://127.0.0.1:9001");
    assert_eq!(group.env["THREADS"], "4");
    assert!(group.is_application("shop") && group.keep_running && config.origin.sets_operator);
    assert_eq!(config.operator.scrape[0].service, "shop");

    let routes = config.balancer.route.strip_prefix(Config::default().balancer.route.as_slice()).unwrap();
    assert_eq!(routes.len(), 2);
    assert_eq!(routes[0].host, "shop.test");
    assert_eq!(routes[1].listeners, ["app-stock"]);

    assert_eq!(load(&toml::to_string(&config).unwrap()).unwrap(), config);
    assert!(config.for_copy().operator.scaling.group.is_empty());
}

#[test]
fn internal_port_does_not_depend_on_other_applications() {
    let alone = load(STOCK).unwrap().balancer.listener;
    let second = load(&format!("{SHOP}{STOCK}")).unwrap().balancer.listener;
    assert_eq!(alone[0], second[1]);
    assert!(alone[0].internal);
    // Running processes keep the address over an upgrade.
    assert_eq!(alone[0].listen.to_string(), "127.0.0.1:16637");
}

#[test]
fn own_sections_refine_an_application() {
    let own = "[balancer.probe]\npath = '/other'\n[balancer.pool.shop]\nalgorithm = 'maglev'\n\
               [[balancer.route]]\nhost = 'shop.test'\npool = 'shop'\nbody_max = '1MiB'\n\
               [operator.scaling.group.shop]\nkeep_running = false\nmax = 4";
    let config = load(&format!("{SHOP}host = 'shop.test'\n{own}")).unwrap();

    let pool = &config.balancer.pool["shop"];
    assert_eq!(pool.algorithm, Algorithm::Maglev);
    assert_eq!(pool.service.as_deref(), Some("shop"));
    assert_eq!(pool.probe.kind, Some(ProbeKind::Tcp));
    assert_eq!(config.balancer.route.len(), 1);

    let group = &config.operator.scaling.group["shop"];
    assert!(!group.keep_running && group.max == Some(4));
}

#[test]
fn public_https_listener_does_not_get_the_default_routes() {
    for (name, kept) in [("web", 3), ("default", 0)] {
        let https = format!(
            "[[balancer.listener]]\nname = '{name}'\nlisten = '0.0.0.0:443'\nprotocol = 'https'\n\
             [[balancer.certificate]]\ncert_file = 'a.pem'"
        );
        let mut routes = load(&format!("{SHOP}host = 'shop.test'\n{https}")).unwrap().balancer.route;

        assert_eq!(routes.pop().unwrap().host, "shop.test");
        assert_eq!(routes.len(), kept);
        assert!(routes.iter().all(|route| route.listeners == ["default"]));
    }
}

#[test]
fn problems_name_the_users_key_and_no_secret() {
    for (keys, expected) in [
        ("instances = '5..2'", "app.shop.instances: use a count"),
        ("instances = 300", "app.shop.instances: "),
        ("host = 'shop.test:80'", "app.shop.host: invalid host"),
        ("host = 'links.localhost'", "app.shop.host: an earlier route"),
        ("host = ['a.test', 'b.test:80']", "app.shop.host: invalid host"),
        ("host = '0.0.0.0'", "app.shop.host: use the name"),
        ("health = 'health'", "app.shop.health: "),
        ("metrics = 'metrics'", "app.shop.metrics: "),
        ("policy = 'cpu-71'", "app.shop.policy: unknown"),
        ("availability = 0.999", "app.shop.availability: "),
        ("port = 8080", "app.shop.port: "),
        ("calls = ['stock']", "app.shop.calls: there is no"),
        ("worker = true\nhost = 'a.test'", "app.shop.host: a worker"),
        ("env = 'KEY=hunter2'", "app.shop.env: use a table"),
        ("env.KEY = ['hunter2']", "app.shop.env.KEY: "),
        ("pass_env = 'KEY=hunter2'", "app.shop.pass_env: "),
        ("[app.stock]", "app.stock.command: "),
        ("[app.chat]", "app.chat: "),
        (
            "port = 9001\n[app.stock]\ncommand = ['sh']\nport = 9001",
            "app.stock.port: 127.0.0.1:9001 overlaps app.shop.port",
        ),
    ] {
        let error = load(&format!("{SHOP}{keys}")).unwrap_err().to_string();
        assert!(error.contains(&format!("\n  {expected}")), "{keys}: {error}");
        assert!(!error.contains("hunter2") && !error.contains("operator.scaling.group"), "{keys}: {error}");
    }
}

#[test]
fn variables_are_neither_paths_nor_part_of_a_digest() {
    let [first, second] = ["1", "2"].map(|value| {
        load(&format!(
            "up.paths_relative_to = 'file'\n{SHOP}dir = 'v1'\nenv = {{ a_file = 'x', KEY = '{value}' }}"
        ))
        .unwrap()
    });

    let group = &first.operator.scaling.group["shop"];
    assert!(group.dir.as_deref().is_some_and(Path::is_absolute));
    assert_eq!(group.env["a_file"], "x");

    let [first, second] = [&first, &second].map(Settings::of);
    assert_eq!(first.digests(&first), second.digests(&second));
}

#[test]
fn workload_is_balanced_and_scraped_but_scaled_only_with_instances() {
    let app = "[app.shop]\nworkload = 'deployment/web'\nnamespace = 'prod'\nmetrics = '/m'\n";
    let config = load(app).unwrap();
    assert_eq!(config.balancer.pool["shop"].service.as_deref(), Some("kubernetes:prod/web"));
    assert_eq!(config.operator.scrape[0].service, "kubernetes:prod/web");
    assert!(config.operator.scaling.group.is_empty());

    let config = load(&format!("{app}instances = '2..5'\nendpoints = 'front:api'")).unwrap();
    let group = &config.operator.scaling.group["shop"];
    assert_eq!(
        [&group.workload, &group.namespace, &group.endpoints],
        ["deployment/web", "prod", "front:api"]
    );
    assert_eq!(group.driver, seawall_operator::scaling::DriverKind::Kubernetes);

    for (keys, expected) in [
        ("command = ['sh']", "app.shop.command"),
        ("endpoints = 'front:80'", "app.shop.endpoints"),
        ("policy = 'cpu-70'", "app.shop.instances"),
    ] {
        let error = load(&format!("{app}{keys}")).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn each_host_of_a_list_gets_a_route() {
    let config = load(&format!("{SHOP}host = ['a.test', 'www.a.test']")).unwrap();

    let routes = config.balancer.route.iter().filter(|route| route.pool.as_deref() == Some("shop"));
    assert_eq!(Vec::from_iter(routes.map(|route| route.host.as_str())), ["a.test", "www.a.test"]);
}

#[test]
fn port_variable_gets_a_warning_outside_a_script() {
    for (arguments, count) in [("'$PORT'", 1), ("'--bind=:${PORT}'", 1), ("'-c', 'shop $PORT'", 0)] {
        let config = load(&format!("[app.shop]\ncommand = ['sh', {arguments}]")).unwrap();
        assert_eq!(config.warnings.len(), count, "{arguments}");
    }
}

#[test]
fn client_finds_the_operator_despite_a_mistake_in_an_application() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let source = ConfigSource { file: Some(file.path().to_owned()), set: Vec::new() };

    std::fs::write(&file, format!("operator.listen = '127.0.0.1:7999'\n{SHOP}instance = 3")).unwrap();
    assert_eq!(source.load_for_client().unwrap().operator.listener.listen.port(), 7999);

    std::fs::write(&file, format!("operator.lisen = '127.0.0.1:7999'\n{SHOP}instance = 3")).unwrap();
    assert!(matches!(source.load_for_client(), Err(Failure::Config(_))));
}
