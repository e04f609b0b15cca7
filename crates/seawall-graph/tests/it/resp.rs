//! Wire-level tests of the RESP API: every command, option and error.

use seawall_graph::Config;
use seawall_net::listener_config::ListenerConfig;
use seawall_net::transport::Stream;
use seawall_policy::shed::{self, Shares, Step};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::support::{Process, TIMEOUT, config, eventually};

/// A client that formats each reply on one line, like `redis-cli`.
pub(crate) struct Client(Stream);

impl Client {
    pub(crate) async fn connect(process: &Process) -> Client {
        Client(process.host.node().connector().connect(process.resp).await.unwrap())
    }

    async fn send(&mut self, line: &str) {
        self.0.write_all(format!("{line}\r\n").as_bytes()).await.unwrap();
        self.0.flush().await.unwrap();
    }

    async fn line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            line.push(timeout(TIMEOUT, self.0.read_u8()).await.expect("no reply").unwrap());
        }
        String::from_utf8(line[..line.len() - 2].to_vec()).unwrap()
    }

    /// Formats the next reply: `[a, b]` for an array, `{a, b}` for a map, `null`, and numbers and text as
    /// they are.
    async fn reply(&mut self) -> String {
        let line = self.line().await;
        let (kind, rest) = line.split_at(1);
        match kind {
            "$" | "=" if rest == "-1" => "null".to_owned(),
            "$" | "=" => {
                let mut bulk = vec![0; rest.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut bulk).await.unwrap();
                String::from_utf8_lossy(&bulk[..bulk.len() - 2]).into_owned()
            }
            "*" | "%" | "~" if rest == "-1" => "null".to_owned(),
            "*" | "%" | "~" => {
                let count = rest.parse::<usize>().unwrap() * if kind == "%" { 2 } else { 1 };
                let mut all = Vec::new();
                for _ in 0..count {
                    all.push(Box::pin(self.reply()).await);
                }
                if kind == "%" { format!("{{{}}}", all.join(", ")) } else { format!("[{}]", all.join(", ")) }
            }
            "_" => "null".to_owned(),
            "+" | "-" => rest.to_owned(),
            _ => line,
        }
    }

    pub(crate) async fn request(&mut self, line: &str) -> String {
        self.send(line).await;
        self.reply().await
    }

    pub(crate) async fn assert_reply(&mut self, line: &str, expected: &str) {
        assert_eq!(self.request(line).await, expected, "{line}");
    }

    /// Sends a command whose reply is an id.
    async fn id(&mut self, line: &str) -> String {
        let reply = self.request(line).await;
        let id = reply.strip_prefix(':').unwrap_or_else(|| panic!("{line}: {reply}"));
        id.parse::<i64>().unwrap();
        id.to_owned()
    }
}

async fn start(dir: &std::path::Path) -> (Process, Client) {
    let process = Process::start(config(2), dir).await;
    let mut client = Client::connect(&process).await;
    // The first poll of each shard clears its cache entries and resets the change log, which takes one number.
    eventually("both shards are tailed", async || {
        client.request("GRAPH.CHANGES").await.ends_with(", :2, null]")
    })
    .await;
    (process, client)
}

