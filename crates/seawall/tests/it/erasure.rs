//! Deletes accounts through a standby, kills the process that erases them, and then searches every table for their
//! data. Does the same for deleted posts and channels. Runs on both engines, with two shards.

use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use serde_json::{Value, json};

use crate::chat_server::{ChatServer, string};
use crate::feed::FeedFixture;
use crate::harness::{
    CHAT_NO_SHEDDING, Site, assert_exit, eventually, json_lines_of, json_of, request, seawall, stdout_of,
};

/// Part of everything that the deleted account writes, and of its names.
const MARKER: &str = "zqmarker";
/// The change stream and the idempotency records, which expire by themselves.
const EXPIRING: [&str; 2] = ["sw_log", "sw_idem"];

/// Prints `TABLE ROW` for each row of the shards whose paths have a prefix, or runs a statement on each.
const SQLITE_SCRIPT: &str = r#"
import glob, sqlite3, sys
for file in glob.glob(sys.argv[1] + "*.db"):
    db = sqlite3.connect(file, timeout=60, isolation_level=None)
    if sys.argv[2]:
        db.execute(sys.argv[2])
        continue
    for (table,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
        for row in db.execute(f"SELECT * FROM {table}"):
            print(table, ascii(row))
"#;

/// The database of a test: PostgreSQL, or else SQLite files.
struct Database(Option<Cluster>);

impl Database {
    fn postgres() -> Database {
        Database(Some(seawall_drill::block_on(Cluster::start_new(&[])).unwrap().unwrap()))
    }

    fn settings(&self) -> Vec<String> {
        let shards = ["chat", "graph", "feed"].map(|system| format!("{system}.shards=2"));
        let url = self.0.as_ref().map(|server| format!("store.url={}", server.url()));
        shards.into_iter().chain(url).flat_map(|setting| ["--set".to_owned(), setting]).collect()
    }

    fn sqlite(site: &Site, system: &str, statement: &str) -> String {
        let mut python = needs::command("python3");
        stdout_of(
            &python
                .args(["-c", SQLITE_SCRIPT])
                .arg(site.dir.join("data").join(system))
                .arg(statement)
                .output()
                .unwrap(),
        )
    }

    fn on_shards(&self, site: &Site, system: &str, statement: &str) {
        let Some(server) = &self.0 else { return drop(Database::sqlite(site, system, statement)) };
        let script = format!(
            "SELECT format('SET search_path = %I', schemaname), $q${statement}$q$
             FROM pg_tables WHERE tablename = '{system}_deletions' \\gexec"
        );
        server.psql(script.as_bytes()).unwrap();
    }

    /// The tables that contain `text`, also as the hex digits in which PostgreSQL prints bytes.
    fn tables_with(&self, site: &Site, text: &str) -> Vec<String> {
        let script =
            "SELECT format('SELECT %L || t::text FROM %I.%I AS t', tablename || ' ', schemaname, tablename)
                      FROM pg_tables WHERE schemaname NOT IN ('pg_catalog', 'information_schema') \\gexec";
        let rows = match &self.0 {
            Some(server) => server.psql(script.as_bytes()).unwrap(),
            None => Database::sqlite(site, "", ""),
        };
        let hex: String = text.bytes().map(|byte| format!("{byte:02x}")).collect();
        let found = rows.lines().filter(|row| row.contains(text) || row.contains(&hex));
        let mut tables: Vec<String> = found.map(|row| row.split(' ').next().unwrap().to_owned()).collect();
        tables.retain(|table| !EXPIRING.contains(&table.as_str()));
        tables.sort();
        tables.dedup();
        tables
    }

    fn wait_for_tables(&self, site: &Site, text: &str, expected: &[&str]) {
        eventually(&format!("{text} is only in {expected:?}"), || {
            // Each search starts a program.
            std::thread::sleep(std::time::Duration::from_millis(500));
            self.tables_with(site, text) == expected
        });
    }
}

fn chat_account_is_erased(database: &Database) {
    let settings = database.settings();
    let args: Vec<&str> = settings.iter().map(String::as_str).collect();
    let mut owner = ChatServer::start(&args);
    let site = Site { chat: Site::temporary().chat, ..owner.up.site.clone() };
    let chat = ChatServer { addr: site.chat, up: site.start(&[&CHAT_NO_SHEDDING, &args[..]].concat()) };
    let call = |token: &str, method, path: &str, body: Value| {
        let headers = [&*format!("Authorization: {token}"), "Content-Type: application/json"];
        let body = if body.is_null() { String::new() } else { body.to_string() };
        request(site.chat, method, &format!("/api/v10{path}"), "localhost", &headers, body.as_bytes())
    };
    let ok = |token: &str, method, path: &str, body| {
        let response = call(token, method, path, body);
        assert!((200..300).contains(&response.status), "{method} {path}: {response:?}");
    };
    let (alice, gone) = (chat.user("alice"), chat.user(MARKER));
    let id = string(&call(&gone, "GET", "/users/@me", Value::Null).json()["id"]);
    let [(guild, channel), (former, former_channel)] =
        ["Current", "Former"].map(|name| chat.guild(name, "alice"));
    for (guild, channel) in [(&guild, &channel), (&former, &former_channel)] {
        chat.run_ok(None, &["guild", "add", guild, MARKER]);
        let message = chat.run_ok(Some(&gone), &["send", channel, MARKER]);
        let reply = json!({"content": "kept", "message_reference": {"message_id": message}});
        let reply =
            string(&call(&alice, "POST", &format!("/channels/{channel}/messages"), reply).json()["id"]);
        ok(
            &gone,
            "PUT",
            &format!("/channels/{channel}/messages/{reply}/reactions/%F0%9F%91%8D/@me"),
            Value::Null,
        );
        chat.run_ok(Some(&gone), &["invite", "create", channel]);
        ok(&gone, "POST", &format!("/channels/{channel}/messages/{reply}/ack"), json!({}));
        ok(&alice, "PUT", &format!("/channels/{channel}/permissions/{id}"), json!({"type": 1, "deny": "64"}));
    }
    ok(&alice, "PUT", &format!("/guilds/{former}/bans/{id}"), json!({}));
    let direct =
        string(&call(&alice, "POST", "/users/@me/channels", json!({"recipient_id": id})).json()["id"]);
    chat.run_ok(Some(&gone), &["send", &direct, MARKER]);
    assert_exit(&chat.run(Some(&gone), &["user", "retention", "@me", "--days", "36500"]), 2, &["--yes"]);
    assert_eq!(
        chat.run_ok(Some(&gone), &["user", "retention", "@me", "--days", "36500", "--yes"]),
        "36500 days"
    );
    assert_eq!(chat.run_ok(None, &["guild", "retention", &guild, "--operator"]), "forever");
    let hits = || {
        let found =
            call(&alice, "GET", &format!("/guilds/{guild}/messages/search?content={MARKER}"), Value::Null);
        // Stay below the rate limit.
        std::thread::sleep(std::time::Duration::from_millis(200));
        (found.status == 200).then(|| found.json()["total_results"].as_u64().unwrap())
    };
    eventually("search finds the message", || hits() == Some(1));
    // Enough messages to keep the erasure busy for some seconds.
    database.on_shards(
        &site,
        "chat",
        &format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 6000)
             INSERT INTO chat_messages (hk, channel_id, id, author_id, author, content, kind, flags, mention_everyone)
             SELECT hk, channel_id, id - i, author_id, author, content, kind, flags, mention_everyone
             FROM chat_messages, n WHERE channel_id = {former_channel} AND author_id = {id}"
        ),
    );
    let tables = ["bans", "directs", "invites", "members", "messages", "names", "users"];
    assert_eq!(database.tables_with(&site, MARKER), tables.map(|table| format!("chat_{table}")));

    assert_exit(&chat.run(None, &["user", "delete", MARKER]), 2, &["--yes"]);
    assert_exit(&chat.run(None, &["user", "delete", "alice", "--yes"]), 1, &["40011"]);
    chat.run_ok(Some(&gone), &["user", "delete", "@me", "--yes"]);
    assert_exit(&chat.run(Some(&gone), &["guild", "list"]), 1, &["401"]);
    eventually("the erasure has made progress", || chat.json(None, &["deletions", &id])[0]["messages"] != 0);
    owner.up.process.kill().unwrap();
    eventually("the standby finishes the erasure", || chat.json(None, &["deletions"])[0]["state"] == "done");

    assert_eq!(database.tables_with(&site, MARKER), [""; 0]);
    // The DM stays for Alice, and the record of her ban until it expires.
    assert_eq!(
        database.tables_with(&site, &id),
        ["chat_audit_log", "chat_deletions", "chat_directs", "chat_user_directs"]
    );
    eventually("search finds nothing", || hits() == Some(0));
    for channel in [channel, former_channel] {
        let history = call(&alice, "GET", &format!("/channels/{channel}/messages"), Value::Null).json();
        assert_eq!((history.as_array().unwrap().len(), &history[0]["content"]), (1, &json!("kept")));
    }
}

