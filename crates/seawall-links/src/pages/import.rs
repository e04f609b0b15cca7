//! `/admin/import`: previews a file, and then imports it.
//!
//! The server keeps nothing between the steps, so any process can serve the next one: the form carries the file. A request
//! works for a part of its deadline and then offers to continue. Every step can be repeated.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;

use askama::Template;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use seawall_input::values::{Conventions, parse_time_zone};
use seawall_input::{Source, parse_encoding};
use seawall_net::access::Level;
use seawall_net::body;
use seawall_net::host::Host;
use seawall_net::page::{Session, sentence};
use seawall_net::problem::Problem;
use seawall_net::tasks::Tasks;

use super::{Page, PageError, Unverified, view};
use crate::api::import::{ImportStatus, LINKS_MAX as BATCH_MAX};
use crate::api::{Api, problem};
use crate::import::{self, ColumnChoice, Entry, LinkFile, ReadOptions, Survey};
use crate::link::LinkId;
use crate::storage::StorageError;

/// The file is sent with each step, and has to arrive within the request's deadline.
const FILE_MAX: usize = 1 << 20;
/// Holds a new file beside the previous one in Base64.
const BODY_MAX: usize = 3 * FILE_MAX;
const FIELDS_MAX: usize = 32;
const LINKS_MAX: u64 = 5000;
/// New links, existing links and columns that are listed. Every rejected link is.
const SHOWN_MAX: usize = 50;

/// The names, labels and hints of the options. They are named like the command's flags; see [`with_labels`].
const OPTIONS: [(&str, &str, &str); 8] = [
    ("url-column", "Column of the target", "Its name"),
    ("code-column", "Column of the code", "Its name, or - for new codes"),
    ("date-column", "Column of the creation date", "Its name, or - for today"),
    ("columns", "Columns of a file without a header", "Such as url,code,-,title"),
    ("date-order", "Date order", "For a date such as 01/02/2024: dmy, mdy or ymd"),
    ("time-zone", "Time zone", "Such as Europe/Paris; UTC by default"),
    ("decimal", "Decimal mark", "point or comma"),
    ("encoding", "Encoding", "Such as windows-1251"),
];

/// Makes a sentence of a reader's message, with this page's options in place of the command's flags.
fn with_labels(message: &str) -> String {
    let mut text = message.replace("pass --", "use --");
    for (name, label, _) in OPTIONS {
        let (flag, option) = (format!("--{name}"), format!("the option “{label}”"));
        for value in ["url,code", "url", "-", "dmy", "mdy", "ymd", "point", "comma"] {
            text = text.replace(&format!("{flag} {value}"), &format!("“{value}” in {option}"));
        }
        text = text.replace(&format!("{flag} NAME"), &option).replace(&flag, &option);
    }
    sentence(&text)
}

pub(super) fn routes(host: &Host) -> Router<Arc<Api>> {
    Router::new().route("/admin/import", get(show).post(submit)).layer(Extension(host.tasks.clone()))
}

/// The fields of the form.
#[derive(Default)]
struct Upload(HashMap<String, Bytes>);

impl Upload {
    async fn read(request: Request) -> Result<Upload, Problem> {
        let (head, body) = request.into_parts();
        let bytes = body::read(&head.headers, body, BODY_MAX).await;
        let bytes =
            bytes.map_err(
                |error| if error.status == StatusCode::PAYLOAD_TOO_LARGE { too_large() } else { error },
            )?;
        let malformed = || Problem::bad_request("send the form as multipart/form-data");
        let kind = head.headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
        let stream = futures_util::stream::iter([Ok::<_, Infallible>(bytes.freeze())]);
        let mut parts =
            multer::Multipart::new(stream, multer::parse_boundary(kind).map_err(|_| malformed())?);
        let mut fields = HashMap::new();
        while let Some(field) = parts.next_field().await.map_err(|_| malformed())? {
            let name = field.name().filter(|_| field.index() < FIELDS_MAX).ok_or_else(malformed)?.to_owned();
            fields.insert(name, field.bytes().await.map_err(|_| malformed())?);
        }
        Ok(Upload(fields))
    }

    fn text(&self, name: &str) -> &str {
        self.0.get(name).and_then(|bytes| str::from_utf8(bytes).ok()).unwrap_or_default().trim()
    }

    fn filled(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    fn count(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0).min(LINKS_MAX)
    }

    fn option<T>(
        &self,
        name: &str,
        parse: fn(&str) -> Result<T, &'static str>,
    ) -> Result<Option<T>, Problem> {
        self.filled(name)
            .map(parse)
            .transpose()
            .map_err(|fix| Problem::bad_request(format!("--{name}: {fix}")))
    }

