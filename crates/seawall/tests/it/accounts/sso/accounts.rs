//! How people get, connect and lose accounts in chat and the feed.

use seawall_drill::block_on;
use seawall_testkit::http::Response;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;

use super::{Provider, REMOTE, location};
use crate::accounts::{PASSWORD, Visitor, assert_page, between, link};
use crate::harness::{Site, eventually, http_get, json_of, stdout_of};

/// Submits the form at `path` as the person whom it shows.
#[track_caller]
fn confirm(visitor: &mut Visitor, path: &str, fields: &[(&str, &str)]) -> Response {
    let identity = between(visitor.get(path).text(), "name=\"identity\" value=\"", "\"");
    visitor.submit(path, &[fields, &[("identity", &*identity)]].concat())
}

#[track_caller]
fn assert_user(visitor: &mut Visitor, name: &str) {
    assert_eq!(visitor.get("/account/session").json()["name"], name);
}

#[test]
fn identity_follows_its_account_across_processes() {
    needs!(OIDC_PROVIDER, POSTGRES);
    let provider = Provider::start();
    let database = block_on(Cluster::start_new(&[])).unwrap().unwrap();
    let url = format!("--set=store.url={}", database.url());
    let first = Site::temporary();
    let second = Site { registry: first.registry, ..Site::temporary() };
    let both = ["chat", "feed", &url, "--set=chat.shards=2"];
    let _first = provider.up(&first, &[&["registry", "graph"][..], &both].concat());
    let _second = provider.up(&second, &both);

    for (system, addrs) in [("chat", [first.chat, second.chat]), ("feed", [first.feed, second.feed])] {
        eventually("the ranges are shared", || {
            let reports = addrs.map(|addr| http_get(addr, "/-/ownership").json());
            reports.iter().all(|report| report["is_settled"] == true && report["members"][1].is_object())
        });
        assert_page(&Visitor::new(addrs[0], None).sign_up("/join", "robert"), 303, "");

        let sign_in = |subject: &str| {
            let mut visitor = Visitor::new(addrs[0], REMOTE);
            let callback = provider.authorize(&mut visitor, "/login", subject);
            visitor.addr = addrs[1];
            let response = visitor.get(&callback);
            (Visitor { addr: addrs[0], ..visitor }, response)
        };
        sign_up_and_connect(&sign_in);
        assert_page(&Visitor::new(addrs[0], REMOTE).log_in("robert", PASSWORD), 401, "password");

        stdout_of(&first.run(&[system, "user", "deactivate", "ada"]));
        assert_page(&sign_in("ada").1, 403, "deactivated");
        stdout_of(&first.run(&[system, "user", "reactivate", "ada"]));
        assert_user(&mut sign_in("ada").0, "ada");
        stdout_of(&first.run(&[system, "user", "delete", "ada", "--yes"]));
        assert_eq!(location(&sign_in("ada").1), "/join");
    }
}

fn sign_up_and_connect(sign_in: &dyn Fn(&str) -> (Visitor, Response)) {
    let (mut ada, response) = sign_in("ada");
    let (mut other_window, _) = sign_in("ada");
    assert_eq!(location(&response), "/join");
    assert_page(&confirm(&mut ada, "/join", &[("name", "ada")]), 303, "");
    assert_page(&confirm(&mut other_window, "/join", &[("name", "second")]), 303, "");
    assert_user(&mut other_window, "ada");
    assert_page(&ada.submit("/account", &[("do", "password"), ("password", PASSWORD)]), 400, "not available");

    // The same verified address and username are not the same person.
    let (mut namesake, _) = sign_in("namesake");
    assert!(confirm(&mut namesake, "/join", &[("name", "ada")]).text().contains("taken"));
    assert_page(&namesake.sign_up("/join", "with_password"), 400, "expired");
    assert_eq!(namesake.token(), None);

    let (mut bob, _) = sign_in("bob");
    for (password, status) in [("a wrong guess", 401), (PASSWORD, 303)] {
        assert_page(&confirm(&mut bob, "/login", &[("name", "robert"), ("password", password)]), status, "");
    }
    assert_user(&mut sign_in("bob").0, "robert");
}