fn feed_account_is_erased(database: &Database) {
    let settings = database.settings();
    let mut args: Vec<&str> = settings.iter().map(String::as_str).collect();
    args.extend(["--set", "graph.shed.steps=[{}]"]);
    let mut f = FeedFixture::start(&args);
    let site = f.site.clone();
    let sign_up = || {
        let (body, key) =
            (json!({"handle": MARKER, "name": MARKER}), ["Idempotency-Key: 0123456789abcdefghijklmn"]);
        f.request_with(None, "POST", "/users", &body, &key)
    };
    let account = sign_up().json();
    let (id, token) = (string(&account["user"]["id"]), string(&account["token"]));
    let as_gone = |method, path: &str, body: Value| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let auth = format!("Authorization: Bearer {token}");
        request(site.feed, method, &format!("/api/v1{path}"), "localhost", &[&auth], body.as_bytes())
    };
    let [ada, bob] = f.create_users(["ada", "bob"]);
    let (kept, deleted) = (f.post(&ada, "kept"), f.post(&ada, "deleted"));
    let post = string(&as_gone("POST", "/posts", json!({"text": MARKER})).json()["id"]);
    for (method, path, body) in [
        ("PUT", "/users/ada/follow".to_owned(), Value::Null),
        ("PUT", format!("/posts/{kept}/reaction"), json!({"reaction": "like"})),
        ("PUT", format!("/posts/{kept}/share"), Value::Null),
        ("PUT", format!("/posts/{kept}/hide"), Value::Null),
        ("POST", format!("/posts/{kept}/comments"), json!({"text": MARKER})),
        ("POST", format!("/posts/{deleted}/comments"), json!({"text": MARKER})),
    ] {
        assert!((200..300).contains(&as_gone(method, &path, body).status), "{path}");
    }
    assert_eq!(as_gone("DELETE", "/users/ada", Value::Null).status, 403);
    f.delete(&ada, &format!("/posts/{deleted}"));
    f.put(&ada, &format!("/users/{id}/follow"));
    f.put(&ada, &format!("/posts/{post}/share"));
    f.request_ok(
        &ada,
        "POST",
        &format!("/posts/{post}/comments"),
        &json!({"text": format!("dear {MARKER}")}),
    );
    f.request_ok(&bob, "PUT", &format!("/posts/{kept}/reaction"), &json!({"reaction": "like"}));
    f.put(&bob, &format!("/users/{id}/block"));
    // Enough followers to keep the erasure busy.
    let edge = |n| json!({"association": {"id1": n, "type": "follows", "id2": id, "time": 1}});
    for batch in 0..20 {
        let lines: String = (1..=20).map(|n| format!("{}\n", edge(batch * 20 + n))).collect();
        let import = || request(site.graph, "POST", "/v1/import", "localhost", &[], lines.as_bytes());
        eventually("a batch is imported within its deadline", || import().json()["associations"] == 20);
    }
    eventually("ada has the post", || f.home(&ada).contains(&MARKER.to_owned()));
    eventually("ada is notified", || f.get(&ada, "/notifications")["items"].as_array().unwrap().len() == 5);
    eventually("the account is found", || f.get(&ada, "/people?q=zqm")["items"][0]["id"] == id);
    assert_eq!(database.tables_with(&site, MARKER), ["feed_handles", "feed_people", "graph_objects"]);

    let other = Site::temporary();
    let standby = Site { feed: other.feed, feed_ranker: other.feed_ranker, ..site.clone() };
    let standby = standby.start(&[&["feed", "--set", "feed.shed.steps=[{}]"], &args[..]].concat());
    let cli = |site: &Site, args: &[&str]| {
        seawall(&[&["feed", "--json", "--addr", &site.feed.to_string()], args].concat())
    };
    assert_exit(&cli(&standby.site, &["user", "delete", "me", "--token", &token]), 2, &["--yes"]);
    assert_exit(&cli(&site, &["user", "delete", "nobody", "--yes"]), 1, &["no such user"]);
    assert_eq!(
        json_of(&cli(&standby.site, &["user", "delete", "me", "--token", &token, "--yes"]))["user_id"],
        id
    );
    drop(standby);
    assert_eq!(as_gone("GET", "/home", Value::Null).status, 401);
    eventually("the post is hidden", || f.home(&ada) == ["kept"]);
    assert_eq!(sign_up().status, 409, "a replayed sign-up must not bring the account back");
    eventually("the erasure has begun", || json_of(&cli(&site, &["deletions", &id]))["state"] != "queued");
    f.up.process.kill().unwrap();
    f.up = site.start(&[&["registry", "graph", "feed", "--set", "feed.shed.steps=[{}]"], &args[..]].concat());
    eventually("the erasure finishes", || {
        let listed = cli(&site, &["deletions"]);
        listed.status.success() && json_lines_of(&listed)[0]["state"] == "done"
    });
    assert_eq!(json_of(&cli(&site, &["user", "delete", &id, "--yes", "--wait"]))["state"], "done");

    assert_eq!(database.tables_with(&site, MARKER), [""; 0]);
    // The graph keeps the ids of deleted objects and of empty lists.
    database.wait_for_tables(&site, &id, &["feed_deletions", "graph_lists", "graph_objects", "graph_purges"]);
    let (profile, post) = (f.get(&ada, "/users/me"), f.get(&ada, &format!("/posts/{kept}")));
    assert_eq!([&profile["followers"], &profile["follows"], &profile["posts"]], [0, 0, 1]);
    assert_eq!([&post["reactions"], &post["comments"], &post["shares"]], [1, 0, 0]);

    let body = json!({"handle": MARKER, "name": MARKER});
    assert_eq!(f.request(None, "POST", "/users", &body).error_code(), "handle_taken");
    assert_eq!(f.request(None, "POST", "/operator/users", &body).status, 201);
}

