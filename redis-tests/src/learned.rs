//! A client of `FOREBAY.QUERY`.

use std::time::Duration;

use crate::connection::Connection;
use crate::process::eventually;
use crate::reply::Reply;

/// Learning takes a tenth of the time, so it is slow on a busy machine.
pub const LEARNING_TIME: Duration = Duration::from_secs(120);

/// A reply to `FOREBAY.QUERY`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The columns and the rows are JSON.
    Rows {
        digest: String,
        columns: String,
        rows: String,
    },
    Bypass {
        effect: String,
        pause_ms: u64,
        reason: String,
    },
    Error(String),
}

impl Answer {
    pub fn of(reply: &Reply) -> Answer {
        let Some([kind, first, second, third]) = reply.items() else { return Answer::Error(reply.words()) };
        match &*kind.words() {
            "rows" => Answer::Rows { digest: first.words(), columns: second.words(), rows: third.words() },
            "bypass" => {
                let pause_ms = second.words().parse().expect("a number");
                Answer::Bypass { effect: first.words(), pause_ms, reason: third.words() }
            }
            _ => panic!("{reply} is no answer"),
        }
    }

    pub fn rows(&self) -> Option<&str> {
        if let Answer::Rows { rows, .. } = self { Some(rows) } else { None }
    }

    /// The reason, if it holds for a while.
    pub fn refusal(&self) -> Option<&str> {
        if let Answer::Bypass { pause_ms: 1.., reason, .. } = self { Some(reason) } else { None }
    }
}

impl Connection {
    /// Sends a text or a digest, with a JSON array of parameters.
    pub fn query(&mut self, sql: &str, parameters: &str) -> Answer {
        Answer::of(&Reply::parse(&self.call(&["FOREBAY.QUERY", sql, parameters]).expect("the node replies")))
    }

    /// Repeats the queries until each is cached or refused, and returns their last answers.
    #[track_caller]
    pub fn learn(&mut self, queries: &[(&str, &str)]) -> Vec<Answer> {
        let mut answers = Vec::new();
        let are_decided = eventually(LEARNING_TIME, || {
            answers = queries.iter().map(|(sql, parameters)| self.query(sql, parameters)).collect();
            answers.iter().all(|answer| answer.rows().or(answer.refusal()).is_some())
        });
        assert!(are_decided, "{answers:?}\n{}", self.command("FOREBAY.QUERIES"));
        answers
    }

    /// Repeats the query until it is cached, and returns its rows.
    #[track_caller]
    pub fn await_rows(&mut self, sql: &str, parameters: &str) -> String {
        let answer = self.learn(&[(sql, parameters)]).remove(0);
        answer.rows().unwrap_or_else(|| panic!("{sql}: {answer:?}")).to_owned()
    }

    /// Repeats the query until it is refused, and returns the reason. No answer before it may have rows.
    #[track_caller]
    pub fn await_refusal(&mut self, sql: &str, parameters: &str) -> String {
        let answer = self.learn(&[(sql, parameters)]).remove(0);
        answer.refusal().unwrap_or_else(|| panic!("{sql}: {answer:?}")).to_owned()
    }
}