#[test]
fn without_passwords_and_sign_up_only_links_give_an_account() {
    needs!(OIDC_PROVIDER);
    let provider = Provider::start();
    let site = Site::temporary();
    let _up = provider.up(
        &site,
        &["registry", "chat", "graph", "feed", "--set=sso.passwords=false", "--set=sso.sign_up=false"],
    );
    let visitor = || Visitor::new(site.chat, REMOTE);
    stdout_of(&site.run(&["chat", "user", "create", "imported"]));
    let invite = link(&site, &["chat", "user", "invite"]);
    let reset = link(&site, &["chat", "user", "reset-password", "imported"]);

    let mut bob = visitor();
    assert_eq!(location(&provider.sign_in(&mut bob, "/login", "bob")), "/login");
    assert_page(&bob.get("/join"), 200, "You need an invite");
    bob.get("/login/sso?cancel");

    for (path, subject, name) in [(&reset, "ada", "imported"), (&invite, "bob", "bob")] {
        assert!(!visitor().get(path).text().contains("name=\"password\""));
        let mut person = if subject == "bob" { bob.clone() } else { visitor() };
        assert_eq!(location(&provider.sign_in(&mut person, path, subject)), *path);
        assert_page(&confirm(&mut person, path, &[("name", name)]), 303, "");

        let mut again = visitor();
        assert_eq!(location(&provider.sign_in(&mut again, "/login", subject)), "/app");
        assert_user(&mut again, name);
    }

    let reset = link(&site, &["chat", "user", "reset-password", "bob"]);
    let mut ada = visitor();
    provider.sign_in(&mut ada, "/login", "ada");
    let csrf = ada.csrf("/account");
    for path in ["/login", &reset] {
        let response =
            ada.send("POST", path, &[], &[("csrf", &csrf), ("name", "bob"), ("password", PASSWORD)]);
        assert_page(&response, 403, "has no passwords");
    }
    provider.sign_in(&mut ada, &reset, "ada");
    assert_page(&confirm(&mut ada, &reset, &[]), 409, "account imported already logs in");

    stdout_of(&site.run(&["chat", "user", "token", "bob"]));
    assert_page(&provider.sign_in(&mut visitor(), "/login", "bob"), 403, "reset link");

    let scripted = Visitor::new(site.feed, REMOTE).send("POST", "/signup", &[], &[("handle", "eve")]);
    assert_page(&scripted, 403, "invite link");
}

#[test]
fn restore_gives_a_deactivated_person_no_new_account() {
    needs!(OIDC_PROVIDER);
    let provider = Provider::start();
    let site = Site::temporary();
    let backups = format!("--set=backup.url={}", site.dir.join("backups").display());
    let data = format!("--data={}", site.dir.join("data").display());
    let args =
        ["registry", "chat", "graph", "feed", &backups, "--set=backup.verify_every=0s", "--set=up.drain=1s"];
    let systems = [("chat", site.chat), ("feed", site.feed)];

    let mut up = provider.up(&site, &args);
    for (_, addr) in systems {
        let mut ada = Visitor::new(addr, None);
        provider.sign_in(&mut ada, "/join", "ada");
        assert_page(&confirm(&mut ada, "/join", &[("name", "ada")]), 303, "");
    }
    let snapshot = json_of(&site.run(&["backup", "run", "--json", &backups, &data]));
    for (system, _) in systems {
        stdout_of(&site.run(&[system, "user", "deactivate", "ada"]));
    }
    up.process.terminate().unwrap();
    up.wait_exit();

    let id = snapshot["id"].as_str().unwrap();
    stdout_of(&site.run(&["restore", "--snapshot", id, "--only=chat,feed,graph", &backups, &data]));
    let _restored = provider.up(&site, &args);

    for (system, addr) in systems {
        let mut ada = Visitor::new(addr, REMOTE);
        assert_page(&provider.sign_in(&mut ada, "/login", "ada"), 403, "reset link");

        let reset = link(&site, &[system, "user", "reset-password", "ada"]);
        provider.sign_in(&mut ada, &reset, "ada");
        assert_page(&confirm(&mut ada, &reset, &[]), 303, "");
    }
}
