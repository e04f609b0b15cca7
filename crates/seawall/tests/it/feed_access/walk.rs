//! A seeded random walk against the model. Each step changes an account or restarts the server. Every principal then
//! calls every route, in random order and on random targets, so posts, shares, locks and blocks come and go between
//! the reads.

use std::collections::BTreeSet;

use seawall_policy::Rng;
use seawall_testkit::http::Response;
use serde_json::{Value, json};

use super::model::{Model, Outcome, Password, State, Target, Text, User};
use super::rules::{Act, Rule, Who, rules};
use super::{EventStream, OPERATOR, PASSWORD, Server, fill, invite_of, is_page, login_of, seed, string};

/// Items on a web page.
const PAGE_SIZE: usize = 20;
/// Precedes a post's or comment's index in its text.
const MARK: &str = "~mark~";

#[derive(Debug, Clone, Copy)]
enum Step {
    Rotate,
    ResetPassword,
    /// Deactivates a user, or reactivates the one who is deactivated.
    ToggleActivation,
    /// Deletes a user, and adds another.
    Replace,
    Restart,
}

struct Walk {
    server: Server,
    model: Model,
    rng: Rng,
}

#[test]
fn every_route_obeys_the_model() {
    use Step::{Replace, ResetPassword, Restart, Rotate, ToggleActivation};

    let mut walk = Walk { server: Server::start(&[]), model: Model::default(), rng: Rng::new(seed()) };
    let without_case = |parameter: &str| format!("{{{}}}", parameter.split('=').next().unwrap());
    let ruled: BTreeSet<String> = rules().map(|rule| fill(rule.route, without_case)).collect();
    let served = walk.server.routes();
    assert_eq!(Vec::from_iter(served.symmetric_difference(&ruled)), [""; 0], "each route needs a rule");

    (0..3).for_each(|_| walk.add_user());
    let mut steps = [Rotate, ResetPassword, ToggleActivation, ToggleActivation, Replace, Restart];
    walk.shuffle(&mut steps);
    for step in steps {
        walk.take(step);
        walk.check_credentials(step);
        walk.call_every_route();
    }
}

fn handle(user: usize) -> String {
    format!("user{user}")
}

/// The user of an author's JSON, unless that account is deleted.
fn user_in(author: &Value) -> Option<usize> {
    author["handle"].as_str()?.strip_prefix("user")?.parse().ok()
}

/// The posts and comments whose text is in a response.
fn marks(text: &str) -> Vec<usize> {
    text.split(MARK).skip(1).map(|rest| rest.split(' ').next().unwrap().parse().unwrap()).collect()
}

fn rule(route: &str) -> Rule {
    rules().find(|rule| rule.route == route).unwrap()
}

fn outcome(route: &str, response: &Response) -> Outcome {
    match response.status {
        303 if response.header("location") == Some("/login") && route != "POST /logout" => {
            Outcome::Unauthenticated
        }
        200..=303 => Outcome::Done,
        400 | 422 => Outcome::Invalid,
        401 => Outcome::Unauthenticated,
        403 => Outcome::Forbidden,
        404 => Outcome::NotFound,
        _ => panic!("{route}: {response:?}"),
    }
}

