//! LATENCY DOCTOR: explains the spikes.

use crate::base::telemetry::latency::LatencyEvent;

/// Advice for the spikes of an event.
fn advice(event: &str) -> &'static str {
    match event {
        "command" => {
            "SLOWLOG GET lists slow commands. CONFIG SET slowlog-log-slower-than sets the threshold in microseconds."
        }
        "fast-command" => {
            "A command that is usually fast took long, probably because the machine was busy. Look for swapping and busy processes."
        }
        "expire-cycle" => "Many keys expire at the same time: give their groups a ttl_jitter.",
        _ => "LATENCY GRAPH shows when the spikes occurred.",
    }
}

/// The report on all events. `is_on` is true if spikes are recorded now.
pub(super) fn report(events: &[(&'static str, LatencyEvent)], is_on: bool) -> String {
    if events.is_empty() {
        return if is_on {
            "No spikes were recorded since the start or the last LATENCY RESET.\n".to_owned()
        } else {
            "Spikes are not recorded. CONFIG SET latency-monitor-threshold <milliseconds> starts recording them.\n"
                .to_owned()
        };
    }
    let described =
        events.iter().enumerate().map(|(at, (name, event))| format!("{}. {}", at + 1, describe(name, event)));
    described.collect()
}

fn describe(name: &str, event: &LatencyEvent) -> String {
    let count = event.samples.len().max(1) as u64;
    let mean = event.samples.iter().map(|sample| sample.millis).sum::<u64>() / count;
    let deviation = event.samples.iter().map(|sample| sample.millis.abs_diff(mean)).sum::<u64>() / count;
    let span = event.samples.back().zip(event.samples.front()).map_or(0, |(last, first)| last.at - first.at);
    format!(
        "{name}: {} spikes within {span} s, {mean} ms on average (mean deviation {deviation} ms), the worst ever {} ms.\n   {}\n",
        event.samples.len(),
        event.worst,
        advice(name),
    )
}

#[cfg(test)]
mod tests {
    use crate::base::telemetry::latency::LatencySample;

    use super::*;

    #[test]
    fn a_report_has_a_paragraph_for_each_event() {
        let samples = [(5, 100), (15, 300)].map(|(at, millis)| LatencySample { at, millis });
        let event = LatencyEvent { samples: samples.into_iter().collect(), worst: 900 };
        let report = report(&[("command", event)], true);
        assert!(report.starts_with(
            "1. command: 2 spikes within 10 s, 200 ms on average (mean deviation 100 ms), the worst ever 900 ms."
        ));
        assert!(report.contains("SLOWLOG"));
    }

    #[test]
    fn a_report_without_events_says_whether_spikes_are_recorded() {
        assert!(report(&[], false).contains("latency-monitor-threshold"));
        assert!(report(&[], true).starts_with("No spike"));
    }
}
