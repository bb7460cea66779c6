//! Line plots of a report, drawn as SVG.

use plotters::prelude::*;
use serde::Serialize;

use super::report::three_digits;

/// Width and height in pixels.
const SIZE: (u32, u32) = (860, 320);

/// These colours can be told apart with all common kinds of colour blindness (M. Okabe and K. Ito).
const COLOURS: [RGBColor; 4] =
    [RGBColor(0, 114, 178), RGBColor(213, 94, 0), RGBColor(0, 158, 115), RGBColor(204, 121, 167)];

/// The y axis reaches this multiple of the highest value, so that the legend covers no line.
const HEADROOM: f64 = 1.45;

#[derive(Serialize)]
pub(super) struct Plot {
    pub(super) title: &'static str,
    x: &'static str,
    y: &'static str,
    lines: Vec<Line>,
}

#[derive(Serialize)]
struct Line {
    name: String,
    points: Vec<(f64, f64)>,
}

impl Plot {
    /// `x` and `y` are the labels of the axes.
    pub(super) fn new(title: &'static str, x: &'static str, y: &'static str) -> Plot {
        Plot { title, x, y, lines: Vec::new() }
    }

    pub(super) fn add(&mut self, name: &str, points: impl IntoIterator<Item = (f64, f64)>) {
        let rounded = |number: f64| (number * 1e4).round() / 1e4;
        let points = points.into_iter().map(|(x, y)| (rounded(x), rounded(y))).collect();
        self.lines.push(Line { name: name.to_owned(), points });
    }

    pub(super) fn svg(&self) -> String {
        let mut svg = String::new();
        self.draw(SVGBackend::with_string(&mut svg, SIZE)).expect("drawing into a string cannot fail");
        svg
    }

    fn draw(&self, backend: SVGBackend<'_>) -> Result<(), Box<dyn std::error::Error>> {
        let points = || self.lines.iter().flat_map(|line| &line.points);
        let left = points().map(|point| point.0).reduce(f64::min).unwrap_or(0.0);
        let right = points().map(|point| point.0).fold(left, f64::max);
        let bottom = points().map(|point| point.1).fold(0.0, f64::min);
        let top = points().map(|point| point.1).fold(0.0, f64::max) * HEADROOM;
        let wide = |from: f64, to: f64| from..if to > from { to } else { from + 1.0 };
        let area = backend.into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin(12)
            .x_label_area_size(44)
            .y_label_area_size(72)
            .build_cartesian_2d(wide(left, right), wide(bottom, top))?;
        let label = |number: &f64| three_digits(*number);
        let mut mesh = chart.configure_mesh();
        mesh.max_light_lines(0).bold_line_style(BLACK.mix(0.1)).label_style(("sans-serif", 15));
        mesh.x_desc(self.x).y_desc(self.y).x_label_formatter(&label).y_label_formatter(&label).y_labels(6).draw()?;
        for (line, colour) in self.lines.iter().zip(COLOURS.into_iter().cycle()) {
            let style = colour.stroke_width(2);
            let drawn = chart.draw_series(LineSeries::new(line.points.iter().copied(), style))?;
            drawn.label(&line.name).legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
        }
        let mut legend = chart.configure_series_labels();
        legend.position(SeriesLabelPosition::UpperRight).label_font(("sans-serif", 15));
        legend.background_style(WHITE.mix(0.85)).draw()?;
        Ok(area.present()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plot_has_its_labels_even_if_all_values_are_zero() {
        let mut plot = Plot::new("Errors", "seconds", "failed requests");
        plot.add("leader", [(0.0, 0.0), (1.0, 0.0)]);
        let svg = plot.svg();
        assert!(
            ["<svg", "seconds", "failed requests", "leader", "<polyline"].iter().all(|part| svg.contains(part)),
            "{svg}"
        );
    }
}
