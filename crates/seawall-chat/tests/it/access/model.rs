//! Random grants, removals, bans, rotations, deactivations and restarts, against a model of who may do what.
//!
//! A step is a run of changes. After each change, the affected account tries the private channel, a DM and its invite.
//! After each step, every caller tries every route.

use std::cell::Cell;

use seawall_policy::Rng;

use super::browser::{PASSWORD, log_in, set_password};
use super::sweep::{Caller, Sweep};
use super::world::World;
use crate::rest_support::text;

/// The account that is a server administrator.
const ADMINISTRATOR: &str = "ann";
const STEPS: usize = 5;
const CHANGES_PER_STEP: usize = 40;
/// One more for a name, and the server refuses the right password too.
const REFUSED_LOGINS_MAX: u32 = 9;

#[derive(Debug, Clone, Copy)]
enum Change {
    Join,
    Leave,
    Kick,
    Ban,
    Unban,
    Overwrite,
    InsiderRole,
    ModeratorRole,
    Invite,
    SetPassword,
    Rotate,
    Deactivate,
    Reactivate,
}

/// All of it ends with the membership.
#[derive(Debug, Default, Clone, Copy)]
struct Membership {
    has_overwrite: bool,
    is_insider: bool,
    is_moderator: bool,
    has_invite: bool,
}

#[derive(Debug, Default)]
struct Account {
    name: &'static str,
    id: String,
    is_bot: bool,
    token: String,
    /// The token before the last rotation.
    old_token: String,
    /// The code of its newest invite.
    invite: Option<String>,
    /// The path of the messages in its DM with a member.
    direct: String,

    membership: Option<Membership>,
    is_banned: bool,
    is_deactivated: bool,
    is_token_revoked: bool,
    has_password: bool,
    refused_logins: Cell<u32>,
    /// For the message of a failure.
    history: Vec<Change>,
}

