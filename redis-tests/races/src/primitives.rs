//! The methods of the standard library, parking_lot and futures that loom lacks.

use std::cell::{Cell, RefCell};
use std::ops::{Deref, DerefMut};
use std::task::Waker;
use std::time::Duration;

use loom::sync::atomic::AtomicBool;
use loom::sync::atomic::Ordering::{Acquire, Release};
use loom::thread::LocalKey;

macro_rules! thread_local {
    ($($(#[$doc:meta])* static $name:ident: $kind:ty = $first:expr;)*) => {
        $(static $name: crate::primitives::Local<$kind> = {
            loom::thread_local!(static KEY: $kind = $first);
            crate::primitives::Local(&KEY)
        };)*
    };
}

pub(crate) struct Local<T: 'static>(pub(crate) &'static LocalKey<T>);

impl<T: Copy> Local<Cell<T>> {
    pub(crate) fn get(&self) -> T {
        self.0.with(Cell::get)
    }

    pub(crate) fn set(&self, value: T) {
        self.replace(value);
    }

    pub(crate) fn replace(&self, value: T) -> T {
        self.0.with(|cell| cell.replace(value))
    }
}

impl<T> Local<RefCell<T>> {
    pub(crate) fn with_borrow_mut<R>(&self, work: impl FnOnce(&mut T) -> R) -> R {
        self.0.with(|cell| work(&mut cell.borrow_mut()))
    }
}

/// A spin lock, so that loom also tries the interleavings in which `try_lock` fails.
#[derive(Default)]
pub(crate) struct Mutex<T>(AtomicBool, parking_lot::Mutex<T>);

pub(crate) struct Guard<'m, T> {
    value: parking_lot::MutexGuard<'m, T>,
    _held: Held<'m>,
}

struct Held<'m>(&'m AtomicBool);

impl<T> Mutex<T> {
    pub(crate) fn new(value: T) -> Mutex<T> {
        Mutex(AtomicBool::new(false), value.into())
    }

    pub(crate) fn lock(&self) -> Guard<'_, T> {
        loop {
            match self.try_lock() {
                Some(guard) => return guard,
                None => loom::thread::yield_now(),
            }
        }
    }

    pub(crate) fn try_lock(&self) -> Option<Guard<'_, T>> {
        (!self.0.swap(true, Acquire)).then(|| Guard { value: self.1.lock(), _held: Held(&self.0) })
    }

    pub(crate) fn try_lock_for(&self, _: Duration) -> Option<Guard<'_, T>> {
        self.try_lock()
    }
}

impl<T> Deref for Guard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for Guard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.swap(false, Release);
    }
}

pub(crate) struct AtomicWaker(loom::sync::Mutex<Option<Waker>>);

impl AtomicWaker {
    pub(crate) fn new() -> AtomicWaker {
        AtomicWaker(loom::sync::Mutex::new(None))
    }

    pub(crate) fn register(&self, waker: &Waker) {
        *self.0.lock().unwrap() = Some(waker.clone());
    }

    pub(crate) fn wake(&self) {
        let Some(waker) = self.0.lock().unwrap().take() else { return };
        waker.wake();
    }
}
