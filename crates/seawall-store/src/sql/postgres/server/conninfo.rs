//! The two syntaxes of libpq's connection strings: URLs and `key=value` lists.
//!
//! The driver has a parser too, but it knows few of the parameters and reads several differently from libpq.
//!
//! A password with an unescaped delimiter spills into the parts after it. No error quotes a value, and a string that
//! looks like such a spill is refused before any part of it can be shown as a host or a database.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use super::UrlError;

/// Parameters by name. A later one replaces an earlier one.
pub(super) type Parameters = BTreeMap<String, String>;

const ENCODE: &str = "percent-encode the special characters of the user and the password: @ as %40, / as %2F, \
                      ? as %3F, & as %26, % as %25, a space as %20";
const QUOTE: &str = "the text after the password is no parameter; in a URL percent-encode the password, and \
                     otherwise put it in single quotes";

/// Splits a connection string. `is_known` tells whether libpq has a parameter of that name.
pub(super) fn parse(text: &str, is_known: impl Fn(&str) -> bool) -> Result<Parameters, UrlError> {
    let mut parameters = Parameters::new();
    let pairs = match ["postgres://", "postgresql://"].iter().find_map(|scheme| text.strip_prefix(scheme)) {
        Some(rest) => url(rest, &mut parameters)?,
        None => key_values(text)?,
    };
    let mut follows_password = false;
    for (name, value) in pairs {
        let is_name =
            !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b));
        let was_password = std::mem::replace(&mut follows_password, name.ends_with("password"));
        let (name, value) = match (name, value.as_str()) {
            ("ssl", "true") | ("requiressl", "1") => ("sslmode", "require".to_owned()),
            ("requiressl", "0") => ("sslmode", "prefer".to_owned()),
            // The driver's name for it.
            ("keepalives_retries", _) => ("keepalives_count", value),
            _ if is_known(name) => (name, value),
            _ if was_password => return Err(UrlError::Syntax(QUOTE)),
            _ if is_name => return Err(UrlError::Unknown { name: name.to_owned() }),
            _ => return Err(UrlError::Form(None)),
        };
        parameters.insert(name.to_owned(), value);
    }
    Ok(parameters)
}

/// Parses `[USER[:PASSWORD]@][HOST][:PORT][,…][/DATABASE]` into `parameters`, and returns the query's pairs.
fn url<'a>(text: &'a str, parameters: &mut Parameters) -> Result<Vec<(&'a str, String)>, UrlError> {
    let (credentials, rest) = match text.split_once('@') {
        Some((credentials, rest)) if !credentials.contains('/') => (credentials, rest),
        _ => ("", text),
    };
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (addresses, database) = rest.split_once('/').unwrap_or((rest, ""));
    let may_have_password = text.split_once('@').is_some_and(|(before, _)| before.contains(':'));
    if addresses.contains('@')
        || (may_have_password && database.contains('@'))
        || user.contains('?')
        || password.contains(char::is_whitespace)
    {
        return Err(UrlError::Syntax(ENCODE));
    }
    let (hosts, ports): (Vec<_>, Vec<_>) = addresses.split(',').map(address).collect::<Result<_, _>>()?;
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    for (name, value) in
        [("user", user), ("password", password), ("host", &hosts), ("port", &ports), ("dbname", database)]
    {
        if !value.is_empty() {
            parameters.insert(name.to_owned(), decode(value)?);
        }
    }
    let pair = |pair: &'a str| match pair.split_once('=') {
        Some(("password", value)) if value.contains(char::is_whitespace) => Err(UrlError::Syntax(ENCODE)),
        Some((name, value)) => Ok((name, decode(value)?)),
        None => Err(UrlError::Syntax("write the parameters as ?NAME=VALUE&NAME=VALUE")),
    };
    query.split_terminator('&').map(pair).collect()
}

/// Splits `HOST:PORT` or `[IPV6]:PORT`. Either part may be missing.
fn address(text: &str) -> Result<(&str, &str), UrlError> {
    let Some(bracketed) = text.strip_prefix('[') else {
        return Ok(text.split_once(':').unwrap_or((text, "")));
    };
    match bracketed.split_once(']') {
        Some((host, "")) if !host.is_empty() => Ok((host, "")),
        Some((host, port)) if !host.is_empty() && port.starts_with(':') => Ok((host, &port[1..])),
        _ => Err(UrlError::Syntax("write an IPv6 address as [ADDRESS] or [ADDRESS]:PORT")),
    }
}

fn decode(text: &str) -> Result<String, UrlError> {
    let is_escape =
        |after: &str| after.get(..2).is_some_and(|hex| hex.bytes().all(|b| b.is_ascii_hexdigit()));
    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) if text.split('%').skip(1).all(is_escape) && !decoded.contains('\0') => {
            Ok(decoded.into())
        }
        _ => Err(UrlError::Syntax("a % must start a percent-encoded UTF-8 character; write % itself as %25")),
    }
}

/// Parses `key = value key='a value'`. A backslash escapes the next character.
fn key_values(text: &str) -> Result<Vec<(&str, String)>, UrlError> {
    let (mut pairs, mut rest) = (Vec::new(), text.trim_ascii_start());
    while !rest.is_empty() || pairs.is_empty() {
        let (name, after) = rest.split_once('=').ok_or(UrlError::Form(None))?;
        let after = after.trim_ascii_start();
        let is_quoted = after.starts_with('\'');
        let (mut chars, mut value) = (after[usize::from(is_quoted)..].chars(), String::new());
        loop {
            match chars.next() {
                Some('\\') => value.extend(chars.next()),
                Some('\'') if is_quoted => break,
                Some(c) if is_quoted || !c.is_ascii_whitespace() => value.push(c),
                None if is_quoted => return Err(UrlError::Syntax("a quoted value lacks its closing quote")),
                _ => break,
            }
        }
        pairs.push((name.trim_ascii_end(), value));
        rest = chars.as_str().trim_ascii_start();
    }
    Ok(pairs)
}
