//! A connection as a subscriber, or with a request that waits.

use crate::connection::{Connection, encode};
use crate::reply::Reply;
use crate::text;

impl Connection {
    /// Sends a command such as `PSUBSCRIBE news.*`, with one name, and waits for its confirmation.
    pub fn subscribed(mut self, command: &str) -> Connection {
        let confirmation = self.command(command);
        assert!(matches!(confirmation.items(), Some([_, _, Reply::Integer(1..)])), "{command}: {confirmation}");
        self
    }

    /// Waits for a message, and returns its channel and its content, with a blank between them.
    pub fn next_message(&mut self) -> String {
        let message = self.next_reply();
        let Some([_, .., channel, content]) = message.items() else { panic!("{message} is no message") };
        [channel, content].map(|part| String::from_utf8_lossy(part.text().unwrap_or_default())).join(" ")
    }

    /// Sends a command without waiting for its reply. Blanks separate the arguments.
    pub fn begin(&mut self, line: &str) {
        let args = text::split_arguments(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        self.send(&encode(&args)).expect("the connection is open");
    }

    /// Waits for a reply or a message.
    pub fn next_reply(&mut self) -> Reply {
        Reply::parse(&self.read_raw().expect("the server sends a reply or a message"))
    }
}