#[tokio::test]
async fn object_commands_create_read_update_and_delete() {
    let dir = tempfile::tempdir().unwrap();
    let (process, mut c) = start(dir.path()).await;
    let ann = c.id("OBJ.ADD user FIELDS name Ann created 77 private true").await;
    let expected = "[type, user, version, 1, name, Ann, created, 77, private, true]";
    c.assert_reply(&format!("OBJ.GET {ann}"), expected).await;
    c.assert_reply(&format!("obj.get {ann} critical"), expected).await;
    let update = format!("OBJ.UPDATE {ann} IFVERSION 1 UNSET 1 created FIELDS about 'sea and wall'");
    c.assert_reply(&update, ":2").await;
    let expected = "[type, user, version, 2, name, Ann, about, sea and wall, private, true]";
    c.assert_reply(&format!("OBJ.GET {ann}"), expected).await;
    let bob = c.id(&format!("OBJ.ADD user KEY once NEAR {ann} FIELDS name Bob")).await;
    c.assert_reply(&format!("OBJ.ADD user KEY once NEAR {ann} FIELDS name Bob"), &format!(":{bob}")).await;
    assert_eq!(bob.parse::<u64>().unwrap() >> 47, ann.parse::<u64>().unwrap() >> 47, "near");
    c.assert_reply("OBJ.ADD user ID 5 FIELDS name Eve", ":5").await;
    let expected = "[[type, user, version, 1, name, Bob], null, [type, user, version, 1, name, Eve]]";
    c.assert_reply(&format!("OBJ.MGET {bob} 6 5"), expected).await;
    c.assert_reply(&format!("OBJ.DELETE {bob}"), ":1").await;
    c.assert_reply(&format!("OBJ.DELETE {bob}"), ":0").await;
    c.assert_reply(&format!("OBJ.GET {bob}"), "null").await;
    // RESP3 has distinct types for numbers and booleans.
    c.send("HELLO 3").await;
    c.reply().await;
    c.assert_reply(&format!("OBJ.UPDATE {ann} UNSET 1 about FIELDS created 78"), ":3").await;
    let expected = "{type, user, version, :3, name, Ann, created, :78, private, #t}";
    c.assert_reply(&format!("OBJ.GET {ann}"), expected).await;
    let place = c.id("OBJ.ADD place FIELDS name Here latitude 1.5").await;
    c.assert_reply(&format!("OBJ.GET {place}"), "{type, place, version, :1, name, Here, latitude, ,1.5}")
        .await;
    process.stop().await;
}

#[tokio::test]
async fn association_commands_create_read_update_and_delete() {
    let dir = tempfile::tempdir().unwrap();
    let (process, mut c) = start(dir.path()).await;
    for n in 1..=4 {
        c.assert_reply(&format!("ASSOC.ADD 1 likes {n}0 TIME {n} FIELDS reaction r{n}"), ":1").await;
    }
    c.assert_reply("ASSOC.ADD 1 likes 10 TIME 1 KEY k", ":0").await;
    c.assert_reply("ASSOC.COUNT 1 likes", ":4").await;
    c.assert_reply("ASSOC.COUNT 1 likes CRITICAL", ":4").await;
    c.assert_reply("ASSOC.COUNT 10 liked_by", ":1").await;
    c.assert_reply("ASSOC.MCOUNT liked_by 10 99 20 10", "[:1, :0, :1, :1]").await;
    c.assert_reply("ASSOC.MCOUNT likes 1", "[:4]").await;
    c.assert_reply("assoc.mcount likes 10 1 critical", "[:0, :4]").await;
    c.assert_reply("ASSOC.RANGE 1 likes 0 2", "[:40, :4, :30, :3]").await;
    c.assert_reply("ASSOC.RANGE 1 likes 3 10 WITHDATA", "[[:10, :1, []]]").await;
    c.assert_reply("ASSOC.RANGE 1 likes 2 1 WITHDATA CRITICAL", "[[:20, :2, [reaction, r2]]]").await;
    c.assert_reply("ASSOC.RANGE 9 likes 0 10", "[]").await;
    c.assert_reply("ASSOC.TIMERANGE 1 likes 3 2 10", "[:30, :3, :20, :2]").await;
    c.assert_reply("ASSOC.TIMERANGE 1 likes 3 0 1 WITHDATA", "[[:30, :3, [reaction, r3]]]").await;
    c.assert_reply("ASSOC.GET 1 likes 40", "[[:40, :4, [reaction, r4]]]").await;
    c.assert_reply("ASSOC.GET 1 likes 40 99 10 HIGH 3 LOW 1", "[[:10, :1, []]]").await;
    c.assert_reply("ASSOC.GET 1 likes 99", "[]").await;
    c.assert_reply("ASSOC.ADD 1 friend_requested 50 TIME 5", ":1").await;
    c.assert_reply("ASSOC.CHANGETYPE 1 friend_requested 50 friend KEY yes", ":1").await;
    c.assert_reply("ASSOC.CHANGETYPE 1 friend_requested 51 friend", ":0").await;
    c.assert_reply("ASSOC.COUNT 1 friend_requested", ":0").await;
    c.assert_reply("ASSOC.RANGE 50 friend 0 10", "[:1, :5]").await;
    let same = "ERR the association already has type `likes`";
    c.assert_reply("ASSOC.CHANGETYPE 1 likes 40 likes", same).await;
    c.assert_reply("ASSOC.DELETE 1 likes 40", ":1").await;
    c.assert_reply("ASSOC.DELETE 1 likes 40", ":0").await;
    c.assert_reply("ASSOC.COUNT 40 liked_by", ":0").await;
    // The time defaults to now, and a later retry with the same key is still the same request.
    c.assert_reply("ASSOC.ADD 2 friend 3 KEY now", ":1").await;
    c.assert_reply("ASSOC.ADD 2 friend 3 KEY now", ":1").await;
    let reply = c.request("ASSOC.RANGE 2 friend 0 1 WITHDATA").await;
    c.assert_reply("ASSOC.RANGE 3 friend 0 1 WITHDATA", &reply.replace("[[:3,", "[[:2,")).await;
    process.stop().await;
}

