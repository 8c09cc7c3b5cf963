//! Renders grouped bar charts with a logarithmic axis as SVG.

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::pair::Failure;

/// Where the bars start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Run {
    /// At the tick below the smallest value.
    Log,
    /// At a ratio of 1, so that smaller ratios point down.
    Ratio,
}

/// A bar chart. The unit of its values is given in `title` or `unit`.
#[derive(Clone, Debug)]
pub(crate) struct Bars {
    pub(crate) title: &'static str,
    /// The label of the vertical axis.
    pub(crate) unit: &'static str,
    pub(crate) run: Run,
    /// The label of the horizontal axis.
    pub(crate) groups_are: &'static str,
    pub(crate) groups: Vec<String>,
    /// Each series' name and its value for each group, if measured.
    pub(crate) series: Vec<(String, Vec<Option<f64>>)>,
    /// The command that reproduces the results.
    pub(crate) command: String,
}

/// The colours of the series, which are legible on white and on black.
const COLOURS: [RGBColor; 4] = [
    RGBColor(0x2f, 0x81, 0xf7),
    RGBColor(0xd9, 0x82, 0x2b),
    RGBColor(0x3f, 0xa4, 0x5b),
    RGBColor(0xa3, 0x71, 0xf7),
];

/// Inverts the background, the text and the lines on a dark page.
const DARK: &str = "<style>@media(prefers-color-scheme:dark){\
[fill='#FFFFFF']{fill:#0d1117}text{fill:#e6edf3}[stroke='#000000']{stroke:#e6edf3}}</style>";

impl Bars {
    /// Renders the chart, or returns `None` if it has no values or one that is not positive.
    pub(crate) fn svg(&self) -> Result<Option<String>, Failure> {
        let values = self.series.iter().flat_map(|(_, values)| values).flatten();
        let Some(ticks) = ticks(self.run, values.copied().collect()) else {
            return Ok(None);
        };
        let mut svg = String::new();
        self.draw(SVGBackend::with_string(&mut svg, (760, 400)), ticks)?;
        Ok(Some(svg.replace("</svg>", &format!("{DARK}</svg>"))))
    }

    fn draw(&self, backend: SVGBackend<'_>, mut ticks: Vec<f64>) -> Result<(), Failure> {
        let font = |size: u32| TextStyle::from(("sans-serif", size));
        let page = backend.into_drawing_area();
        page.fill(&WHITE)?;
        page.draw_text(self.title, &font(20), (16, 12))?;
        page.draw_text(&self.command, &font(13), (16, 382))?;

        let (low, high) = (ticks[0], ticks[ticks.len() - 1]);
        let foot = if self.run == Run::Ratio { 1.0 } else { low };
        // Leave room for the labels of bars that point down.
        let low = if low < foot { low * 0.8 } else { low };
        // A crowded axis labels only the powers of ten.
        if ticks.len() > 9 {
            ticks.retain(|tick| (tick.log10() - tick.log10().round()).abs() < 1e-9);
        }
        // A bar is two units wide, and each group has a gap of one unit on either side.
        let width = 2 * self.series.len() + 2;
        let end = width * self.groups.len();
        let middles = (width / 2..end).step_by(width).collect();
        let mut chart = ChartBuilder::on(&page)
            .margin(16)
            .margin_top(76)
            .margin_bottom(28)
            .x_label_area_size(44)
            .y_label_area_size(60)
            .build_cartesian_2d(
                (0..end).with_key_points(middles),
                (low..high).log_scale().with_key_points(ticks),
            )?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .label_style(font(16))
            .x_desc(self.groups_are)
            .y_desc(self.unit)
            .x_label_formatter(&|x| self.groups[x / width].clone())
            .y_label_formatter(&|y| figure(*y))
            .draw()?;

        let mut legend = 76;
        for (number, (name, values)) in self.series.iter().enumerate() {
            let colour = COLOURS[number % COLOURS.len()].filled();
            page.draw(&Rectangle::new([(legend, 42), (legend + 12, 54)], colour))?;
            page.draw_text(name, &font(16), (legend + 17, 43))?;
            legend += 36 + 7 * i32::try_from(name.len())?;
            for (group, value) in values.iter().enumerate() {
                let Some(value) = *value else { continue };
                let x = group * width + 2 * number + 2;
                let mut bar = Rectangle::new([(x - 1, foot), (x + 1, value)], colour);
                bar.set_margin(0, 0, 1, 1);
                // Put the label just past the end of the bar, whether it points up or down.
                let beyond = if value < foot { 8 } else { -8 };
                let style = font(13).pos(Pos::new(HPos::Center, VPos::Center));
                let label = Text::new(figure(value), (0, beyond), style);
                let area = chart.plotting_area();
                area.draw(&bar)?;
                area.draw(&(EmptyElement::at((x, value)) + label))?;
            }
        }
        Ok(page.present()?)
    }
}