    /// What was uploaded or pasted, or else the file of the previous step.
    fn file(&self) -> Result<Vec<u8>, Problem> {
        let file = match (
            self.0.get("file").filter(|file| !file.is_empty()),
            self.0.get("text").filter(|_| self.filled("text").is_some()),
        ) {
            (Some(_), Some(_)) => {
                return Err(Problem::bad_request("choose a file or paste its text, not both"));
            }
            (Some(file), None) => file.to_vec(),
            // The byte order mark overrides the option: a browser sends text as UTF-8.
            (None, Some(text)) => ["\u{feff}".as_bytes(), text].concat(),
            (None, None) => STANDARD.decode(self.text("kept")).unwrap_or_default(),
        };
        match file.len() {
            0 => Err(Problem::bad_request("choose a file that is not empty, or paste some links")),
            1..=FILE_MAX => Ok(file),
            _ => Err(too_large()),
        }
    }

    fn read_options(&self, page: &Page) -> Result<ReadOptions, Problem> {
        let name = |field| self.filled(field).map(str::to_owned);
        let header: Vec<String> = self
            .filled("columns")
            .into_iter()
            .flat_map(|names| names.split(','))
            .map(|name| name.trim().to_owned())
            .collect();
        if header.iter().any(|name| !ColumnChoice::HEADER_NAMES.contains(&name.as_str())) {
            return Err(Problem::bad_request(format!(
                "--columns: use {}",
                ColumnChoice::HEADER_NAMES.join(", ")
            )));
        }
        let is_allowed = |domain: &&str| page.caller.domain.as_ref().is_none_or(|only| only == domain);
        Ok(ReadOptions {
            columns: ColumnChoice {
                url: name("url-column"),
                code: name("code-column"),
                date: name("date-column"),
                header,
            },
            conventions: Conventions {
                date_order: self.option("date-order", str::parse)?,
                time_zone: self.option("time-zone", parse_time_zone)?,
                decimal: self.option("decimal", str::parse)?,
            },
            ignore_restrictions: false,
            domains: page.service.domains.all().filter(is_allowed).map(str::to_owned).collect(),
            links_max: Some(LINKS_MAX),
        })
    }
}

fn too_large() -> Problem {
    let message = "the file is larger than 1 MiB; split it, or use the command seawall links import";
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", message)
}

#[derive(Template)]
#[template(path = "import.html")]
struct FormPage<'a> {
    page: &'a Page,
    upload: &'a Upload,
    /// The file in Base64, so that it need not be chosen again to change an option.
    kept: String,
    error: Option<String>,
}

#[derive(Template)]
#[template(path = "import_report.html")]
struct ReportPage<'a> {
    page: &'a Page,
    upload: &'a Upload,
    kept: String,
    is_preview: bool,
    survey: Survey,
    notes: Vec<String>,
    created: Group,
    existing: Group,
    rejected: Group,
    /// Why this step ended early, other than for its time.
    error: Option<String>,
}

/// The links with one outcome: the count of all steps, and rows of this one.
struct Group {
    count: u64,
    rows: Vec<Row>,
}

impl Group {
    fn is_partial(&self) -> bool {
        (self.rows.len() as u64) < self.count
    }
}

struct Row {
    line: String,
    /// The short URL; for a rejected link, the code in the file.
    link: String,
    url: String,
    /// The title, or the reason for the rejection.
    detail: String,
}

async fn show(page: Page) -> Result<Response, PageError> {
    page.require(Level::Write)?;
    Ok(form(&page, &Upload::default(), None))
}

fn form(page: &Page, upload: &Upload, problem: Option<Problem>) -> Response {
    let kept = STANDARD.encode(upload.file().unwrap_or_default());
    let content =
        FormPage { page, upload, kept, error: problem.as_ref().map(|problem| with_labels(&problem.message)) };
    page.render_as(problem.map_or(StatusCode::OK, |problem| problem.status), "Import", &content)
}

async fn submit(
    unverified: Unverified,
    Extension(tasks): Extension<Tasks>,
    request: Request,
) -> Result<Response, PageError> {
    let upload = Upload::read(request).await?;
    let page = unverified.verify(upload.text(Session::CSRF_FIELD))?;
    let (is_preview, continues) = match upload.text("step") {
        "options" => return Ok(form(&page, &upload, None)),
        "preview" => (true, false),
        "continue-preview" => (true, true),
        "import" => (false, false),
        "continue-import" => (false, true),
        _ => return Err(Problem::bad_request("the form names no step").into()),
    };
    let (mut survey, notes, entries) = match read(&page, &upload, &tasks).await {
        Ok(read) => read,
        Err(problem) => return Ok(form(&page, &upload, Some(problem))),
    };
    survey.changes.extend(page.service.analytics.import_note(entries.iter().map(|entry| &entry.link)));

    let group = |name| Group { count: if continues { upload.count(name) } else { 0 }, rows: Vec::new() };
    let (created, existing, rejected) = (group("created"), group("existing"), group("rejected"));
    let kept = STANDARD.encode(upload.file()?);
    let mut report = ReportPage {
        page: &page,
        upload: &upload,
        kept,
        is_preview,
        survey,
        notes,
        created,
        existing,
        rejected,
        error: None,
    };
    if let Err(error) = report.advance(&entries).await {
        report.error = Some(match error {
            StorageError::DeadlineExceeded | StorageError::OutcomeUnknown => {
                "The store did not respond in time.".to_owned()
            }
            error => sentence(&problem(error.into()).message),
        });
    }
    Ok(page.render(if is_preview { "Import preview" } else { "Import" }, &report))
}

