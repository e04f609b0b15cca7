//! The unmodified `consul acl` commands, on the tokens that `seawall token` manages too.

use std::fs;

use seawall_testkit::needs;
use seawall_testkit::servers::consul_cli::ConsulCli;

use crate::harness::{
    Site, assert_contains, assert_exit, eventually, request, seawall, stdout_of, trimmed_stdout,
};

fn field(output: &str, name: &str) -> String {
    output.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().to_owned()
}

#[test]
fn consul_acl_commands_manage_the_shared_tokens() {
    needs!(CONSUL);
    let consul = ConsulCli::find();
    let site = Site::temporary();
    let [tokens, admin_file] = ["tokens", "admin"].map(|name| site.dir.join(name).display().to_string());
    let admin =
        trimmed_stdout(&seawall(&["token", "create", "admin", "--scope", "all:admin", "--file", &tokens]));
    fs::write(&admin_file, &admin).unwrap();
    let file = format!("exposure.token_file={tokens}");
    let settings = [&file, "exposure.anonymous_reads=false", "exposure.shared_tokens=true"];
    let _up = site.start(&[&["registry"], &settings.map(|setting| ["--set", setting]).concat()[..]].concat());
    let run = |secret: &str, words: &str, last: &[&str]| {
        consul
            .command(site.registry)
            .env("CONSUL_HTTP_TOKEN", secret)
            .args(words.split(' '))
            .args(last)
            .output()
            .unwrap()
    };
    let token =
        |args: &[&str]| stdout_of(&site.run(&[&["token", "--token-file", &admin_file], args].concat()));

    assert_exit(&run("", "acl bootstrap", &[]), 1, &["403"]);
    let management = field(&stdout_of(&run(&admin, "acl bootstrap", &[])), "SecretID:");
    assert_exit(&run(&admin, "acl bootstrap", &[]), 1, &["no longer allowed"]);
    let acl = |words: &str, last: &[&str]| stdout_of(&run(&management, &format!("acl {words}"), last));

    let rules = |prefix: &str| format!("key_prefix {prefix:?} {{\n  policy = \"write\"\n}}\n");
    acl("policy create -name app -rules", &[&rules("a/")]);
    let created = acl("token create -description web -policy-name app -service-identity web", &[]);
    let (accessor, secret) = (field(&created, "AccessorID:"), field(&created, "SecretID:"));
    // The write waits only briefly for the token to arrive, which a stalled machine may exceed.
    let may_write = |key: &str| run(&secret, "kv put", &[key, "1"]).status.success();
    eventually("the token works", || may_write("a/1"));
    assert!(!may_write("b/1"));
    stdout_of(&run(&secret, "services register -name web", &[]));
    assert_contains(&stdout_of(&run(&secret, "catalog nodes", &[])), &["registry-1"]);
    assert_contains(&stdout_of(&run(&secret, "acl token read -self", &[])), &[&accessor, &secret, "app"]);

    acl("policy update -name app -rules", &[&rules("b/")]);
    eventually("the token has the new rules", || may_write("b/1"));
    assert!(!may_write("a/1"));
    assert_contains(&acl("policy read -name app", &[]), &["\"b/\""]);
    assert_contains(&acl("policy list", &[]), &["global-management", "app"]);
    assert_contains(
        &acl("token update -merge-policies -description new -id", &[&accessor[..8]]),
        &["new", "app"],
    );
    let copy = field(&acl("token clone -id", &[&accessor]), "AccessorID:");
    acl("token delete -id", &[&copy]);

    acl("role create -name team -policy-name app", &[]);
    assert_contains(&acl("token create -role-name team -expires-ttl 1h", &[]), &["team", "Expiration Time"]);

    token(&["create", "ci", "--scope", "links:read"]);
    assert_contains(&token(&["list"]), &[&accessor, r#"key_prefix:"b/"=write"#]);
    token(&["revoke", &accessor]);
    eventually("the token is revoked", || !may_write("b/1"));
    // Changing its policy does not bring it back.
    acl("policy delete -name app", &[]);
    let listed = acl("token list", &[]);
    assert_contains(&listed, &["admin (all:admin)", "ci (links:read)", "Bootstrap Token"]);
    assert!(!listed.contains(&accessor) && !listed.contains(&copy), "{listed}");
}

#[test]
fn registry_on_another_port_uses_itself_unless_told_otherwise() {
    let site = Site::temporary();
    let tokens = site.dir.join("tokens").display().to_string();
    let admin =
        trimmed_stdout(&seawall(&["token", "create", "admin", "--scope", "all:admin", "--file", &tokens]));
    let start = |site: &Site, registry: Option<&Site>| {
        let mut settings = vec![
            format!("registry.listen={}", site.registry),
            "registry.cluster.listen=127.0.0.1:0".to_owned(),
            "up.advertise=127.0.0.1".to_owned(),
            format!("exposure.token_file={tokens}"),
            "exposure.anonymous_reads=false".to_owned(),
            "exposure.shared_tokens=true".to_owned(),
        ];
        if let Some(other) = registry {
            let file = site.dir.join("admin");
            fs::write(&file, &admin).unwrap();
            settings.push(format!("discovery.registry=[\"{}\"]", other.registry));
            settings.push(format!("discovery.token_file={}", file.display()));
        }
        let mut up =
            site.up_with(&["registry"], settings.iter().map(|setting| format!("--set={setting}")).collect());
        up.wait_ready(&[site.registry]);
        up
    };
    let other = Site::temporary();
    let _up = (start(&site, None), start(&other, Some(&site)));
    let call = |site: &Site, secret: &str, method: &str, path: &str| {
        request(site.registry, method, path, "localhost", &[&format!("X-Consul-Token: {secret}")], b"{}")
    };
    let token = call(&site, &admin, "PUT", "/v1/acl/token").json();
    for site in [&site, &other] {
        eventually("the token works", || {
            call(site, token["SecretID"].as_str().unwrap(), "GET", "/v1/status/leader").status == 200
        });
    }
    eventually("both APIs are registered in the first", || {
        call(&site, &admin, "GET", "/v1/catalog/service/registry").json()[1].is_object()
    });
}
