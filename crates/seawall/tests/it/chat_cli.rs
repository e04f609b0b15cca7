//! Tests each `seawall chat` subcommand, as an operator and as a user.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;

use crate::chat_server::{ChatServer, string};
use crate::harness::{code_and_stderr, stdout_of};

#[test]
fn operator_creates_users_and_guilds_and_users_chat() {
    let dir = tempfile::tempdir().unwrap();
    let chat = ChatServer::start(dir.path());
    let first = stdout_of(&chat.run(None, &["user", "create", "alice"]));
    assert!(first.starts_with("id ") && first.contains("\ntoken "), "{first}");
    let taken = code_and_stderr(&chat.run(None, &["user", "create", "alice"]));
    assert!(taken.0 == Some(1) && taken.1.lines().count() == 1 && taken.1.contains("(code "), "{taken:?}");
    let bot = &chat.json(None, &["bot", "create", "beacon", "--shown", "The Beacon"])[0];
    assert_eq!((&bot["user"]["bot"], &bot["user"]["global_name"]), (&true.into(), &"The Beacon".into()));
    let beacon = string(&bot["token"]);

    // Resetting a token revokes the previous one.
    let old = string(&chat.json(None, &["user", "token", "alice"])[0]["token"]);
    let alice = string(&chat.json(None, &["user", "token", "alice"])[0]["token"]);
    assert_eq!(
        code_and_stderr(&chat.run(Some(&old), &["guild", "list"])),
        (Some(1), "seawall: 401: Unauthorized".into())
    );
    assert_eq!(code_and_stderr(&chat.run(None, &["user", "token", "nobody"])).0, Some(1));

    let (guild, channel) = chat.guild("Harbour crew", "alice");
    assert!(stdout_of(&chat.run(Some(&alice), &["guild", "list"])).contains("Harbour crew"));
    assert_eq!(stdout_of(&chat.run(None, &["guild", "add", &guild, "beacon"])), "added");
    assert_eq!(stdout_of(&chat.run(None, &["guild", "add", &guild, "beacon"])), "already a member");
    let new_channel =
        stdout_of(&chat.run(Some(&alice), &["channel", "create", &guild, "night-watch", "--topic", "Who"]));
    let list = stdout_of(&chat.run(Some(&beacon), &["channel", "list", &guild]));
    assert!(list.contains(&channel) && list.contains(&new_channel) && list.contains("night-watch"), "{list}");

    let bob = chat.user("bob");
    let rejected = code_and_stderr(&chat.run(Some(&bob), &["send", &channel, "let me in"]));
    assert!(rejected.0 == Some(1) && rejected.1.contains("(code "), "{rejected:?}");
    let code = stdout_of(
        &chat.run(Some(&alice), &["invite", "create", &channel, "--max-age", "1d", "--max-uses", "1"]),
    );
    assert!(stdout_of(&chat.run(Some(&bob), &["invite", "use", &code])).contains("joined Harbour crew"));
    let unknown = code_and_stderr(&chat.run(Some(&bob), &["invite", "use", "nosuchcode"]));
    assert_eq!(unknown, (Some(1), "seawall: Unknown Invite (code 10006)".into()));

    // A repeated nonce is deduplicated, arguments are joined, and `-` reads standard input.
    let message_id = stdout_of(&chat.run(Some(&bob), &["send", &channel, "hello", "all", "--nonce", "n1"]));
    assert_eq!(
        stdout_of(&chat.run(Some(&bob), &["send", &channel, "hello", "all", "--nonce", "n1"])),
        message_id
    );
    let mut piped = chat.command(Some(&bob), &["send", &channel, "-", "--json"]);
    let mut piped = piped.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    piped.stdin.take().unwrap().write_all(b"two\nlines\n").unwrap();
    let piped: serde_json::Value = serde_json::from_slice(&piped.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(piped["content"], "two\nlines");
}

#[test]
fn tail_resumes_after_disconnect_without_duplicates() {
    let dir = tempfile::tempdir().unwrap();
    let chat = ChatServer::start(dir.path());
    let alice = chat.user("alice");
    let (_, channel) = chat.guild("Harbour crew", "alice");
    let mut tail = chat.command(Some(&alice), &["tail", "--count", "4"]);
    let mut tail = tail.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stderr = BufReader::new(tail.stderr.take().unwrap()).lines();
    assert_eq!(stderr.next().unwrap().unwrap(), "connected as alice");
    let send = |text: &str| assert!(chat.run(Some(&alice), &["send", &channel, text]).status.success());
    send("one");
    let session = string(&chat.session("alice")["id"]);
    for mode in ["--tcp", "--reconnect"] {
        assert!(chat.run(None, &["kick", &session, mode]).status.success());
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
    let dir = tempfile::tempdir().unwrap();
    let chat = ChatServer::start(dir.path());
    let alice = chat.user("alice");
    let (guild, channel) = chat.guild("Harbour crew", "alice");
    let other = stdout_of(&chat.run(Some(&alice), &["channel", "create", &guild, "other"]));
    let file = dir.path().join("tail.session");
    let tail =
        ["--json", "tail", "--channel", &channel, "--count", "1", "--from-resume", file.to_str().unwrap()];
    let send = |channel: &str, text: &str| {
        assert!(chat.run(Some(&alice), &["send", channel, text]).status.success())
    };
    let mut first = chat.command(Some(&alice), &tail);
    let mut first = first.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stderr = BufReader::new(first.stderr.take().unwrap()).lines();
    assert_eq!(stderr.next().unwrap().unwrap(), "connected as alice");
    send(&other, "not this");
    send(&channel, "one");
    let content =
        |out: &[u8]| serde_json::from_slice::<serde_json::Value>(out).unwrap()["d"]["content"].clone();
    assert_eq!(content(&first.wait_with_output().unwrap().stdout), "one");
    send(&channel, "two");
    let second = chat.run(Some(&alice), &tail);
    assert!(second.status.success(), "{second:?}");
    assert_eq!(content(&second.stdout), "two");
}

#[test]
fn errors_have_clear_messages_and_exit_codes() {
    let dir = tempfile::tempdir().unwrap();
    let chat = ChatServer::start(dir.path());
    let channel = "1573512735910526984";
    let no_token = code_and_stderr(&chat.run(None, &["send", channel, "hi"]));
    assert!(no_token.0 == Some(2) && no_token.1.contains("--token-file"), "{no_token:?}");
    assert_eq!(code_and_stderr(&chat.run(Some("t"), &["send", "general", "hi"])).0, Some(2));
    assert_eq!(code_and_stderr(&chat.run(None, &["kick", "x", "--tcp", "--invalid"])).0, Some(2));
    assert_eq!(code_and_stderr(&chat.run(None, &["kick", "0123456789abcdef"])).0, Some(1));
    let wrong = code_and_stderr(&chat.run(Some("wrong.token.x"), &["tail"]));
    assert!(wrong.0 == Some(1) && wrong.1.contains("4004"), "{wrong:?}");
    // The token is never an argument, so it does not appear in the process list.
    let file = dir.path().join("token");
    std::fs::write(&file, chat.user("alice") + "\n").unwrap();
    assert!(chat.run(None, &["guild", "list", "--token-file", file.to_str().unwrap()]).status.success());
    std::fs::write(&file, "\n").unwrap();
    assert_eq!(
        code_and_stderr(&chat.run(None, &["guild", "list", "--token-file", file.to_str().unwrap()])).0,
        Some(1)
    );
}
