//! An installation with every kind of state, and the model of what it holds.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Output;

use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Wall};
use seawall_rig::fault::process::{Process, Spec};
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::needs;
use serde_json::{Value, json};

use super::items::{Author, FEED_USER, Item, Kind, call, field, ok};
use crate::compat::{NO_SHEDDING, Sample, log_in};
use crate::harness::{
    REAL_MONOTONIC_CLOCK, Site, UpProcess, binary, eventually, http_get, json_of, request, seawall,
    trimmed_stdout,
};

pub(super) const DAY_MINUTES: i64 = 24 * 60;

/// The tables that may be empty in a stopped installation. Every other one needs a row from [`Fixture::fill`].
const TRANSIENT: &[&str] = &[
    // Work in progress.
    "analytics_journal",
    "chat_push_pending",
    "chat_sweeps",
    "feed_deleted_posts",
    "feed_erasure",
    "feed_held_notifications",
    "feed_jobs",
    "feed_pending_blocks",
    "feed_pending_locks",
    "feed_pending_removals",
    "graph_intents",
    "graph_locks",
    "graph_transactions",
    // Running processes and their sessions, which a restore does not bring back.
    "chat_interactions",
    "chat_interrupted",
    "chat_journal_fences",
    "chat_journals",
    "chat_sessions",
    "cluster_leases",
    // Filled only with Cassandra, which ordinary tests do not start.
    "chat_moved_mentions",
    "chat_segment_versions",
    "chat_segments",
    // Written once a shard has thousands of links.
    "links_counts",
    "links_index_lease",
    "links_segments",
    // Written after a restore.
    "graph_verified",
];

/// The indexes of the items that exist.
pub(super) type Model = BTreeSet<usize>;

pub(super) struct Fixture {
    up: Option<UpProcess>,
    pub(super) sample: Sample,
    pub(super) site: Site,
    /// Refuses the links' webhooks, which therefore stay in the outbox.
    pub(super) receiver: Receiver,
    pub(super) author: Author,
    /// All that were ever created, also in a history that a restore has undone.
    pub(super) items: Vec<Item>,
    pub(super) model: Model,
    /// How far the clock of the processes that start from now on is ahead.
    pub(super) clock_minutes: i64,
}

impl Fixture {
    /// Starts a release's sample with backups, and adds what it lacks.
    pub(super) fn new() -> Fixture {
        let sample = Sample::second_release();
        let site = sample.site.clone();
        // The cache names the default ports, where a developer's own Seawall may be listening.
        fs::remove_dir_all(site.dir.join("data/discovery")).unwrap();

        let receiver = Receiver::start();
        receiver.respond("503 Service Unavailable", "");
        fs::write(site.dir.join("secret"), format!("whsec_{}", "A".repeat(32))).unwrap();
        let config = format!(
            "up = {{ paths_relative_to = 'file', drain = '1s' }}\n\
             backup = {{ url = 'backups', verify_every = '0s' }}\n\
             links.webhooks = [{{ url = '{}', secret_file = 'secret' }}]\n",
            receiver.url("/hook")
        );
        fs::write(site.dir.join("seawall.toml"), config).unwrap();

        let mut fixture = Fixture {
            up: None,
            sample,
            site,
            receiver,
            author: Author::default(),
            items: Vec::new(),
            model: Model::new(),
            clock_minutes: 0,
        };
        fixture.start(&[]);
        fixture.fill();
        fixture
    }

