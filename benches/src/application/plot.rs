//! Draws Postgres' CPU time on each route as a bar.

use plotters::coord::Shift;
use plotters::prelude::*;

use super::report::Comparison;
use super::stage::Route;

/// The sizes in pixels. Two panels stand side by side.
const PANEL_WIDTH: i32 = 430;
const LINE: i32 = 26;
const LABEL_WIDTH: i32 = 170;
const LONGEST_BAR: f64 = 190.0;
const FONT: (&str, u32) = ("sans-serif", 16);

pub(super) fn svg(comparisons: &[Comparison]) -> String {
    let (rows, lines) = (comparisons.len().div_ceil(2), comparisons.first().map_or(0, |it| it.routes.len() + 2));
    let mut svg = String::new();
    let backend = SVGBackend::with_string(&mut svg, (2 * PANEL_WIDTH as u32, (rows * lines + 1) as u32 * LINE as u32));
    draw(&backend.into_drawing_area(), comparisons, rows).expect("drawing into a string cannot fail");
    svg
}

fn draw(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    comparisons: &[Comparison],
    rows: usize,
) -> Result<(), Box<dyn std::error::Error>> {
    area.fill(&WHITE)?;
    let panels = area.titled("Postgres' CPU time, compared with no cache", (FONT.0, 20))?.split_evenly((rows, 2));
    for (panel, comparison) in panels.iter().zip(comparisons) {
        panel.draw(&Text::new(
            comparison.title.as_str(),
            (LINE / 2, LINE / 2),
            FONT.into_font().style(FontStyle::Bold),
        ))?;
        let shares = Vec::from_iter(
            comparison.routes.iter().filter_map(|(route, turns)| Some((route, comparison.share(turns)?.median))),
        );
        let scale = LONGEST_BAR / shares.iter().map(|(_, share)| *share).fold(1.0, f64::max);
        for ((route, share), line) in shares.into_iter().zip(1..) {
            let (top, end) = (line * LINE + LINE / 2, LABEL_WIDTH + (share * scale) as i32);
            let colour = if matches!(route, Route::Direct | Route::Aside) {
                RGBColor(150, 150, 150)
            } else {
                RGBColor(0, 114, 178)
            };
            panel.draw(&Text::new(route.to_string(), (LINE / 2, top + 4), FONT))?;
            panel.draw(&Rectangle::new([(LABEL_WIDTH, top), (end, top + LINE - 8)], colour.filled()))?;
            panel.draw(&Text::new(format!("{:.0} %", 100.0 * share), (end + 6, top + 4), FONT))?;
        }
    }
    Ok(area.present()?)
}
