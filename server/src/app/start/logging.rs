//! Sets up the log: lines on standard error, as text or as JSON.

use std::fmt::{Debug, Write};
use std::io;
use std::io::IsTerminal;

use tracing::Level;
use tracing::field::Field;
use tracing::subscriber::{SetGlobalDefaultError, set_global_default};
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{Layer, fmt};

use crate::app::config::{LogConfig, LogFormat};

/// Sets up the process's log. Must be called once.
///
/// # Errors
/// If the process already has a log.
pub fn start(config: LogConfig) -> Result<(), SetGlobalDefaultError> {
    // Libraries log only warnings and errors, unless the level is `trace`.
    let others = if config.level == Level::TRACE { Level::TRACE } else { config.level.min(Level::WARN) };
    // The Raft library would warn many times a second about each node that is down, and report an
    // error for each node that joins. The HTTP/2 library warns about the calls that were cancelled
    // while this node was suspended. So both are logged only at the levels `debug` and `trace`.
    // `forebay_cluster` logs the relevant events once.
    let noisy = if config.level >= Level::DEBUG { LevelFilter::from(others) } else { LevelFilter::OFF };
    let targets = [("forebay", config.level.into()), ("openraft", noisy), ("h2", noisy)];
    let filter = Targets::new().with_default(others).with_targets(targets);
    // Reporting a failed write on stderr would panic after the terminal has closed.
    let lines = fmt::layer().log_internal_errors(false).with_writer(io::stderr).with_ansi(io::stderr().is_terminal());
    let layer = match config.format {
        LogFormat::Text => lines.with_target(false).fmt_fields(debug_fn(write_field).delimited(" ")).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).with_span_list(false).boxed(),
    };
    set_global_default(tracing_subscriber::registry().with(layer.with_filter(filter)))
}

/// Writes the message or a field of a text line. All of them pass here, so no key, name or database
/// error can end the line and forge another one. JSON has its own escapes.
fn write_field(line: &mut Writer<'_>, field: &Field, value: &dyn Debug) -> std::fmt::Result {
    if field.name() != "message" {
        write!(line, "{}=", field.name())?;
    }
    write_escaped(line, &format!("{value:?}"))
}

fn write_escaped(line: &mut impl Write, text: &str) -> std::fmt::Result {
    text.replace("\n  hint: ", "; hint: ").chars().try_for_each(|character| match character {
        '\u{2028}' | '\u{2029}' => write!(line, "{}", character.escape_default()),
        _ if character.is_control() => write!(line, "{}", character.escape_default()),
        _ => line.write_char(character),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_can_end_a_line() {
        let mut line = String::new();
        write_escaped(&mut line, "é\r\nERROR \u{1b}[2J\u{85}\u{2028}\n  hint: retry").expect("it is written");
        assert_eq!(line, r"é\r\nERROR \u{1b}[2J\u{85}\u{2028}; hint: retry");
    }
}
