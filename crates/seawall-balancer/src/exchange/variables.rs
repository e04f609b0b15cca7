//! The values of placeholders.

use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};
use seawall_proxy::handler::Client;
use seawall_proxy::{Request, path};

use super::forwarded::Origin;
use crate::config::{Pattern, Route, Template, Variable};

/// What a request line cannot hold.
pub(super) const TARGET: &AsciiSet = &CONTROLS.add(b' ').add(b'#');
/// What decoded text must have escaped to stay the same path.
pub(super) const PATH: &AsciiSet = &TARGET
    .add(b'%')
    .add(b'?')
    .add(b'\\')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
/// The same for the value of a query parameter.
const PARAMETER: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

#[derive(Clone, Copy)]
pub(super) struct Variables<'a> {
    /// With its target not yet rewritten.
    pub(super) request: &'a Request,
    pub(super) client: &'a Client,
    pub(super) origin: &'a Origin,
    /// The source of `{path}` and `{query}`.
    pub(super) target: &'a str,
    pub(super) pattern: Option<&'a Pattern>,
    pub(super) user: &'a str,
    pub(super) auth_location: &'a str,
}

/// Splits a target before its `?`.
pub(super) fn split_target(target: &str) -> (&str, &str) {
    target.split_at(target.find('?').unwrap_or(target.len()))
}

/// Browsers read a leading `//` or `/\` as another host. Only the configuration's own `prefix` may name one.
pub(super) fn keep_on_site(prefix: &str, url: String) -> String {
    if prefix.starts_with("//") || !url.starts_with('/') {
        return url;
    }
    format!("/{}", url.trim_start_matches(['/', '\\', '\t']))
}

impl<'a> Variables<'a> {
    pub(super) fn new(
        route: &'a Route,
        request: &'a Request,
        client: &'a Client,
        origin: &'a Origin,
        user: &'a str,
    ) -> Variables<'a> {
        let pattern = route.path_regex.as_ref();
        Variables { request, client, origin, target: &request.target, pattern, user, auth_location: "" }
    }

    pub(super) fn render(&self, template: &Template) -> String {
        template.render(|variable, out| self.append(variable, out))
    }

    fn append(&self, variable: &Variable, out: &mut String) {
        let Variables { request, client, origin, .. } = self;
        match variable {
            Variable::Scheme => out.push_str(origin.scheme()),
            Variable::Host => out.push_str(request.host()),
            Variable::Authority => out.push_str(&request.authority),
            Variable::Port => out.push_str(&client.local.port().to_string()),
            Variable::Method => out.push_str(request.method.as_str()),
            Variable::Path => out.push_str(split_target(self.target).0),
            Variable::Query => out.push_str(split_target(self.target).1),
            Variable::Uri => out.push_str(&request.target),
            Variable::EscapedUrl => {
                let url = format!("{}://{}{}", origin.scheme(), request.authority, request.target);
                out.extend(percent_encode(url.as_bytes(), PARAMETER));
            }
            Variable::ClientIp => out.push_str(&origin.ip.to_string()),
            Variable::ClientCertificate => out.push_str(client.certificate.as_deref().unwrap_or_default()),
            Variable::User => out.push_str(self.user),
            Variable::AuthLocation => out.push_str(self.auth_location),
            Variable::Header(name) => out.push_str(request.fields.get_str(name).unwrap_or_default()),
            Variable::Group(group) => self.append_group(group, out),
        }
    }

    /// A group is decoded text, so it is escaped again for the part of a URL that it lands in.
    fn append_group(&self, group: &str, out: &mut String) {
        let key = path::match_key(self.request.path());
        let Some(captures) = self.pattern.and_then(|pattern| pattern.regex().captures(&key)) else { return };
        let found = match group.parse() {
            Ok(number) => captures.get(number),
            Err(_) => captures.name(group),
        };

        if let Some(found) = found {
            let escaped = if out.contains('?') { PARAMETER } else { PATH };
            out.extend(percent_encode(found.as_bytes(), escaped));
        }
    }
}
