//! Text with placeholders, for redirects, rewriting and request headers.

use seawall_proxy::fields;
use serde::{Deserialize, Serialize};

/// A value of the current request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Variable {
    Scheme,
    /// Without the port.
    Host,
    /// With the port, if the client sent one.
    Authority,
    /// The port that the client connected to.
    Port,
    Method,
    /// After rewriting.
    Path,
    /// With its `?`, or empty.
    Query,
    /// The client's address, behind trusted proxies.
    ClientIp,
    /// The path and query before rewriting.
    Uri,
    /// The whole URL before rewriting, escaped as a query parameter's value.
    EscapedUrl,
    /// The user that `basic_auth` has verified.
    User,
    /// The client's certificate as percent-encoded PEM.
    ClientCertificate,
    /// The `Location` in the authentication service's response.
    AuthLocation,
    /// `{header.NAME}`.
    Header(String),
    /// `{re.1}` or `{re.NAME}`: a group of the regular expression.
    Group(String),
}

impl Variable {
    /// Whether a request may lack the value. A header that would hold only that value is then omitted.
    pub(crate) fn is_optional(&self) -> bool {
        matches!(
            self,
            Variable::User | Variable::ClientCertificate | Variable::Header(_) | Variable::Group(_)
        )
    }

    fn parse(name: &str) -> Option<Variable> {
        match name.split_once('.') {
            Some(("header", header)) => Some(Variable::Header(header.to_owned())),
            Some(("re", group)) => Some(Variable::Group(group.to_owned())),
            _ => VARIABLES.into_iter().find(|(known, _)| *known == name).map(|(_, variable)| variable),
        }
    }
}

/// Whether text in braces is meant as a placeholder.
fn is_name(name: &str) -> bool {
    let is_word = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    is_word || matches!(name.split_once('.'), Some(("header" | "re", _)))
}

const VARIABLES: [(&str, Variable); 13] = [
    ("scheme", Variable::Scheme),
    ("host", Variable::Host),
    ("path", Variable::Path),
    ("query", Variable::Query),
    ("client_ip", Variable::ClientIp),
    ("authority", Variable::Authority),
    ("port", Variable::Port),
    ("method", Variable::Method),
    ("uri", Variable::Uri),
    ("escaped_url", Variable::EscapedUrl),
    ("user", Variable::User),
    ("client_cert", Variable::ClientCertificate),
    ("auth_location", Variable::AuthLocation),
];

/// Variables of nginx, which would otherwise be sent as text, each with what to write instead.
const NGINX_VARIABLES: [(&str, &str); 11] = [
    ("ssl_client_escaped_cert", "{client_cert}"),
    ("scheme", "{scheme}"),
    ("host", "{host}"),
    ("http_host", "{authority}"),
    ("server_name", "{host}"),
    ("request_uri", "{path}{query}"),
    ("uri", "{path}"),
    ("args", "{query}, which includes the ?"),
    ("query_string", "{query}, which includes the ?"),
    ("remote_addr", "{client_ip}"),
    ("proxy_add_x_forwarded_for", "no such header: the balancer sets X-Forwarded-For itself"),
];

/// The error for the first `$name` or `${name}` in `source` that is a variable of nginx.
fn nginx_variable(source: &str) -> Option<String> {
    source.split('$').skip(1).find_map(|rest| {
        let rest = rest.strip_prefix('{').unwrap_or(rest);
        let name = rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next()?;
        let fix = match NGINX_VARIABLES.iter().find(|(known, _)| *known == name) {
            Some((_, ours)) => format!("use {ours}"),
            None if name.starts_with("http_") => {
                "request headers are forwarded as they are; to copy one, use {header.NAME}".to_owned()
            }
            None => return None,
        };
        Some(format!("${name} in {source:?} is an nginx variable; {fix}"))
    })
}

/// A valid header value in which `{name}` stands for a [`Variable`]. Other braces, as in JSON, are text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Template {
    source: String,
    /// Each variable with the text before it.
    parts: Vec<(String, Variable)>,
    tail: String,
}

impl Template {
    /// The text, if it has no placeholders.
    #[must_use]
    pub fn literal(&self) -> Option<&str> {
        self.parts.is_empty().then_some(&self.source)
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.source
    }

    pub fn variables(&self) -> impl Iterator<Item = &Variable> {
        self.parts.iter().map(|(_, variable)| variable)
    }

    /// Fills in the placeholders. `append` adds a variable's value to the string.
    #[must_use]
    pub fn render(&self, append: impl Fn(&Variable, &mut String)) -> String {
        let mut out = String::new();
        for (text, variable) in &self.parts {
            out.push_str(text);
            append(variable, &mut out);
        }
        out + &self.tail
    }
}

impl TryFrom<String> for Template {
    type Error = String;

    fn try_from(source: String) -> Result<Template, String> {
        if !fields::is_value(source.as_bytes()) || source.trim() != source {
            return Err(format!(
                "invalid value {source:?}; remove control characters and surrounding spaces"
            ));
        }
        if let Some(error) = nginx_variable(&source) {
            return Err(error);
        }
        let mut pieces = source.split('{');
        let (mut parts, mut tail) = (Vec::new(), pieces.next().unwrap_or_default().to_owned());
        for piece in pieces {
            let Some((name, rest)) = piece.split_once('}').filter(|(name, _)| is_name(name)) else {
                tail.extend(["{", piece]);
                continue;
            };
            let Some(variable) = Variable::parse(name) else {
                let known = VARIABLES.map(|(known, _)| format!("{{{known}}}")).join(", ");
                return Err(format!(
                    "unknown placeholder {{{name}}} in {source:?}; use {known}, {{header.NAME}} or {{re.GROUP}}"
                ));
            };
            parts.push((std::mem::replace(&mut tail, rest.to_owned()), variable));
        }
        Ok(Template { source, parts, tail })
    }
}

impl From<Template> for String {
    fn from(template: Template) -> String {
        template.source
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_names_in_braces_are_placeholders() {
        let render = |text: &str| {
            Template::try_from(text.to_owned())
                .map(|t| t.render(|name, out| out.push_str(&format!("<{name:?}>"))))
        };
        assert_eq!(render("https://{host}{path}{query}#x").unwrap(), "https://<Host><Path><Query>#x");
        assert_eq!(render(r#"{"a":{"b":"{client_ip}"}}{}{"#).unwrap(), r#"{"a":{"b":"<ClientIp>"}}{}{"#);
        assert!(render("{url}").unwrap_err().contains("unknown placeholder {url}"));
        assert!(render("a\r\nb: c").is_err());
    }

    #[test]
    fn nginx_variables_are_errors_that_name_the_placeholder() {
        for (text, fix) in [
            ("https://$host$request_uri", "use {host}"),
            ("https://a.test$request_uri", "use {path}{query}"),
            ("${scheme}", "use {scheme}"),
            ("$http_upgrade", "use {header.NAME}"),
        ] {
            assert!(Template::try_from(text.to_owned()).unwrap_err().ends_with(fix), "{text}");
        }
        assert!(Template::try_from("/$metadata?price=$5&$hostile".to_owned()).is_ok());
    }
}
