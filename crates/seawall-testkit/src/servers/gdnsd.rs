//! Starts Debian's gdnsd with one UDP thread, as the baseline for GeoDNS.

use super::program::{GDNSD, pinned};
use super::{Server, free_address, temp_dir, write};
use crate::ServerError;

/// Starts it on a free port, pinned to `core` if given. `plugins` is the content of that section of its
/// configuration, and `zone` the name and the file of its only zone.
pub async fn start(plugins: &str, zone: (&str, &str), core: Option<u32>) -> Result<Server, ServerError> {
    let (binary, address, dir) = (GDNSD.find()?, free_address()?, temp_dir()?);
    let (zones, run) = (dir.path().join("zones"), dir.path().join("run"));
    std::fs::create_dir(&zones).map_err(ServerError::io("create gdnsd's zone directory"))?;
    write(&zones.join(zone.0), zone.1)?;
    let options = format!(
        "listen => {address}, udp_threads => 1, tcp_threads => 1, run_dir => {run:?}, state_dir => {run:?}"
    );
    write(&dir.path().join("config"), &format!("options => {{ {options} }}\nplugins => {{ {plugins} }}\n"))?;
    let command = pinned(&binary, vec!["-c".into(), dir.path().into(), "start".into()], core);
    Server::start_listening("gdnsd", command, dir, address, &[address]).await
}
