//! Tasks that workers poll themselves.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::always;

/// Stands for the runtime of a task's home.
#[derive(Default)]
struct Woken(AtomicBool);

impl std::task::Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

copies! {
    "inline",

    /// An idle worker and a busy one each send a message, while the home polls the task.
    pub(super) fn send_from_two_workers() -> bool {
        let inbox = Arc::new(loom::sync::Mutex::new((0, None::<Waker>)));
        let (own, woken) = (Arc::clone(&inbox), Arc::new(super::Woken::default()));
        let mut home = Box::pin(task(poll_fn(move |context| {
            let mut inbox = own.lock().unwrap();
            inbox.1 = Some(context.waker().clone());
            if inbox.0 == 2 { Poll::Ready(()) } else { Poll::Pending }
        })));
        let workers = [true, false].map(|has_time| {
            let inbox = Arc::clone(&inbox);
            loom::thread::spawn(move || {
                let waker = inbox.lock().map(|mut inbox| (inbox.0 += 1, inbox.1.take()).1).unwrap();
                let Some(waker) = waker else { return };
                begin_round(has_time);
                if has_time { collect(|| waker.wake()) } else { defer(&waker) }
                run();
                end_round();
            })
        });
        let waker = Waker::from(Arc::clone(&woken));
        let mut poll = || home.as_mut().poll(&mut Context::from_waker(&waker)).is_ready();
        let has_ended = poll() || woken.0.swap(false, super::Relaxed) && poll();
        workers.into_iter().all(|worker| worker.join().is_ok()) && (has_ended || woken.0.load(super::Relaxed) && poll())
    }
}

#[test]
fn no_wake_up_of_an_inline_task_is_lost() {
    assert!(always(sound::send_from_two_workers));
    assert!(!always(broken::send_from_two_workers));
}
