//! Decides which account each author gets. An account receives its author's private channels and DMs, and anyone may have
//! signed up under an author's name, so an existing one is used only if the operator says so.

use std::collections::{BTreeMap, HashMap, HashSet};

use seawall_chat::id::Id;
use seawall_chat::import::{GLOBAL, NewUser, Request};
use seawall_chat::model::User;

use super::api::Api;
use super::import::Import;
use crate::cmd::http::encode_segment;
use crate::cmd::terminal::escape;
use crate::exit::Failure;

const NAME_MAX: usize = 32;
/// Leaves room for a number.
const STEM_MAX: usize = 24;

enum Choice {
    /// From an earlier run.
    Recorded(Id),
    Existing(Id),
    New(String),
}

/// The choice for each author whose account has not been deleted.
pub(super) struct Accounts(BTreeMap<String, Choice>);

impl Accounts {
    /// Changes nothing.
    pub(super) fn plan(import: &Import<'_>) -> Result<Accounts, Failure> {
        let given = given_names(import)?;
        let mut taken: HashSet<String> = given.values().map(|name| name.to_lowercase()).collect();
        let mut choices = BTreeMap::new();
        let mut conflicts = Vec::new();

        // Of two people with one name, a member keeps it.
        let mut people = Vec::from_iter(&import.outline.people);
        people.sort_by_key(|(_, person)| !person.is_member);
        for (key, person) in people {
            let given = given.get(key);
            let name = given.cloned().unwrap_or_else(|| unique_name(&person.name, &mut taken));
            // Any member can create a bot under a colleague's name.
            let may_match = import.args.match_names && name == person.name && !person.is_bot;
            let may_link = |user: &User| given.is_some() || (may_match && !user.bot);

            let recorded = import.api.find(GLOBAL, &import.source.key("user", key))?;
            let choice = match (recorded, user_named(import.api, &name)?) {
                (Some(found), _) if found.is_deleted => continue,
                (Some(found), named)
                    if given.is_some() && named.as_ref().is_none_or(|user| user.id != found.id) =>
                {
                    return Err(Failure::Usage(format!(
                        "--user: {} already has the account {}",
                        escape(key),
                        found.id
                    )));
                }
                (Some(found), _) => Choice::Recorded(found.id),
                (None, None) => Choice::New(name),
                (None, Some(user)) if may_link(&user) => Choice::Existing(user.id),
                (None, Some(_)) => {
                    conflicts.push(format!("{name} ({})", escape(key)));
                    continue;
                }
            };
            choices.insert(key.clone(), choice);
        }

        if !conflicts.is_empty() {
            return Err(Failure::Failed(format!(
                "nothing was imported, because accounts with these authors' names exist: {}\n\
                 pass --match-names if they are the same people and not bots, or --user AUTHOR=NAME for each",
                conflicts.join(", ")
            )));
        }
        Ok(Accounts(choices))
    }

    /// Checks that the new guild will have an owner.
    pub(super) fn check_owner(&self, import: &Import<'_>) -> Result<(), Failure> {
        let missing = || Failure::Usage("the new guild needs an owner: pass --owner NAME".to_owned());
        let owner = import.args.owner.as_deref().ok_or_else(missing)?;

        let is_named =
            |choice: &Choice| matches!(choice, Choice::New(name) if name.eq_ignore_ascii_case(owner));
        match self.0.iter().find(|&(_, choice)| is_named(choice)) {
            Some((key, _)) if !import.outline.people[key].is_active => Err(Failure::Usage(format!(
                "--owner: {owner} would get a deactivated account; choose another"
            ))),
            None if user_named(import.api, owner)?.is_none() => {
                Err(Failure::Usage(format!("--owner: no account and no author is named {owner}")))
            }
            _ => Ok(()),
        }
    }

    /// Returns each author's account.
    pub(super) fn create(self, import: &Import<'_>) -> Result<HashMap<String, Id>, Failure> {
        let mut ids = HashMap::new();
        for (author, choice) in self.0 {
            let key = import.source.key("user", &author);
            let person = &import.outline.people[&author];
            let id = match choice {
                Choice::Recorded(id) => id,
                Choice::Existing(user) if import.args.dry_run => user,
                Choice::Existing(user) => import.create(&Request::Link { key, user })?,
                Choice::New(username) => {
                    if username != person.name {
                        import
                            .report
                            .note(&format!("{} ({author}) gets the username {username}", person.name));
                    }
                    let display_name = person.display_name.clone();
                    let user = NewUser {
                        username,
                        display_name,
                        is_bot: person.is_bot,
                        is_active: person.is_active,
                    };
                    let id = import.create(&Request::User { key, user })?;
                    import.report.totals().accounts += 1;
                    id
                }
            };
            ids.insert(author, id);
        }
        Ok(ids)
    }
}

pub(super) fn user_named(api: &Api, name: &str) -> Result<Option<User>, Failure> {
    let found: Vec<User> = api.get(&format!("/users?username={}", encode_segment(name)))?;
    Ok(found.into_iter().next())
}

/// The names from `--user`, by the author's key.
fn given_names(import: &Import<'_>) -> Result<HashMap<String, String>, Failure> {
    let mut names = HashMap::new();
    for (author, name) in &import.args.user {
        let people = import.outline.people.iter();
        let found = Vec::from_iter(people.filter(|(key, person)| *key == author || person.name == *author));
        let [(key, _)] = found[..] else {
            return Err(Failure::Usage(format!(
                "--user: {} authors have the name or id {author}",
                found.len()
            )));
        };
        names.insert(key.clone(), name.clone());
    }
    Ok(names)
}

/// A valid username that is not in `taken`, to which it is added.
fn unique_name(wanted: &str, taken: &mut HashSet<String>) -> String {
    let words =
        wanted.split(|c: char| !c.is_alphanumeric() && !"._-'+".contains(c)).filter(|word| !word.is_empty());
    let mut stem: String = Vec::from_iter(words).join(" ").chars().take(NAME_MAX).collect();
    if stem.chars().count() < 2 || ["everyone", "here"].contains(&stem.to_lowercase().as_str()) {
        stem.insert_str(0, "user-");
    }

    let mut name = stem.trim_end().to_owned();
    let mut number = 1;
    while !taken.insert(name.to_lowercase()) {
        number += 1;
        name = format!("{stem:.STEM_MAX$}-{number}");
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_valid_and_unique() {
        let mut taken = HashSet::new();
        let names =
            ["Zoë", "zoë", "a@b:#c", "x", "here", "🔥", "🌊"].map(|name| unique_name(name, &mut taken));
        assert_eq!(names, ["Zoë", "zoë-2", "a b c", "user-x", "user-here", "user-", "user--2"]);
    }
}
