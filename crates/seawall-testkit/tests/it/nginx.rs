//! Sends HTTP requests to nginx in each role.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use seawall_rig::Client;
use seawall_testkit::needs;
use seawall_testkit::servers::Server;
use seawall_testkit::servers::nginx::{self, ORIGIN_BODY, Role};
use seawall_testkit::servers::seawall::{Seawall, Setup, System};
use seawall_testkit::wait::HANG;

async fn get(server: &Server, path: &str) -> Response<Bytes> {
    let request = Request::get(path).header("host", "test").body(Full::default()).unwrap();
    Client::new(server.address(), HANG).send(request, HANG).await.unwrap()
}

fn location(response: &Response<Bytes>) -> &str {
    response.headers()["location"].to_str().unwrap()
}

#[tokio::test]
async fn fixed_redirect_returns_301() {
    needs!(NGINX);
    let server = nginx::start(Role::Redirect { to: "https://example.org/" }, None).await.unwrap();
    let response = get(&server, "/anything").await;
    assert_eq!((response.status().as_u16(), location(&response)), (301, "https://example.org/"));
}

#[tokio::test]
async fn map_redirects_each_code_to_its_target() {
    needs!(NGINX);
    let links: Vec<_> = (0..3_000).map(|i| (format!("/C{i}x"), format!("https://example.org/{i}"))).collect();
    let server = nginx::start(Role::Map { links: &links }, None).await.unwrap();
    for (path, target) in [&links[0], &links[1_499], &links[2_999]] {
        let response = get(&server, path).await;
        assert_eq!((response.status().as_u16(), location(&response)), (302, target.as_str()));
    }
}

#[tokio::test]
async fn proxy_forwards_the_origin_response() {
    needs!(NGINX);
    let origin = nginx::start(Role::Origin, None).await.unwrap();
    let proxy = nginx::start(Role::Proxy { to: origin.address() }, Some(0)).await.unwrap();
    let response = get(&proxy, "/x").await;
    assert_eq!((response.status().as_u16(), &response.body()[..]), (200, ORIGIN_BODY.as_bytes()));
}

#[tokio::test]
async fn dropping_a_server_kills_its_process() {
    needs!(NGINX);
    let server = nginx::start(Role::Origin, Some(0)).await.unwrap();
    let process = format!("/proc/{}", server.pid());
    assert!(std::fs::exists(&process).unwrap());
    drop(server);
    assert!(!std::fs::exists(&process).unwrap());
}

#[tokio::test]
async fn invalid_configuration_error_includes_nginx_output() {
    needs!(NGINX);
    let links = [("/a".to_owned(), "x".to_owned()), ("/A".to_owned(), "y".to_owned())];
    let error = nginx::start(Role::Map { links: &links }, None).await.unwrap_err().to_string();
    assert!(error.contains("conflicting parameter"), "{error}");
}

#[tokio::test]
async fn missing_binary_error_names_the_path() {
    let setup =
        Setup { binary: "target/no/such/seawall".into(), systems: vec![System::Links], ..Setup::default() };
    let error = Seawall::start(&setup).await.unwrap_err().to_string();
    assert!(error.contains("target/no/such/seawall") && error.contains("cargo build"), "{error}");
}
