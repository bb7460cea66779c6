//! The workloads, and their requests.

use std::fmt;

use clap::ValueEnum;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::load::replies::Wire;
use crate::load::tape::Tape;
use crate::load::workload::{Kind, Workload, Writer, name, resp};

pub(super) const KEYS: usize = 100_000;
pub(super) const VALUE_BYTES: usize = 64;

/// The operations on a tape. No round of one client reaches its end.
const OPERATIONS: usize = 1 << 18;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Work {
    Set,
    /// 95 % GETs and 5 % SETs.
    Reads,
    /// MULTI, INCR, PEXPIRE and EXEC, as in a rate limiter.
    Transactions,
    /// Jobs of BullMQ, which sends no WAIT.
    Bullmq,
    /// A SET and a FLUSHDB, as in a test suite.
    Flush,
    /// EVAL with a new text each time.
    Eval,
}

#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) work: Work,
    pub(super) clients: usize,
    pub(super) pipeline: usize,
}

impl Work {
    pub(super) fn loads(self) -> impl Iterator<Item = Load> {
        let count = match self {
            Work::Flush | Work::Eval => 1,
            Work::Bullmq => 2,
            Work::Set | Work::Reads => 3,
            Work::Transactions => 4,
        };
        let points = [(1, 1), (50, 1), (50, 16), (1, 1000)].into_iter().take(count);
        points.map(move |(clients, pipeline)| Load { work: self, clients, pipeline })
    }

    /// Appends an operation that writes, and returns the number of its replies.
    fn write(self, writer: &Writer, number: usize, out: &mut Vec<u8>) -> u64 {
        let key = &name(Kind::Counters, number % KEYS);
        let script = format!("return redis.call('set', KEYS[1], '{number}')");
        let commands: &[&[&[u8]]] = match self {
            Work::Transactions => &[&[b"MULTI"], &[b"INCR", key], &[b"PEXPIRE", key, b"600000"], &[b"EXEC"]],
            Work::Flush => &[&[b"SET", key, b"1"], &[b"FLUSHDB"]],
            Work::Eval => &[&[b"EVAL", script.as_bytes(), b"1", key]],
            Work::Set | Work::Reads | Work::Bullmq => {
                writer.request(Workload::Set, &[number % KEYS], out);
                return 1;
            }
        };
        for command in commands {
            resp(out, command);
        }
        commands.len() as u64
    }
}

impl Load {
    /// Each request of the tape is a whole pipeline. If it `waits`, WAIT follows each that writes.
    pub(super) fn tape(self, waits: bool) -> Tape {
        let (mut tape, mut random) = (Tape::default(), SmallRng::seed_from_u64(0));
        let writer = Writer::new(Wire::Resp, VALUE_BYTES);
        for _ in 0..OPERATIONS / self.pipeline {
            let (mut bytes, mut reads, mut others) = (Vec::new(), 0, 0);
            for _ in 0..self.pipeline {
                let number = random.random::<u32>() as usize;
                if self.work == Work::Reads && random.random_ratio(95, 100) {
                    writer.request(Workload::Get, &[number % KEYS], &mut bytes);
                    reads += 1;
                } else {
                    others += self.work.write(&writer, number, &mut bytes);
                }
            }
            if waits && others > 0 {
                resp(&mut bytes, &[b"WAIT", b"1", b"0"]);
                others += 1;
            }
            tape.append(reads + others, reads, |out| out.extend(bytes));
        }
        tape
    }

    /// The operations that have this many replies.
    pub(super) fn operations(self, tape: &Tape, replies: u64) -> f64 {
        replies as f64 * (tape.len() * self.pipeline) as f64 / tape.replies(0..tape.len()) as f64
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Work::Set => "SET",
            Work::Reads => "95 % reads",
            Work::Transactions => "transactions",
            Work::Bullmq => "BullMQ",
            Work::Flush => "FLUSHDB",
            Work::Eval => "new EVAL",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_has_one_wait_which_is_no_operation() {
        let load = Load { work: Work::Transactions, clients: 1, pipeline: 16 };
        let tape = load.tape(true);
        assert_eq!((tape.replies(3..4), load.operations(&tape, 65)), (65, 16.0));
    }
}
