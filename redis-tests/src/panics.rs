//! Injects panics into a node, and fails a test whose node has any other panic.

use crate::connection::Connection;
use crate::reply::Reply;

/// More panics than a test can cause.
pub const ALWAYS: u32 = 1_000_000;

impl Connection {
    /// Makes a task or a fail point panic this many times. Waits until the task has started.
    ///
    /// # Panics
    /// When the node does not know the name.
    pub fn inject_panics(&mut self, name: &str, times: u32) {
        self.await_reply(&format!("DEBUG FAIL {name} {times}"), &Reply::ok());
    }

    /// How often a task has failed.
    pub fn failures_of(&mut self, task: &str) -> u64 {
        let field = format!("task_{}_failures", task.replace('-', "_"));
        self.info("forebay", &field).map_or(0, |count| count.parse().expect("a number"))
    }
}

/// Checks the output of a process that has ended. A node survives most panics, so a test could pass
/// in spite of one.
///
/// # Panics
/// When the output has a panic that was not injected, unless the test has failed already.
pub fn assert_none(process: &str, output: &str) {
    let is_unexpected = |line: &&str| line.contains(" panicked at ") && !line.contains("injected by DEBUG FAIL");
    let found: Vec<_> = output.lines().skip_while(|line| !is_unexpected(line)).take(3).collect();
    if !found.is_empty() {
        eprintln!("{}", found.join("\n"));
        assert!(std::thread::panicking(), "{process} has printed a panic");
    }
}

#[cfg(test)]
mod tests {
    use crate::server::Target;

    #[test]
    #[should_panic(expected = "forebay has printed a panic")]
    fn a_panic_in_the_log_of_a_node_fails_its_test() {
        Target::Forebay.start().connect().command("DEBUG LOG \"thread 'main' panicked at here\"");
    }
}