fn deleted_post_leaves_only_tombstones(database: &Database) {
    let settings = database.settings();
    let mut args: Vec<&str> = settings.iter().map(String::as_str).collect();
    args.extend(["--set", "graph.shed.steps=[{}]"]);
    let mut f = FeedFixture::start(&args);
    let [ada, bob] = f.create_users(["ada", "bob"]);

    // Ada's own comment creates no notification, so only the queue leads to it.
    let [kept, queued, unqueued] = ["kept", "queued", "unqueued"].map(|text| f.post(&ada, text));
    for (post, user, text) in [(&kept, &bob, "kept"), (&queued, &ada, MARKER), (&unqueued, &bob, MARKER)] {
        f.request_ok(user, "POST", &format!("/posts/{post}/comments"), &json!({"text": text}));
        f.request_ok(user, "PUT", &format!("/posts/{post}/reaction"), &json!({"reaction": "like"}));
    }
    let comment = f.request_ok(&bob, "POST", &format!("/posts/{kept}/comments"), &json!({"text": MARKER}));
    let comment = string(&comment["id"]);
    eventually("ada is notified", || f.get(&ada, "/notifications")["items"].as_array().unwrap().len() == 5);

    f.delete(&bob, &format!("/posts/{kept}/comments/{comment}"));
    f.delete(&ada, &format!("/posts/{queued}"));
    // As release 0.2.0 deletes it.
    request(f.site.graph, "DELETE", &format!("/v1/objects/{unqueued}"), "localhost", &[], b"");
    f.delete(&ada, &format!("/posts/{unqueued}"));
    f.up.process.kill().unwrap();
    database.on_shards(&f.site, "feed", "DELETE FROM feed_erasure");
    f.up =
        f.site.start(&[&["registry", "graph", "feed", "--set", "feed.shed.steps=[{}]"], &args[..]].concat());

    for post in [queued, unqueued] {
        database.wait_for_tables(&f.site, &post, &["graph_lists", "graph_objects", "graph_purges"]);
    }
    // An id without associations gets no cascade.
    database.wait_for_tables(&f.site, &comment, &["graph_lists", "graph_objects"]);
    assert_eq!(database.tables_with(&f.site, MARKER), [""; 0]);
    let post = f.get(&ada, &format!("/posts/{kept}"));
    assert_eq!([&post["reactions"], &post["comments"]], [1, 1]);
    assert_eq!(f.get(&ada, "/notifications")["items"].as_array().unwrap().len(), 2);
}