impl Account {
    async fn new(world: &World, name: &'static str, is_bot: bool) -> Account {
        let user = world.account(name, is_bot).await;
        world.add_member(&user.id).await;
        let direct =
            world.ok(&user.token, "POST", "/users/@me/channels", r#"{"recipient_id":"{user_id}"}"#).await;
        Account {
            name,
            id: user.id,
            is_bot,
            old_token: user.token.to_lowercase(),
            token: user.token,
            direct: format!("/api/channels/{}/messages?limit=1", text(&direct["id"])),
            membership: Some(Membership::default()),
            ..Account::default()
        }
    }

    /// The model.
    fn caller(&self) -> Caller {
        let grants = self.membership.unwrap_or_default();
        let is_viewer = grants.has_overwrite || grants.is_insider;
        let rights = [
            ("user", true),
            ("person", !self.is_bot),
            ("administrator", self.name == ADMINISTRATOR),
            ("owner-or-administrator", self.name == ADMINISTRATOR),
            ("unbanned", !self.is_banned),
            ("member", self.membership.is_some()),
            ("viewer", is_viewer),
            ("moderator", grants.is_moderator),
            ("viewing-moderator", is_viewer && grants.is_moderator),
        ];
        let held = rights.into_iter().filter(|(_, is_held)| *is_held && !self.is_token_revoked);
        Caller { token: self.token.clone(), rights: held.map(|(right, _)| right).collect() }
    }

    /// The changes that can happen next. Those that give access are repeated, or little would be left to lose.
    fn possible_changes(&self) -> Vec<Change> {
        let is_member = self.membership.is_some();
        let has_token = !self.is_token_revoked;
        let weights = [
            (Change::Join, !is_member && !self.is_banned && has_token, 8),
            (Change::Leave, is_member && has_token, 1),
            (Change::Kick, is_member, 1),
            (Change::Ban, !self.is_banned, 1),
            (Change::Unban, self.is_banned, 8),
            (Change::Overwrite, is_member, 4),
            (Change::InsiderRole, is_member, 2),
            (Change::ModeratorRole, is_member, 5),
            (Change::Invite, is_member && has_token, 3),
            (Change::SetPassword, !self.has_password && has_token, 1),
            (Change::Rotate, !self.is_deactivated, if has_token { 1 } else { 40 }),
            (Change::Deactivate, !self.is_deactivated, 1),
            (Change::Reactivate, self.is_deactivated, 20),
        ];
        let possible = weights.into_iter().filter(|(_, is_possible, _)| *is_possible);
        possible.flat_map(|(change, _, weight)| vec![change; weight]).collect()
    }

    /// Makes the change on the server.
    async fn request(&mut self, world: &World, change: Change) {
        let id = &self.id;
        let member = format!("/guilds/{{guild_id}}/members/{id}");
        let ban = format!("/guilds/{{guild_id}}/bans/{id}");
        let grants = self.membership.unwrap_or_default();
        let toggle = async |is_set: bool, path: String| {
            world.as_owner(if is_set { "DELETE" } else { "PUT" }, &path, r#"{"type":1,"allow":"1024"}"#).await
        };

        let response = match change {
            Change::Join => world.ok(&self.token, "POST", "/invites/{code}", "").await,
            Change::Leave => world.ok(&self.token, "DELETE", "/users/@me/guilds/{guild_id}", "").await,
            Change::Kick => world.as_owner("DELETE", &member, "").await,
            Change::Ban => world.as_owner("PUT", &ban, "").await,
            Change::Unban => world.as_owner("DELETE", &ban, "").await,
            Change::Overwrite => {
                toggle(grants.has_overwrite, format!("/channels/{{channel_id}}/permissions/{id}")).await
            }
            Change::InsiderRole => toggle(grants.is_insider, format!("{member}/roles/{{insider_id}}")).await,
            Change::ModeratorRole => {
                toggle(grants.is_moderator, format!("{member}/roles/{{moderator_id}}")).await
            }
            Change::Invite => world.ok(&self.token, "POST", "/channels/{general_id}/invites", "").await,
            Change::SetPassword => return set_password(world.addr(), &self.token).await,
            Change::Rotate => world.as_operator("POST", &format!("/users/{id}/token"), "").await,
            Change::Deactivate => world.as_operator("POST", &format!("/users/{id}/deactivate"), "").await,
            Change::Reactivate => world.as_operator("POST", &format!("/users/{id}/reactivate"), "").await,
        };
        match change {
            Change::Invite => self.invite = Some(text(&response["code"])),
            Change::Rotate => self.old_token = std::mem::replace(&mut self.token, text(&response["token"])),
            _ => {}
        }
    }

    /// Makes the change in the model.
    fn apply(&mut self, change: Change) {
        self.history.push(change);
        match (change, &mut self.membership) {
            (Change::Join, _) => self.membership = Some(Membership::default()),
            (Change::Leave | Change::Kick | Change::Ban, _) => self.membership = None,
            (Change::Overwrite, Some(grants)) => grants.has_overwrite ^= true,
            (Change::InsiderRole, Some(grants)) => grants.is_insider ^= true,
            (Change::ModeratorRole, Some(grants)) => grants.is_moderator ^= true,
            (Change::Invite, Some(grants)) => grants.has_invite = true,
            (Change::Deactivate | Change::Rotate, Some(grants)) => grants.has_invite = false,
            _ => {}
        }
        match change {
            Change::Ban => self.is_banned = true,
            Change::Unban => self.is_banned = false,
            Change::SetPassword => self.has_password = !self.is_bot,
            Change::Rotate => {
                self.is_token_revoked = false;
                self.has_password = false;
            }
            Change::Deactivate => {
                self.is_deactivated = true;
                self.is_token_revoked = true;
            }
            Change::Reactivate => self.is_deactivated = false,
            _ => {}
        }
    }

    async fn check(&self, world: &World) {
        let caller = self.caller();
        for (method, path, body, right) in [
            ("GET", "/api/channels/{channel_id}", "", "viewer"),
            ("GET", &self.direct, "", "user"),
            ("POST", &self.direct, r#"{"content":"hello"}"#, "member"),
        ] {
            let status = world.send(&self.token, method, path, body).await.status;
            assert!(
                status < 500 && (status == 200) == caller.has(right),
                "{method} {path}: {status} for {self:?}"
            );
        }

        if let Some(code) = &self.invite {
            let expected = if self.membership.is_some_and(|grants| grants.has_invite) { 200 } else { 404 };
            let accepted = world.send(&world.owner.token, "POST", &format!("/api/invites/{code}"), "").await;
            assert_eq!(accepted.status, expected, "the invite of {self:?}");
        }
    }

    async fn check_password(&self, world: &World) {
        let is_valid = self.has_password && !self.is_deactivated;
        if !is_valid {
            let was_set = self.history.iter().any(|change| matches!(change, Change::SetPassword));
            if !was_set || self.refused_logins.get() == REFUSED_LOGINS_MAX {
                return;
            }
            self.refused_logins.set(self.refused_logins.get() + 1);
        }

        let login = log_in(world.addr(), self.name, PASSWORD).await;
        assert_eq!(login.is_some(), is_valid, "the password of {self:?}");
    }
}

#[tokio::test]
async fn every_route_follows_the_model_through_random_changes() {
    let mut rng = Rng::new(super::seed());
    let mut pick = |count: usize| rng.below(count as u64) as usize;
    let mut world = World::new(None).await;
    let sweep = Sweep::new();

    let mut accounts = Vec::new();
    for (name, is_bot) in [("ann", false), ("ben", false), ("bot", true)] {
        let account = Account::new(&world, name, is_bot).await;
        if name == ADMINISTRATOR {
            world.as_operator("PATCH", &format!("/users/{}", account.id), r#"{"administrator":true}"#).await;
        }
        accounts.push(account);
    }
    let rights = vec![
        "user",
        "unbanned",
        "member",
        "viewer",
        "moderator",
        "viewing-moderator",
        "owner",
        "owner-or-administrator",
    ];
    let owner = Caller { token: world.owner.token.clone(), rights };

    for _ in 0..STEPS {
        for _ in 0..CHANGES_PER_STEP {
            let index = pick(accounts.len());
            let account = &mut accounts[index];
            let changes = account.possible_changes();
            let change = changes[pick(changes.len())];
            account.request(&world, change).await;
            account.apply(change);
            account.check(&world).await;
            if matches!(change, Change::SetPassword | Change::Rotate) {
                account.check_password(&world).await;
            }
        }
        if pick(2) == 0 {
            world.restart().await;
        }

        for account in &accounts {
            account.check(&world).await;
            account.check_password(&world).await;
            sweep.run(&mut world, &account.caller()).await;
        }
        for token in [String::new(), accounts[pick(accounts.len())].old_token.clone()] {
            sweep.run(&mut world, &Caller { token, rights: Vec::new() }).await;
        }
        sweep.run(&mut world, &owner).await;
    }
}
