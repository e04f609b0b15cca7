//! The panels of each system, and their form as Grafana dashboards.

use seawall_net::access::SYSTEMS;
use seawall_net::systems::{self, SHARDED};
use serde::Deserialize;
use serde_json::{Value, json};

use super::rules::name_systems;

/// The systems, one dashboard across them, and one for the pools.
pub const BOARDS: [&str; SHARDED.len() + 5] =
    systems::names(&["registry", "balancer"], &["operator", "resilience", "services"]);
/// Grafana's grid is 24 wide.
const PANEL_SIZE: usize = 8;

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Panel {
    boards: Vec<String>,
    pub title: String,
    /// Grafana's name of the unit, such as `reqps`, `s` or `percentunit`.
    pub unit: String,
    /// Each is a legend, in which `{{KEY}}` stands for a label, and an expression.
    pub queries: Vec<(String, String)>,
}

/// The panels of one of [`BOARDS`], with rates over `window`, such as `1m`. A system's first three are its request
/// rate, errors and latency.
pub fn panels(board: &str, window: &str) -> Vec<Panel> {
    let file: toml::Table = include_str!("dashboards.toml").parse().expect("a test parses the panels");
    let mut panels: Vec<Panel> = file["panel"].clone().try_into().expect("a test parses the panels");
    panels.retain(|panel| panel.boards.iter().any(|listed| includes(listed, board)));
    for (_, expr) in panels.iter_mut().flat_map(|panel| &mut panel.queries) {
        let own = "and on (job, instance) seawall_SYSTEM_ready";
        *expr = name_systems(expr).replace("OWN", own).replace("SYSTEM", board).replace("WINDOW", window);
    }
    panels
}

/// Whether an entry of a panel's `boards` stands for `board`.
fn includes(entry: &str, board: &str) -> bool {
    match entry {
        "systems" => SYSTEMS.contains(&board),
        "sharded" => systems::find(board).is_some(),
        name => name == board,
    }
}

/// The name and the contents of each dashboard's file.
pub fn grafana() -> Vec<(String, String)> {
    BOARDS
        .iter()
        .map(|board| (format!("seawall-{board}.json"), format!("{:#}\n", dashboard(board))))
        .collect()
}

fn dashboard(board: &str) -> Value {
    let datasource = json!({ "type": "prometheus", "uid": "${datasource}" });
    let target = |((legend, expr), id): (&(String, String), char)| json!({ "refId": id, "expr": expr, "legendFormat": legend });
    let panel = |(index, panel): (usize, &Panel)| {
        json!({
            "id": index + 1,
            "type": "timeseries",
            "title": panel.title,
            "datasource": datasource,
            "gridPos": { "x": index % 3 * PANEL_SIZE, "y": index / 3 * PANEL_SIZE, "w": PANEL_SIZE, "h": PANEL_SIZE },
            "fieldConfig": { "defaults": { "unit": panel.unit, "min": 0 }, "overrides": [] },
            "targets": panel.queries.iter().zip('A'..).map(target).collect::<Value>(),
        })
    };
    json!({
        "uid": format!("seawall-{board}"),
        "title": format!("Seawall {board}"),
        "tags": ["seawall"],
        "schemaVersion": 39,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": { "from": "now-1h", "to": "now" },
        "links": [{ "type": "dashboards", "tags": ["seawall"], "keepTime": true, "includeVars": true }],
        "templating": { "list": [{ "type": "datasource", "name": "datasource", "label": "Data source", "query": "prometheus" }] },
        "panels": panels(board, "$__rate_interval").iter().enumerate().map(panel).collect::<Value>(),
    })
}
