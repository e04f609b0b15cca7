//! One principal's requests, compared with the model.

use std::net::SocketAddr;

use seawall_policy::Rng;
use seawall_testkit::http::{Response, send};

use super::model::{Action, Link, Model, Origin, Scope};
use super::routes::Rule;
use super::world::{Principal, pick};
use crate::login::{MULTIPART, multipart};
use crate::pages::BLANK_FIELDS;

pub(super) struct Probe<'a> {
    pub(super) addr: SocketAddr,
    pub(super) model: &'a Model,
    pub(super) principal: &'a Principal,
    pub(super) origin: Origin,
    /// Varies a remote address, to stay clear of the rate limits.
    pub(super) client: u16,
}

impl Probe<'_> {
    pub(super) async fn route(&self, rule: &Rule, rng: &mut Rng) {
        let scope = self.scope(rule);
        let sees = |link: &Link| scope.as_ref().is_some_and(|scope| scope.has(link));
        // A caller who may delete gets a link that is deleted already.
        let links =
            self.model.links.iter().filter(|link| !sees(link) || link.is_deleted == rule.deletes_a_link());
        let wants_visible = rng.below(2) == 0;
        let link = links.min_by_key(|link| (sees(link) != wants_visible, rng.next_u64())).unwrap();

        let response = self.request(rule, link).await;
        let context = || {
            format!(
                "{} with {:?} from {:?} as {scope:?} on {link:?}: {response:?}",
                rule.route, self.principal.secret, self.origin
            )
        };

        let is_to_login = response.header("location").is_some_and(|to| to.starts_with("/admin/login"));
        let is_refused = is_to_login || matches!(response.status, 401 | 403);
        let is_as_modelled = match (&scope, rule.route) {
            _ if rule.action == Action::Public => !is_refused && rule.statuses.contains(&response.status),
            (None, _) => is_refused,
            (_, "POST /api/v1/bulk") => {
                response.json()["results"][0]["status"] == if sees(link) { 200 } else { 404 }
            }
            (_, "POST /api/v1/import") => {
                response.json()["results"][0]["status"] == if sees(link) { "existing" } else { "rejected" }
            }
            _ if rule.names_a_link() && !sees(link) => response.status == 404,
            (Some(Scope::Public), _) if rule.action == Action::Statistics => is_refused,
            _ => !is_refused && rule.statuses.contains(&response.status),
        };
        assert!(is_as_modelled, "{}", context());

        let body = String::from_utf8_lossy(&response.body);
        for hidden in self.model.links.iter().filter(|link| !sees(link)) {
            let is_named = rule.names_a_link() && hidden.code == link.code;
            let secret = if is_named { hidden.target() } else { hidden.code.clone() };
            assert!(!body.contains(&secret), "{secret} is revealed by {}", context());
        }
    }

    /// Neither the cursors nor the number of pages may depend on hidden links.
    pub(super) async fn list(&self, rng: &mut Rng) {
        let Some(scope) = self.model.api(&self.principal.secret, self.origin, Action::Read) else { return };
        let visible = self.model.links.iter().filter(|link| scope.has(link) && !link.is_deleted);
        let mut unlisted: Vec<&str> = visible.map(|link| link.code.as_str()).collect();

        let first = format!("/api/v1/links?limit=1{}", pick(rng, ["", "&q=target"]).unwrap());
        let mut path = first.clone();
        loop {
            let page = self.send("GET", &path, "localhost", "", "").await.json();
            let is_partial = scope == Scope::Public || scope == Scope::Owner(None) && self.model.had_key;
            assert_eq!(page["partial"] == true, is_partial, "{scope:?}");

            let code = page["links"][0]["code"].as_str();
            assert!(
                code.map_or(unlisted.is_empty(), |code| unlisted.contains(&code)),
                "{path} as {scope:?}: {page}"
            );
            unlisted.retain(|other| Some(*other) != code);

            assert_eq!(page["next"].is_null(), unlisted.is_empty(), "{path} as {scope:?}: {page}");
            let Some(next) = page["next"].as_str() else { return };
            assert!(
                self.model.links.iter().all(|link| scope.has(link) || !next.contains(&link.code)),
                "{next}"
            );
            path = format!("{first}&after={next}");
        }
    }

    /// Also shows that no refused request has deleted a link.
    pub(super) async fn visits(&self) {
        for link in self.model.links.iter().filter(|link| !link.is_deleted) {
            let response = self.send("GET", &format!("/{}", link.code), link.host(), "", "").await;
            assert_eq!(response.status, link.visit(), "{link:?}");
            assert_eq!(
                format!("{}{}", response.head, response.text()).contains(&link.target()),
                link.visit() == 302
            );
        }
    }

    fn scope(&self, rule: &Rule) -> Option<Scope> {
        let Principal { secret, has_signed_in, .. } = self.principal;
        match rule.action {
            Action::Public => None,
            action if rule.takes_only_keys() => self.model.by_key(secret, action),
            action if rule.route.contains(" /api/") => self.model.api(secret, self.origin, action),
            action => self.model.page(has_signed_in.then_some(secret), self.origin, action),
        }
    }

    async fn request(&self, rule: &Rule, link: &Link) -> Response {
        let id = if link.is_on_other_domain {
            format!("{}@{}", link.code, link.host())
        } else {
            link.code.clone()
        };
        let values = [
            ("{code}", link.code.as_str()),
            ("{id}", &id),
            ("{host}", link.host()),
            ("{target}", &link.target()),
            ("{secret}", &self.principal.secret),
            ("{shown}", BLANK_FIELDS),
            ("{*unknown}", "unknown"),
            ("{*slug}", link.code.as_str()),
            ("{version}", "3"),
            ("{tag}", "none"),
        ];
        let fill =
            |text: &str| values.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value));

        let (method, template) = rule.route.split_once(' ').unwrap();
        let mut path = fill(template);
        if template.contains("{code}") {
            path += &fill("?domain={host}");
        } else if method == "GET" && !rule.input.is_empty() {
            path += &format!("?{}", fill(rule.input));
        }

        let csrf = &self.principal.browser.csrf;
        let (content_type, body) = match template {
            _ if method == "GET" => ("", String::new()),
            _ if template.starts_with("/api/") => ("", fill(rule.input)),
            "/admin/import" => (MULTIPART, multipart(csrf, &[("step", "options")])),
            _ => (
                "Content-Type: application/x-www-form-urlencoded\r\n",
                format!("csrf={csrf}&{}", fill(rule.input)),
            ),
        };
        self.send(method, &path, "localhost", content_type, &body).await
    }

    async fn send(&self, method: &str, path: &str, host: &str, headers: &str, body: &str) -> Response {
        let version = if self.origin == Origin::PlainProxy { "1.0" } else { "1.1" };
        let mut head =
            format!("{method} {path} HTTP/{version}\r\nHost: {host}\r\nConnection: close\r\n{headers}");
        if self.origin == Origin::Remote {
            head += &format!("X-Forwarded-For: 2001:db8:{:x}::1\r\n", self.client);
        }
        if !self.principal.secret.is_empty() {
            head += &format!("Authorization: Bearer {0}\r\nX-Api-Key: {0}\r\n", self.principal.secret);
        }
        for (name, value) in &self.principal.browser.cookies {
            head += &format!("Cookie: {name}={value}\r\n");
        }

        send(self.addr, format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes(), false).await
    }
}
