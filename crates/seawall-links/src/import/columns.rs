//! Identifies columns by the names that link shorteners use in their exports. All names here are normalized.

use seawall_input::{Error, Header, normalize, quote};

const URL: &[&str] = &[
    "url",
    "uri",
    "href",
    "longurl",
    "longlink",
    "fullurl",
    "destination",
    "destinationurl",
    "destinationlink",
    "target",
    "targeturl",
    "original",
    "originalurl",
    "originallink",
    "redirecturl",
    "redirectto",
];
/// The short link in Bitly's and Kutt's exports, but the destination in a manually written list.
const LINK: &str = "link";
const CODE: &[&str] = &[
    "code",
    "shortcode",
    "customcode",
    "alias",
    "customalias",
    "slug",
    "customslug",
    "keyword",
    "slashtag",
    "backhalf",
    "custombackhalf",
    "shortid",
    "shortkey",
];
/// Names that mean the code only when paired with a particular URL column name: Kutt, YOURLS's export plugin,
/// Short.io, Dub.
const CODE_PAIRED_WITH_URL: [(&str, &str); 4] =
    [("address", "target"), ("source", "target"), ("path", "originalurl"), ("key", "url")];
const SHORT_LINK: &[&str] = &["shorturl", "shortlink", "short", "shortenedurl", "bitlink", "tinyurl"];
/// Further short links to the same destination.
const CUSTOM_LINKS: &[&str] = &["customlink", "customlinks", "custombitlink", "custombitlinks", "customurl"];
const CREATED: &[&str] = &[
    "createdat",
    "created",
    "createdon",
    "createddate",
    "createdtime",
    "createdutc",
    "createdatutc",
    "datecreated",
    "datecreatedutc",
    "creationdate",
    "creationtime",
    "dateadded",
];
/// Fallback when no name in `CREATED` matches.
const DATE: &[&str] = &["timestamp", "date", "datetime"];

/// The user's choice of columns, by name. `-` leaves the code or the date out.
#[derive(Debug, Clone, Default)]
pub struct ColumnChoice {
    pub url: Option<String>,
    pub code: Option<String>,
    pub date: Option<String>,
    /// Replaces the file's header, unless it is empty.
    pub header: Vec<String>,
}

impl ColumnChoice {
    /// Whether an option refers to a column by its name.
    pub(super) fn names_a_column(&self) -> bool {
        [&self.url, &self.code, &self.date].into_iter().flatten().any(|name| name != "-")
    }

    /// Whether a column with this normalized name is read.
    pub(super) fn is_column(&self, key: &str) -> bool {
        let mut chosen = [&self.url, &self.code, &self.date].into_iter().flatten();
        key == LINK
            || [URL, CODE, SHORT_LINK, CUSTOM_LINKS, CREATED, DATE].iter().any(|names| names.contains(&key))
            || !key.is_empty() && chosen.any(|name| normalize(name) == key)
    }
}

/// The columns of one header.
pub(super) struct Columns {
    pub(super) url: Option<usize>,
    /// The first non-empty one gives the code.
    pub(super) code: [Option<usize>; 2],
    pub(super) custom_links: Vec<usize>,
    pub(super) date: Option<usize>,
    pub(super) restrictions: Vec<(usize, Restriction)>,
}

impl Columns {
    pub(super) fn find(header: &Header, choice: &ColumnChoice) -> Result<Columns, Error> {
        let link = header.find_unique(&[LINK], "the link", "rename one")?;
        let url = match &choice.url {
            Some(name) => find_named(header, name)?,
            None => header.find_unique(URL, "the destination", "choose with --url-column NAME")?.or(link),
        };
        let (code, custom_links) = match &choice.code {
            Some(name) => ([find_named(header, name)?, None], Vec::new()),
            None => (code(header, url, link, choice.url.is_some())?, header.find_all(CUSTOM_LINKS)),
        };
        let date = |names| header.find_unique(names, "the creation date", "choose with --date-column NAME");
        let date = match &choice.date {
            Some(name) => find_named(header, name)?,
            None => date(CREATED)?.map_or_else(|| date(DATE), |created| Ok(Some(created)))?,
        };
        let restrictions = header.keys.iter().enumerate();
        let restrictions =
            restrictions.filter_map(|(index, key)| Some((index, Restriction::from_column_name(key)?)));
        Ok(Columns { url, code, custom_links, date, restrictions: restrictions.collect() })
    }

    /// Whether a column's values are stored.
    pub(super) fn imports(&self, column: usize) -> bool {
        [self.url, self.code[0], self.code[1], self.date].contains(&Some(column))
            || self.custom_links.contains(&column)
    }
}

