//! LATENCY: latency spikes by event, and the run times of commands.

mod graph;
mod report;

use std::sync::atomic::Ordering::Relaxed;

use crate::base::error::CommandError;
use crate::base::telemetry::latency::LatencyEvent;
use crate::base::telemetry::per_worker::{CommandTotals, upper_bound};
use crate::command::call::command::Command;
use crate::command::call::spec::{Categories, Flags, Spec};
use crate::command::call::{Call, Flow};
use crate::command::table::{Table, help};

const ADMIN: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE);
const TIPS: &[&str] = &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"];

pub(crate) const TABLE: &[Spec] = &[Spec::new("latency", -2, Flags::empty(), Categories::empty())
    .subcommands(&[
        Spec::new("doctor", 2, ADMIN, Categories::empty()).on_node(doctor).tips(TIPS).docs(
            "server",
            "2.8.13",
            "O(1)",
            "Explains the latency spikes, and suggests remedies.",
            "",
        ),
        Spec::new("graph", 3, ADMIN, Categories::empty()).on_node(draw).tips(TIPS).docs(
            "server",
            "2.8.13",
            "O(1)",
            "Draws the latency spikes of an event.",
            "event",
        ),
        help::row(Categories::empty(), "server", "2.8.13"),
        Spec::new("histogram", -2, ADMIN, Categories::empty()).on_node(histogram).tips(TIPS).docs(
            "server",
            "7.0.0",
            "O(N) where N is the number of commands with latency information being retrieved.",
            "Returns the cumulative distribution of the run times of commands.",
            "[command [command ...]]",
        ),
        Spec::new("history", 3, ADMIN, Categories::empty()).on_node(history).tips(TIPS).docs(
            "server",
            "2.8.13",
            "O(1)",
            "Returns the latency spikes of an event.",
            "event",
        ),
        Spec::new("latest", 2, ADMIN, Categories::empty()).on_node(latest).tips(TIPS).docs(
            "server",
            "2.8.13",
            "O(1)",
            "Returns the latest and the highest latency spike of each event.",
            "",
        ),
        Spec::new("reset", -2, ADMIN, Categories::empty())
            .on_node(reset)
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .docs(
                "server",
                "2.8.13",
                "O(1)",
                "Removes the latency spikes of some events, or of all.",
                "[event [event ...]]",
            ),
    ])
    .docs("server", "2.8.13", "Depends on subcommand.", "Reports latency spikes, and the run times of commands.", "")];

fn latest(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let events = call.node.telemetry.latency.all();
    call.reply.array(events.len());
    for (name, event) in events {
        let last = event.samples.back();
        call.reply.array(4);
        call.reply.bulk(name.as_bytes());
        call.reply.integer(last.map_or(0, |sample| sample.at));
        call.reply.integer(last.map_or(0, |sample| sample.millis) as i64);
        call.reply.integer(event.worst as i64);
    }
    Ok(Flow::Continue)
}

fn history(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let samples = event(call).map(|(_, event)| event.samples).unwrap_or_default();
    call.reply.array(samples.len());
    for sample in samples {
        call.reply.array(2);
        call.reply.integer(sample.at);
        call.reply.integer(sample.millis as i64);
    }
    Ok(Flow::Continue)
}

/// The event with exactly the name in argument 2.
fn event(call: &Call<'_>) -> Option<(&'static str, LatencyEvent)> {
    call.node.telemetry.latency.all().into_iter().find(|(name, _)| name.as_bytes() == call.arg(2))
}

fn reset(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let latency = &call.node.telemetry.latency;
    let named = |name: &str| call.args.iter().skip(2).any(|wanted| wanted.eq_ignore_ascii_case(name.as_bytes()));
    let forgotten = match call.args.len() {
        2 => latency.reset(|_| true),
        _ => latency.reset(named),
    };
    call.reply.integer(forgotten as i64);
    Ok(Flow::Continue)
}

fn draw(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let (name, event) = event(call)
        .ok_or_else(|| CommandError::from(format!("ERR No samples available for event '{}'", call.text(2))))?;
    let drawing = graph::draw(name, &event, call.now / 1000);
    call.reply.verbatim("txt", drawing.as_bytes());
    Ok(Flow::Continue)
}

fn doctor(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let is_on = call.node.settings.latency_monitor_threshold.load(Relaxed) > 0;
    let report = report::report(&call.node.telemetry.latency.all(), is_on);
    call.reply.verbatim("txt", report.as_bytes());
    Ok(Flow::Continue)
}

fn histogram(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let totals = |command: &&Command| (command.full_name, call.node.telemetry.workers.totals(command.id));
    let is_on = call.node.settings.latency_tracking.load(Relaxed);
    let with_calls: Vec<_> = wanted(call).iter().map(totals).filter(|(_, totals)| is_on && totals.calls > 0).collect();
    call.reply.map(with_calls.len());
    for (name, totals) in with_calls {
        call.reply.bulk(name.as_bytes());
        distribution(call, &totals);
    }
    Ok(Flow::Continue)
}

/// The commands in the arguments, with their subcommands. Without arguments, all commands.
fn wanted(call: &Call<'_>) -> Vec<&'static Command> {
    let table = Table::get();
    match call.args.len() {
        2 => table.all().collect(),
        _ => {
            let named = call.args.iter().skip(2).filter_map(|name| table.by_full_name(name));
            named.flat_map(|command| std::iter::once(command).chain(&command.subcommands)).collect()
        }
    }
}

/// Writes the cumulative distribution of a command's run times. For each bucket with calls, the
/// reply has the bucket's upper bound in microseconds, and the number of calls up to that bound.
fn distribution(call: &mut Call<'_>, totals: &CommandTotals) {
    let mut sum = 0;
    let filled: Vec<_> = (0..)
        .zip(totals.histogram)
        .filter(|(_, count)| *count > 0)
        .map(|(bucket, count)| {
            sum += count;
            (upper_bound(bucket), sum)
        })
        .collect();
    call.reply.map(2);
    call.reply.field("calls").integer(totals.calls as i64);
    call.reply.field("histogram_usec").map(filled.len());
    for (below, calls) in filled {
        call.reply.integer(below as i64);
        call.reply.integer(calls as i64);
    }
}
