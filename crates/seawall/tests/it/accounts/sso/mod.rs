//! Single sign-on against npm's `oidc-provider`.

mod accounts;
mod browser;

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Stdio};

use seawall_testkit::http::Response;
use seawall_testkit::needs;
use url::{Position, Url};

use super::{PATIENT, Visitor, assert_page, between};
use crate::harness::{Site, UpProcess};

/// Has characters that Basic authentication must encode.
const SECRET: &str = "a+secret/with:100%";
const REMOTE: Option<&str> = Some("203.0.113.7");

struct Provider {
    process: Child,
    addr: SocketAddr,
}

impl Provider {
    /// A [`Visitor`] calls every site `localhost`.
    fn start() -> Provider {
        Provider::for_sites(&["", "/admin", "/console"].map(|home| format!("http://localhost{home}")))
    }

    fn for_sites(homes: &[String]) -> Provider {
        let mut process = needs::node(needs::OIDC_PROVIDER)
            .args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/oidc_provider.cjs"), SECRET])
            .args(homes.iter().map(|home| format!("{home}/login/sso")))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let line = BufReader::new(process.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        Provider { process, addr: line.parse().unwrap() }
    }

    /// Starts Seawall as this provider's client.
    fn up(&self, site: &Site, args: &[&str]) -> UpProcess {
        let secret_file = site.dir.join("client-secret");
        std::fs::write(&secret_file, format!("{SECRET}\n")).unwrap();

        let config = format!(
            "links = {{ deadline = '30s', shed.steps = [{{}}] }}
             operator.shed.steps = [{{}}]
             [sso]
             issuer = 'http://{}'
             client_id = 'seawall'
             client_secret_file = '{}'
             name = 'the identity service of Example Organisation'
             allow = ['domain:example.org']
             grants = {{ 'group:ops' = ['all:admin'], 'group:readers' = ['all:read'] }}",
            self.addr,
            secret_file.display()
        );
        let file = site.dir.join("client.toml");
        std::fs::write(&file, config).unwrap();
        site.start(&[args, &["--config", file.to_str().unwrap()], &PATIENT].concat())
    }

    /// Follows the button on `page`, and signs in. Returns the path to which the provider sends the visitor back.
    #[track_caller]
    fn authorize(&self, visitor: &mut Visitor, page: &str, subject: &str) -> String {
        let button = between(visitor.get(page).text(), "id=\"sso\"", ">");
        let request = location(&visitor.get(&between(&button, "href=\"", "\"")));

        let mut at_provider = Visitor::new(self.addr, None);
        let form = location(&at_provider.get(&request));
        let resume = location(&at_provider.get(&format!("{form}?subject={subject}")));
        location(&at_provider.get(&resume))
    }

    #[track_caller]
    fn sign_in(&self, visitor: &mut Visitor, page: &str, subject: &str) -> Response {
        let callback = self.authorize(visitor, page, subject);
        visitor.get(&callback)
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
    }
}

/// The path and query of a redirect.
#[track_caller]
fn location(response: &Response) -> String {
    assert_page(response, 303, "");
    let url = Url::parse("http://localhost").unwrap().join(response.header("location").unwrap()).unwrap();
    url[Position::BeforePath..].to_owned()
}

#[test]
fn links_and_the_console_give_the_granted_scopes_and_outlast_the_provider() {
    needs!(OIDC_PROVIDER);
    let provider = Provider::start();
    let site = Site::temporary();
    let up = provider.up(&site, &["registry", "links", "operator"]);

    let mut sessions = Vec::new();
    for (addr, home, action) in
        [(site.links, "/admin", "/admin/keys/revoke"), (site.operator, "/console", "/console/unknown")]
    {
        let login = format!("{home}/login?next=//example.com");
        refusals(&provider, addr, &login);

        for (subject, may_act) in [("ada", true), ("reader", false)] {
            let mut visitor = Visitor::new(addr, REMOTE);
            assert_eq!(location(&provider.sign_in(&mut visitor, &login, subject)), home);
            assert_page(&visitor.get(home), 200, &format!("{subject}@example.org"));

            let csrf = visitor.csrf(home);
            let response = visitor.send("POST", action, &[], &[("csrf", &csrf)]);
            assert_eq!(response.status != 403, may_act, "{subject}: {}", response.text());
            sessions.push((visitor, home));
        }
    }

    let mut late = Visitor::new(site.links, REMOTE);
    let callback = provider.authorize(&mut late, "/admin/login", "ada");
    drop(provider);
    assert_page(&late.get(&callback), 424, "provider is unavailable");
    for (mut visitor, home) in sessions {
        assert_page(&visitor.get(home), 200, "Sign out");
    }
    assert!(!up.log().contains(SECRET) && !up.log().contains(&between(&callback, "code=", "&")));
}

fn refusals(provider: &Provider, addr: SocketAddr, login: &str) {
    let mut visitor = Visitor::new(addr, REMOTE);
    for (subject, reason) in
        [("outsider", "sso.allow"), ("unverified", "sso.allow"), ("bob", "sso.grants"), ("", "access_denied")]
    {
        assert_page(&provider.sign_in(&mut visitor, login, subject), 403, reason);
    }

    let own = provider.authorize(&mut visitor, login, "ada");
    let foreign = provider.authorize(&mut Visitor::new(addr, REMOTE), login, "ada");
    let foreign_code = own.replace(&between(&own, "code=", "&"), &between(&foreign, "code=", "&"));
    assert_page(&visitor.get(&foreign), 400, "another window");
    assert_page(&visitor.get(&foreign_code), 424, "did not confirm");
    assert_page(&visitor.get(&own.replace("iss=", "iss=x")), 400, "another identity provider");

    assert_page(&visitor.clone().get(&own), 303, "");
    assert_page(&visitor.get(&own), 424, "did not confirm");
}
