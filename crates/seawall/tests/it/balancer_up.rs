//! The balancer as a new user meets it: `--to`, the suggested commands, and the default routes.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;

use seawall_testkit::needs;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{self, Message};

use crate::chat_server::ChatServer;
use crate::configuration::send_sighup;
use crate::harness::{HANG, Site, UpProcess, assert_exit, eventually, request, seawall, stdout_of};

/// Starts a backend that answers `hello`, except that it upgrades `/echo` to a tunnel that returns every byte.
pub(crate) fn backend() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for peer in listener.incoming().flatten() {
            std::thread::spawn(move || drop(respond(&peer)));
        }
    });
    addr
}

fn respond(mut peer: &TcpStream) -> std::io::Result<()> {
    let (mut reader, mut head) = (BufReader::new(peer), String::new());
    while reader.read_line(&mut head)? > 2 {}
    if !head.starts_with("GET /echo") {
        return peer.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nConnection: close\r\n\r\nhello");
    }
    peer.write_all(b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")?;
    let mut byte = [0];
    loop {
        reader.read_exact(&mut byte)?;
        peer.write_all(&byte)?;
    }
}

/// Runs the command that the ready table suggests for the traffic port.
fn try_suggestion(up: &UpProcess) -> String {
    eventually("the ready table is printed", || up.output().ends_with('\n'));
    let table: Value = serde_json::from_str(&up.output()).unwrap();
    let row = table["ready"].as_array().unwrap().iter().find(|row| row["what"] == "traffic").unwrap();
    let mut shell = Command::new("sh");
    stdout_of(&shell.args(["-c", row["try"].as_str().unwrap()]).env("no_proxy", "*").output().unwrap())
}

#[test]
fn to_flag_routes_every_host_and_survives_a_reload() {
    needs!(CURL);
    let (site, listen) = (Site::temporary(), Site::temporary().balancer);
    let (one, two) = (backend().port().to_string(), format!("http://{}", backend()));
    let up = site.start(&["balancer", "--to", &one, "--to", &two, "--listen", &listen.to_string()]);
    assert!(try_suggestion(&up).ends_with("hello"));
    send_sighup(&up);
    eventually("the reload is logged", || up.log().contains("configuration reloaded"));
    assert_eq!(request(listen, "GET", "/", "any.test", &[], b"").text(), "hello");
    assert!(!up.log().contains("registry") && !up.log().contains("ERROR"), "{}", up.log());
    assert_exit(&seawall(&["up", "links", "--to", "3000"]), 2, &["balancer"]);
}

#[test]
fn suggested_command_for_the_default_routes_succeeds() {
    needs!(CURL);
    let site = Site::temporary();
    let up = site.start(&["registry", "balancer", "links"]);
    site.wait_until_routed();
    assert!(try_suggestion(&up).starts_with("HTTP/1.1 200"));
}

#[test]
fn chat_gateway_works_through_the_default_route() {
    let chat = ChatServer::start(&[]);
    let site = chat.up.site.in_subdirectory("front");
    let _front = site.start(&["registry", "balancer"]);
    let host = format!("chat.localhost:{}", site.balancer.port());
    let gateway = || request(site.balancer, "GET", "/api/v10/gateway", &host, &[], b"");
    eventually("the balancer routes to chat", || gateway().status == 200);
    assert_eq!(gateway().json()["url"], format!("ws://{host}"));

    let mut handshake = format!("ws://{host}/?v=10&encoding=json").into_client_request().unwrap();
    handshake.headers_mut().insert("origin", format!("http://{host}").parse().unwrap());
    let stream = TcpStream::connect(site.balancer).unwrap();
    stream.set_read_timeout(Some(HANG)).unwrap();
    let (mut socket, response) = tungstenite::client(handshake, stream).unwrap();
    let parse = |message: Message| serde_json::from_slice::<Value>(&message.into_data()).unwrap();
    assert_eq!(parse(socket.read().unwrap())["op"], 10);
    let identify = json!({"op": 2, "d": {"token": chat.user("ann"), "intents": 513, "properties": {}}});
    socket.send(Message::text(identify.to_string())).unwrap();
    // Chat and the balancer must derive the same id from the gateway's address.
    let cookie = response.headers()["set-cookie"].to_str().unwrap();
    let id = cookie.strip_prefix("seawall-gateway=").unwrap().split(';').next().unwrap();
    assert_eq!(parse(socket.read().unwrap())["d"]["resume_gateway_url"], format!("ws://{host}/g/{id}"));
}

#[test]
fn imported_nginx_file_is_valid_even_if_a_location_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("site.conf");
    let result = dir.path().join("seawall.toml");

    for (directive, code, note) in [
        ("sendfile on;", 0, "site.conf:2: unneeded: sendfile"),
        ("auth_ldap staff;", 1, "site.conf:2: refused: auth_ldap"),
    ] {
        let site = format!("server {{ location / {{ proxy_pass http://127.0.0.1:8081;\n{directive} }} }}");
        std::fs::write(&source, site).unwrap();
        let output = seawall(&["balancer", "import", source.to_str().unwrap()]);
        assert_exit(&output, code, &[note]);

        std::fs::write(&result, &output.stdout).unwrap();
        assert_exit(&seawall(&["config", "check", "--config", result.to_str().unwrap()]), 0, &[]);
    }
}
