//! The workloads for static files and gzip, whose only baseline is nginx.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use flate2::read::GzDecoder;
use seawall_policy::Rng;
use seawall_testkit::http::blocking::Connection;
use seawall_testkit::servers::nginx::{self, Role};
use seawall_testkit::servers::proxies::{Protocol, Proxy};

use super::report::Finding;
use super::{Context, HOST, LARGE_BODY_BYTES, PATH, Workload, sides};
use crate::LabError;
use crate::bench::comparison::Side;
use crate::bench::{InjectedFault, Print};

pub(super) const ACCEPT_GZIP: &str = "Accept-Encoding: gzip";
const SMALL_FILE_BYTES: usize = 4 << 10;
const GZIP_BODY_BYTES: usize = 32 << 10;
/// Our compressed size as a percentage of nginx's. Compressing less must not win the comparison.
const SIZE_PERCENT_MAX: usize = 105;

pub(super) async fn run(
    context: &Context<'_>,
    workload: Workload,
    print: Print<'_>,
) -> Result<Finding, LabError> {
    let body = json_records(match workload {
        Workload::Gzip => GZIP_BODY_BYTES,
        Workload::StaticLarge => LARGE_BODY_BYTES,
        _ => SMALL_FILE_BYTES,
    });
    let root = tempfile::tempdir().map_err(LabError::io("create a temporary directory"))?;
    std::fs::write(root.path().join(&PATH[1..]), &body).map_err(LabError::io("write the body"))?;

    let origin = nginx::start(Role::Files { root: root.path() }, context.cores.load).await?;
    let sides = start_sides(context, workload, root.path(), origin.address()).await?;
    let finding = context.measure(workload, &sides, &body, print).await?;

    if workload == Workload::Gzip {
        let size = |side: &Side| get_gzip(side.address, &body).map_err(LabError::io("get a compressed body"));
        let ours = size(&sides[0])?;
        let theirs = size(&sides[1])?;
        print(&format!("  {} bytes compress to {ours}; in nginx to {theirs}", body.len()));

        let limit = theirs * SIZE_PERCENT_MAX / 100;
        if ours > limit {
            let expected = format!("at most {limit}");
            return Err(LabError::wrong_response(
                sides[0].name,
                "a sample",
                format!("{ours} bytes"),
                &expected,
            ));
        }
    }
    Ok(finding)
}

async fn start_sides(
    context: &Context<'_>,
    workload: Workload,
    root: &Path,
    origin: SocketAddr,
) -> Result<Vec<Side>, LabError> {
    let core = context.cores.server;
    let (role, keys) = if workload == Workload::Gzip {
        (Role::Gzip { to: origin }, "pool = \"origin\"\ncompress = {}".to_owned())
    } else {
        (
            Role::CachedFiles { root, sendfile: workload == Workload::StaticLarge },
            format!("files.root_dir = {root:?}"),
        )
    };

    let proxy = Proxy { protocol: Protocol::Http, backend: origin, bulk: false, core };
    let mut ours = if context.options.injects(InjectedFault::Itself) {
        Side::new("second nginx", nginx::start(role, core).await?)
    } else {
        let route = format!("[[balancer.route]]\nhost = \"{HOST}\"\n{keys}\n");
        sides::start_seawall(context, "seawall", &proxy, &route).await?
    };
    if context.options.injects(InjectedFault::SlowServer) {
        sides::add_hop(&mut ours, proxy).await?;
    }
    Ok(vec![ours, Side::new("nginx", nginx::start(role, core).await?)])
}

/// Text that compresses like an API's response.
fn json_records(length: usize) -> Vec<u8> {
    let mut rng = Rng::new(1);
    let record = |id: usize| {
        let state = ["open", "paid", "shipped", "returned"][rng.below(4) as usize];
        let customer = format!("https://example.org/customers/{:x}", rng.below(1 << 32));
        serde_json::json!({ "id": id, "state": state, "customer": customer, "cents": rng.below(100_000) })
            .to_string()
    };
    (0..length).map(record).flat_map(String::into_bytes).take(length).collect()
}

/// Fails unless the response decompresses to `body`. Returns its compressed size.
pub(super) fn get_gzip(address: SocketAddr, body: &[u8]) -> io::Result<usize> {
    let response =
        Connection::open(address)?.with_host(HOST).call("GET", PATH, &format!("{ACCEPT_GZIP}\r\n"), b"")?;
    if response.status != 200 || response.header("content-encoding") != Some("gzip") {
        return Err(io::Error::other(format!("the response head {:?}", response.head)));
    }
    if io::read_to_string(GzDecoder::new(response.body.as_slice()))?.as_bytes() != body {
        return Err(io::Error::other("a different body"));
    }
    Ok(response.body.len())
}