#[tokio::test]
async fn pipelined_replies_stay_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let (process, mut c) = start(dir.path()).await;
    let lines: Vec<_> = (1..=100).map(|n| format!("OBJ.ADD user ID {n} FIELDS name n{n}")).collect();
    c.send(&lines.join("\r\n")).await;
    for n in 1..=100 {
        assert_eq!(c.reply().await, format!(":{n}"));
    }
    // Restart, so that the caches are cold.
    process.stop().await;
    let (process, mut c) = start(dir.path()).await;
    let lines: Vec<_> = (1..=100).map(|n| format!("OBJ.GET {n}\r\nPING p{n}")).collect();
    c.send(&lines.join("\r\n")).await;
    for n in 1..=100 {
        assert_eq!(c.reply().await, format!("[type, user, version, 1, name, n{n}]"));
        assert_eq!(c.reply().await, format!("p{n}"));
    }
    // A write in a pipeline is visible to the reads after it.
    c.send("OBJ.GET 1\r\nOBJ.UPDATE 1 FIELDS name new\r\nOBJ.GET 1").await;
    for expected in ["[type, user, version, 1, name, n1]", ":2", "[type, user, version, 2, name, new]"] {
        assert_eq!(c.reply().await, expected);
    }
    process.stop().await;
}

#[tokio::test]
async fn graph_changes_returns_keys_since_the_cursor() {
    let dir = tempfile::tempdir().unwrap();
    let (process, mut c) = start(dir.path()).await;
    let first = c.request("GRAPH.CHANGES").await;
    let words = first.trim_matches(['[', ']']).replace([':', ','], "");
    let cursor = words.strip_suffix(" null").expect("the first poll has no cursor");
    eventually("the cursor has no changes", async || {
        c.request(&format!("GRAPH.CHANGES {cursor}")).await == first.replace("null", "[]")
    })
    .await;

    let id = 7;
    c.assert_reply(&format!("OBJ.ADD user ID {id} FIELDS name Ann"), &format!(":{id}")).await;
    c.assert_reply(&format!("ASSOC.ADD {id} likes 8"), ":1").await;
    let reply = c.request(&format!("graph.changes {cursor}")).await;
    // A key may appear twice: from the changeset and from the change stream.
    for change in [format!(":{id}, null"), format!(":{id}, likes"), ":8, liked_by".to_owned()] {
        assert!(reply.contains(&change), "{reply}");
    }
    let (incarnation, _) = cursor.split_once(' ').unwrap();
    let reply = c.request(&format!("GRAPH.CHANGES {incarnation} 1000")).await;
    assert!(reply.ends_with(", null]"), "a cursor that was never issued");
    process.stop().await;
}

