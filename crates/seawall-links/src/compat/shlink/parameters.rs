//! The parameters that several calls share.

use std::ops::RangeInclusive;

use http::uri::Authority;
use seawall_net::page::Form;
use seawall_net::problem::Problem;
use serde_json::{Value, json};

use super::Call;
use crate::api::problem;
use crate::api::problems::bad_query;
use crate::{edit, safety};

/// Items in one response.
const ITEMS_MAX: usize = 10_000;

pub(super) struct Paging {
    /// From 1.
    page: usize,
    /// `None` for all items.
    size: Option<usize>,
}

impl Paging {
    pub(super) fn of(query: &Form, default_size: Option<usize>) -> Result<Paging, Problem> {
        let positive = |name: &str, text: &str| {
            let number = text.parse::<usize>().ok().filter(|number| *number > 0);
            number.ok_or_else(|| bad_query(format!("{name}: use a number from 1")))
        };
        let size = match query.filled("itemsPerPage") {
            None => default_size,
            Some("-1") => None,
            Some(text) => Some(positive("itemsPerPage", text)?),
        };
        Ok(Paging { page: positive("page", query.filled("page").unwrap_or("1"))?, size })
    }

    /// The number of items before this page.
    pub(super) fn start(&self) -> usize {
        self.size.unwrap_or(usize::MAX).saturating_mul(self.page - 1)
    }

    pub(super) fn end(&self) -> usize {
        self.size.unwrap_or(usize::MAX).saturating_mul(self.page)
    }

    /// The number of items on this page.
    pub(super) fn count(&self, total: usize) -> Result<usize, Problem> {
        let count = self.end().min(total).saturating_sub(self.start());
        if count > ITEMS_MAX {
            return Err(bad_query(format!(
                "itemsPerPage: there are {total} items; ask for at most {ITEMS_MAX}"
            )));
        }
        Ok(count)
    }

    /// `items` begin at [`Paging::start`].
    pub(super) fn wrap(&self, items: impl Iterator<Item = Value>, total: usize) -> Result<Value, Problem> {
        let count = self.count(total)?;
        let size = self.size.unwrap_or(total.max(1));
        let mut page = json!({"pagination": {
            "currentPage": self.page,
            "pagesCount": total.div_ceil(size).max(1),
            "itemsPerPage": size,
            "itemsInCurrentPage": count,
            "totalItems": total,
        }});
        page["data"] = items.take(count).collect();
        Ok(page)
    }
}

impl Call {
    /// The host name in `DEFAULT`, `HOST` or `HOST:PORT`.
    pub(super) fn host(&self, text: &str) -> Result<String, Problem> {
        let host = match text.parse::<Authority>() {
            _ if text == "DEFAULT" => self.client.service.domains.all().next().map(str::to_owned),
            Ok(authority) => safety::canonical(authority.host()),
            Err(_) => safety::canonical(text),
        };
        host.ok_or_else(|| bad_query("domain: not a host name"))
    }

    pub(super) fn domain(&self) -> Result<Option<String>, Problem> {
        self.query.filled("domain").map(|text| self.host(text)).transpose()
    }

    /// From `startDate` to `endDate`, in milliseconds since 1970.
    pub(super) fn times(&self) -> Result<RangeInclusive<i64>, Problem> {
        let time = |name: &'static str, default: i64| match self.query.filled(name) {
            // A `+` that was not escaped arrives as a space.
            Some(text) => edit::time(name, &with_time(text.replace(' ', "+"))).map_err(problem),
            None => Ok(default),
        };
        Ok(time("startDate", 0)?..=time("endDate", *edit::TIMES_MS.end())?)
    }

    /// The field in `orderBy`, and whether it ascends.
    pub(super) fn order(&self, default: &'static str) -> (&str, bool) {
        let text = self.query.filled("orderBy").unwrap_or(default);
        match text.strip_suffix("-DESC") {
            Some(field) => (field, false),
            None => (text.strip_suffix("-ASC").unwrap_or(text), true),
        }
    }

    /// Whether a parameter has the second of two values. The first is its default.
    pub(super) fn choice(&self, name: &str, [off, on]: [&str; 2]) -> Result<bool, Problem> {
        let text = self.query.filled(name).unwrap_or(off);
        if text != off && text != on {
            return Err(bad_query(format!("{name}: use {off} or {on}")));
        }
        Ok(text == on)
    }

    /// The values of `name[]`, which PHP's clients send as `name[0]` and so on.
    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let numbered = (0_usize..).map_while(|at| self.query.get(&format!("{name}[{at}]")));
        let mut values: Vec<String> = numbered.map(str::to_owned).collect();
        for name in [name.to_owned(), format!("{name}[]")] {
            values.extend(self.query.all(&name).filter(|value| !value.is_empty()).map(str::to_owned));
        }
        values
    }

    /// Fails if one of these parameters is set.
    pub(super) fn refuse(&self, names: &[&str]) -> Result<(), Problem> {
        names.iter().find(|name| !self.list(name).is_empty()).map_or(Ok(()), |name| Err(unsupported(name)))
    }
}

pub(super) fn unsupported(name: &str) -> Problem {
    bad_query(format!("{name}: this server does not support it; leave it out"))
}

/// A date alone stands for its start in UTC.
pub(super) fn with_time(text: String) -> String {
    if text.len() == "2027-03-01".len() { text + "T00:00:00Z" } else { text }
}
