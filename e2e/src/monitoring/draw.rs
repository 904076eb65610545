//! Draws a dashboard with its data as Grafana lays it out, so that a run can be looked at without
//! one.

mod graph;
mod values;

use std::fmt::Write;
use std::time::{Duration, SystemTime};

use anyhow::Result;

use super::dashboards::{Dashboard, Panel};
use super::{Line, Prometheus, unix};
use values::with_unit;

/// Pixels of a column and of a row of Grafana's grid.
const GRID: (f64, f64) = (37.0, 24.0);
const COLUMNS: f64 = 24.0;
/// Width of a character, and height of a line of text.
const TEXT: (f64, f64) = (6.4, 15.0);
const BOLD: f64 = 7.6;
const COLORS: [&str; 8] = [
    "#3274d9", "#e0752d", "#37872d", "#c4162a", "#8f3bb8", "#b88a00", "#0a8f8f", "#7a5c45",
];

/// A panel with its data.
struct Filled<'a> {
    panel: &'a Panel,
    /// Of each query: its lines, whose times count from the beginning.
    data: Vec<Vec<Line>>,
    /// From the beginning to now.
    seconds: f64,
}

/// A place on the sheet.
#[derive(Clone, Copy)]
struct Area {
    x: f64,
    y: f64,
    w: f64,
    h: f64,
}

/// The dashboard as it shows the time since then: an SVG document.
///
/// # Errors
/// When Prometheus does not answer a query.
pub(super) async fn dashboard(
    prometheus: &Prometheus,
    dashboard: &Dashboard,
    begun: SystemTime,
) -> Result<String> {
    let start = unix(begun)?;
    let bottom = |panel: &Panel| panel.place.y + panel.place.h;
    let (width, height) = (
        COLUMNS * GRID.0,
        GRID.1 * dashboard.panels.iter().map(bottom).fold(0.0, f64::max),
    );
    // The background is white, because pages may be shown on a dark one.
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
         width=\"{width}\" font-family=\"sans-serif\" font-size=\"12\">\n<rect width=\"100%\" \
         height=\"100%\" fill=\"#fff\"/>\n"
    );
    for panel in &dashboard.panels {
        let mut data = Vec::new();
        for target in &panel.targets {
            let mut lines = match target.instant {
                true => prometheus.query(&target.query).await?,
                false => prometheus.since(begun, &target.query).await?,
            };
            for point in lines.iter_mut().flat_map(|line| &mut line.points) {
                point.0 -= start;
            }
            data.push(lines);
        }
        let seconds = begun.elapsed().unwrap_or(Duration::ZERO).as_secs_f64();
        svg += &Filled {
            panel,
            data,
            seconds,
        }
        .drawn();
    }
    Ok(svg + "</svg>\n")
}