/// Returns ticks at 1, 2 and 5 times the powers of ten that enclose all bars. plotters would choose
/// no ticks below the first power of ten on the axis.
fn ticks(run: Run, mut values: Vec<f64>) -> Option<Vec<f64>> {
    values.extend((run == Run::Ratio && !values.is_empty()).then_some(1.0));
    values.sort_by(f64::total_cmp);
    let (low, high) = (values.first()?, values.last()?);
    let steps = |exponent| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(exponent));
    let all: Vec<f64> = (-6..12).flat_map(steps).collect();
    let first = all.iter().rposition(|tick| tick <= low)?;
    let last = all.iter().position(|tick| tick > high)?;
    Some(all[first..=last].to_vec())
}

/// Formats a value compactly, with a `k` suffix from 10,000 upwards.
fn figure(value: f64) -> String {
    let (value, thousands) = if value >= 10_000.0 {
        (value / 1_000.0, "k")
    } else {
        (value, "")
    };
    let decimals = match value {
        small if small < 1.0 => 2,
        middle if middle < 10.0 => 1,
        _ => 0,
    };
    let text = format!("{value:.decimals$}");
    let text = if decimals > 0 {
        text.trim_end_matches('0').trim_end_matches('.')
    } else {
        &text
    };
    format!("{text}{thousands}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bars() -> Bars {
        Bars {
            title: "Calls & more",
            unit: "ratio",
            run: Run::Ratio,
            groups_are: "in flight",
            groups: vec!["1".to_owned(), "256".to_owned()],
            series: vec![
                ("tonic".to_owned(), vec![Some(2.5), Some(12.0)]),
                ("TLS".to_owned(), vec![None, Some(0.5)]),
            ],
            command: "quicraft-bench rpc".to_owned(),
        }
    }

    #[test]
    fn every_value_has_a_labelled_bar() {
        let svg = bars().svg().unwrap().unwrap().replace('\n', "");
        // Three bars, two legend swatches and the background.
        assert_eq!(svg.matches("<rect").count(), 6);
        for shown in [
            ">2.5<",
            ">12<",
            ">0.5<",
            "Calls &amp; more",
            "quicraft-bench rpc",
            "dark",
        ] {
            assert!(svg.contains(shown), "{shown} in {svg}");
        }
        assert_eq!(svg.matches("<svg").count(), svg.matches("</svg>").count());
    }

    #[test]
    fn without_values_there_is_no_plot() {
        let mut bars = bars();
        bars.series.clear();
        assert_eq!(bars.svg().unwrap(), None);
        assert_eq!(ticks(Run::Log, vec![0.0, 1.0]), None);
    }

    #[test]
    fn ticks_are_round_and_enclose_all_bars() {
        let of = |run, values: &[f64]| ticks(run, values.to_vec()).unwrap();
        assert_eq!(of(Run::Log, &[110.0, 30.0]), [20.0, 50.0, 100.0, 200.0]);
        assert_eq!(of(Run::Ratio, &[3.0]), [1.0, 2.0, 5.0]);
        assert_eq!(of(Run::Ratio, &[0.6]), [0.5, 1.0, 2.0]);
        let mut crowded = bars();
        crowded.series[0].1[0] = Some(110_000.0);
        let svg = crowded.svg().unwrap().unwrap();
        assert!(svg.contains("\n10k\n") && !svg.contains("\n20k\n"), "{svg}");
    }

    #[test]
    fn figures_are_short() {
        let shown = [0.051, 0.5, 2.0, 2.54, 97.6, 9_999.0, 61_400.0].map(figure);
        assert_eq!(shown, ["0.05", "0.5", "2", "2.5", "98", "9999", "61k"]);
    }
}