fn deleted_channel_leaves_no_rows(database: &Database) {
    /// Two days, in a snowflake.
    const AGE: u64 = (2 * 86_400_000) << 22;
    let settings = database.settings();
    let args: Vec<&str> = settings.iter().map(String::as_str).collect();
    let mut chat = ChatServer::start(&args);
    let site = chat.up.site.clone();
    let alice = chat.user("alice");
    let post = |path: &str, body: Value| {
        let headers = [&*format!("Authorization: {alice}"), "Content-Type: application/json"];
        let path = format!("/api/v10/channels/{path}");
        request(site.chat, "POST", &path, "localhost", &headers, body.to_string().as_bytes()).json()
    };

    let [kept, deleted] = ["Kept", "Deleted"].map(|name| chat.guild(name, "alice").1);
    for channel in [&kept, &deleted] {
        let message = chat.run_ok(Some(&alice), &["send", channel, "text"]);
        post(&format!("{channel}/messages/{message}/ack"), json!({}));
    }
    let thread = string(&post(&format!("{kept}/threads"), json!({"name": "thread", "type": 11}))["id"]);
    let webhook = string(&post(&format!("{kept}/webhooks"), json!({"name": "hook"}))["id"]);

    // As after a crash right after the deletion, two days ago.
    chat.up.process.kill().unwrap();
    database.on_shards(&site, "chat", &format!("DELETE FROM chat_channels WHERE id = {deleted}"));
    for (column, tables) in
        [("id", ["channels", "threads", "webhooks"]), ("channel_id", ["homes", "read_states", "messages"])]
    {
        for table in tables {
            database.on_shards(
                &site,
                "chat",
                &format!("UPDATE chat_{table} SET {column} = {column} - {AGE}"),
            );
        }
    }
    let [kept, deleted, thread, webhook] =
        [kept, deleted, thread, webhook].map(|id| (id.parse::<u64>().unwrap() - AGE).to_string());
    let tables = |id: &String| database.tables_with(&site, id);
    let before = [&kept, &thread, &webhook].map(tables);
    assert_eq!(tables(&deleted), ["chat_homes", "chat_messages", "chat_read_states"]);

    chat.up = site.start(&[&CHAT_NO_SHEDDING, &args[..]].concat());
    database.wait_for_tables(&site, &deleted, &[]);
    eventually("the others' remain", || [&kept, &thread, &webhook].map(tables) == before);
}