impl Filled<'_> {
    fn drawn(&self) -> String {
        let place = self.panel.place;
        let mut area = Area {
            x: place.x * GRID.0 + 3.0,
            y: place.y * GRID.1 + 3.0,
            w: place.w * GRID.0 - 6.0,
            h: place.h * GRID.1 - 6.0,
        };
        if self.panel.kind == "row" {
            return text(area.x, area.y + 14.0, "font-size=\"15\"", &self.panel.title);
        }
        let Area { x, y, w, h } = area;
        let mut svg = format!(
            "<rect x=\"{x}\" y=\"{y}\" width=\"{w}\" height=\"{h}\" fill=\"none\" \
             stroke=\"#ccc\"/>\n"
        );
        area = Area {
            x: x + 7.0,
            y: y + 3.0,
            w: w - 14.0,
            h: h - 6.0,
        };
        for line in wrapped(&self.panel.title, area.w / BOLD) {
            svg += &text(area.x, area.y + 12.0, "font-weight=\"bold\"", &line);
            area.y += TEXT.1;
            area.h -= TEXT.1;
        }
        if self.data.iter().all(Vec::is_empty) {
            let nothing = &self.panel.look().nothing;
            return svg
                + &text(
                    area.x,
                    area.y + area.h / 2.0 + 5.0,
                    "fill=\"#777\"",
                    nothing,
                );
        }
        svg + &match self.panel.kind.as_str() {
            "stat" => self.stat(area),
            "table" => self.table(area),
            "bargauge" => self.ranking(area),
            "state-timeline" => self.states(area),
            _ => self.graph(area),
        }
    }

    /// All lines, by their names in the legend.
    fn lines(&self) -> Vec<(String, &Line)> {
        let each = self.panel.targets.iter().zip(&self.data);
        each.flat_map(|(target, lines)| lines.iter().map(|it| (target.name(&it.labels), it)))
            .collect()
    }

    fn stat(&self, area: Area) -> String {
        let look = self.panel.look();
        let value = self.lines().first().map_or(0.0, |(_, line)| line.last());
        let style = format!("font-size=\"24\" fill=\"{}\"", color(look.color(value)));
        text(
            area.x,
            area.y + area.h / 2.0 + 9.0,
            &style,
            &with_unit(value, &look.unit),
        )
    }

    fn ranking(&self, area: Area) -> String {
        let mut lines = self.lines();
        lines.sort_by(|a, b| b.1.last().total_cmp(&a.1.last()));
        let most = lines.first().map_or(1.0, |(_, line)| line.last().max(1.0));
        let mut svg = String::new();
        let names = widest(lines.iter().map(|(name, _)| name));
        for (index, (name, line)) in lines.iter().enumerate() {
            let y = area.y + TEXT.1 * index as f64;
            let wide = (area.w - names - 50.0) * line.last() / most;
            svg += &text(area.x, y + 12.0, "", name);
            svg += &bar(area.x + names, y + 2.0, wide, TEXT.1 - 4.0, COLORS[0]);
            let value = with_unit(line.last().round(), "");
            svg += &text(area.x + names + wide + 4.0, y + 12.0, "", &value);
        }
        svg
    }

    fn states(&self, area: Area) -> String {
        let lines = self.lines();
        let names = widest(lines.iter().map(|(name, _)| name));
        let step = super::step(self.seconds);
        let scale = (area.w - names) / self.seconds;
        let mut rows: Vec<&str> = lines.iter().map(|(name, _)| name.as_str()).collect();
        rows.sort_unstable();
        rows.dedup();
        let mut svg = String::new();
        for (name, line) in &lines {
            let row = rows.iter().position(|row| row == name).unwrap_or_default();
            let y = area.y + 4.0 + (TEXT.1 + 4.0) * row as f64;
            svg += &text(area.x, y + 12.0, "", name);
            let same = |a: &(f64, f64), b: &(f64, f64)| a.1 == b.1 && b.0 - a.0 < 1.5 * step;
            for part in line.points.chunk_by(same) {
                let (Some(first), Some(last)) = (part.first(), part.last()) else {
                    continue;
                };
                let (tint, state) = self.panel.look().state(first.1).unwrap_or(("text", ""));
                let (x, wide) = (
                    area.x + names + first.0 * scale,
                    (last.0 - first.0 + step) * scale,
                );
                svg += &bar(x, y, wide, TEXT.1 + 1.0, color(tint));
                if wide > state.len() as f64 * TEXT.0 {
                    svg += &text(x + 3.0, y + 12.0, "fill=\"#fff\"", state);
                }
            }
        }
        svg
    }

    /// One row for each set of labels, one column for each label and each query.
    fn table(&self, area: Area) -> String {
        let mut rows: Vec<&Line> = Vec::new();
        for line in self.data.iter().flatten() {
            if !rows.iter().any(|row| row.labels == line.labels) {
                rows.push(line);
            }
        }
        let labels = rows.first().map(|row| row.labels.keys());
        let mut header: Vec<String> = labels.into_iter().flatten().cloned().collect();
        let several = self.data.len() > 1;
        if several {
            let queries = self.panel.targets.iter();
            header.extend(queries.map(|target| target.name(&Default::default())));
        }
        let mut cells = vec![header];
        for row in rows {
            let mut line: Vec<String> = row.labels.values().cloned().collect();
            for lines in self.data.iter().filter(|_| several) {
                let own = lines.iter().find(|line| line.labels == row.labels);
                line.push(own.map_or_else(String::new, |line| with_unit(line.last(), "")));
            }
            cells.push(line);
        }
        let columns = cells.first().map_or(0, Vec::len);
        let longest = |column: usize| {
            let cells = cells.iter().filter_map(|line| line.get(column));
            cells
                .map(|cell| cell.chars().count() + 2)
                .max()
                .unwrap_or(0) as f64
        };
        let widths: Vec<f64> = (0..columns).map(longest).collect();
        let unit = area.w / widths.iter().sum::<f64>().max(1.0);
        let mut svg = String::new();
        for (row, line) in cells.iter().enumerate() {
            let style = if row == 0 { "fill=\"#777\"" } else { "" };
            for (column, cell) in line.iter().enumerate() {
                let before: f64 = widths.iter().take(column).sum();
                let (x, y) = (area.x + unit * before, area.y + 16.0 + 18.0 * row as f64);
                svg += &text(x, y, style, cell);
            }
        }
        svg
    }
}

/// The names of Grafana's colours are those of SVG, except this one.
fn color(name: &str) -> &str {
    if name == "text" { "#222" } else { name }
}

fn bar(x: f64, y: f64, w: f64, h: f64, color: &str) -> String {
    format!(
        "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{w:.1}\" height=\"{h:.1}\" fill=\"{color}\"/>\n"
    )
}

fn text(x: f64, y: f64, style: &str, text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x=\"{x:.0}\" y=\"{y:.0}\" {style}>{text}</text>\n")
}

/// Room for the widest of these names, and a gap.
fn widest<'a>(names: impl Iterator<Item = &'a String>) -> f64 {
    names.map(|name| name.chars().count()).max().unwrap_or(0) as f64 * TEXT.0 + 8.0
}

/// Lines of at most so many characters, unless a word is longer.
fn wrapped(text: &str, characters: f64) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if ((line.len() + word.len()) as f64) < characters => {
                let _ = write!(line, " {word}");
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}
