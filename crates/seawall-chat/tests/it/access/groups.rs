//! Group DMs: random changes against a model, then their events, limits and erasure.

use seawall_policy::Rng;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};

use super::world::World;
use crate::gateway_support::{ALL_INTENTS, Client, TestUser};
use crate::rest_support::text;

const CHANNELS: &str = "/users/@me/channels";
const HELLO: &str = r#"{"content":"hello"}"#;
const PEOPLE: usize = 4;
const STEPS: usize = 120;

async fn members(world: &World, count: usize) -> Vec<TestUser> {
    let mut people = Vec::new();
    for number in 0..count {
        let person = world.account(&format!("person{number}"), false).await;
        world.add_member(&person.id).await;
        people.push(person);
    }
    people
}

fn recipients(people: &[TestUser]) -> String {
    json!({ "recipients": Vec::from_iter(people.iter().map(|person| &person.id)) }).to_string()
}

/// The path of a new group that the first person owns.
async fn create(world: &World, people: &[TestUser]) -> String {
    let group = world.ok(&people[0].token, "POST", CHANNELS, &recipients(&people[1..])).await;
    format!("/channels/{}", text(&group["id"]))
}

#[derive(Debug)]
struct Model {
    /// In the order of joining, so the first is the owner.
    recipients: Vec<usize>,
    is_in_guild: [bool; PEOPLE],
}

impl Model {
    fn reaches(&self, one: usize, other: usize) -> bool {
        one != other && self.is_in_guild[one] && self.is_in_guild[other]
    }

    fn may_write(&self, person: usize) -> bool {
        let reaches_any = self.recipients.iter().any(|other| self.reaches(person, *other));
        self.recipients == [person] || (self.recipients.contains(&person) && reaches_any)
    }

    /// Returns whether it is allowed.
    fn add(&mut self, by: usize, person: usize) -> bool {
        let is_new = !self.recipients.contains(&person);
        let is_allowed = self.may_write(by) && (!is_new || self.reaches(by, person));
        self.recipients.extend((is_allowed && is_new).then_some(person));
        is_allowed
    }

    /// Returns whether it is allowed.
    fn remove(&mut self, by: usize, person: usize) -> bool {
        let has_right = by == person || (self.may_write(by) && self.recipients[0] == by);
        let is_allowed = has_right && self.recipients.contains(&person);
        self.recipients.retain(|other| !is_allowed || *other != person);
        is_allowed
    }
}

