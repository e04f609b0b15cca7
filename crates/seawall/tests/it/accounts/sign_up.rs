//! Who may create an account.

use serde_json::json;

use super::{PASSWORD, PATIENT, Visitor, assert_page, between, link};
use crate::harness::{Site, assert_exit, eventually, request, trimmed_stdout};

const STRANGER: Option<&str> = Some("203.0.113.7");

#[test]
fn server_with_operator_tokens_is_set_up_only_by_its_printed_link() {
    let site = Site::temporary();
    let file = site.dir.join("tokens");
    std::fs::write(&file, "an-operator-token-of-enough-length\n").unwrap();
    let tokens = format!("exposure.token_file={}", file.display());
    let start =
        || site.start(&[&["chat", "--set", &tokens, "--set", "chat.sign_up=closed"][..], &PATIENT].concat());
    let up = start();
    eventually("the table is printed", || up.output().contains(" in a browser"));
    let path = between(&up.output(), &format!("open http://{}", site.chat), " in a browser");

    let mut local = Visitor::new(site.chat, None);
    assert_page(&local.get("/join"), 200, "You need an invite");
    assert_page(&local.get("/login"), 200, "no accounts yet");
    let mut ada = Visitor::new(site.chat, STRANGER);
    assert_page(&ada.get(&path), 200, "Create the first account");
    assert_eq!(ada.sign_up(&path, "ada").header("location"), Some("/app"));
    assert_page(&local.get(&path), 404, "not valid");

    // While sign-up is closed, a guild's invite creates no account.
    let invite = guild_invite(&site, &ada.token().unwrap(), 0);
    assert_page(&local.get(&invite), 200, "Only the server's operator");
    let csrf = local.csrf("/login");
    local.send("POST", &invite, &[], &[("csrf", &csrf), ("name", "bob"), ("password", PASSWORD)]);
    assert_eq!(local.log_in("bob", PASSWORD).status, 401);

    // Bob gets an account from the operator, and then logs in on his way to the guild.
    let path = link(&site, &["chat", "user", "invite", "--token-file", file.to_str().unwrap()]);
    assert_eq!(Visitor::new(site.chat, STRANGER).sign_up(&path, "bob").status, 303);
    let login = invite.replace("/invite/", "/login?invite=");
    assert_eq!(
        local.submit(&login, &[("name", "bob"), ("password", PASSWORD)]).header("location"),
        Some(&*invite)
    );
    assert!(local.submit(&invite, &[]).header("location").unwrap().starts_with("/app#"));

    // Logins and passwords survive kill -9, and no further set-up link is printed.
    drop(up);
    let up = start();
    eventually("the table is printed", || {
        up.output().contains(&format!("http://{}/ in a browser", site.chat))
    });
    assert!(ada.token().is_some());
    assert_eq!(Visitor::new(site.chat, STRANGER).log_in("ada", PASSWORD).status, 303);
}

/// Creates an invite to the user's first guild, and returns its path.
fn guild_invite(site: &Site, token: &str, max_uses: u32) -> String {
    let call = |method, path: String, body: &[u8]| {
        let headers = [&*format!("Authorization: {token}"), "Content-Type: application/json"];
        request(site.chat, method, &format!("/api/v10{path}"), "localhost", &headers, body).json()
    };
    let guilds = call("GET", "/users/@me/guilds".to_owned(), b"");
    let channels = call("GET", format!("/guilds/{}/channels", guilds[0]["id"].as_str().unwrap()), b"");
    let body = json!({ "max_uses": max_uses }).to_string();
    let invite =
        call("POST", format!("/channels/{}/invites", channels[0]["id"].as_str().unwrap()), body.as_bytes());
    format!("/invite/{}", invite["code"].as_str().unwrap())
}

#[test]
fn strangers_need_an_invite_and_one_invite_admits_one_person() {
    let site = Site::temporary();
    let _up = site.start(
        &[&["registry", "graph", "chat", "feed", "--set", "feed.sign_up=invite"][..], &PATIENT].concat(),
    );
    for (system, addr) in [("chat", site.chat), ("feed", site.feed)] {
        let mut stranger = Visitor::new(addr, STRANGER);
        let csrf = stranger.csrf("/login");
        let fields = [("csrf", &*csrf), ("name", "mallory"), ("password", PASSWORD)];
        assert_page(&stranger.send("POST", "/join", &[], &fields), 200, "You need an invite");
        // A page of another site that points its name at this machine.
        assert_page(&request(addr, "GET", "/join", "other.example", &[], b""), 200, "You need an invite");

        let mut ada = Visitor::new(addr, None);
        assert_eq!(ada.get("/login").header("location"), Some("/join"));
        assert_eq!(ada.send("POST", "/join", &[], &fields).status, 403, "another browser's CSRF token");
        assert_page(&ada.submit("/join", &[("name", "ada"), ("password", "short")]), 400, "8 to 256");
        assert_eq!(ada.sign_up("/join", "a").status, 400);
        assert_eq!(ada.sign_up("/join", "ada").status, 303);
        assert_page(&Visitor::new(addr, None).get("/join"), 200, "You need an invite");

        let invite = match system {
            "chat" => guild_invite(&site, &ada.token().unwrap(), 1),
            _ => between(ada.submit("/account", &[("do", "invite")]).text(), "http://localhost", "<"),
        };
        assert_page(
            &stranger.sign_up(&invite, "ada"),
            if system == "chat" { 400 } else { 409 },
            "already taken",
        );
        let names = ["bob", "eve", "kim"];
        let forms = names.map(|name| {
            let mut visitor = Visitor::new(addr, STRANGER);
            (name, visitor.csrf(&invite), visitor)
        });
        std::thread::scope(|scope| {
            for (name, csrf, mut visitor) in forms {
                let invite = &invite;
                scope.spawn(move || {
                    visitor.send(
                        "POST",
                        invite,
                        &[],
                        &[("csrf", &csrf), ("name", name), ("password", PASSWORD)],
                    )
                });
            }
        });
        let admitted = names.map(|name| Visitor::new(addr, None).log_in(name, PASSWORD).status);
        assert_eq!(admitted.iter().filter(|status| **status == 303).count(), 1, "{system}: {admitted:?}");
    }

    assert_exit(&site.run(&["feed", "user", "create", "joe", "Joe"]), 1, &["invite link"]);
    assert_eq!(Visitor::new(site.feed, None).send("POST", "/signup", &[], &[("handle", "joe")]).status, 403);
    assert!(trimmed_stdout(&site.run(&["feed", "user", "create", "joe", "Joe", "--operator"])).contains('.'));
}
