//! The console: server-rendered pages under `/console`, which `console.js` keeps current.
//!
//! | module | contents |
//! |---|---|
//! | `page`, `login`, `session_key` | who is asking, what their scopes allow, and the frame around the content |
//! | `actions` | everything that changes something |
//! | `series`, `budget`, `chart`, `diagram`, `topology`, `view` | queries, pictures, badges and numbers |
//! | the others | one page each |
//!
//! What the operator has collected needs the scope `operator:read`, as in its API. Whatever a page fetches or changes
//! with the operator's token also needs the scope that the user would need for the same call.

mod actions;
mod alerts;
mod balancers;
mod budget;
mod chart;
mod diagram;
mod health;
mod keys;
mod login;
mod overview;
mod page;
mod regions;
mod registry;
mod resilience;
mod scaling;
mod series;
mod service_page;
mod services;
mod session_key;
mod storage;
mod systems;
mod topology;
mod view;

use std::path::Path;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{any, get};
use http::Method;
use seawall_net::access::Level;
use seawall_net::host::Fault;
use seawall_net::layer::rate::RateLimitLayer;
use seawall_net::page::{Assets, Login, Site, assets, redirect};
use seawall_net::problem::Problem;
use seawall_oidc::Sso;
use tokio::sync::watch;

use self::page::Page;
use crate::alerts::Alerts;
use crate::drills::Drills;
use crate::regions::Regions;
use crate::scaling::Scaling;
use crate::{Config, Context};

const HOME: &str = "/console";
const SITE: Site = Site::new("Seawall", HOME);
/// The last one is shown only in a cluster with regions.
const NAVIGATION: [(&str, &str); 11] = [
    ("Overview", HOME),
    ("Services", "/console/services"),
    ("Health", "/console/health"),
    ("Systems", "/console/systems"),
    ("Balancers", "/console/balancers"),
    ("Registry", "/console/registry"),
    ("Storage", "/console/storage"),
    ("Alerts", "/console/alerts"),
    ("Scaling", "/console/scaling"),
    ("Resilience", "/console/resilience"),
    ("Regions", "/console/regions"),
];

static ASSETS: LazyLock<Assets> =
    LazyLock::new(|| Assets::new("console", include_str!("console.css"), include_str!("console.js")));

struct Console {
    context: Context,
    alerts: Alerts,
    scaling: Scaling,
    regions: Regions,
    drills: Arc<Drills>,
    series: series::Series,
    login: watch::Receiver<Arc<Login>>,
    sso: Option<Sso>,
}

/// Whether the path belongs to [`routes`], which checks the session itself.
pub(crate) fn serves(path: &str) -> bool {
    path == "/" || path == HOME || path.starts_with("/console/") || path.starts_with("/static/")
}

pub(crate) fn routes(
    context: &Context,
    (alerts, scaling, regions): (Alerts, Scaling, Regions),
    config: &Config,
    data_dir: &Path,
) -> Result<Router, Fault> {
    let host = &context.host;
    let console = Console {
        context: context.clone(),
        alerts,
        scaling,
        regions,
        drills: Drills::open(data_dir, host),
        series: series::Series::new(context, config.scrape_interval),
        login: session_key::follow(config, context)?,
        sso: Sso::new("operator", "/console/login/sso", host),
    };
    let router = Router::new()
        .route("/", get(async || redirect(HOME)))
        .route("/console/", get(async || redirect(HOME)))
        .route(HOME, any(handle))
        .route("/console/{*page}", any(handle))
        .route("/console/login", get(handle).post(handle.layer(RateLimitLayer::logins(host))))
        .with_state(Arc::new(console));
    Ok(router.merge(assets()).merge(ASSETS.router()))
}

async fn handle(State(console): State<Arc<Console>>, request: Request) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let page = Arc::new(Page::new(console, head)?);
    Ok(Box::pin(dispatch(&page, body)).await.unwrap_or_else(|problem| page.error(&problem)))
}

async fn dispatch(page: &Arc<Page>, body: Body) -> Result<Response, Problem> {
    let path = page.head.uri.path().trim_start_matches(HOME);
    let is_post = match page.head.method {
        Method::GET | Method::HEAD => false,
        Method::POST => true,
        _ => return Err(Problem::method_not_allowed("this page cannot be opened that way")),
    };
    match (path, is_post) {
        ("/login", false) => return Ok(login::show(page)),
        ("/login", true) => return login::sign_in(page, &page.read_form(body).await?),
        ("/login/sso", false) => return login::single_sign_on(page).await,
        ("/logout", true) => {
            return page.read_form(body).await.and_then(|_| page.session.replace(None, HOME));
        }
        _ if page.user.is_none() => return Ok(login::demand(page)),
        _ => page.require("operator", Level::Read)?,
    }
    if is_post {
        return actions::run(page, path, page.read_form(body).await?).await;
    }
    match path {
        "" => {
            let tables = diagram::RouteTables::fetch(page).await;
            page.compute(move |page| overview::show(page, &tables)).await
        }
        "/services" => page.compute(services::show).await,
        "/health" => page.compute(health::show).await,
        "/balancers" => Ok(balancers::show(page).await),
        "/registry" => Ok(registry::services(page).await),
        "/registry/service" => Ok(registry::service(page).await),
        "/registry/keys" => Ok(keys::list(page).await),
        "/registry/key" => Ok(keys::show(page).await),
        "/storage" => storage::show(page).await,
        "/alerts" => Ok(alerts::show(page)),
        "/scaling" => Ok(scaling::show(page).await),
        "/regions" => regions::show(page),
        "/resilience" => page.compute(resilience::show).await,
        _ if path.starts_with("/services/") => page.compute(service_page::show).await,
        _ if path == "/systems" || path.starts_with("/systems/") => page.compute(systems::show).await,
        _ => Err(Problem::not_found("there is no such page")),
    }
}
