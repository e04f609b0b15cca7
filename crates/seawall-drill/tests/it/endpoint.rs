//! The clients' TLS, tokens and retry on another server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::Request;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use seawall_drill::graph::client::GraphClient;
use seawall_drill::graph::resp::Reply;
use seawall_rig::hosts::{Authority, Redis};
use seawall_rig::{Client, Endpoint, Trust};
use seawall_testkit::hosts::network;
use seawall_testkit::http::mock::{Server, mock_response};
use seawall_testkit::needs;
use seawall_testkit::wait::HANG;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

/// The response's body, or what the attempts met.
async fn get(client: &mut Client) -> Result<String, String> {
    match client.send(Request::default(), HANG).await {
        Ok(response) if response.status().is_success() => {
            Ok(String::from_utf8_lossy(response.body()).into_owned())
        }
        _ => Err(client.describe_attempts()),
    }
}

/// Terminates TLS in front of `backend`.
async fn tls_front(authority: &Authority, backend: SocketAddr, tasks: &mut JoinSet<()>) -> SocketAddr {
    let files = authority.issue(&["links.test"], authority.ca_file().parent().unwrap()).unwrap();
    let chain = vec![CertificateDer::from_pem_file(files.cert_file).unwrap()];
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds without further tools")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config =
        config.with_single_cert(chain, PrivateKeyDer::from_pem_file(files.key_file).unwrap()).unwrap();
    let (acceptor, listener) =
        (TlsAcceptor::from(Arc::new(config)), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let address = listener.local_addr().unwrap();
    tasks.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(mut stream) = acceptor.accept(stream).await {
                let mut backend = TcpStream::connect(backend).await.unwrap();
                drop(tokio::io::copy_bidirectional(&mut stream, &mut backend).await);
            }
        }
    });
    address
}

#[tokio::test]
async fn https_sends_host_and_token_and_verifies_the_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let [own, foreign] =
        ["own.pem", "foreign.pem"].map(|name| Authority::create(&dir.path().join(name)).unwrap());
    let echo = Server::start(|request| async move { mock_response("200 OK", &request) }).await;
    let mut tasks = JoinSet::new();
    let address = tls_front(&own, echo.address, &mut tasks).await;
    let request = async |name: &str, authority: &Authority| {
        let endpoint = Endpoint::tls(address, name, &Trust::from_file(authority.ca_file()).unwrap())
            .with_token("s3cret");
        let mut client = Client::for_endpoint(endpoint, HANG);
        assert!(!format!("{client:?}").contains("s3cret"));
        get(&mut client).await
    };
    let head = request("links.test", &own).await.unwrap();
    assert!(
        head.contains("host: links.test\r\n") && head.contains("authorization: Bearer s3cret\r\n"),
        "{head}"
    );
    assert!(request("other.test", &own).await.unwrap_err().contains("not valid for the host name"));
    assert!(request("links.test", &foreign).await.unwrap_err().contains("from an unknown CA"));
}

#[tokio::test]
async fn request_is_retried_once_on_another_server() {
    let requests = Arc::new(AtomicU64::new(0));
    let counter = requests.clone();
    let good = Server::start(|_| async { mock_response("200 OK", "good") }).await;
    let silent = Server::start(|_| std::future::pending()).await;
    let failing = Server::start(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
        async { mock_response("503 Service Unavailable", "no backend") }
    })
    .await;
    let endpoint = |servers: &[&Server]| Endpoint::any_of(servers.iter().map(|server| server.address.into()));
    let send = async |endpoint| get(&mut Client::for_endpoint(endpoint, HANG)).await;

    assert_eq!(send(endpoint(&[&silent, &good])).await.unwrap(), "good");
    let attempts = send(endpoint(&[&silent, &failing, &good])).await.unwrap_err();
    let expected = format!("{}: request timed out, then {}: 503 no backend", silent.address, failing.address);
    assert_eq!((attempts, requests.load(Ordering::Relaxed)), (expected, 1));
    assert!(send(endpoint(&[&failing, &good]).without_retry()).await.is_err());

    // The second request starts at `failing`, and its retry passes over the server that failed the first.
    let shared = endpoint(&[&silent, &failing, &good]);
    assert!(send(shared.clone()).await.is_err());
    assert_eq!(send(shared).await.unwrap(), "good");
}

#[test]
fn resp_client_authenticates_over_tls_and_moves_to_the_next_server() {
    needs!(HOSTS, REDIS);
    let [client, db] = &network(["client", "db"]);
    let redis = Redis::create(db, &[]).unwrap();
    let trust = Trust::from_file(redis.ca_file()).unwrap();
    let ping = async |token: &str| {
        let servers = [client, db].map(|host| Endpoint::tls((host.ip(), 6379).into(), "db", &trust));
        GraphClient::new(Endpoint::any_of(servers).with_token(token)).send_with_retry(&["PING"]).await
    };
    let run = |token| client.enter(|| seawall_drill::block_on(ping(token))).unwrap().unwrap().unwrap();
    assert_eq!(run(redis.password()), Reply::Simple("PONG".to_owned()));
    assert!(matches!(run("wrong"), Reply::Error(message) if message.starts_with("NOAUTH")));
}
