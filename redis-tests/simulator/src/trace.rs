//! The log of a run: the lines of all nodes, the faults and the requests, and a digest of them.

use std::cell::{Cell, RefCell};
use std::fmt::Display;

use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use xxhash_rust::xxh3::Xxh3;

use crate::system::now;

/// The error by which a node reports lost keys.
const LOSS: &str = "have lost their last up-to-date copy";

thread_local! {
    /// The machine that runs. Empty while a crashed process is dropped.
    static HERE: Cell<&'static str> = const { Cell::new("") };
    static DIGEST: RefCell<Xxh3> = const { RefCell::new(Xxh3::new()) };
    static SHOWS_REQUESTS: Cell<bool> = const { Cell::new(false) };
    static HAS_LOSS: Cell<bool> = const { Cell::new(false) };
}

struct Lines;

pub(crate) fn start(shows_requests: bool) {
    SHOWS_REQUESTS.set(shows_requests);
    tracing_subscriber::registry().with(Targets::new().with_target("forebay", Level::INFO)).with(Lines).init();
}

pub(crate) fn enter(name: &'static str) {
    HERE.set(name);
}

pub(crate) fn muted(work: impl FnOnce()) {
    let name = HERE.take();
    work();
    HERE.set(name);
}

pub(crate) fn request(text: impl Display) {
    write(text, SHOWS_REQUESTS.get());
}

pub(crate) fn digest() -> u64 {
    DIGEST.with_borrow(Xxh3::digest)
}

/// True if a node has logged a loss.
pub(crate) fn has_loss() -> bool {
    HAS_LOSS.get()
}

fn write(text: impl Display, is_shown: bool) {
    let line = format!("{:8.3} {:3} {text}\n", now().as_secs_f64(), HERE.get());
    DIGEST.with_borrow_mut(|digest| digest.update(line.as_bytes()));
    if is_shown {
        eprint!("{line}");
    }
}

impl<S: Subscriber> Layer<S> for Lines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = format!("{:5} ", event.metadata().level());
        if !HERE.get().is_empty() && DefaultFields::new().format_fields(Writer::new(&mut text), event).is_ok() {
            HAS_LOSS.set(HAS_LOSS.get() || text.contains(LOSS));
            write(text, true);
        }
    }
}
