//! Identifies columns by the names that link shorteners use in their exports. All names here are normalized.

use seawall_input::{Error, Header, normalize, quote};

use super::properties::Property;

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
const DOMAIN: &[&str] = &["domain", "shortdomain", "customdomain"];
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

/// Together, and in exactly this spelling, these identify an export of Shlink.
const SHLINK: [&str; 3] = ["shortCode", "shortUrl", "longUrl"];

/// The user's choice of columns, by name. `-` leaves the code or the date out.
#[derive(Debug, Clone, Default)]
pub struct ColumnChoice {
    pub url: Option<String>,
    pub code: Option<String>,
    pub date: Option<String>,
    /// Replaces the file's header, unless it is empty. Consists of [`Self::HEADER_NAMES`].
    pub header: Vec<String>,
}

impl ColumnChoice {
    /// `-` skips a column.
    pub const HEADER_NAMES: [&str; 8] = ["url", "code", "date", "domain", "title", "tags", "expires-at", "-"];

    pub(super) fn header(&self) -> Vec<String> {
        self.header.iter().map(|name| if name == "-" { String::new() } else { name.clone() }).collect()
    }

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
    pub(super) domain: Option<usize>,
    pub(super) properties: Vec<(usize, Property)>,
    /// Whether the file is Shlink's and lacks this setting, which is on by default there.
    pub(super) forwards_query: bool,
}

impl Columns {
    pub(super) fn find(header: &Header, choice: &ColumnChoice) -> Result<Columns, Error> {
        let link = header.find_unique(&[LINK], "the link", "rename one")?;
        let url = match &choice.url {
            Some(name) => find_named(header, name)?,
            None => header.find_unique(URL, "the target", "choose with --url-column NAME")?.or(link),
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
        let domain = header.find_all(DOMAIN).first().copied();
        let mut columns =
            Columns { url, code, custom_links, date, domain, properties: Vec::new(), forwards_query: false };
        let others = header.keys.iter().enumerate().filter(|(column, _)| !columns.identifies(*column));
        let mut properties: Vec<_> =
            others.filter_map(|(column, key)| Some((column, Property::of_column(key)?))).collect();
        if properties.iter().any(|(_, property)| *property == Property::Title) {
            properties.retain(|(_, property)| *property != Property::Description);
        }
        columns.forwards_query = SHLINK.iter().all(|name| header.names.iter().any(|own| own == name))
            && properties.iter().all(|(_, property)| *property != Property::ForwardQuery);
        columns.properties = properties;
        Ok(columns)
    }

    /// Whether a column holds the URL, a code or the creation date.
    pub(super) fn identifies(&self, column: usize) -> bool {
        [self.url, self.code[0], self.code[1], self.date].contains(&Some(column))
            || self.custom_links.contains(&column)
    }

    /// What a column is imported as, if anything.
    pub(super) fn meaning(&self, column: usize) -> Option<&'static str> {
        let single = [
            (self.url, "target"),
            (self.code[0], "code"),
            (self.code[1], "short link"),
            (self.date, "creation date"),
            (self.domain, "domain"),
        ];
        let single = single.into_iter().find(|(found, _)| *found == Some(column)).map(|(_, meaning)| meaning);
        let property = || self.properties.iter().find(|(found, _)| *found == column)?.1.meaning();
        single.or(self.custom_links.contains(&column).then_some("further short links")).or_else(property)
    }

    /// The columns that hold dates or numbers.
    pub(super) fn typed(&self) -> Vec<usize> {
        let typed = self.properties.iter().filter(|(_, property)| property.is_typed());
        self.date.into_iter().chain(typed.map(|(column, _)| *column)).collect()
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
        header.find_unique(&["url", LINK], "the target", fix)?;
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