    fn fill(&mut self) {
        let browser = "User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0";
        assert_eq!(request(self.site.links, "GET", "/Spring", "localhost", &[browser], b"").status, 301);

        self.fill_unique_index();
        ok(request(self.site.graph, "DELETE", "/v1/objects/900?cascade=true", "localhost", &[], b""));

        let chat = |method, path: &str, user: &str, body| ok(call(self.site.chat, method, path, user, &body));
        let token = field(&chat("POST", "/api/admin/users", "", json!({"username": "author"})), "token");
        let guild = field(&chat("POST", "/api/v10/guilds", &token, json!({"name": "restores"})), "id");
        let channel =
            chat("POST", &format!("/api/v10/guilds/{guild}/channels"), &token, json!({"name": "notes"}));

        let member =
            field(&chat("POST", "/api/admin/users", "", json!({"username": "member"}))["user"], "id");
        chat("PUT", &format!("/api/admin/guilds/{guild}/members/{member}"), "", json!({}));
        let tomorrow = Wall(SystemClock::new().wall().0 + DAY_MINUTES * 60_000).to_string();
        let timeout = json!({"communication_disabled_until": tomorrow});
        chat("PATCH", &format!("/api/v10/guilds/{guild}/members/{member}"), &token, timeout);
        for scope in [guild.as_str(), "@me"] {
            chat(
                "PATCH",
                &format!("/api/v10/users/@me/guilds/{scope}/settings"),
                &token,
                json!({"muted": true}),
            );
        }
        let group =
            field(&chat("POST", "/api/v10/users/@me/channels", &token, json!({"recipients": []})), "id");
        chat("PUT", &format!("/api/v10/channels/{group}/recipients/{member}"), &token, json!({}));
        chat("POST", "/api/v10/applications", &token, json!({"name": "assistant"}));
        chat("PATCH", &format!("/api/admin/users/{member}"), "", json!({"administrator": true}));
        chat("POST", &format!("/api/admin/users/{member}/deactivate"), "", json!({}));

        let old: seawall_chat::import::Entry = seawall_chat::import::Entry::new(
            seawall_chat::id::Id(1 << 60),
            seawall_chat::import::Author::User(member.parse().unwrap()),
            "imported".to_owned(),
        );
        chat("POST", "/api/admin/import", "", json!({"link": {"key": "slack user U1", "user": member}}));
        chat(
            "POST",
            "/api/admin/import",
            "",
            json!({"messages": {"channel": channel["id"], "entries": [old]}}),
        );
        self.author = Author { token, guild, channel: field(&channel, "id") };

        let feed = |method, path: &str, user: &str, body| ok(call(self.site.feed, method, path, user, &body));
        for handle in ["locked", "erased"] {
            feed("POST", "/api/v1/users", "", json!({"handle": handle, "name": handle}));
        }
        feed("PUT", "/api/v1/users/locked/block", FEED_USER, Value::Null);
        feed("POST", "/api/v1/operator/users/locked/deactivate", "", json!({}));
        feed("DELETE", "/api/v1/operator/users/erased", "", Value::Null);
        let guarded = feed("POST", "/api/v1/users", "", json!({"handle": "guarded", "name": "guarded"}));
        feed(
            "PATCH",
            "/api/v1/users/me",
            &format!("Bearer {}", field(&guarded, "token")),
            json!({"locked": true}),
        );
        feed("PUT", "/api/v1/users/guarded/follow", FEED_USER, Value::Null);
        feed("DELETE", "/api/v1/followers/guarded", FEED_USER, Value::Null);
        feed("POST", "/api/v1/users/guarded/report", FEED_USER, json!({}));
        feed("PUT", "/api/v1/operator/moderators/guarded", "", Value::Null);
        feed("PUT", "/api/v1/operator/suspensions/locked", "", Value::Null);
        feed("GET", "/api/v1/home", FEED_USER, Value::Null);
        assert_eq!(log_in(self.site.feed, "zephyrine", "not the password"), None);

        self.write_all();
    }

    fn fill_unique_index(&self) {
        let graph = self.site.graph;
        let badge = "[object.badge]\nnumber = 900\nfields.code = { number = 1, type = 'int', unique = true }";
        let schema = http_get(graph, "/v1/schema").into_text() + badge;
        ok(request(graph, "PUT", "/v1/schema", "localhost", &[], schema.as_bytes()));
        ok(call(graph, "POST", "/v1/objects", "", &json!({"type": "badge", "fields": {"code": 7}})));
    }

