//! Tests each `seawall chat` subcommand, as an operator and as a user.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;

use crate::chat_server::{ChatServer, string};
use crate::harness::{assert_exit, json_of};

#[test]
fn operator_creates_users_and_guilds_and_users_chat() {
    let chat = ChatServer::start(&[]);
    let first = chat.run_ok(None, &["user", "create", "alice"]);
    assert!(first.starts_with("id ") && first.contains("\ntoken "), "{first}");
    let taken = assert_exit(&chat.run(None, &["user", "create", "alice"]), 1, &["(code "]);
    assert_eq!(taken.lines().count(), 1, "{taken}");
    let bot = &chat.json(None, &["bot", "create", "beacon", "--shown", "The Beacon"])[0];
    assert_eq!((&bot["user"]["bot"], &bot["user"]["global_name"]), (&true.into(), &"The Beacon".into()));
    let beacon = string(&bot["token"]);

    // Resetting a token revokes the previous one.
    let old = string(&chat.json(None, &["user", "token", "alice"])[0]["token"]);
    let alice = string(&chat.json(None, &["user", "token", "alice"])[0]["token"]);
    let revoked = chat.run(Some(&old), &["guild", "list"]);
    assert_eq!(assert_exit(&revoked, 1, &[]), "seawall: 401: Unauthorized");
    assert_exit(&chat.run(None, &["user", "token", "nobody"]), 1, &[]);

    let (guild, channel) = chat.guild("Harbour crew", "alice");
    assert!(chat.run_ok(Some(&alice), &["guild", "list"]).contains("Harbour crew"));
    assert_eq!(chat.run_ok(None, &["guild", "add", &guild, "beacon"]), "added");
    assert_eq!(chat.run_ok(None, &["guild", "add", &guild, "beacon"]), "already a member");
    let new_channel =
        chat.run_ok(Some(&alice), &["channel", "create", &guild, "night-watch", "--topic", "Who"]);
    let list = chat.run_ok(Some(&beacon), &["channel", "list", &guild]);
    assert!(list.contains(&channel) && list.contains(&new_channel) && list.contains("night-watch"), "{list}");

    let bob = chat.user("bob");
    assert_exit(&chat.run(Some(&bob), &["send", &channel, "let me in"]), 1, &["(code "]);
    let code =
        chat.run_ok(Some(&alice), &["invite", "create", &channel, "--max-age", "1d", "--max-uses", "1"]);
    assert!(chat.run_ok(Some(&bob), &["invite", "use", &code]).contains("joined Harbour crew"));
    let unknown = assert_exit(&chat.run(Some(&bob), &["invite", "use", "nosuchcode"]), 1, &[]);
    assert_eq!(unknown, "seawall: Unknown Invite (code 10006)");

    assert_eq!(chat.run_ok(None, &["user", "promote", "bob"]), "bob is a server administrator");
    assert!(chat.run_ok(None, &["user", "list"]).contains("administrator"));
    assert_eq!(chat.json(None, &["user", "demote", "bob"])[0]["administrator"], false);

    chat.user("carol");
    chat.run_ok(None, &["bot", "create", "dice", "--owner", "carol"]);
    chat.run_ok(None, &["bot", "transfer", "beacon", "carol"]);
    let report = chat.run_ok(None, &["user", "deactivate", "carol"]);
    assert!(report.contains("its bot dice") && report.contains("its bot beacon"), "{report}");

    // A repeated nonce is deduplicated, arguments are joined, and `-` reads standard input.
    let send = || chat.run_ok(Some(&bob), &["send", &channel, "hello", "all", "--nonce", "n1"]);
    assert_eq!(send(), send());
    let mut piped = chat.command(Some(&bob), &["send", &channel, "-", "--json"]);
    let mut piped = piped.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    piped.stdin.take().unwrap().write_all(b"two\nlines\n").unwrap();
    assert_eq!(json_of(&piped.wait_with_output().unwrap())["content"], "two\nlines");
}