#[tokio::test]
async fn group_follows_the_model_through_random_changes() {
    let mut rng = Rng::new(super::seed());
    let mut world = World::new(None).await;
    let people = members(&world, PEOPLE).await;
    let group = format!("/api{}", create(&world, &people[..3]).await);
    let mut model = Model { recipients: vec![0, 1, 2], is_in_guild: [true; PEOPLE] };

    for step in 0..STEPS {
        if step == STEPS / 2 {
            world.restart().await;
        }
        let [by, person] = [(); 2].map(|()| rng.below(PEOPLE as u64) as usize);
        let TestUser { id, token } = &people[person];
        let expect = async |token: &str, method: &str, path: &str, body: &str, is_allowed: bool| {
            let status = world.send(token, method, &format!("{group}{path}"), body).await.status;
            let expected = if is_allowed { [200, 204] } else { [403, 404] };
            assert!(expected.contains(&status), "step {step}, {method} {path}: {status}");
        };

        let recipient = format!("/recipients/{id}");
        match rng.below(8) {
            0 if model.is_in_guild[person] => {
                world.as_owner("DELETE", &format!("/guilds/{{guild_id}}/members/{id}"), "").await;
                model.is_in_guild[person] = false;
            }
            0..=3 if !model.is_in_guild[person] => {
                world.add_member(id).await;
                model.is_in_guild[person] = true;
            }
            5.. if model.recipients != [person] => {
                expect(&people[by].token, "DELETE", &recipient, "", model.remove(by, person)).await;
            }
            _ => expect(&people[by].token, "PUT", &recipient, "", model.add(by, person)).await,
        }

        let is_recipient = model.recipients.contains(&person);
        expect(token, "GET", "/messages?limit=1", "", is_recipient).await;
        expect(token, "POST", "/messages", HELLO, model.may_write(person)).await;
        expect(token, "PATCH", "", r#"{"name":"crew"}"#, model.may_write(person)).await;
        let owner = is_recipient.then_some(&people[model.recipients[0]].id);
        assert_eq!(world.ok(token, "GET", CHANNELS, "").await[0]["owner_id"], json!(owner), "{model:?}");
    }
}

#[tokio::test]
async fn events_reach_only_the_present_recipients() {
    let world = World::new(None).await;
    let people = members(&world, 4).await;
    let [ann, ben, _, dan] = &people[..] else { unreachable!() };
    let group = create(&world, &people[..3]).await;
    let mut bens = Client::connect(world.addr(), "?v=10").await;
    let ready = bens.identify(ben, ALL_INTENTS).await;
    assert_eq!(ready["private_channels"][0], world.ok(&ben.token, "GET", &group, "").await);
    let mut dans = Client::identified(world.addr(), dan, ALL_INTENTS).await;

    let recipient = format!("{group}/recipients/{}", dan.id);
    world.ok(&ann.token, "PUT", &recipient, "").await;
    assert_eq!(dans.next_dispatch("CHANNEL_CREATE").await["owner_id"], ann.id);
    assert_eq!(bens.next_dispatch("CHANNEL_RECIPIENT_ADD").await["user"]["id"], dan.id);
    for (name, stored) in [(" crew ", json!("crew")), ("", Value::Null)] {
        world.ok(&dan.token, "PATCH", &group, &json!({ "name": name }).to_string()).await;
        assert_eq!(bens.next_dispatch("CHANNEL_UPDATE").await["name"], stored);
    }
    world.ok(&ann.token, "PATCH", "/users/@me", r#"{"username":"anne"}"#).await;
    assert_eq!(bens.next_dispatch("CHANNEL_UPDATE").await["recipients"][0]["username"], "anne");

    world.ok(&ann.token, "DELETE", &recipient, "").await;
    dans.next_dispatch("CHANNEL_DELETE").await;
    assert_eq!(bens.next_dispatch("CHANNEL_RECIPIENT_REMOVE").await["user"]["id"], dan.id);
    world.ok(&ann.token, "POST", &format!("{group}/messages"), HELLO).await;
    assert_eq!(bens.next_dispatch("MESSAGE_CREATE").await["channel_type"], 3);
    world.as_owner("POST", "/channels/{general_id}/messages", r#"{"content":"public"}"#).await;
    assert_eq!(dans.next_content().await, "public");

    // The group is not the DM of any two of its recipients.
    assert_eq!(world.ok(&ann.token, "POST", CHANNELS, &recipients(&people[1..2])).await["type"], 1);
}

#[tokio::test]
async fn invalid_requests_change_nothing() {
    let world = World::new(None).await;
    let people = members(&world, 11).await;
    let token = &people[0].token;
    let full = create(&world, &people[..10]).await;
    let direct = create(&world, &people[..2]).await;
    let before = world.ok(token, "GET", CHANNELS, "").await;

    let with = |id: &str| json!({ "recipients": ["{user_id}", id] }).to_string();
    for (method, path, body, code) in [
        ("POST", CHANNELS.to_owned(), recipients(&people[1..]), 30004),
        ("POST", CHANNELS.to_owned(), with("{outsider_id}"), 50007),
        ("POST", CHANNELS.to_owned(), with("{application_id}"), 50035),
        ("POST", CHANNELS.to_owned(), with("5"), 10013),
        ("PUT", format!("{full}/recipients/{{user_id}}"), String::new(), 30004),
        ("PUT", format!("{direct}/recipients/{{user_id}}"), String::new(), 50024),
        ("PATCH", full.clone(), json!({ "name": "n".repeat(101) }).to_string(), 50035),
        ("PATCH", full.clone(), json!({ "name": "crew", "icon": "data:" }).to_string(), 50035),
        ("POST", format!("{full}/invites"), String::new(), 50024),
    ] {
        let response = world.send(token, method, &format!("/api{path}"), &body).await;
        assert_eq!(response.json()["code"], code, "{method} {path} {body}");
    }
    assert_eq!(world.ok(token, "GET", CHANNELS, "").await, before);
}

#[tokio::test]
async fn group_outlives_its_erased_owner_and_ends_with_its_last_recipient() {
    needs!(POSTGRES);
    let postgres = Cluster::start_new(&[]).await.unwrap();
    let world = World::new(Some(postgres.url())).await;
    let people = members(&world, 3).await;
    let [ann, ben, cy] = &people[..] else { unreachable!() };
    let group = create(&world, &people).await;
    for person in [ann, ben] {
        world.ok(&person.token, "POST", &format!("{group}/messages"), HELLO).await;
    }
    let stored = async || world.as_operator("GET", &format!("/export{group}/messages"), "").await;

    world.as_operator("DELETE", &format!("/users/{}", ann.id), "").await;
    let deletion = format!("/deletions/{}", ann.id);
    eventually("ann is erased", async || world.as_operator("GET", &deletion, "").await["state"] == "done")
        .await;
    let left = json!([world.ok(&cy.token, "GET", &group, "").await, stored().await]);
    assert!(!left.to_string().contains(&ann.id), "{left}");
    assert_eq!(left[0]["owner_id"], ben.id);
    assert_eq!(left[1][0]["message"]["author"]["id"], ben.id);

    for person in [ben, cy] {
        world.ok(&person.token, "DELETE", &group, "").await;
    }
    eventually("the messages are deleted", async || stored().await == json!([])).await;
}
