//! Turns TLS on in a running PostgreSQL [`Cluster`]. These functions panic on failure.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use super::postgres::Cluster;
use crate::tls::Issued;
use crate::wait::eventually_blocking;

/// Makes new connections see the certificate `issued`, and the current `pg_hba.conf`. Client certificates are
/// verified against `client_ca`.
pub fn serve(cluster: &Cluster, issued: &Issued, client_ca: &Path) {
    let run = |script: &str| cluster.psql(script.as_bytes()).expect("run psql").trim().to_owned();
    let data = PathBuf::from(run("SHOW data_directory"));
    let owner = fs::metadata(&data).expect("read the owner of the data directory");
    // A new name each time, so that the setting shows when the reload has happened.
    let name = (0..u32::MAX).map(|n| format!("tls-{n}")).find(|name| !data.join(name).exists());
    let name = name.expect("a free name");
    let mut script = String::new();
    for (setting, from, to) in [
        ("ssl_cert_file", issued.cert.as_path(), name.clone()),
        ("ssl_key_file", &issued.key, format!("{name}.key")),
        ("ssl_ca_file", client_ca, format!("{name}.ca")),
    ] {
        // The server insists on a key that only its own user can read.
        let file = data.join(&to);
        fs::copy(from, &file).expect("copy a certificate file");
        fs::set_permissions(&file, Permissions::from_mode(0o600)).expect("restrict a certificate file");
        chown(&file, Some(owner.uid()), Some(owner.gid())).expect("change the owner of a certificate file");
        script += &format!("ALTER SYSTEM SET {setting} = '{to}';");
    }
    run(&format!("{script} ALTER SYSTEM SET ssl = on; SELECT pg_reload_conf()"));
    // The postmaster starts no backend in the middle of a reload.
    eventually_blocking("PostgreSQL has reloaded", || run("SHOW ssl_cert_file") == name);
}