#[test]
fn tail_resumes_after_disconnect_without_duplicates() {
    let chat = ChatServer::start(&[]);
    let alice = chat.user("alice");
    let (_, channel) = chat.guild("Harbour crew", "alice");
    let mut tail = chat.command(Some(&alice), &["tail", "--count", "4"]);
    let mut tail = tail.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stderr = BufReader::new(tail.stderr.take().unwrap()).lines();
    assert_eq!(stderr.next().unwrap().unwrap(), "connected as alice");
    let send = |text: &str| chat.run_ok(Some(&alice), &["send", &channel, text]);
    send("one");
    let session = string(&chat.session("alice")["id"]);
    for mode in ["--tcp", "--reconnect"] {
        chat.run_ok(None, &["kick", &session, mode]);
        send(mode.trim_matches('-'));
        assert_eq!(stderr.next().unwrap().unwrap(), "connection lost, reconnecting");
        assert_eq!(stderr.next().unwrap().unwrap(), "resumed");
    }
    send("a\u{1b}[2J\nb");
    let mut out = String::new();
    tail.stdout.take().unwrap().read_to_string(&mut out).unwrap();
    assert!(tail.wait().unwrap().success());
    let texts: Vec<&str> =
        out.lines().filter_map(|line| line.split_once("#general  alice: ")).map(|l| l.1).collect();
    assert_eq!(texts, ["one", "tcp", "reconnect", r"a\u{1b}[2J\nb"], "{out}");
}

#[test]
fn restarted_tail_continues_from_its_resume_file() {
    let chat = ChatServer::start(&[]);
    let alice = chat.user("alice");
    let (guild, channel) = chat.guild("Harbour crew", "alice");
    let other = chat.run_ok(Some(&alice), &["channel", "create", &guild, "other"]);
    let file = chat.up.site.dir.join("tail.session");
    let tail =
        ["--json", "tail", "--channel", &channel, "--count", "1", "--from-resume", file.to_str().unwrap()];
    let send = |channel: &str, text: &str| chat.run_ok(Some(&alice), &["send", channel, text]);
    let mut first = chat.command(Some(&alice), &tail);
    let mut first = first.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stderr = BufReader::new(first.stderr.take().unwrap()).lines();
    assert_eq!(stderr.next().unwrap().unwrap(), "connected as alice");
    send(&other, "not this");
    send(&channel, "one");
    assert_eq!(json_of(&first.wait_with_output().unwrap())["d"]["content"], "one");
    send(&channel, "two");
    assert_eq!(json_of(&chat.run(Some(&alice), &tail))["d"]["content"], "two");
}

#[test]
fn errors_have_clear_messages_and_exit_codes() {
    let chat = ChatServer::start(&[]);
    let channel = "1573512735910526984";
    assert_exit(&chat.run(None, &["send", channel, "hi"]), 2, &["--token-file"]);
    assert_exit(&chat.run(Some("t"), &["send", "general", "hi"]), 2, &[]);
    assert_exit(&chat.run(None, &["kick", "x", "--tcp", "--invalid"]), 2, &[]);
    assert_exit(&chat.run(None, &["kick", "0123456789abcdef"]), 1, &["no such session", "--addr"]);
    assert_exit(&chat.run(Some("wrong.token.x"), &["tail"]), 1, &["4004"]);
    // The token is never an argument, so it does not appear in the process list.
    let file = chat.up.site.dir.join("token");
    std::fs::write(&file, chat.user("alice") + "\n").unwrap();
    chat.run_ok(None, &["guild", "list", "--token-file", file.to_str().unwrap()]);
    std::fs::write(&file, "\n").unwrap();
    assert_exit(&chat.run(None, &["guild", "list", "--token-file", file.to_str().unwrap()]), 1, &[]);
}

#[test]
fn operator_lists_deactivates_and_reactivates_accounts() {
    let chat = ChatServer::start(&[]);
    let token = chat.user("alice");
    chat.run_ok(None, &["bot", "create", "beacon"]);
    assert_eq!(chat.json(None, &["user", "list"]).len(), 2);
    assert_eq!(chat.json(None, &["bot", "list"])[0]["username"], "beacon");
    assert_exit(&chat.run(None, &["user", "reset-password", "beacon"]), 1, &["A bot has no password"]);
    assert_exit(&chat.run(None, &["user", "deactivate", ""]), 1, &["username"]);

    chat.run_ok(None, &["user", "deactivate", "alice"]);
    assert!(chat.run_ok(None, &["user", "list"]).contains("deactivated"));
    assert_exit(&chat.run(Some(&token), &["guild", "list"]), 1, &["401"]);
    assert_exit(&chat.run(None, &["user", "token", "alice"]), 1, &["reactivate it first"]);

    assert!(chat.run_ok(None, &["user", "reactivate", "alice"]).contains("alice is active"));
    chat.run_ok(None, &["user", "token", "alice"]);
}