#[tokio::test]
async fn ticket_transfers_writes_to_another_connection() {
    let dir = tempfile::tempdir().unwrap();
    let (process, mut c) = start(dir.path()).await;
    let id = c.id("OBJ.ADD user FIELDS name Ann").await;
    let ticket = c.request("TICKET").await;
    assert!(!ticket.is_empty() && !ticket.contains(' '), "{ticket}");
    let mut other = Client::connect(&process).await;
    other.assert_reply(&format!("TICKET {ticket}"), "OK").await;
    other.assert_reply(&format!("OBJ.GET {id}"), "[type, user, version, 1, name, Ann]").await;
    other.assert_reply("TICKET what", "ERR invalid ticket").await;
    other.assert_reply("TICKET a b", "ERR wrong number of arguments for 'ticket' command").await;
    other.assert_reply("RESET", "RESET").await;
    assert_ne!(other.request("TICKET").await, ticket);
    c.assert_reply(&format!("GRAPH.VERSION SOURCE OBJ {id}"), ":1").await;
    c.assert_reply(&format!("GRAPH.VERSION follower obj {id}"), ":1").await;
    c.assert_reply("GRAPH.VERSION FOLLOWER LIST 77 likes", "null").await;
    c.assert_reply("GRAPH.VERSION SOURCE LIST 77 likes", ":0").await;
    assert!(c.request("GRAPH.SCHEMA").await.contains("[object.user]"));
    process.stop().await;
}

