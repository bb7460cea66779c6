//! A report as one HTML page, which loads nothing else.

use super::report::{Figure, Limit, Measure, Report};

/// With more columns than this, the name of a measure stands above its figures.
const CASES_BESIDE_LABEL: usize = 5;

const STYLE: &str = "\
body{font:16px/1.5 system-ui,sans-serif;color:#1a1a1a;background:#fff;max-width:56rem;margin:2rem auto;padding:0 1rem}\
table{border-collapse:collapse;width:100%;font-size:14px}th,td{padding:.3rem .4rem;border-bottom:1px solid #ddd}\
td,thead th{text-align:right;white-space:nowrap}tr>:first-child{text-align:left;font-weight:400;white-space:normal}\
.above{border:0;padding-bottom:0}.above small{display:inline;margin-left:1rem}\
small{display:block;color:#555}.missed{color:#a40000;font-weight:700}.wide{overflow-x:auto}svg{max-width:100%;height:auto}";

pub(super) fn page(report: &Report) -> String {
    let Report { name, title, hypothesis, set_up, plots, .. } = report;
    let verdict: String = report.verdict().iter().map(|sentence| format!("<p>{}</p>\n", escape(sentence))).collect();
    let set_up: String = set_up.iter().map(|fact| format!("<li>{}</li>\n", escape(fact))).collect();
    let plots: String = plots.iter().map(|plot| format!("<h3>{}</h3>\n{}", plot.title, plot.svg())).collect();
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>Forebay: {title}</title>\n<style>{STYLE}</style>\n\
         <h1>{title}</h1>\n<p><code>cargo run --release -p forebay-benches -- experiment {name}</code></p>\n\
         <h2>Hypothesis</h2>\n<p>{hypothesis}</p>\n<h2>Verdict</h2>\n{verdict}<h2>Set-up</h2>\n<ul>\n{set_up}</ul>\n\
         <h2>Figures</h2>\n<div class=\"wide\">{}</div>\n{plots}</html>\n",
        table(&report.figures)
    )
}

/// A row for each measure, and a column for each case. A figure beyond a limit is marked.
fn table(figures: &[Figure]) -> String {
    let cases = distinct(figures.iter().map(|figure| &figure.case));
    let heads: String = cases.iter().map(|case| format!("<th>{}</th>", case.replace('_', " "))).collect();
    let row = |measure: Measure| {
        let find = |case: &String| figures.iter().find(|figure| figure.measure == measure && figure.case == *case);
        let of_row: Vec<Option<&Figure>> = cases.iter().map(|case| find(case)).collect();
        // Limits that all cases share stand once, below the name of the measure.
        let shared = distinct(of_row.iter().flatten().map(|figure| limits(figure)));
        let cells: String = of_row.iter().map(|figure| cell(*figure, shared.len() > 1)).collect();
        let below = if let [limits] = &shared[..] { limits } else { "" };
        if cases.len() > CASES_BESIDE_LABEL {
            let head = format!("<th class=\"above\" colspan=\"{}\">{}{below}</th>", cases.len() + 1, measure.label);
            format!("<tr>{head}</tr>\n<tr><td></td>{cells}</tr>\n")
        } else {
            format!("<tr><th>{}{below}</th>{cells}</tr>\n", measure.label)
        }
    };
    let rows: String = distinct(figures.iter().map(|figure| figure.measure)).into_iter().map(row).collect();
    format!("<table>\n<thead><tr><th></th>{heads}</tr></thead>\n{rows}</table>")
}

fn cell(figure: Option<&Figure>, with_limits: bool) -> String {
    let Some(figure) = figure else { return "<td></td>".to_owned() };
    let shown = figure.measure.unit.show(figure.value);
    let is_missed = figure.limits().iter().any(|(_, limit)| limit.is_some_and(|limit| !limit.admits(figure.value)));
    let shown = if is_missed { format!("<span class=\"missed\">✗ {shown}</span>") } else { shown };
    format!("<td>{shown}{}</td>", if with_limits { limits(figure) } else { String::new() })
}

fn limits(figure: &Figure) -> String {
    let show = |(level, limit): (&str, Option<Limit>)| {
        Some(format!("<small>{level}: {}</small>", limit?.show(figure.measure.unit)))
    };
    figure.limits().into_iter().filter_map(show).collect()
}

/// The different items, in the order in which they first occur.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = Vec::new();
    for item in items {
        if !seen.contains(&item) {
            seen.push(item);
        }
    }
    seen
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiment::report::tests::with_wait;

    #[test]
    fn a_page_has_all_parts_and_marks_only_a_missed_figure() {
        let missed = page(&with_wait(2.5));
        for part in ["It heals.", "Goals are missed", "<li>3 &lt; 4</li>", "goal: at most 2 s", "✗ 2.5 s"] {
            assert!(missed.contains(part), "{part} is not in {missed}");
        }
        assert!(!page(&with_wait(1.5)).contains('✗'));
    }
}
