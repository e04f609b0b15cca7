//! Differential tests against a real Redis. For unusual input, the replies must be byte-identical and the
//! connection must close in the same cases.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;

use seawall_net::listeners::WriteAccess;
use seawall_net::resp::Limits;
use seawall_testkit::needs;

use super::TestServer;
use super::redis::Redis;
use crate::HANG;

/// An input, and a follow-up that completes it or checks that the connection is still open.
struct Case {
    input: Vec<u8>,
    follow_up: Vec<u8>,
}

fn case(input: impl AsRef<[u8]>) -> Case {
    case_then(input, "PING\r\n")
}

fn case_then(input: impl AsRef<[u8]>, follow_up: impl AsRef<[u8]>) -> Case {
    Case { input: input.as_ref().to_vec(), follow_up: follow_up.as_ref().to_vec() }
}

/// Returns a server's reply to the input alone, and then to the follow-up.
fn run_case(addr: SocketAddr, case: &Case) -> (String, String) {
    let connect = || {
        let peer = TcpStream::connect(addr).unwrap();
        peer.set_read_timeout(Some(HANG)).unwrap();
        peer
    };
    // Ignore I/O errors: they only mean that the server closed the connection.
    let mut alone = Vec::new();
    let mut peer = connect();
    drop(peer.write_all(&case.input));
    drop(peer.shutdown(Shutdown::Write));
    drop(peer.read_to_end(&mut alone));

    // Skip the HELLO reply, whose server name and connection id legitimately differ.
    let begin = alone.windows(MARK.len()).position(|bytes| bytes == MARK).unwrap_or_default();
    let (mut first, mut second) = (vec![0; alone.len()], Vec::new());
    let mut peer = connect();
    drop(peer.write_all(&case.input));
    drop(peer.read_exact(&mut first));
    drop(peer.write_all(&case.follow_up));
    drop(peer.shutdown(Shutdown::Write));
    drop(peer.read_to_end(&mut second));
    assert_eq!(first[begin..].escape_ascii().to_string(), alone[begin..].escape_ascii().to_string());
    let alone = &alone[begin..];
    (alone.escape_ascii().to_string(), second.escape_ascii().to_string())
}

const MARK: &[u8] = b"now-in-the-newer-form";

async fn compare(redis: &Redis, server: &TestServer, cases: Vec<Case>) {
    let (redis_addr, server_addr) = (redis.addr, server.addr);
    let comparison = server.host.tasks.blocking(move || {
        let mut differences = Vec::new();
        for case in &cases {
            let (expected, actual) = (run_case(redis_addr, case), run_case(server_addr, case));
            if expected != actual {
                let input = case.input[..case.input.len().min(100)].escape_ascii();
                let follow_up = case.follow_up[..case.follow_up.len().min(100)].escape_ascii();
                differences
                    .push(format!("{input} … {follow_up}\n  redis: {expected:?}\n  ours:  {actual:?}"));
            }
        }
        let (failed, total) = (differences.len(), cases.len());
        assert!(differences.is_empty(), "{failed} of {total}:\n{}", differences.join("\n"));
    });
    comparison.await.unwrap();
}

