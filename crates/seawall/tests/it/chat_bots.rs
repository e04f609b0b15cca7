//! discord.py and hikari serve slash commands, with the person, the bots and the guild's owner on three hosts that
//! share a PostgreSQL server, and across a `kill -9` of all three. TLS and tokens are on.

use std::fs;

use seawall_chat::storage::hk_guild;
use seawall_cluster::ownership::Range;
use seawall_testkit::hosts::{Host, Postgres, rig};
use seawall_testkit::needs;
use serde_json::{Value, json};

use crate::chat_server::string;
use crate::harness::{CHAT_NO_SHEDDING, binary, eventually, stdout_of};

/// curl, for one caller of one chat process.
#[derive(Clone)]
struct Curl<'a> {
    from: &'a Host,
    to: &'a Host,
    authorization: String,
}

impl Curl<'_> {
    fn run(&self, url: &str, args: &[&str]) -> Vec<u8> {
        let mut curl = self.from.command("curl");
        curl.args(["-s", "--noproxy", "*", "--max-time", "15", "--cacert"]);
        curl.arg(self.from.dir().join("cluster/ca.pem")).args(args).arg(url).output().unwrap().stdout
    }

    /// Null without a response.
    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let (header, body) = (format!("authorization: {}", self.authorization), body.to_string());
        let args = ["-X", method, "-H", &header, "-H", "content-type: application/json", "-d", &body];
        let args = if body == "null" { &args[..4] } else { &args };
        serde_json::from_slice(&self.run(&format!("https://{}:7020{path}", self.to.name()), args))
            .unwrap_or_default()
    }

    /// Downloads a message's file.
    fn assert_note(&self, message: &Value) {
        assert_eq!(self.run(&string(&message["attachments"][0]["url"]), &[]), b"a note", "{message}");
    }

    /// Waits for a message, and returns it.
    fn message(&self, channel: &Value, content: &str) -> Value {
        let mut found = None;
        eventually(&format!("the history has {content:?}"), || {
            let page =
                self.call("GET", &format!("/api/v10/channels/{}/messages", string(channel)), &Value::Null);
            found = page.as_array().and_then(|all| all.iter().find(|m| m["content"] == content).cloned());
            found.is_some()
        });
        found.unwrap()
    }
}

/// A person who uses one bot, in a channel of its own.
struct Session<'a> {
    curl: &'a Curl<'a>,
    bot: Value,
    channel: Value,
}

