//! Runs unmodified Redis clients against the graph.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use seawall_testkit::needs;

use crate::harness::{Site, assert_contains};
use crate::{node, python};

/// Arguments for a graph without load shedding, so a busy machine cannot fail the tests.
const GRAPH_NO_SHEDDING: [&str; 3] = ["graph", "--set", "graph.shed.steps=[{}]"];

/// Runs a Redis tool against the port and returns its stdout.
fn run_tool(program: &str, addr: SocketAddr, args: &[&str]) -> String {
    let port = addr.port().to_string();
    let output = Command::new(program)
        .args(["-h", "127.0.0.1", "-p", &port])
        .args(args)
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|e| panic!("{program}: {e}; apt-get install redis-tools"));
    let stdout = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.is_empty(), "{stdout}\n{stderr}");
    stdout
}

fn cli(addr: SocketAddr, args: &[&str]) -> String {
    run_tool("redis-cli", addr, args)
}

#[test]
fn redis_cli_reads_writes_and_shows_help() {
    needs!(REDIS);
    let site = Site::temporary();
    let _up = site.start(&GRAPH_NO_SHEDDING);
    let addr = site.graph_resp;
    assert_eq!(cli(addr, &["ping"]), "PONG");
    assert_eq!(cli(addr, &["obj.add", "user", "ID", "7", "FIELDS", "name", "Ann Sea", "created", "5"]), "7");
    assert_eq!(cli(addr, &["obj.get", "7"]), "type\nuser\nversion\n1\nname\nAnn Sea\ncreated\n5");
    assert_eq!(
        cli(addr, &["-3", "--json", "obj.get", "7"]),
        r#"{"type":"user","version":1,"name":"Ann Sea","created":5}"#
    );
    assert_eq!(cli(addr, &["assoc.add", "7", "likes", "8", "TIME", "9", "FIELDS", "reaction", "wow"]), "1");
    assert_eq!(cli(addr, &["-3", "assoc.range", "7", "likes", "0", "10"]), "8\n9");
    assert_eq!(
        cli(addr, &["-3", "--json", "assoc.range", "7", "likes", "0", "10", "WITHDATA"]),
        r#"[[8,9,{"reaction":"wow"}]]"#
    );
    assert_eq!(cli(addr, &["obj.get", "8"]), "");
    assert_eq!(cli(addr, &["obj.get", "x"]), "ERR value is not an integer or out of range");
    // `-e` turns an error reply into a failing exit code.
    let failed =
        needs::command("redis-cli").args(["-e", "-p", &addr.port().to_string(), "obj.get", "x"]).output();
    assert!(!failed.unwrap().status.success());
    let help = cli(addr, &["help", "assoc.range"]);
    assert_contains(&help, &["ASSOC.RANGE", "id1 type pos limit [WITHDATA] [CRITICAL]"]);
    assert!(help.contains("Returns a list's associations from a position, newest first"), "{help}");
    let help = cli(addr, &["help", "obj.update"]);
    assert!(help.contains("id [IFVERSION version] [KEY idempotency-key]"), "{help}");
    assert!(cli(addr, &["info", "server"]).contains("server_name:seawall"));
    assert_eq!(cli(addr, &["-r", "3", "assoc.count", "7", "likes"]), "1\n1\n1");
}

#[test]
fn redis_py_works_unmodified() {
    needs!(REDIS_PY);
    let site = Site::temporary();
    let _up = site.start(&GRAPH_NO_SHEDDING);
    let output = python::run("redis_py.py", needs::REDIS_PY, &[&site.graph_resp.port().to_string()]);
    assert_eq!(output, "all is as a Redis client expects");

    let output =
        python::run("redis_py_transactions.py", needs::REDIS_PY, &[&site.graph_resp.port().to_string()]);
    assert_eq!(output, "transactions are atomic");
}

#[test]
fn javascript_clients_get_exact_ids_and_run_transactions() {
    needs!(IOREDIS_5, REDIS_JS);
    let site = Site::temporary();
    let _up = site.start(&GRAPH_NO_SHEDDING);
    let port = site.graph_resp.port().to_string();
    for (name, library) in [
        ("ioredis", needs::IOREDIS_5),
        ("ioredis", needs::REDIS_JS),
        ("redis", needs::REDIS_JS),
        ("iovalkey", needs::REDIS_JS),
    ] {
        assert_eq!(node::run("redis_js.cjs", library, &[name, &port]), "ids are exact");
    }
}

#[test]
fn redis_benchmark_runs_graph_commands() {
    needs!(REDIS);
    let site = Site::temporary();
    let _up = site.start(&GRAPH_NO_SHEDDING);
    let addr = site.graph_resp;
    cli(addr, &["obj.add", "user", "ID", "7", "FIELDS", "name", "Ann"]);
    for (args, expected) in [
        (&["-n", "2000", "obj.get", "7"][..], "obj.get 7: "),
        (&["-n", "2000", "-3", "obj.get", "7"], "obj.get 7: "),
        (&["-n", "4000", "-P", "16", "obj.mget", "7", "8", "7"], "obj.mget 7 8 7: "),
        (&["-n", "500", "-r", "9999", "assoc.add", "7", "likes", "1__rand_int__"], "assoc.add"),
        (&["-n", "2000", "assoc.range", "7", "likes", "0", "10"], "assoc.range 7 likes 0 10: "),
        (&["-n", "2000", "-t", "ping"], "PING_MBULK: "),
    ] {
        let output = run_tool("redis-benchmark", addr, &[&["-q", "-c", "20"], args].concat());
        let last = output.rsplit(['\r', '\n']).next().unwrap_or_default();
        assert!(output.contains(expected) && last.contains("requests per second"), "{args:?}: {output}");
    }
    let count: u64 = cli(addr, &["assoc.count", "7", "likes"]).parse().unwrap();
    assert!((1..=500).contains(&count), "{count}");
    let info = cli(addr, &["info", "stats"]);
    let processed =
        info.lines().find_map(|line| line.trim().strip_prefix("total_commands_processed:")).unwrap();
    assert!(processed.parse::<u64>().unwrap() > 10_000, "{info}");
}