fn protocol_cases() -> Vec<Case> {
    let long = |begin: &str, byte: u8| [begin.as_bytes(), &vec![byte; 100_000]].concat();
    let mut cases = vec![
        // Whole commands.
        case("*1\r\n$4\r\nPING\r\n"),
        case("*1\r\n$4\r\nping\r\n*2\r\n$4\r\nECHO\r\n$2\r\nhi\r\n"),
        case("PING\r\n"),
        case("PING\n"),
        case("  PING  \r\n"),
        case("PING hello\r\n"),
        case("\"PING\" 'a b'\r\n"),
        case("ECHO \"\\x41\\n\\q\\x4\"\r\n"),
        case("ECHO 'it\\'s \\n'\r\n"),
        case("ECHO fo\"o b\"\r\n"),
        case("ECHO \"\"\r\n"),
        case("ECHO a\x0bb\r\n"),
        case("ECHO \x0b\x0ca\r\n"),
        case("ECHO \u{e9}\r\n"),
        case(b"ECHO \xff\xfe\r\n"),
        case("ECHO a\rb\r\n"),
        case("\x0bPING\r\n"),
        case("ping\r\nPing\r\nPING\r\n"),
        // Empty commands.
        case("\r\n"),
        case("\n\n\n"),
        case("   \r\n"),
        case("*0\r\n"),
        case("*-1\r\n"),
        case("*-9223372036854775808\r\n"),
        case("*0\r\n\r\n*1\r\n$4\r\nPING\r\n"),
        // Quotes.
        case("PING \"a\r\n"),
        case("PING 'a\r\n"),
        case("PING \"a\"b\r\n"),
        case("PING 'a'b\r\n"),
        case("PING \"a\\\"\r\n"),
        case("PING \"a\\\r\n"),
        case("PING a'b\r\n"),
        case("PING\r\nPING \"\r\nPING\r\n"),
        // Argument counts.
        case("*\r\n"),
        case("*a\r\n"),
        case("*1a\r\n"),
        case("* 1\r\n"),
        case("*1 \r\n"),
        case("*+1\r\n"),
        case("*01\r\n"),
        case("*-0\r\n"),
        case("*1\n\r\n"),
        case("*1.0\r\n"),
        case("*2147483648\r\n"),
        case("*99999999999999999999\r\n"),
        case("*9999999999999999999999999\r\n"),
        case("PING\r\n*x\r\nPING\r\n"),
        // Any byte is accepted in place of LF.
        case("*1\rx$4\rxPING\rx"),
        case("*1\r\r$4\r\rPING\r\n"),
        case("*1\r\n$4\r\nPINGxx"),
        // Arguments.
        case("*1\r\n4\r\nPING\r\n"),
        case("*1\r\nPING\r\n"),
        case("*1\r\n:4\r\nPING\r\n"),
        case("*1\r\n\r\n"),
        case("*1\r\n\n\r\n"),
        case(b"*1\r\n\xff1\r\n"),
        case("*2\r\n$4\r\nPING\r\n*1\r\n$1\r\na\r\n"),
        case("*1\r\n$\r\n"),
        case("*1\r\n$-1\r\n"),
        case("*1\r\n$-0\r\n"),
        case("*1\r\n$a\r\n"),
        case("*1\r\n$04\r\nPING\r\n"),
        case("*1\r\n$+4\r\nPING\r\n"),
        case("*1\r\n$4 \r\nPING\r\n"),
        case("*1\r\n$536870913\r\n"),
        case("*1\r\n$9223372036854775807\r\n"),
        case("*1\r\n$9223372036854775808\r\n"),
        case("*1\r\n$3\r\nPING\r\n"),
        case("*1\r\n$5\r\nPING\r\n\r\n"),
        case("*1\r\n$0\r\n\r\n"),
        case("*2\r\n$0\r\n\r\n$0\r\n\r\n"),
        case("*2\r\n$4\r\nECHO\r\n$0\r\n\r\n"),
        case("*2\r\n$4\r\nECHO\r\n$4\r\na\r\nb\r\n"),
        case(b"*2\r\n$4\r\nECHO\r\n$3\r\n\0\xff\0\r\n"),
        case("*1\r\n$4\r\nPING\r\n*1\r\nx"),
        // Incomplete, then the rest.
        case_then("*", "1\r\n$4\r\nPING\r\n"),
        case_then("*1", "\r\n$4\r\nPING\r\n"),
        case_then("*1\r", "\n$4\r\nPING\r\n"),
        case_then("*1\r\n", "$4\r\nPING\r\n"),
        case_then("*1\r\n$", "4\r\nPING\r\n"),
        case_then("*1\r\n$4\r", "\nPING\r\n"),
        case_then("*1\r\n$4\r\nPI", "NG\r\n"),
        case_then("*1\r\n$4\r\nPING", "\r\n"),
        case_then("*1\r\n$4\r\nPING\r", "\nPING\r\n"),
        case_then("*2\r\n$4\r\nECHO\r\n$10\r\n0123456789", "\r\n"),
        case_then("*2\r\n$4\r\nECHO\r\n$100\r\n", [&[b'y'; 100][..], b"\r\n"].concat()),
        case_then("PI", "NG\r\n"),
        case_then("PING\r", "\n"),
        case_then("PING", "\n"),
        case_then("\"PI", "NG\"\r\n"),
        // A NUL byte hides the rest of the line.
        case_then(b"PI\0NG\r\nPING\r\n", long("", b'x')),
        case_then(b"*1\0\r\n$4\r\nPING\r\n", long("", b'x')),
        case_then(b"*1\r\n$4\0\r\nPING\r\n", long("", b'x')),
        case_then(b"*1\r\n\0$4\r\nPING\r\n", long("", b'x')),
        case(b"ECHO a\nb\0c\r\n"),
        // Unterminated lines.
        case(long("", b'x')),
        case(long("PING ", b'x')),
        case(long("*", b'1')),
        case(long("*1\r\n$", b'1')),
        case(long("*1\r\n", b'y')),
        case(long("PING\r\n*", b'0')),
        // Command-level behaviour.
        case("nosuch\r\n"),
        case("nosuch a b c\r\n"),
        case("NoSuch 'a\\x00b' \"c\\r\\nd\"\r\n"),
        case("*3\r\n$6\r\nno\r\nxx\r\n$1\r\na\r\n$3\r\nb\0c\r\n"),
        case(b"*2\r\n$3\r\n\xff\xfe\xfd\r\n$1\r\n\xfc\r\n"),
        case(format!("{} {}\r\n", "n".repeat(200), "a".repeat(200))),
        case(format!("nosuch {} {} {}\r\n", "a".repeat(60), "b".repeat(60), "c".repeat(60))),
        case(format!("nosuch {}\r\n", "a ".repeat(100))),
        case("ECHO\r\n"),
        case("ECHO a b\r\n"),
        case("PING a b\r\n"),
        case("QUIT\r\nPING\r\n"),
        case("QUIT now\r\n"),
        case("PING\r\nPOST / HTTP/1.1\r\nHost: x\r\n"),
        case("Host: x\r\nPING\r\n"),
        case("GETS /\r\n"),
        case("SELECT 0\r\n"),
        case("SELECT a\r\n"),
        case("SELECT 99\r\n"),
        case("SELECT -1\r\n"),
        case("SELECT\r\n"),
        case("RESET\r\n"),
        case("RESET now\r\n"),
        case("AUTH\r\n"),
        case("AUTH x\r\n"),
        case("AUTH x y\r\n"),
        case("AUTH default y\r\n"),
        case("AUTH x y z\r\n"),
        case("HELLO x\r\n"),
        case("HELLO 1\r\n"),
        case("HELLO 4\r\n"),
        case("HELLO 3 what\r\n"),
        case("HELLO 3 AUTH x\r\n"),
        case("HELLO 3 AUTH x y\r\n"),
        case("HELLO 3 SETNAME\r\n"),
        case("HELLO 3 SETNAME 'a b'\r\n"),
        case("CLIENT\r\n"),
        case("CLIENT what\r\n"),
        case("CLIENT GETNAME\r\n"),
        case("CLIENT SETNAME bob\r\nCLIENT GETNAME\r\nRESET\r\nCLIENT GETNAME\r\n"),
        case("CLIENT SETNAME 'a b'\r\n"),
        case("CLIENT SETNAME\r\n"),
        case("CLIENT GETNAME x\r\n"),
        case("CLIENT ID x\r\n"),
        case("CLIENT LIST what\r\n"),
        case("CLIENT LIST ID x\r\n"),
        case("CLIENT HELP x\r\n"),
        case("CONFIG\r\n"),
        case("CONFIG GET\r\n"),
        case("CONFIG GET save\r\n"),
        case("CONFIG GET databases-of-mine\r\n"),
        case("CONFIG what\r\n"),
        case("COMMAND what\r\n"),
        case("COMMAND INFO nosuch\r\n"),
        case("COMMAND DOCS nosuch\r\n"),
        case("COMMAND COUNT x\r\n"),
        case("TIME x\r\n"),
        case("DBSIZE x\r\n"),
    ];
    cases.extend(
        [
            "CLIENT GETNAME\r\n",
            "CONFIG GET save\r\n",
            "COMMAND INFO nosuch\r\n",
            "COMMAND DOCS nosuch\r\n",
            "ECHO x\r\n",
            "nosuch\r\n",
            "*x\r\n",
            "RESET\r\nCLIENT GETNAME\r\n",
            "HELLO 5\r\nCLIENT GETNAME\r\n",
        ]
        .map(|input| case([b"HELLO 3\r\nECHO ", MARK, b"\r\n", input.as_bytes()].concat())),
    );
    cases
}