#[tokio::test]
async fn invalid_commands_are_rejected_and_write_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (process, mut c) = start(dir.path()).await;
    c.assert_reply("OBJ.ADD user ID 7 FIELDS name Ann", ":7").await;
    let number = "ERR value is not an integer or out of range";
    let id = "ERR an id is a whole number from 1 to 9223372036854775807";
    let syntax = "ERR syntax error";
    for (line, expected) in [
        ("OBJ.GET", "ERR wrong number of arguments for 'obj.get' command"),
        ("OBJ.GET x", number),
        ("OBJ.GET 0", id),
        ("OBJ.GET -1", id),
        ("OBJ.GET 9223372036854775808", number),
        ("OBJ.GET 7 WHAT", syntax),
        ("OBJ.MGET 7 CRITICAL", number),
        ("OBJ.ADD nobody FIELDS name x", "ERR unknown object type 'nobody'"),
        ("OBJ.ADD user FIELDS", syntax),
        ("OBJ.ADD user FIELDS name", syntax),
        ("OBJ.ADD user NEAR 7 ID 8 FIELDS name x", syntax),
        ("OBJ.ADD user ID 7 FIELDS name x", "USED the id 7 was used before"),
        ("OBJ.UPDATE 7", syntax),
        ("OBJ.UPDATE 7 IFVERSION 0 FIELDS name x", number),
        ("OBJ.UPDATE 7 IFVERSION 9 FIELDS name x", "CHANGED object 7 has version 1"),
        ("OBJ.UPDATE 7 UNSET 0", syntax),
        ("OBJ.UPDATE 7 UNSET 2 name", syntax),
        ("OBJ.UPDATE 8 FIELDS name x", "NOTFOUND there is no object 8"),
        ("OBJ.DELETE 7 KEY", syntax),
        // The largest id is valid, and anything above it is rejected.
        ("OBJ.UPDATE 9223372036854775807 FIELDS name x", "NOTFOUND there is no object 9223372036854775807"),
        ("OBJ.ADD user ID 9223372036854775808 FIELDS name x", number),
        ("OBJ.ADD user NEAR 9223372036854775808 FIELDS name x", number),
        ("ASSOC.ADD 7 likes 9223372036854775808", number),
        ("ASSOC.MCOUNT likes", "ERR wrong number of arguments for 'assoc.mcount' command"),
        ("ASSOC.MCOUNT loves 7", "ERR unknown association type 'loves'"),
        ("ASSOC.MCOUNT likes CRITICAL", number),
        ("ASSOC.MCOUNT likes 7 0", id),
        ("ASSOC.MCOUNT likes 7 WHAT", syntax),
        ("ASSOC.RANGE 7 likes 0", "ERR wrong number of arguments for 'assoc.range' command"),
        ("ASSOC.RANGE 7 loves 0 10", "ERR unknown association type 'loves'"),
        ("ASSOC.RANGE 7 likes -1 10", number),
        ("ASSOC.RANGE 7 likes 0 6001", "ERR a range of 'likes' returns at most 6000 associations"),
        ("ASSOC.RANGE 7 likes 0 10 WHAT", syntax),
        ("ASSOC.TIMERANGE 7 likes 4294967296 0 10", number),
        ("ASSOC.GET 7 likes 1 HIGH", syntax),
        ("ASSOC.ADD 7 likes 1 TIME x", number),
        ("ASSOC.ADD 7 likes 1 TIME 4294967296", number),
        ("ASSOC.ADD 7 likes 1 WHAT", syntax),
        ("ASSOC.CHANGETYPE 7 likes 1", "ERR wrong number of arguments for 'assoc.changetype' command"),
        ("GRAPH.VERSION MOON OBJ 7", "ERR unknown tier 'MOON'; use FOLLOWER, LEADER or SOURCE"),
        ("GRAPH.VERSION SOURCE WHAT 7", syntax),
        ("GRAPH.CHANGES 7", syntax),
        ("GRAPH.CHANGES 7 x", number),
        ("GRAPH.CHANGES 7 7 7", syntax),
        ("OBJ.NOSUCH 1", "ERR unknown command 'OBJ.NOSUCH', with args beginning with: '1' "),
    ] {
        c.assert_reply(line, expected).await;
    }
    // Schema errors: check only that they are errors and name the field.
    for (line, word) in [
        ("OBJ.ADD user FIELDS name x created soon", "created"),
        ("OBJ.ADD user FIELDS nobody x", "nobody"),
        ("OBJ.ADD user", "name"),
        ("OBJ.UPDATE 7 UNSET 1 name", "name"),
        ("OBJ.UPDATE 7 FIELDS created x", "created"),
        ("ASSOC.ADD 7 likes 1 FIELDS what x", "what"),
    ] {
        let reply = c.request(line).await;
        assert!(reply.starts_with("ERR ") && reply.contains(word), "{line}: {reply}");
    }
    let many = c.request(&format!("ASSOC.GET 7 likes{}", " 1".repeat(1001))).await;
    assert_eq!(many, "ERR more than 1000 ids");
    let many = c.request(&format!("OBJ.MGET{}", " 1".repeat(10_001))).await;
    assert_eq!(many, "ERR more than 10000 ids");
    let many = c.request(&format!("ASSOC.MCOUNT likes{}", " 1".repeat(10_001))).await;
    assert_eq!(many, "ERR more than 10000 ids");
    c.assert_reply("OBJ.GET 7", "[type, user, version, 1, name, Ann]").await;
    c.assert_reply("ASSOC.COUNT 7 likes", ":0").await;
    let reply = c.request("OBJ.ADD user KEY k FIELDS name x").await;
    assert!(reply.starts_with(':'), "{reply}");
    let reused = "KEYREUSED the idempotency key was already used for a different request";
    c.assert_reply("OBJ.ADD user KEY k FIELDS name y", reused).await;
    process.stop().await;
}

/// A bulk loader overloads the server, and should not have to resend each write.
#[tokio::test]
async fn shed_writes_are_delayed_instead_of_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let drop = Shares { p1: 1.0, p2: 1.0, p3: 1.0, p4: 1.0 };
    let busy = shed::Policy { steps: vec![Step { drop, ..Step::default() }], ..shed::Policy::default() };
    let listener = ListenerConfig { shed: busy, ..config(1).listener };
    let process = Process::start(Config { listener, ..config(1) }, dir.path()).await;
    let mut client = Client::connect(&process).await;
    for name in ["ann", "bob", "cat"] {
        client.send(&format!("OBJ.ADD user FIELDS name {name}")).await;
    }
    for name in ["ann", "bob", "cat"] {
        let id = client.reply().await;
        let id = id.strip_prefix(':').unwrap_or_else(|| panic!("{name}: {id}"));
        let mut other = Client::connect(&process).await;
        let expected = format!("[type, user, version, 1, name, {name}]");
        other.assert_reply(&format!("OBJ.GET {id}"), &expected).await;
    }
    process.stop().await;
}

