//! The dashboards in `deploy/monitoring/dashboards/`: their panels and queries, with values for
//! Grafana's variables.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::Value;

use super::FOLDER;
use crate::rooms;
use crate::test_cluster::NAMESPACE;

/// What stands for Grafana's variables: the example workload, and times that fit a scrape each
/// second. Where a variable can be All, it is.
const VARIABLES: [(&str, &str); 5] = [
    ("cluster", ""),
    ("namespace", NAMESPACE),
    ("gossipcluster", rooms::NAME),
    ("__rate_interval", "10s"),
    ("__range", "15m"),
];

/// A dashboard.
#[derive(Clone, Debug, Deserialize)]
pub struct Dashboard {
    /// Its id in Grafana, which is also the name of its file.
    pub uid: String,
    /// Its panels, and the titles above each row of them.
    pub panels: Vec<Panel>,
    templating: List<Variable>,
    annotations: List<Mark>,
}

#[derive(Clone, Debug, Deserialize)]
struct List<T> {
    list: Vec<T>,
}

#[derive(Clone, Debug, Deserialize)]
struct Variable {
    name: String,
    #[serde(rename = "allValue")]
    all: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
struct Mark {
    name: String,
    target: Target,
}

/// A panel.
#[derive(Clone, Debug, Deserialize)]
pub struct Panel {
    /// Its title.
    pub title: String,
    /// Its queries.
    #[serde(default)]
    pub targets: Vec<Target>,
    #[serde(rename = "type")]
    pub(super) kind: String,
    #[serde(rename = "gridPos")]
    pub(super) place: Place,
    #[serde(default, rename = "fieldConfig")]
    fields: Fields,
}

/// A query of a panel.
#[derive(Clone, Debug, Deserialize)]
pub struct Target {
    /// The query.
    #[serde(rename = "expr")]
    pub query: String,
    /// Only the newest value is shown.
    #[serde(default)]
    pub(super) instant: bool,
    #[serde(default, rename = "legendFormat")]
    legend: String,
}

/// In columns, of which there are 24, and rows.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Place {
    pub x: f64,
    pub y: f64,
    pub w: f64,
    pub h: f64,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Fields {
    defaults: Look,
}

/// How a panel shows values.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Look {
    pub unit: String,
    #[serde(rename = "noValue")]
    pub nothing: String,
    thresholds: Thresholds,
    mappings: Vec<Mapping>,
    custom: Custom,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Thresholds {
    steps: Vec<Step>,
}

#[derive(Clone, Debug, Deserialize)]
struct Step {
    value: Option<f64>,
    color: String,
}

#[derive(Clone, Debug, Deserialize)]
struct Mapping {
    options: BTreeMap<String, Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Custom {
    #[serde(rename = "drawStyle")]
    style: String,
}

impl Panel {
    pub(super) fn look(&self) -> &Look {
        &self.fields.defaults
    }
}

impl Look {
    pub(super) fn bars(&self) -> bool {
        self.custom.style == "bars"
    }

    /// Colour of a quantity.
    pub(super) fn color(&self, value: f64) -> &str {
        let steps = self.thresholds.steps.iter().rev();
        let mut reached = steps.filter(|step| step.value.is_none_or(|from| value >= from));
        reached.next().map_or("text", |step| &step.color)
    }

    /// Colour and name of a value that is no quantity.
    pub(super) fn state(&self, value: f64) -> Option<(&str, &str)> {
        let value = value.to_string();
        let state = self.mappings.iter().find_map(|it| it.options.get(&value))?;
        Some((state.get("color")?.as_str()?, state.get("text")?.as_str()?))
    }
}

impl Target {
    /// The name of a line in the legend.
    pub(super) fn name(&self, labels: &BTreeMap<String, String>) -> String {
        if self.legend == "__auto" {
            let texts: Vec<&str> = labels.values().map(String::as_str).collect();
            return texts.join(" ");
        }
        let fill = |name: String, (label, text): (&String, &String)| {
            name.replace(&format!("{{{{{label}}}}}"), text)
        };
        labels.iter().fold(self.legend.clone(), fill)
    }
}

impl Dashboard {
    /// Its queries, each with the title of what shows it.
    pub fn queries(&self) -> impl Iterator<Item = (&str, &str)> {
        let panels = self.panels.iter();
        let of_panels = panels.flat_map(|it| it.targets.iter().map(move |of| (&it.title, of)));
        let marks = self.annotations.list.iter();
        let all = of_panels.chain(marks.map(|it| (&it.name, &it.target)));
        all.map(|(title, target)| (title.as_str(), target.query.as_str()))
    }

    fn parse(text: &str) -> Result<Self> {
        let mut dashboard: Self = serde_json::from_str(text)?;
        let all = dashboard.templating.list.iter();
        let all = all.filter_map(|it| Some((it.name.clone(), it.all.clone()?)));
        let known = VARIABLES.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let values: Vec<(String, String)> = all.chain(known).collect();
        let targets = dashboard
            .panels
            .iter_mut()
            .flat_map(|panel| &mut panel.targets);
        let marks = dashboard
            .annotations
            .list
            .iter_mut()
            .map(|mark| &mut mark.target);
        for target in targets.chain(marks) {
            for (name, value) in &values {
                target.query = target.query.replace(&format!("${name}"), value);
            }
            ensure!(
                !target.query.contains('$'),
                "unknown variable: {}",
                target.query
            );
        }
        Ok(dashboard)
    }
}

/// Reads all of them, in the order of their names.
///
/// # Errors
/// When there is none, or a file is no dashboard.
pub fn read() -> Result<Vec<Dashboard>> {
    let folder = Path::new(FOLDER).join("dashboards");
    let mut dashboards = Vec::new();
    for file in std::fs::read_dir(&folder)? {
        let path = file?.path();
        let parsed = Dashboard::parse(&std::fs::read_to_string(&path)?);
        dashboards.push(parsed.with_context(|| path.display().to_string())?);
    }
    ensure!(
        !dashboards.is_empty(),
        "no dashboard in {}",
        folder.display()
    );
    dashboards.sort_by(|a, b| a.uid.cmp(&b.uid));
    Ok(dashboards)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_query_has_values_for_its_variables() {
        let dashboards = read().unwrap();
        let mut queries = dashboards.iter().flat_map(Dashboard::queries);
        let wanted = r#"max(slotmesh_cluster_failed_members{cluster="", namespace="default", gossipcluster="rooms"})"#;
        assert!(queries.any(|(title, query)| (title, query) == ("Failed members", wanted)));
    }
}
