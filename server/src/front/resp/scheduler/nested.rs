//! A round of the scheduler on top of a task that is stuck, because a script holds the store's
//! locks ([`crate::base::stall`]).
//!
//! It polls the tasks of other nodes' connections, so that these stay alive. Once the script is
//! overdue, it also polls the clients' tasks, which then reply `BUSY`. All other events and
//! wake-ups are kept for the next ordinary round.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::peer::{inline, send_gathered};
use mio::{Events, Token};

use super::{BLOCK_SIZE, EVENTS, Entry, MAIN, POLLS_PER_ROUND, Task, TaskWaker, Tasks, WokenTasks};
use crate::base::stall;
use crate::front::resp::joint_prefetch;

/// Lets [`stall::serve_others`] run nested rounds on this thread, until it is dropped.
pub(super) struct NestedRounds;

impl NestedRounds {
    pub(super) fn allow(poll: Rc<RefCell<mio::Poll>>, tasks: Rc<Tasks>, woken: Arc<WokenTasks>) -> NestedRounds {
        let stalls = Cell::new(0);
        stall::set_nested_round(Some(Rc::new(move || {
            // Tasks of other threads may take locks, so they stay on their threads.
            inline::abandon_round();
            joint_prefetch::forbid_pause();
            // One round can get stuck several times.
            let is_new_stall = stalls.replace(stall::begun()) != stalls.get();
            if !tasks.has_nested.replace(true) || is_new_stall {
                wake_all(&tasks, &woken);
            }
            take_events(&mut poll.borrow_mut(), &tasks);
            poll_woken(&tasks, &woken);
        })));
        NestedRounds
    }
}

impl Drop for NestedRounds {
    fn drop(&mut self) {
        stall::set_nested_round(None);
    }
}

/// The ordinary round has taken events and wake-ups that it cannot handle before the script ends.
/// So each task gets a new waker, and tries its sockets once.
fn wake_all(tasks: &Tasks, woken: &Arc<WokenTasks>) {
    for (block, places) in tasks.by_key.borrow_mut().blocks.iter_mut().enumerate() {
        for (at, place) in places.iter_mut() {
            match place {
                Some(Entry::Task(task)) => {
                    task.readiness.iter().for_each(|readiness| readiness.assume_ready());
                    task.waker = TaskWaker::waker(block * BLOCK_SIZE + at, woken);
                    task.waker.wake_by_ref();
                }
                Some(Entry::SharedSocket(readiness)) => readiness.assume_ready(),
                None => {}
            }
        }
    }
}

/// Turns events into wake-ups.
fn take_events(poll: &mut mio::Poll, tasks: &Tasks) {
    let mut events = Events::with_capacity(EVENTS);
    if poll.poll(&mut events, Some(Duration::ZERO)).is_err() {
        return;
    }
    let is_stuck = |token: Token| tasks.by_key.borrow_mut().get_mut(token.0).is_some_and(|place| place.is_none());
    tasks.postponed.borrow_mut().extend(events.iter().filter(|event| is_stuck(event.token())).cloned());
    tasks.wake_for(events.iter());
}

fn poll_woken(tasks: &Tasks, woken: &WokenTasks) {
    let (mut next, mut later) = (Vec::new(), Vec::<Arc<TaskWaker>>::new());
    for _ in 0..POLLS_PER_ROUND {
        woken.take(&mut next);
        for waker in next.drain(..) {
            match (waker.key != MAIN).then(|| tasks.take(waker.key)).flatten() {
                Some(Entry::Task(task)) if may_run(&task) => {
                    waker.is_listed.swap(false, std::sync::atomic::Ordering::AcqRel);
                    tasks.poll(waker.key, task);
                }
                entry => {
                    entry.into_iter().for_each(|entry| tasks.put(waker.key, entry));
                    later.push(waker);
                }
            }
        }
        send_gathered();
    }
    woken.return_unpolled(&mut later);
}

/// Only a client's task has a socket of its own.
fn may_run(task: &Task) -> bool {
    task.readiness.is_none() || stall::is_overdue()
}