/// A short request that repeats one id 10,000 times can have a huge reply.
#[tokio::test]
async fn oversized_reply_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let (process, mut client) = start(dir.path()).await;
    let long = "x".repeat(2000);
    let id = client.id(&format!("OBJ.ADD user FIELDS name ann about {long} picture {long}")).await;
    let many = format!("*10001\r\n$8\r\nOBJ.MGET\r\n{}", format!("${}\r\n{id}\r\n", id.len()).repeat(10_000));
    for _ in 0..2 {
        client.0.write_all(many.as_bytes()).await.unwrap();
        assert_eq!(client.reply().await, "ERR these objects total more than 16 MiB; request fewer");
        client.assert_reply("ASSOC.COUNT 1 follows", ":0").await;
    }
    process.stop().await;
}

#[tokio::test]
async fn javascript_and_opted_in_clients_get_string_ids() {
    let dir = tempfile::tempdir().unwrap();
    let (process, mut c) = start(dir.path()).await;
    let cursor = c.request("GRAPH.CHANGES").await;
    let incarnation = cursor.trim_start_matches("[:").split(',').next().unwrap().to_owned();
    c.assert_reply("OBJ.ADD post ID 5 KEY k FIELDS author 7", ":5").await;
    c.assert_reply("ASSOC.ADD 4 hides 5 TIME 9 FIELDS author 7", ":1").await;
    for (setup, mark) in [
        (&["CLIENT SETINFO LIB-NAME ioredis(bullmq_v5)"][..], ""),
        (&["CLIENT SETINFO LIB-NAME node-redis", "RESET"], ""),
        (&["GRAPH.IDS string", "CLIENT SETINFO LIB-NAME redis-py"], ""),
        (&["CLIENT SETINFO LIB-NAME redis-py"], ":"),
        (&["GRAPH.IDS INTEGER", "CLIENT SETINFO LIB-NAME ioredis"], ":"),
        (&["GRAPH.IDS STRING", "RESET"], ":"),
    ] {
        let mut c = Client::connect(&process).await;
        for line in setup.iter().chain(&["HELLO 3"]) {
            assert!(!c.request(line).await.starts_with("ERR"), "{line}");
        }
        c.assert_reply("GRAPH.IDS", if mark.is_empty() { "string" } else { "integer" }).await;
        // `@` stands for the integer marker, which strings lack. CRITICAL takes the cache-miss path.
        for (line, reply) in [
            ("OBJ.ADD post ID 5 KEY k FIELDS author 7", "@5"),
            ("OBJ.GET 5", "{type, post, version, :1, author, @7}"),
            ("OBJ.GET 5 CRITICAL", "{type, post, version, :1, author, @7}"),
            ("OBJ.MGET 5", "[{type, post, version, :1, author, @7}]"),
            ("ASSOC.RANGE 4 hides 0 1", "[@5, :9]"),
            ("ASSOC.RANGE 4 hides 0 1 WITHDATA CRITICAL", "[[@5, :9, {author, @7}]]"),
            ("ASSOC.TIMERANGE 4 hides 9 9 1", "[@5, :9]"),
            ("ASSOC.GET 4 hides 5", "[[@5, :9, {author, @7}]]"),
            ("ASSOC.COUNT 4 hides", ":1"),
        ] {
            c.assert_reply(line, &reply.replace('@', mark)).await;
        }
        let changes = c.request("GRAPH.CHANGES").await;
        let number =
            changes.strip_prefix(&format!("[{mark}{incarnation}, :")).expect(&changes).replace(", null]", "");
        c.request("ASSOC.ADD 4 mutes 6").await;
        let changes = c.request(&format!("GRAPH.CHANGES {incarnation} {number}")).await;
        assert!(changes.contains(&format!("{mark}4, mutes")), "{changes}");
        assert_eq!(changes.contains(":4, mutes"), mark == ":", "{changes}");
    }
    c.assert_reply("GRAPH.IDS float", "ERR syntax error").await;
    process.stop().await;
}

