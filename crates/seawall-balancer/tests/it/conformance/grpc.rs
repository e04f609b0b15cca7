//! gRPC between the client and the server of the `grpcio` package. The checks are in `grpc_peer.py`.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use seawall_testkit::free_address;
use seawall_testkit::needs;

use crate::fixture::Fixture;

#[test]
fn grpcio_calls_work_through_the_balancer() {
    needs!(GRPCIO);
    let mut python = needs::python(needs::GRPCIO)
        .args(["-c", include_str!("grpc_peer.py")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(python.stdout.take().unwrap()).lines().map(Result::unwrap);
    let (server, nobody) = (lines.next().unwrap(), free_address().unwrap());
    let fixture = Fixture::without_probe_timeout(&format!(
        "route = [
            {{ host = '*', path_prefix = '/test.Echo', pool = 'up' }},
            {{ host = '*', path_prefix = '/test.Down', pool = 'down' }},
            {{ host = '*', path_prefix = '/test.Sick', pool = 'sick' }},
        ]
        connect_timeout = '30s'
        probe = {{ kind = 'grpc', interval = '1s', rise = 1, fall = 1 }}
        pool.up = {{ protocol = 'http2', backends = ['{server}'] }}
        pool.down = {{ protocol = 'http2', backends = ['{nobody}'] }}
        pool.sick = {{ protocol = 'http2', backends = ['{server}'], probe.service = 'sick' }}"
    ));
    fixture.wait_for_pools("only the serving backend is up", |pools| {
        let is_up = |name: &str| pools.iter().any(|p| p.name.contains(name) && p.backends[0].health == "up");
        is_up("up") && !is_up("down") && !is_up("sick")
    });
    writeln!(python.stdin.take().unwrap(), "{}", fixture.data).unwrap();
    assert!(python.wait().unwrap().success(), "failed in {:?}", lines.last());
}
