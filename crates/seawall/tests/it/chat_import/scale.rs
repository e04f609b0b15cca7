//! An import's time is linear in its messages, and its memory is flat.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::process::Stdio;
use std::time::Duration;

use seawall_net::clock::SystemClock;
use seawall_policy::Clock;
use serde_json::{Value, json};

use super::discord::{general, message, user};
use super::import;
use crate::chat_server::ChatServer;
use crate::harness::json_of;

#[derive(Debug, Default)]
struct Cost {
    time: Duration,
    command_mib: u64,
    server_mib: u64,
}

/// Without mapped files, such as the search index. Zero once the process has exited.
fn memory_mib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
    kib.map_or(0, |kib| kib.parse::<u64>().unwrap() >> 10)
}

fn extras(number: u64) -> Value {
    match number % 10 {
        0 => json!({"reactions": [{"emoji": {"name": "⚓"}, "users": [user(0), user(1)]}]}),
        1 => json!({"content": "@BOB", "mentions": [user(1)]}),
        _ => Value::Null,
    }
}

/// All messages are in one file and one channel, which is the worst case for both processes.
#[expect(clippy::print_stdout, reason = "reports the figures")]
fn measure(count: u64) -> Cost {
    let chat = ChatServer::start(&[]);
    let path = chat.up.site.dir.join("general.json");
    let mut file = BufWriter::new(File::create(&path).unwrap());
    write!(file, "{}", general(&[]).strip_suffix("]}").unwrap()).unwrap();
    for number in 1..=count {
        let end = if number == count { "]}" } else { "," };
        write!(file, "{}{end}", message(number, number as usize % 3, extras(number))).unwrap();
    }
    file.flush().unwrap();

    let clock = SystemClock::new();
    let started = clock.now();
    let mut command = chat.command(None, &["--json", "import", path.to_str().unwrap(), "--owner", "alice"]);
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut cost = Cost::default();
    while child.try_wait().unwrap().is_none() {
        cost.command_mib = cost.command_mib.max(memory_mib(child.id()));
        cost.server_mib = cost.server_mib.max(memory_mib(chat.up.process.pid()));
        std::thread::sleep(Duration::from_millis(50));
    }
    cost.time = clock.now().since(started);

    assert_eq!(json_of(&child.wait_with_output().unwrap())["messages"], count);
    assert_eq!(import(&chat, &path, &[])["existing"], count);
    println!("{count} messages: {cost:?}");
    cost
}

#[test]
#[ignore = "cargo xtask verify scenarios"]
fn ten_times_the_messages_take_ten_times_as_long_in_the_same_memory() {
    let small = measure(100_000);
    let large = measure(1_000_000);

    assert!(large.time < small.time * 14);
    assert!((1..=small.command_mib + 8).contains(&large.command_mib));
    // The store's and the index's buffers are not yet full after the first size.
    assert!((1..=small.server_mib + 100).contains(&large.server_mib));
}