/// The code column and the short link column.
fn code(
    header: &Header,
    url: Option<usize>,
    link: Option<usize>,
    is_url_chosen: bool,
) -> Result<[Option<usize>; 2], Error> {
    let find = |names: &[&str]| header.find_unique(names, "the code", "choose with --code-column NAME");
    let url_key = url.map_or("", |url| header.keys[url].as_str());
    let paired: Vec<&str> =
        CODE_PAIRED_WITH_URL.iter().filter(|(_, url)| *url == url_key).map(|(code, _)| *code).collect();
    let code = find(CODE)?.map_or_else(|| find(&paired), |code| Ok(Some(code)))?;
    let short = find(SHORT_LINK)?;
    let link = link.filter(|link| Some(*link) != url);
    if link.is_some() && url_key == "url" && code.is_none() && short.is_none() && !is_url_chosen {
        let fix = "choose with --url-column NAME; beside `url`, `link` is then read as the short link";
        header.find_unique(&["url", LINK], "the destination", fix)?;
    }
    Ok([code, short.or(link)].map(|column| column.filter(|column| Some(*column) != url)))
}

/// Finds the column that an option names; `None` for `-`.
fn find_named(header: &Header, name: &str) -> Result<Option<usize>, Error> {
    if name == "-" {
        return Ok(None);
    }
    let mut exact = (0..header.names.len()).filter(|index| header.names[*index] == name);
    if let (Some(index), None) = (exact.next(), exact.next()) {
        return Ok(Some(index));
    }
    let found =
        header.find_unique(&[&normalize(name)], "meant", "rename one, or name all columns with --columns")?;
    let missing =
        || format!("no column is named {}; the names are {}", quote(name), quote(&header.names.join(", ")));
    found.map(Some).ok_or_else(|| Error::fatal(header.line, missing()))
}

/// A column that can restrict access to a link, which Seawall cannot reproduce.
#[derive(Clone, Copy)]
pub(super) enum Restriction {
    Password,
    Expiry,
    Visits,
    Disabled,
    Enabled,
    Status,
    /// A JSON object with such fields, as Shlink's `meta`.
    Nested,
}

impl Restriction {
    /// Matches substrings, because every shortener uses different names and a miss would make a link public.
    fn from_column_name(key: &str) -> Option<Restriction> {
        let has = |parts: &[&str]| parts.iter().any(|part| key.contains(part));
        Some(match key {
            "meta" => Restriction::Nested,
            "active" | "isactive" | "enabled" | "isenabled" => Restriction::Enabled,
            "status" | "state" => Restriction::Status,
            // The destination of an expired link, not an expiry date.
            _ if has(&["url", "redirect"]) => return None,
            _ if has(&["password"]) => Restriction::Password,
            _ if key == "ttl" || has(&["expir", "validuntil", "validsince", "validfrom"]) => {
                Restriction::Expiry
            }
            _ if has(&["maxvisits", "maxclicks", "clickslimit", "clicklimit", "visitlimit"]) => {
                Restriction::Visits
            }
            _ if has(&["banned", "disabled", "deleted", "paused"]) => Restriction::Disabled,
            _ => return None,
        })
    }

    /// Describes the restriction that a non-empty cell imposes, if any.
    pub(super) fn describe(self, cell: &str) -> Option<&'static str> {
        let is_any = |words: &[&str]| words.iter().any(|word| cell.eq_ignore_ascii_case(word));
        // Spreadsheets translate their booleans.
        let is_false = is_any(&[
            "false", "no", "0", "f", "n", "off", "never", "none", "falsch", "faux", "falso", "onwaar",
            "nein", "non",
        ]);
        let stopped = [
            "deleted",
            "disabled",
            "inactive",
            "blocked",
            "banned",
            "expired",
            "paused",
            "suspended",
            "draft",
        ];
        match self {
            Restriction::Password if !is_false => Some("has a password"),
            Restriction::Expiry if !is_false => Some("has a start or expiry date"),
            Restriction::Visits if !is_false => Some("has a limit on visits"),
            Restriction::Disabled if !is_false => Some("is disabled"),
            Restriction::Enabled if is_false => Some("is disabled"),
            Restriction::Status if is_any(&stopped) => Some("is disabled"),
            Restriction::Nested => {
                let object: serde_json::Value = serde_json::from_str(cell).ok()?;
                let mut filled =
                    object.as_object()?.iter().filter(|(_, value)| !value.is_null() && *value != "");
                filled.find_map(|(key, value)| {
                    Restriction::from_column_name(&normalize(key))?
                        .describe(value.to_string().trim_matches('"'))
                })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restriction_columns_of_each_shortener_are_recognised() {
        let is_restricted = |name: &str, cell| {
            Restriction::from_column_name(&normalize(name)).and_then(|kind| kind.describe(cell)).is_some()
        };
        for (name, restricted, public) in [
            ("meta", r#"{"validUntil":"2023-01-01T00:00:00Z"}"#, r#"{"validUntil":null,"maxVisits":null}"#),
            ("meta", r#"{"maxVisits":1}"#, "text"),
            ("disabledAt", "2024-01-01", "false"),
            ("Expires On", "2020-01-01", "Never"),
            ("clicksLimit", "5", "0"),
            ("Status", "Paused", "Active"),
            ("Active", "FALSCH", "WAHR"),
        ] {
            assert!(is_restricted(name, restricted) && !is_restricted(name, public), "{name}");
        }
        assert!(!is_restricted("expiredUrl", "https://example.org/"));
    }
}