    /// The tables of the stopped installation that should have a row and have none.
    pub(super) fn unfilled_tables(&self) -> Vec<String> {
        let mut rows = BTreeMap::<String, u64>::new();
        for table in self.tables("data") {
            *rows.entry(field(&table, "table")).or_default() += table["rows"].as_u64().unwrap();
        }
        for name in TRANSIENT {
            assert!(rows.remove(*name).is_some(), "there is no table {name}");
        }
        rows.into_iter().filter(|(_, rows)| *rows == 0).map(|(name, _)| name).collect()
    }

    /// The rows and the checksum of each table in a directory.
    pub(super) fn tables(&self, directory: &str) -> Vec<Value> {
        let url = format!("sqlite://{}", self.path(directory));
        json_of(&seawall(&["store", "verify", &url, "--json"]))["tables"].as_array().unwrap().clone()
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.site.dir.join(name).display().to_string()
    }

    /// Replaces the directory `to`.
    pub(super) fn rename(&self, from: &str, to: &str) {
        drop(fs::remove_dir_all(self.path(to)));
        fs::rename(self.path(from), self.path(to)).unwrap();
    }

    /// Runs a command with the installation's configuration.
    pub(super) fn run(&self, args: &[&str]) -> Output {
        self.site.run(&[args, &["--config", &self.path("seawall.toml")]].concat())
    }

    pub(super) fn run_on_data(&self, args: &[&str]) -> Output {
        self.run(&[args, &["--data", &self.path("data")]].concat())
    }