impl Session<'_> {
    /// Repeats the request, which its nonce makes safe, until it succeeds. Returns the interaction's id.
    fn interact(&self, kind: u8, message: &Value, data: Value) -> Value {
        let body = json!({
            "type": kind, "application_id": self.bot, "channel_id": self.channel, "message_id": message["id"],
            "data": data, "nonce": "once",
        });
        let mut id = Value::Null;
        eventually(&format!("{body} is accepted"), || {
            id = self.curl.call("POST", "/api/v10/interactions", &body)["id"].take();
            id.is_string()
        });
        id
    }

    fn command(&self, kind: u8, name: &str, options: Value) {
        let path = format!("/api/v10/channels/{}/application-command-index", string(&self.channel));
        let mut found = None;
        eventually("the index lists the command", || {
            let index = self.curl.call("GET", &path, &Value::Null);
            let mut all = index["application_commands"].as_array().into_iter().flatten();
            found = all.find(|c| c["name"] == name && c["application_id"] == self.bot).cloned();
            found.is_some()
        });
        self.interact(kind, &Value::Null, json!({ "id": found.unwrap()["id"], "options": options }));
    }

    fn message(&self, content: &str) -> Value {
        self.curl.message(&self.channel, content)
    }

    /// Uses every kind of interaction, and leaves one deferred. Returns the message with the components, and the thread.
    fn before_the_kill(&self, person: &Value) -> (Value, Value) {
        self.command(2, "roll", json!([{ "name": "sides", "value": 6 }, { "name": "who", "value": person }]));
        let roll = self.message("rolled 6 for person");
        self.interact(3, &roll, json!({ "custom_id": "colour", "values": ["red"] }));
        self.message("picked red");
        let modal = self.interact(3, &roll, json!({ "custom_id": "ask" }));
        self.interact(
            5,
            &Value::Null,
            json!({ "id": modal, "components": [{ "custom_id": "name", "value": "Al" }] }),
        );
        self.message("hello Al");
        self.command(4, "discuss", json!([{ "name": "topic", "value": "ti", "focused": true }]));
        self.message("completing ti");
        self.command(2, "discuss", json!([{ "name": "topic", "value": "tides" }]));
        let thread = self.message("see the thread")["id"].take();
        self.curl.message(&thread, "by its webhook");
        self.command(2, "slow", json!([]));
        assert_eq!(self.message("")["flags"], 128);
        (roll, thread)
    }

    fn after_the_kill(&self, (roll, thread): &(Value, Value)) {
        self.interact(3, roll, json!({ "custom_id": "again" }));
        assert_eq!(self.message("rolled again")["id"], roll["id"]);
        assert_eq!(self.message("see the thread")["thread"]["name"], "tides");
        self.curl.assert_note(&self.message("finished"));
        self.curl.assert_note(&self.message("see the thread"));
        self.curl.assert_note(&self.curl.message(thread, "by the bot"));
    }
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn discord_py_and_hikari_serve_commands_across_hosts_and_a_kill() {
    needs!(CURL, DISCORD_PY, HIKARI, HOSTS, POSTGRES);
    let (_network, [edge, db, a, b, c]) = &rig(["edge", "db", "a", "b", "c"]);
    let (postgres, dir) = (Postgres::create(db, &[]).unwrap(), edge.dir().join("cluster"));
    let file = |name: &str| dir.join(name).to_str().unwrap().to_owned();
    let cluster =
        |args: &[&str]| stdout_of(&edge.command(binary()).arg("cluster").args(args).output().unwrap());
    let files_url = format!("--files-url={}", edge.dir().join("files").display());
    let init = ["init", "--domain", "seawall.test", "--postgres", &postgres.url(), &files_url];
    cluster(&[&init[..], &["--out", &file(""), "edge"]].concat());
    let hosts = [a, b, c];
    hosts.iter().for_each(|host| drop(cluster(&["add", "--offline", "--dir", &file(""), host.name()])));
    let authorization = format!("Bearer {}", fs::read_to_string(file("admin.token")).unwrap().trim());
    let admin = Curl { from: edge, to: a, authorization };
    let ownership = |to| Curl { to, ..admin.clone() }.call("GET", "/-/ownership", &Value::Null);
    let start_all = || {
        let processes = hosts.map(|host| {
            let (config, data) = (file(&format!("{}/seawall.toml", host.name())), host.dir().join("data"));
            // There is no balancer, so each client stays with its host.
            let url = format!("chat.gateway_url=wss://{}:7020", host.name());
            let own = ["up", "--config", &config, "--data", data.to_str().unwrap(), "--set", &url];
            // No registry runs that could supply the shared tokens.
            let own = [&own[..], &["--set", "exposure.shared_tokens=false"]].concat();
            host.start("seawall", binary(), &[&own[..], &CHAT_NO_SHEDDING].concat()).unwrap()
        });
        eventually("three hosts own ranges", || {
            hosts.map(ownership).iter().all(|report| {
                let members = report["members"].as_array().into_iter().flatten();
                report["is_settled"] == true && members.filter(|m| m["ranges"][0].is_u64()).count() == 3
            })
        });
        processes
    };
    let _killed = start_all();

    let create = |name: &str, bot: bool| {
        admin.call("POST", "/api/admin/users", &json!({ "username": name, "bot": bot }))
    };
    let person = create("person", false);
    let guild = admin.call(
        "POST",
        "/api/admin/guilds",
        &json!({ "name": "guild", "owner_id": person["user"]["id"] }),
    );
    let (guild, range) = (string(&guild["id"]), Range::of(hk_guild(string(&guild["id"]).parse().unwrap())));
    let report = ownership(a);
    let owns = |member: &&Value| member["ranges"].as_array().unwrap().contains(&range.index().into());
    let owner = string(&report["members"].as_array().unwrap().iter().find(owns).unwrap()["address"]);
    let others =
        Vec::from_iter(hosts.into_iter().filter(|host| !owner.starts_with(&format!("{}:", host.ip()))));
    let [of_person, of_bots] = others[..] else { panic!("{report}") };
    let curl = Curl { from: edge, to: of_person, authorization: string(&person["token"]) };
    let everyone = json!({ "permissions": (1_071_698_660_929_u64 | 1 << 29).to_string() });
    curl.call("PATCH", &format!("/api/v10/guilds/{guild}/roles/{guild}"), &everyone);

    let names = [("discord_py", needs::DISCORD_PY), ("hikari", needs::HIKARI)];
    let bots = names.map(|(name, package)| {
        let bot = create(name, true);
        admin.call(
            "PUT",
            &format!("/api/admin/guilds/{guild}/members/{}", string(&bot["user"]["id"])),
            &Value::Null,
        );
        let channel =
            curl.call("POST", &format!("/api/v10/guilds/{guild}/channels"), &json!({ "name": name }));
        let args = [
            format!("PYTHONPATH={}", package.dir().display()),
            format!("SSL_CERT_FILE={}", file("ca.pem")),
            "python3".to_owned(),
            format!("{}/tests/clients/{name}_commands.py", env!("CARGO_MANIFEST_DIR")),
            format!("{}:7020", of_bots.name()),
            string(&bot["token"]),
            file("restarted"),
        ];
        let process = edge.start(name, "env", &args.each_ref().map(String::as_str)).unwrap();
        (process, Session { curl: &curl, bot: bot["user"]["id"].clone(), channel: channel["id"].clone() })
    });
    let output = |name: &str| {
        ["stdout", "stderr"]
            .map(|s| fs::read_to_string(edge.dir().join(format!("{name}.{s}"))).unwrap())
            .concat()
    };
    eventually("the bots are ready", || names.iter().all(|(name, _)| output(name).contains("ready\n")));
    let states = bots.each_ref().map(|(_, session)| session.before_the_kill(&person["user"]["id"]));
    for (name, _) in names {
        // hikari starts each line with the initial of its level.
        assert!(!["Traceback", "\nE "].iter().any(|error| output(name).contains(error)), "{}", output(name));
    }
    let channel = &bots[0].1.channel;
    let webhook = curl.call(
        "POST",
        &format!("/api/v10/channels/{}/webhooks", string(channel)),
        &json!({ "name": "CI" }),
    );

    hosts.iter().for_each(|host| host.kill().unwrap());
    let _restarted = start_all();
    fs::write(file("restarted"), "").unwrap();
    bots.iter().zip(&states).for_each(|((_, session), state)| session.after_the_kill(state));
    curl.run(&string(&webhook["url"]), &["-F", "content=by curl", "-F", "files[0]=a note;filename=note.txt"]);
    curl.assert_note(&curl.message(channel, "by curl"));
    assert_eq!(curl.message(channel, "by curl")["author"]["username"], "CI");
}