#[tokio::test]
async fn aborted_transaction_is_not_run() {
    let dir = tempfile::tempdir().unwrap();
    let (process, mut c) = start(dir.path()).await;
    for (end, reply) in [("EXEC", "EXECABORT "), ("DISCARD", "OK"), ("RESET", "RESET")] {
        // The first read waits for the store, so the block is parsed while a reply is outstanding.
        let block = "ASSOC.COUNT 1 likes CRITICAL\r\nMULTI\r\nASSOC.ADD 1 likes 2\r\nMULTI\r\nNOSUCH\r\nOBJ.ADD post ID 3";
        c.send(&format!("{block}\r\n{end}")).await;
        for start in [":0", "OK", "QUEUED", "ERR MULTI calls can not", "ERR unknown command", "QUEUED", reply]
        {
            let actual = c.reply().await;
            assert!(actual.starts_with(start), "{end}: {actual}");
        }
        c.assert_reply("ASSOC.COUNT 1 likes CRITICAL", ":0").await;
        c.assert_reply("OBJ.GET 3 CRITICAL", "null").await;
    }
    c.assert_reply("EXEC", "ERR EXEC without MULTI").await;
    c.assert_reply("DISCARD", "ERR DISCARD without MULTI").await;
    c.assert_reply("ASSOC.ADD 1 likes 2", ":1").await;
    process.stop().await;
}

#[tokio::test]
async fn associations_added_within_a_second_stay_ordered() {
    let dir = tempfile::tempdir().unwrap();
    let (process, mut c) = start(dir.path()).await;
    // More edges than a cached head holds, with descending ids, on both shards.
    let id1s: Vec<u64> = (1..=150).rev().map(|n| n << 47).collect();
    c.send(&id1s.iter().map(|end| format!("ASSOC.ADD {end} follows 1")).collect::<Vec<_>>().join("\r\n"))
        .await;
    for _ in &id1s {
        assert_eq!(c.reply().await, ":1");
    }
    let newest_first: Vec<u64> = id1s.into_iter().rev().collect();
    let numbers = |reply: String| -> Vec<u64> {
        reply.trim_matches(['[', ']']).split(", ").map(|number| number[1..].parse().unwrap()).collect()
    };
    let ids = |reply: String| numbers(reply).into_iter().step_by(2).collect::<Vec<_>>();
    assert_eq!(ids(c.request("ASSOC.RANGE 1 followed_by 0 150").await), newest_first);

    process.stop().await;
    let (process, mut c) = start(dir.path()).await;
    assert_eq!(ids(c.request("ASSOC.TIMERANGE 1 followed_by 4294967295 0 150").await), newest_first);
    let micros = numbers(c.request("ASSOC.RANGE 1 followed_by 0 150 MICROS").await);
    for nth in [1, 140] {
        let (high, low) = (micros[2 * nth + 1], micros[2 * nth + 5]);
        let slice =
            c.request(&format!("ASSOC.TIMERANGE 1 followed_by {high} {low} 150 MICROS CRITICAL")).await;
        assert_eq!(ids(slice), newest_first[nth..nth + 3]);
        // A bound in seconds includes all of its second.
        let (second, end) = (high / 1_000_000, newest_first[nth]);
        let within = c.request(&format!("ASSOC.TIMERANGE 1 followed_by {second} {second} 150")).await;
        assert!(ids(within).contains(&end));
        let edge = format!("[[:{end}, :{second}, []]]");
        c.assert_reply(&format!("ASSOC.GET 1 followed_by {end} HIGH {second} LOW {second}"), &edge).await;
    }
    process.stop().await;
}
