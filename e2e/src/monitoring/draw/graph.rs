//! Lines and stacked bars over time, with axes and a legend.

use super::values::{steps, ticks, with_unit};
use super::{Area, COLORS, Filled, TEXT, bar, text};
use crate::monitoring::step;

/// Room for the numbers beside the y axis.
const LEFT: f64 = 58.0;

/// Where the data is drawn.
struct Plot {
    area: Area,
    seconds: f64,
    highest: f64,
}

impl Plot {
    fn x(&self, at: f64) -> f64 {
        self.area.x + self.area.w * at / self.seconds
    }

    fn y(&self, value: f64) -> f64 {
        self.area.y + self.area.h * (1.0 - value / self.highest)
    }
}

impl Filled<'_> {
    pub(super) fn graph(&self, area: Area) -> String {
        let look = self.panel.look();
        let bars = look.bars();
        let steps = steps(self.highest(bars), &look.unit);
        let (legend, height) = self.legend(area);
        let plot = Plot {
            area: Area {
                x: area.x + LEFT,
                y: area.y + 6.0,
                w: area.w - LEFT - 6.0,
                h: area.h - height - TEXT.1 - 8.0,
            },
            seconds: self.seconds,
            highest: steps.last().copied().unwrap_or(1.0),
        };
        let mut svg = self.axes(&plot, &steps);
        svg += &if bars {
            self.bars(&plot)
        } else {
            self.curves(&plot)
        };
        svg + &legend
    }

    /// The highest value, or sum of values where bars are stacked.
    fn highest(&self, stacked: bool) -> f64 {
        let mut sums = std::collections::BTreeMap::new();
        let mut highest: f64 = 0.0;
        for (at, value) in self.data.iter().flatten().flat_map(|line| &line.points) {
            let sum = sums.entry(at.round() as i64).or_insert(0.0);
            *sum = if stacked { *sum + value } else { *value };
            highest = highest.max(*sum);
        }
        highest
    }

    fn axes(&self, plot: &Plot, steps: &[f64]) -> String {
        let Area { x, y, w, h } = plot.area;
        let mut svg = String::new();
        for value in steps {
            let at = plot.y(*value);
            svg += &bar(x, at, w, 1.0, "#e4e4e4");
            let label = with_unit(*value, &self.panel.look().unit);
            svg += &text(
                x - 5.0,
                at + 4.0,
                "text-anchor=\"end\" fill=\"#555\"",
                &label,
            );
        }
        let minutes = ticks(plot.seconds / 60.0, w / 60.0).into_iter().skip(1);
        for minute in minutes.filter(|minute| *minute * 60.0 <= plot.seconds) {
            let label = format!("{minute} min");
            let style = "text-anchor=\"middle\" fill=\"#555\"";
            svg += &text(plot.x(minute * 60.0), y + h + 14.0, style, &label);
        }
        svg
    }

    fn curves(&self, plot: &Plot) -> String {
        let mut svg = String::new();
        let gap = 1.5 * step(self.seconds);
        for ((_, line), color) in self.lines().iter().zip(COLORS.iter().cycle()) {
            for part in line.points.chunk_by(|one, next| next.0 - one.0 < gap) {
                let points = corners(part);
                let points =
                    points.map(|(at, value)| format!("{:.0},{:.1}", plot.x(at), plot.y(value)));
                let points = points.collect::<Vec<_>>().join(" ");
                svg += &format!(
                    "<polyline points=\"{points}\" fill=\"none\" stroke=\"{color}\" \
                     stroke-width=\"1.5\"/>\n"
                );
            }
        }
        svg
    }

    fn bars(&self, plot: &Plot) -> String {
        let mut svg = String::new();
        let mut sums = std::collections::BTreeMap::new();
        let wide = plot.area.w * step(self.seconds) / self.seconds;
        for ((_, line), color) in self.lines().iter().zip(COLORS.iter().cycle()) {
            for (at, value) in line.points.iter().filter(|(_, value)| *value > 0.0) {
                let sum = sums.entry(at.round() as i64).or_insert(0.0);
                *sum += value;
                let high = plot.area.h * value / plot.highest;
                svg += &bar(plot.x(*at), plot.y(*sum), wide, high, color);
            }
        }
        svg
    }

    /// The names of all lines, and how high that is.
    fn legend(&self, area: Area) -> (String, f64) {
        let (mut x, mut height) = (0.0, TEXT.1);
        let mut places = Vec::new();
        let lines = self.lines();
        for (name, _) in &lines {
            let wide = name.chars().count() as f64 * TEXT.0 + 24.0;
            if x > 0.0 && x + wide > area.w {
                (x, height) = (0.0, height + TEXT.1);
            }
            places.push((x, height));
            x += wide;
        }
        let mut svg = String::new();
        let named = lines.iter().zip(places).zip(COLORS.iter().cycle());
        for (((name, _), (x, below)), color) in named {
            let (x, y) = (area.x + x, area.y + area.h - height + below - TEXT.1);
            svg += &bar(x, y + 6.0, 10.0, 4.0, color);
            svg += &text(x + 14.0, y + 12.0, "", name);
        }
        (svg, height)
    }
}

/// Without the points between two of the same value: the line is the same, and the file small.
fn corners(points: &[(f64, f64)]) -> impl Iterator<Item = (f64, f64)> {
    let value = |index: usize| points.get(index).map(|point| point.1);
    let flat = move |index: usize| {
        index > 0 && value(index - 1) == value(index) && value(index + 1) == value(index)
    };
    let kept = points
        .iter()
        .enumerate()
        .filter(move |(index, _)| !flat(*index));
    kept.map(|(_, point)| *point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_keeps_its_corners() {
        let points = [(0.0, 1.0), (1.0, 1.0), (2.0, 1.0), (3.0, 2.0), (4.0, 2.0)];
        let kept = [(0.0, 1.0), (2.0, 1.0), (3.0, 2.0), (4.0, 2.0)];
        assert_eq!(corners(&points).collect::<Vec<_>>(), kept);
    }
}