impl Walk {
    fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.rng.below(items.len().max(1) as u64) as usize).cloned()
    }

    fn shuffle<T>(&mut self, items: &mut [T]) {
        for index in 1..items.len() {
            items.swap(index, self.rng.below(index as u64 + 1) as usize);
        }
    }

    fn users(&self, states: &[State]) -> Vec<usize> {
        (0..self.model.users.len()).filter(|user| states.contains(&self.model.users[*user].state)).collect()
    }

    fn existing_users(&self) -> Vec<usize> {
        self.users(&[State::Active, State::Deactivated])
    }

    /// Adds a user with a post, a reset link, and a password that is set with their token.
    fn add_user(&mut self) {
        let user = self.model.users.len();
        let token = self.server.sign_up(&handle(user));
        self.server.call(&token, "POST /account", &json!({"do": "password", "password": PASSWORD}));
        let is_locked = user == 1;
        self.server.ok(&token, "PATCH /api/v1/users/me", &json!({"locked": is_locked}));
        let is_moderator = user >= 2;
        if is_moderator {
            self.server.ok(
                OPERATOR,
                &format!("PUT /api/v1/operator/moderators/{}", handle(user)),
                &Value::Null,
            );
        }

        let password = Password::SetWithToken;
        self.model.users.push(User {
            state: State::Active,
            password,
            token: token.clone(),
            was_revoked: false,
            is_locked,
            is_moderator,
        });
        self.model.grant(user, token.clone());
        self.model.grant(user, string(&self.server.manage(&handle(user), "password-reset")["path"]));

        let post = self.server.ok(&token, "POST /api/v1/posts", &self.content(self.model.texts.len()));
        self.model.texts.push(Text {
            id: string(&post["id"]),
            author: user,
            parent: None,
            is_deleted: false,
        });
    }

    /// Gives a user a token that outlasts a logout.
    fn issue_token(&mut self, user: usize, shown: &str, alone: bool) {
        let token = self.server.new_token(shown, alone);
        self.model.grant(user, token.clone());
        self.model.users[user].token = token;
    }

    fn reset_password(&mut self, user: usize) {
        let link = string(&self.server.manage(&handle(user), "password-reset")["path"]);
        let login = login_of(&self.server.call("", &format!("POST {link}"), &json!({"password": PASSWORD})));
        self.model.grant(user, link);
        self.model.revoke(user, false);
        self.model.users[user].password = Password::SetWithLink;
        self.issue_token(user, &login, false);
    }

    fn take(&mut self, step: Step) {
        if let (Step::ToggleActivation, Some(&user)) = (step, self.users(&[State::Deactivated]).first()) {
            self.server.manage(&handle(user), "reactivate");
            self.model.users[user].state = State::Active;
            self.check_credentials(step);
            return self.reset_password(user);
        }

        let user = self.pick(&self.users(&[State::Active])).unwrap();
        let token = self.model.users[user].token.clone();
        let streams = ["/events", "/api/v1/events"]
            .map(|path| EventStream::open(self.server.up.site.feed, path, &token));
        match step {
            Step::Rotate => {
                self.model.revoke(user, true);
                if self.model.users[user].password == Password::SetWithToken {
                    self.model.users[user].password = Password::Unset;
                }
                self.issue_token(user, &token, true);
            }
            Step::ResetPassword => self.reset_password(user),
            Step::ToggleActivation => {
                self.server.manage(&handle(user), "deactivate");
                self.model.revoke(user, false);
                self.model.users[user].state = State::Deactivated;
            }
            Step::Replace => {
                self.server.ok(&token, "DELETE /api/v1/users/me", &Value::Null);
                self.model.revoke(user, false);
                self.model.users[user].state = State::Deleted;
                self.add_user();
            }
            Step::Restart => self.server.restart(),
        }
        streams.into_iter().for_each(EventStream::assert_ends);
    }

    /// Tries every token, link, password and sign-up key that there ever was.
    fn check_credentials(&self, step: Step) {
        for secret in &self.model.secrets {
            let (response, refusal) = if secret.text.starts_with('/') {
                (self.server.send("", &format!("GET {}", secret.text)), 404)
            } else {
                (self.server.send(&secret.text, "GET /api/v1/users/me"), 401)
            };
            assert_eq!(response.status, if secret.is_valid { 200 } else { refusal }, "{step:?}: {secret:?}");
        }

        for (index, user) in self.model.users.iter().enumerate() {
            let handle = handle(index);
            let has_login = user.state == State::Active && user.password != Password::Unset;
            assert_eq!(self.server.can_log_in(&handle), has_login, "{step:?}: the password of {handle}");
            assert_eq!(
                self.server.try_sign_up(&handle).status != 201,
                user.was_revoked,
                "{step:?}: the sign-up of {handle}"
            );
        }
    }

    fn call_every_route(&mut self) {
        let revoked =
            self.model.secrets.iter().filter(|secret| !secret.is_valid && !secret.text.starts_with('/'));
        let revoked: Vec<String> = revoked.map(|secret| secret.text.clone()).collect();
        let mut tokens = vec![String::new(), OPERATOR.to_owned()];
        tokens.extend(self.pick(&revoked));
        tokens.extend(self.existing_users().into_iter().map(|user| self.model.users[user].token.clone()));

        let mut calls: Vec<_> =
            tokens.iter().flat_map(|token| rules().map(move |rule| (token, rule))).collect();
        self.shuffle(&mut calls);
        for (token, rule) in calls {
            let target = self.target(self.model.user_of(token), rule);
            self.call(token, rule, target);
        }
    }

    fn target(&mut self, caller: Option<usize>, rule: Rule) -> Target {
        let mut users = self.existing_users();
        if rule.who == Who::User && rule.act != Act::EditUser {
            users.retain(|user| Some(*user) != caller);
        }
        // With as many blocks as unblocks, most pairs would be apart, and few would follow each other.
        let separates = matches!(rule.act, Act::Block | Act::Unfollow | Act::RemoveFollower);
        if rule.act == Act::Incomplete || (separates && self.rng.below(2) == 0) {
            users.clear();
        }

        // A few recent posts, so that the calls meet.
        let texts = &self.model.texts;
        let posts: Vec<usize> =
            (0..texts.len()).rev().filter(|text| texts[*text].parent.is_none()).take(5).collect();
        let post = self.pick(&posts).unwrap();
        let comments = self.model.readable(Some(self.model.texts[post].author), Some(post));
        Target { user: self.pick(&users), post, comment: self.pick(&comments) }
    }

    /// The fields of a post or comment, which mentions a user.
    fn content(&self, index: usize) -> Value {
        json!({"text": format!("{MARK}{index} @{}", handle(index % self.model.users.len()))})
    }

    fn call(&mut self, token: &str, rule: Rule, target: Target) {
        let comment = target.comment.map_or("77", |comment| self.model.texts[comment].id.as_str());
        let route = fill(rule.route, |parameter| match parameter {
            "who" | "user" => target.user.map_or_else(|| "nobody".to_owned(), handle),
            "id" => self.model.texts[target.post].id.clone(),
            "comment" => comment.to_owned(),
            _ => parameter.split('=').nth(1).unwrap_or("1").to_owned(),
        });
        let fields = match rule.act {
            _ if route.starts_with("GET") || route.starts_with("DELETE") => Value::Null,
            Act::Post | Act::Comment => self.content(self.model.texts.len()),
            Act::EditPost => self.content(target.post),
            Act::EditUser => json!({"locked": !self.model.users[target.user.unwrap()].is_locked}),
            Act::ReportPost if is_page(&route) => {
                json!({"post": self.model.texts[target.post].id, "category": "spam"})
            }
            Act::React => json!({"reaction": "like"}),
            Act::DeleteComment => json!({"comment": comment}),
            Act::LogIn => json!({"token": token}),
            Act::Invite => json!({"do": "invite"}),
            _ => Value::Null,
        };
        let response = self.server.call(token, &route, &fields);

        let caller = self.model.user_of(token);
        let context = format!("{route} by {caller:?} on {target:?}, with the blocks {:?}", self.model.blocks);
        let expected = self.model.expect(token, rule, target);
        let outcome = outcome(&route, &response);
        assert!(expected.contains(&outcome), "{context}: expected {expected:?}, got {response:?}");

        if rule.act == Act::Export && outcome == Outcome::Done {
            return self.check_export(caller, &response, &context);
        }

        // A refused form shows the caller's own input again.
        let sent = marks(&fields.to_string());
        for text in marks(response.text()) {
            let is_evidence = rule.act == Act::Reports && self.model.reported.contains(&text);
            assert!(
                is_evidence || sent.contains(&text) || self.model.can_read_by(rule.act, caller, text),
                "{context} shows {text}"
            );
        }
        if outcome == Outcome::Done {
            self.check_list(caller, rule, target, &response, &context);
            self.apply_moderation(rule.act, target);
            self.apply(token, rule.act, target, &response);
        }
    }

    fn check_export(&self, caller: Option<usize>, response: &Response, context: &str) {
        let bytes = super::own_data::unzip(response).into_values().flatten().collect();
        let exported = marks(&String::from_utf8(bytes).unwrap());
        for (index, text) in self.model.texts.iter().enumerate() {
            if caller != Some(text.author) || text.is_deleted {
                assert!(!exported.contains(&index), "{context} exports {index}");
            } else if self.model.can_read(caller, index) {
                assert!(exported.contains(&index), "{context} lacks {index}");
            }
        }
    }

    fn check_list(
        &self,
        caller: Option<usize>,
        rule: Rule,
        target: Target,
        response: &Response,
        context: &str,
    ) {
        let shown = marks(response.text());
        let expected = match rule.act {
            Act::Timeline => self.model.profile(caller, target.user.unwrap()),
            Act::Comments => {
                let post = is_page(rule.route).then_some(target.post);
                post.into_iter().chain(self.model.readable(caller, Some(target.post))).collect()
            }
            Act::Home | Act::Notifications => {
                for item in response.json()["items"].as_array().unwrap() {
                    assert!(self.may_receive(caller, item), "{context} shows {item}");
                }
                return;
            }
            _ => return,
        };

        assert!(shown.iter().all(|text| expected.contains(text)), "{context}: {shown:?}, not {expected:?}");
        if shown.len() < PAGE_SIZE {
            assert!(
                expected.iter().all(|text| shown.contains(text)),
                "{context}: {shown:?}, not {expected:?}"
            );
            assert!(!response.text().contains("\"next\""), "{context} has a cursor");
        }
    }

    /// Whether an item of a home feed, or a notification, respects all blocks.
    fn may_receive(&self, caller: Option<usize>, item: &Value) -> bool {
        let find = |id: &Value| self.model.texts.iter().position(|text| *id == text.id);
        if let Some(sharer) = user_in(&item["shared_by"]) {
            return self.model.timeline(caller, sharer).contains(&find(&item["id"]).unwrap());
        }
        user_in(&item["from"]).is_none_or(|from| !self.model.are_apart(caller, from))
            && find(&item["post"]).is_none_or(|post| self.model.can_read(caller, post))
    }

    fn apply_moderation(&mut self, act: Act, target: Target) {
        match act {
            Act::ReportPost => _ = self.model.reported.insert(target.post),
            Act::ReportComment => self.model.reported.extend(target.comment),
            Act::RemovePost => self.model.texts[target.post].is_deleted = true,
            Act::RemoveComment => self.model.texts[target.comment.unwrap()].is_deleted = true,
            // It is lifted at once, or the user could take no further part.
            Act::Suspend => {
                self.model.suspended = target.user;
                self.read_as_everyone(target);
                let user = handle(self.model.suspended.take().unwrap());
                self.server.ok(
                    OPERATOR,
                    &format!("DELETE /api/v1/operator/suspensions/{user}"),
                    &Value::Null,
                );
            }
            _ => {}
        }
    }

    /// Reads what a lock or a suspension affects.
    fn read_as_everyone(&mut self, target: Target) {
        for user in self.existing_users() {
            let token = self.model.users[user].token.clone();
            for path in ["home", "notifications", "users/{who}/posts", "posts/{id}/comments"] {
                self.call(&token, rule(&format!("GET /api/v1/{path}")), target);
            }
        }
    }

    /// Applies a successful call to the model.
    fn apply(&mut self, token: &str, act: Act, target: Target, response: &Response) {
        let Some(caller) = self.model.user_of(token) else { return };
        let post = self.model.texts[target.post].id.clone();
        match act {
            Act::Post | Act::Comment => {
                let parent = (act == Act::Comment).then_some(target.post);
                let list = parent
                    .map_or_else(|| "/users/me/posts".to_owned(), |_| format!("/posts/{post}/comments"));
                let id = string(&self.server.get(token, &format!("{list}?limit=1"))["items"][0]["id"]);
                self.model.texts.push(Text { id, author: caller, parent, is_deleted: false });
            }
            Act::DeletePost if self.model.texts[target.post].author == caller => {
                self.model.texts[target.post].is_deleted = true
            }
            Act::DeleteComment => {
                target.comment.into_iter().for_each(|comment| self.model.texts[comment].is_deleted = true)
            }
            Act::EditUser => {
                self.model.users[caller].is_locked ^= true;
                self.read_as_everyone(target);
            }
            Act::Follow => {
                let other = target.user.unwrap();
                *self.model.follows.entry((caller, other)).or_default() |= !self.model.users[other].is_locked;
            }
            Act::Unfollow => _ = self.model.follows.remove(&(caller, target.user.unwrap())),
            Act::ApproveFollower => _ = self.model.follows.insert((target.user.unwrap(), caller), true),
            Act::RemoveFollower => _ = self.model.follows.remove(&(target.user.unwrap(), caller)),
            Act::Block => {
                self.model.follows.remove(&(caller, target.user.unwrap()));
                self.model.follows.remove(&(target.user.unwrap(), caller));
                self.model.blocks.insert((caller, target.user.unwrap()));
                self.read_across_block([caller, target.user.unwrap()], target);
            }
            Act::Unblock => _ = self.model.blocks.remove(&(caller, target.user.unwrap())),
            Act::Share => _ = self.model.shares.insert((caller, target.post)),
            Act::Unshare => _ = self.model.shares.remove(&(caller, target.post)),
            // A preference and not a right, so it is undone.
            Act::Hide => {
                _ = self.server.ok(token, &format!("DELETE /api/v1/posts/{post}/hide"), &Value::Null)
            }
            Act::NewToken => self.model.grant(caller, string(&response.json()["token"])),
            Act::LogIn => self.model.grant(caller, login_of(response)),
            Act::Invite => self.model.grant(caller, invite_of(response)),
            _ => {}
        }
    }

    /// Reads what a new block affects, which random targets would often miss.
    fn read_across_block(&mut self, pair: [usize; 2], target: Target) {
        let commented: BTreeSet<usize> = self.model.texts.iter().filter_map(|text| text.parent).collect();
        for user in pair {
            self.call("", rule("GET /api/v1/users/{who}/posts"), Target { user: Some(user), ..target });

            let token = self.model.users[user].token.clone();
            for &post in &commented {
                if self.model.texts[post].author == user {
                    self.call(&token, rule("GET /api/v1/posts/{id}/comments"), Target { post, ..target });
                }
            }
        }
    }
}
