//! Renders time series as SVG line charts. The benchmarks draw bar charts, which have only the
//! style sheet in common with these.

use std::fmt::{self, Write};

/// A line chart whose vertical axis is measured in `unit`.
#[derive(Debug, Clone)]
pub(super) struct Lines {
    pub(super) title: &'static str,
    pub(super) unit: &'static str,
    pub(super) series: Vec<Line>,
    /// The times of node faults, in seconds.
    pub(super) marks: Vec<f64>,
    /// The end of the time axis, in seconds.
    pub(super) seconds: f64,
}

/// A named series of `(second, value)` points. A missing value leaves a gap in the line.
#[derive(Debug, Clone)]
pub(super) struct Line {
    pub(super) name: String,
    pub(super) values: Vec<(f64, Option<f64>)>,
}

const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 320.0;
/// The edges of the plot area.
const LEFT: f64 = 76.0;
const RIGHT: f64 = WIDTH - 16.0;
const TOP: f64 = 72.0;
const BOTTOM: f64 = HEIGHT - 48.0;
/// Maximum number of steps on an axis.
const STEPS: f64 = 6.0;

/// The style sheet. Series colours are legible on white and black, and the rest follows the colour
/// scheme.
const STYLE: &str = "\
.page{fill:#ffffff}text{fill:#1f2328;font:13px system-ui,sans-serif}.title{font-size:16px;font-weight:600}\
.grid{stroke:#d0d7de}.mark{stroke:#cf222e;stroke-opacity:.35}polyline{fill:none;stroke-width:1.5}\
.s0{stroke:#2f81f7}.s1{stroke:#d9822b}.s2{stroke:#3fa45b}.s3{stroke:#a371f7}.s4{stroke:#8b949e}\
@media(prefers-color-scheme:dark){.page{fill:#0d1117}text{fill:#e6edf3}.grid{stroke:#30363d}}";

const COLOURS: usize = 5;

impl Lines {
    /// Renders the chart, or returns `None` if it has no values.
    pub(super) fn svg(&self) -> Option<String> {
        let values = self.series.iter().flat_map(|line| &line.values);
        let most = values.filter_map(|(_, value)| *value).reduce(f64::max)?;
        let mut svg = String::new();
        // Writing to a string cannot fail.
        self.write(&mut svg, &steps(most)).ok()?;
        Some(svg)
    }

    fn write(&self, svg: &mut String, ticks: &[f64]) -> fmt::Result {
        let title = self.title;
        writeln!(
            svg,
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\">\
             <title>{title}</title><style>{STYLE}</style>\
             <rect class=\"page\" width=\"{WIDTH}\" height=\"{HEIGHT}\"/>\
             <text class=\"title\" x=\"16\" y=\"26\">{title}</text>"
        )?;
        let top = ticks.last().copied().unwrap_or(1.0);
        self.axes(svg, ticks, top)?;
        for mark in &self.marks {
            let x = self.across(*mark);
            writeln!(
                svg,
                "<line class=\"mark\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{TOP}\" y2=\"{BOTTOM}\"/>"
            )?;
        }
        let mut x = LEFT;
        for (number, line) in self.series.iter().enumerate() {
            let (colour, end, name) = (number % COLOURS, x + 14.0, &line.name);
            writeln!(
                svg,
                "<line class=\"s{colour}\" stroke-width=\"3\" x1=\"{x}\" x2=\"{end}\" y1=\"48\" y2=\"48\"/>\
                 <text x=\"{}\" y=\"53\">{name}</text>",
                end + 5.0
            )?;
            x = end + 21.0 + 8.0 * name.chars().count() as f64;
            for part in line.values.split(|(_, value)| value.is_none()) {
                let points = part.iter().filter_map(|(at, value)| {
                    let y = BOTTOM - (*value)? / top * (BOTTOM - TOP);
                    Some(format!("{:.1},{y:.1}", self.across(*at)))
                });
                let points: Vec<String> = points.collect();
                if !points.is_empty() {
                    let points = points.join(" ");
                    writeln!(svg, "<polyline class=\"s{colour}\" points=\"{points}\"/>")?;
                }
            }
        }
        writeln!(svg, "</svg>")
    }

    fn axes(&self, svg: &mut String, ticks: &[f64], top: f64) -> fmt::Result {
        for tick in ticks {
            let y = BOTTOM - tick / top * (BOTTOM - TOP);
            writeln!(
                svg,
                "<line class=\"grid\" x1=\"{LEFT}\" x2=\"{RIGHT}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>\
                 <text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{tick}</text>",
                LEFT - 8.0,
                y + 4.0
            )?;
        }
        let minutes = self.seconds / 60.0;
        for tick in steps(minutes).iter().filter(|tick| **tick <= minutes) {
            writeln!(
                svg,
                "<text x=\"{:.1}\" y=\"{}\" text-anchor=\"middle\">{tick}</text>",
                self.across(tick * 60.0),
                BOTTOM + 18.0
            )?;
        }
        let (middle, unit) = (f64::midpoint(TOP, BOTTOM), self.unit);
        writeln!(
            svg,
            "<text transform=\"translate(20 {middle}) rotate(-90)\" text-anchor=\"middle\">{unit}</text>\
             <text x=\"{}\" y=\"{}\" text-anchor=\"middle\">minutes</text>",
            f64::midpoint(LEFT, RIGHT),
            HEIGHT - 10.0
        )
    }

    fn across(&self, second: f64) -> f64 {
        LEFT + second / self.seconds.max(f64::MIN_POSITIVE) * (RIGHT - LEFT)
    }
}

/// Returns ticks from 0 to at least `most`, in equal steps of 1, 2 or 5 times a power of ten.
fn steps(most: f64) -> Vec<f64> {
    let lattice = (-3..9).flat_map(|power| {
        let unit = 10_f64.powi(power);
        [unit, unit * 2.0, unit * 5.0]
    });
    let step = lattice.into_iter().find(|step| most / step <= STEPS);
    let step = step.unwrap_or(most).max(0.001);
    let mut ticks = vec![0.0];
    let mut count = 0.0;
    while ticks.last().is_some_and(|last| *last < most) {
        count += 1.0;
        // Round so that three steps of 0.1 print as 0.3.
        ticks.push((count * step * 1e3).round() / 1e3);
    }
    if ticks.len() == 1 {
        ticks.push(step);
    }
    ticks
}
