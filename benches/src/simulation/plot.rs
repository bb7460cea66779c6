//! Draws the CPU times over the number of members, on logarithmic axes.

use std::time::Duration;

use forebay_cluster::state::SUPPORTED_MEMBERS;
use plotters::prelude::*;

use super::Size;
use super::idle::Idle;

/// Width and height in pixels.
const PIXELS: (u32, u32) = (860, 440);
const FONT: (&str, u32) = ("sans-serif", 16);

/// The y axis reaches this multiple of the highest value, so that the legend covers no line.
const HEADROOM: f64 = 4.0;

/// A name, a colour that is safe for colour blindness (M. Okabe and K. Ito), and the CPU time.
type Line<'l> = (&'static str, RGBColor, &'l dyn Fn(&Size) -> Duration);

pub(super) fn svg(sizes: &[Size], idle: &Idle) -> String {
    let lines: [Line<'_>; 4] = [
        ("the leader's calls of one second (estimated)", RGBColor(213, 94, 0), &|size| idle.leader_with(size.members)),
        ("each member, for the repair of a zone", RGBColor(204, 121, 167), &|size| size.repair.cpu),
        ("each member, for the failover of a zone", RGBColor(0, 158, 115), &|size| size.failover.cpu),
        ("each member, for a join", RGBColor(0, 114, 178), &|size| size.join.cpu),
    ];
    let mut svg = String::new();
    draw(SVGBackend::with_string(&mut svg, PIXELS), sizes, &lines).expect("drawing into a string cannot fail");
    svg
}

fn draw(backend: SVGBackend<'_>, sizes: &[Size], lines: &[Line<'_>]) -> Result<(), Box<dyn std::error::Error>> {
    let point = |size: &Size, time: &dyn Fn(&Size) -> Duration| (size.members as f64, time(size).as_secs_f64() * 1e3);
    let points = || lines.iter().flat_map(|(_, _, time)| sizes.iter().map(|size| point(size, time)));
    let limit = SUPPORTED_MEMBERS as f64;
    let (left, right) = points().fold((10.0, limit), |(left, right): (f64, f64), (x, _)| (left.min(x), right.max(x)));
    let top = points().map(|(_, y)| y).fold(10.0, f64::max) * HEADROOM;
    let area = backend.into_drawing_area();
    area.fill(&WHITE)?;
    let mut chart = ChartBuilder::on(&area)
        .margin(24)
        .x_label_area_size(44)
        .y_label_area_size(72)
        .build_cartesian_2d((left..right).log_scale(), (1.0..top).log_scale())?;
    let label = |number: &f64| format!("{number:.0}");
    let mut mesh = chart.configure_mesh();
    mesh.max_light_lines(0).bold_line_style(BLACK.mix(0.1)).label_style(FONT).x_labels(4).y_labels(6);
    mesh.x_desc("members").y_desc("CPU time in ms").x_label_formatter(&label).y_label_formatter(&label).draw()?;
    chart.draw_series(LineSeries::new([(limit, 1.0), (limit, top)], BLACK.mix(0.6)))?;
    chart.draw_series([Text::new("largest supported size", (limit * 1.04, 1.8), FONT)])?;
    for (name, colour, time) in lines {
        let style = colour.stroke_width(2);
        let series = LineSeries::new(sizes.iter().map(|size| point(size, time)), style).point_size(3);
        chart.draw_series(series)?.label(*name).legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
    }
    let mut legend = chart.configure_series_labels();
    legend.position(SeriesLabelPosition::UpperLeft).label_font(FONT).draw()?;
    Ok(area.present()?)
}
