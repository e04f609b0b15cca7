//! Edits a configuration's keys and database URLs, for the generator and for the loader.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use toml::{Table, Value};

/// The parameters of PostgreSQL and Redis URLs that name a file.
const URL_FILES: [&str; 8] =
    ["sslrootcert", "sslcert", "sslkey", "sslcrl", "passfile", "ssl_ca_certs", "ssl_certfile", "ssl_keyfile"];
/// The characters of a path that are percent-encoded in such a parameter.
pub const ESCAPED_IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');

/// Sets the key at `path`, creating its sections.
pub fn insert(table: &mut Table, path: &[&str], value: Value) -> Result<(), String> {
    let Some((last, sections)) = path.split_last().filter(|(last, _)| !last.is_empty()) else {
        return Err("the key is missing".into());
    };
    let mut current = table;
    for part in sections {
        current = match current.entry(*part).or_insert_with(|| Value::Table(Table::new())) {
            Value::Table(section) => section,
            _ => return Err(format!("{part} is a value, not a section")),
        };
    }
    current.insert((*last).to_owned(), value);
    Ok(())
}

/// Replaces each file that a database URL names with `map(parameter, path)`.
pub fn map_url_files<E>(
    url: &str,
    mut map: impl FnMut(&str, &str) -> Result<String, E>,
) -> Result<String, E> {
    let Some((base, query)) = url.rsplit_once('?') else { return Ok(url.to_owned()) };
    let pairs = query.split('&').map(|pair| match pair.split_once('=') {
        Some((name, path))
            if URL_FILES.contains(&name) && !path.is_empty() && pair != "sslrootcert=system" =>
        {
            let path = map(name, &percent_decode_str(path).decode_utf8_lossy())?;
            Ok(format!("{name}={}", utf8_percent_encode(&path, ESCAPED_IN_URL)))
        }
        _ => Ok(pair.to_owned()),
    });
    Ok(format!("{base}?{}", pairs.collect::<Result<Vec<_>, E>>()?.join("&")))
}