#[test]
fn deleted_post_leaves_only_tombstones_on_sqlite() {
    needs!(PYTHON);
    deleted_post_leaves_only_tombstones(&Database(None));
}

#[test]
fn deleted_post_leaves_only_tombstones_on_postgres() {
    needs!(POSTGRES);
    deleted_post_leaves_only_tombstones(&Database::postgres());
}

#[test]
fn deleted_channel_leaves_no_rows_on_sqlite() {
    needs!(PYTHON);
    deleted_channel_leaves_no_rows(&Database(None));
}

#[test]
fn deleted_channel_leaves_no_rows_on_postgres() {
    needs!(POSTGRES);
    deleted_channel_leaves_no_rows(&Database::postgres());
}

#[test]
fn chat_account_is_erased_on_sqlite() {
    needs!(PYTHON);
    chat_account_is_erased(&Database(None));
}

#[test]
fn chat_account_is_erased_on_postgres() {
    needs!(POSTGRES);
    chat_account_is_erased(&Database::postgres());
}

#[test]
fn feed_account_is_erased_on_sqlite() {
    needs!(PYTHON);
    feed_account_is_erased(&Database(None));
}

#[test]
fn feed_account_is_erased_on_postgres() {
    needs!(POSTGRES);
    feed_account_is_erased(&Database::postgres());
}