#[tokio::test]
async fn unusual_input_gets_the_same_replies_as_redis() {
    needs!(REDIS);
    let redis = Redis::start(&[]);
    let server = TestServer::start(Limits::default()).await;
    compare(&redis, &server, protocol_cases()).await;
}

#[tokio::test]
async fn unauthenticated_limits_match_redis() {
    needs!(REDIS);
    let redis = Redis::start(&["--requirepass", "s3cret"]);
    let writes = WriteAccess::Token(Arc::from(["s3cret".to_owned()]));
    let server = TestServer::with(Limits::default(), writes, 100).await;
    let arguments = |n: usize| format!("*{n}\r\n{}", "$6\r\nnosuch\r\n".repeat(n));
    let length = |n: usize| format!("*1\r\n${n}\r\n{}\r\n", "n".repeat(n));
    let auth = "AUTH s3cret\r\n";
    let cases = vec![
        // Seawall allows unauthenticated reads and Redis does not, so follow up with an unknown command.
        case_then(arguments(10), "nosuch\r\n"),
        case(arguments(11)),
        case(format!("{auth}{}", arguments(11))),
        case_then(length(16_384), "nosuch\r\n"),
        case(length(16_385)),
        case(format!("{auth}{}", length(16_385))),
        case("*11\r\n"),
        case("*2147483648\r\n"),
        case("*1\r\n$16385\r\n"),
        case("*1\r\n$-5\r\n"),
        case("*1\r\n$9223372036854775808\r\n"),
        case_then("AUTH wrong\r\n", "AUTH s3cret\r\nPING\r\n"),
        case_then("AUTH default wrong\r\n", "AUTH default s3cret\r\nPING\r\n"),
        case_then("AUTH bob s3cret\r\n", "AUTH s3cret\r\nPING\r\n"),
        case_then("HELLO 3 AUTH default wrong\r\n", "AUTH s3cret\r\nPING\r\n"),
        case_then("HELLO 3 AUTH bob s3cret\r\n", "AUTH s3cret\r\nPING\r\n"),
    ];
    compare(&redis, &server, cases).await;
}