/// Reads the whole file, as `seawall links import` does. Also returns the reader's notes.
async fn read(
    page: &Page,
    upload: &Upload,
    tasks: &Tasks,
) -> Result<(Survey, Vec<String>, Vec<Entry>), Problem> {
    let (bytes, options, encoding) =
        (upload.file()?, upload.read_options(page)?, upload.option("encoding", parse_encoding)?);
    let read = move || -> Result<_, seawall_input::Error> {
        let source = Source::pipe(Box::new(std::io::Cursor::new(bytes)), encoding);
        let mut file = LinkFile::open(&source, &options)?;
        let survey = file.check()?;
        let mut entries = file.entries()?;
        let entries = std::iter::from_fn(|| entries.next_entry().transpose()).collect::<Result<_, _>>()?;
        Ok((survey, source.take_notes(), entries))
    };
    let read = tasks.blocking(read).await.map_err(|error| Problem::internal(&error.to_string()))?;
    read.map_err(|error| Problem::bad_request(format!("nothing was imported: {error}")))
}

impl ReportPage<'_> {
    fn done(&self) -> u64 {
        self.created.count + self.existing.count + self.rejected.count
    }

    /// Goes on in batches for a third of the time that is left, which leaves enough for a slow last one.
    async fn advance(&mut self, entries: &[Entry]) -> Result<(), StorageError> {
        let Page { service, caller, deadline, .. } = self.page;
        let (started, mut seen) = (service.clock.now(), HashSet::new());
        let time = deadline.remaining(started);
        for batch in entries.get(self.done() as usize..).unwrap_or_default().chunks(BATCH_MAX) {
            let links: Vec<_> = batch
                .iter()
                .filter(|entry| entry.rejection.is_none())
                .map(|entry| entry.link.clone())
                .collect();
            // At the deadline itself, the browser would get an error without the file.
            let timeout = (time * 4 / 5).saturating_sub(service.clock.now().since(started));
            let importing = tokio::time::timeout(
                timeout,
                import::import(service, &links, self.is_preview, caller, *deadline),
            );
            let mut outcomes = importing.await.map_err(|_| StorageError::DeadlineExceeded)??.into_iter();
            for entry @ Entry { link, rejection, .. } in batch {
                let outcome = match rejection {
                    Some(reason) => Err(reason.clone()),
                    None => {
                        outcomes.next().ok_or(StorageError::Busy)?.map_err(|error| problem(error).message)
                    }
                };
                let (group, shown, detail) = match outcome {
                    Ok((code, status)) => {
                        let domain = link.domain.as_deref().or(caller.domain.as_deref());
                        let id = LinkId {
                            code,
                            domain: domain.and_then(|domain| service.domains.configured(domain).ok()?),
                        };
                        let (short_url, title) = (
                            view::readable_url(service, &id),
                            link.properties.as_ref().and_then(|set| set.title.clone()?),
                        );
                        // A preview stores nothing, so it does not find a link that the file repeats.
                        let is_new = seen.insert(id) && status == ImportStatus::Created;
                        (
                            if is_new { &mut self.created } else { &mut self.existing },
                            Ok(short_url),
                            title.unwrap_or_default(),
                        )
                    }
                    Err(reason) => {
                        (&mut self.rejected, Err(link.code.clone().unwrap_or_default()), with_labels(&reason))
                    }
                };
                group.count += 1;
                if shown.is_err() || group.rows.len() < SHOWN_MAX {
                    group.rows.push(Row {
                        line: entry.position(),
                        link: shown.unwrap_or_else(|code| code),
                        url: link.url.clone(),
                        detail,
                    });
                }
            }
            if service.clock.now().since(started) > time / 3 {
                break;
            }
        }
        Ok(())
    }

    /// Each group with its heading and the name of its last column.
    fn groups(&self) -> [(&'static str, &'static str, &Group); 3] {
        let created = if self.is_preview { "To create" } else { "Created" };
        [
            ("Rejected", "Reason", &self.rejected),
            (created, "Title", &self.created),
            ("Already there", "Title in the file", &self.existing),
        ]
    }
}