    /// Starts a command in `site`'s directory, with the installation's configuration and clock.
    pub(super) fn spawn(&self, site: &Site, args: &[&str]) -> UpProcess {
        let mut args: Vec<String> = args.iter().map(ToString::to_string).collect();
        args.extend(["--json".to_owned(), "--config".to_owned(), self.path("seawall.toml")]);
        args.extend(site.settings());
        args.extend(NO_SHEDDING.map(|setting| format!("--set={setting}")));

        let mut env = Vec::new();
        if self.clock_minutes != 0 {
            // The program itself would stand between the test and the server's signals.
            let library = needs::command("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]).output();
            env.push(("LD_PRELOAD".into(), trimmed_stdout(&library.unwrap()).into()));
            env.push(("FAKETIME".into(), format!("{:+}m", self.clock_minutes).into()));
            env.extend(REAL_MONOTONIC_CLOCK.map(|(name, value)| (name.into(), value.into())));
        }

        let args = args.into_iter().map(Into::into).collect();
        let spec = Spec { name: "up".into(), binary: binary(), args, env, dir: site.dir.clone() };
        UpProcess { process: Process::start(&spec).unwrap(), site: site.clone() }
    }

    pub(super) fn start(&mut self, args: &[&str]) {
        let site = &self.site;
        let mut up = self.spawn(site, &[&["up", "--data", &self.path("data")], args].concat());
        up.wait_ready(&[site.registry, site.admin, site.links, site.chat, site.graph, site.feed]);
        self.up = Some(up);
    }

    pub(super) fn stop(&mut self) {
        stop(self.up.take().unwrap());
    }

    pub(super) fn kill(&mut self) {
        let mut up = self.up.take().unwrap();
        up.process.kill().unwrap();
        up.wait_exit();
    }

    pub(super) fn write(&mut self, kind: Kind) {
        let index = self.items.len();
        self.items.push(Item::create(kind, format!("item{index:04}"), &self.site, &self.author));
        self.model.insert(index);
    }

    pub(super) fn write_all(&mut self) {
        Kind::ALL.into_iter().for_each(|kind| self.write(kind));
    }

    pub(super) fn erase(&mut self, index: usize) {
        ok(self.items[index].delete(&self.site, ""));
        self.model.remove(&index);
    }

    /// The items that `site` has.
    pub(super) fn observe(&self, site: &Site, operator: &str) -> Model {
        (0..self.items.len()).filter(|index| self.items[*index].exists(site, operator)).collect()
    }

    #[track_caller]
    pub(super) fn assert_equals_model(&self) {
        assert_eq!(self.observe(&self.site, ""), self.model, "{:#?}", self.items);
    }

    /// Waits until all earlier writes are in the archive.
    pub(super) fn wait_until_archived(&self) {
        let now = SystemClock::new().wall().0 / 1000 + self.clock_minutes * 60;
        eventually("the archive passes the present", || {
            let page = http_get(self.site.registry, "/metrics");
            let series = "seawall_backup_archived_timestamp_seconds{source=\"data\"} ";
            let archived =
                page.text().lines().find_map(|line| line.strip_prefix(series)?.parse::<i64>().ok());
            archived > Some(now)
        });
    }

    /// Waits until `seawall status` fails because of `cause`.
    pub(super) fn wait_for_status(&self, cause: &str) {
        eventually(&format!("status reports {cause:?}"), || {
            let output = self.run(&["status", "registry", "--local"]);
            output.status.code() == Some(1) && text_of(&output).contains(cause)
        });
    }

    /// Runs `seawall backup open` until its systems are ready.
    pub(super) fn open(&self, args: &[&str]) -> Opened {
        drop(fs::remove_dir_all(self.path("open")));
        let site = self.site.in_subdirectory("open");
        let mut up =
            self.spawn(&site, &[&["backup", "open", "--scratch", &self.path("open")], args].concat());
        eventually("the copy prints its addresses", || {
            up.process.check_alive().unwrap();
            up.output().matches('\n').count() == 2
        });
        let lines: Vec<Value> = up.output().lines().map(|line| serde_json::from_str(line).unwrap()).collect();

        let mut systems = BTreeSet::new();
        for row in lines[1]["ready"].as_array().unwrap() {
            let addr = field(row, "address").parse().unwrap();
            match field(row, "system").as_str() {
                "graph" if field(row, "what").ends_with("RESP") => {
                    up.site.graph_resp = addr;
                    continue;
                }
                "registry" => up.site.registry = addr,
                "links" => up.site.links = addr,
                "chat" => up.site.chat = addr,
                "graph" => up.site.graph = addr,
                "feed" => up.site.feed = addr,
                other => panic!("a copy runs {other}"),
            }
            up.wait_ready(&[addr]);
            systems.insert(field(row, "system"));
        }

        let token = fs::read_to_string(field(&lines[0], "token_file")).unwrap();
        Opened { up, systems, operator: format!("Bearer {token}"), data: field(&lines[0], "data") }
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in ["up.stderr", "open/up.stderr"] {
                let log = fs::read_to_string(self.path(name)).unwrap_or_default();
                let lines: Vec<_> = log.lines().filter(|line| !line.contains("INFO")).collect();
                println!("{name}:\n{}", lines[lines.len().saturating_sub(12)..].join("\n"));
            }
        }
    }
}

/// A running `seawall backup open`.
pub(super) struct Opened {
    pub(super) up: UpProcess,
    pub(super) systems: BTreeSet<String>,
    pub(super) operator: String,
    data: String,
}

impl Opened {
    pub(super) fn close(self) {
        stop(self.up);
        assert!(!Path::new(&self.data).parent().unwrap().exists());
    }
}

fn stop(mut up: UpProcess) {
    up.process.terminate().unwrap();
    assert_eq!(up.wait_exit(), Some(0));
}

pub(super) fn text_of(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[track_caller]
pub(super) fn assert_refused(output: &Output, cause: &str) {
    assert!(
        output.status.code() == Some(1) && text_of(output).contains(cause),
        "expected {cause:?}: {output:?}"
    );
}
