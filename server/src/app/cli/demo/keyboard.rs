//! The demo's input: single keys from a terminal, or lines of one letter from a pipe.

use std::io;
use std::io::{IsTerminal, Read};

use libc::STDIN_FILENO;
use tokio::sync::mpsc;

/// Standard input. Dropping it restores the terminal.
pub(super) struct Keyboard {
    keys: mpsc::Receiver<u8>,
    former_mode: Option<libc::termios>,
}

impl Keyboard {
    pub(super) fn listen() -> io::Result<Keyboard> {
        let (sender, keys) = mpsc::channel(1);
        let keyboard = Keyboard { keys, former_mode: unbuffer_terminal() };
        // A read of standard input cannot be cancelled, so the thread ends with the process.
        let (thread, send) = (std::thread::Builder::new(), move |key: u8| sender.blocking_send(key));
        if keyboard.former_mode.is_some() {
            thread.spawn(move || io::stdin().lock().bytes().map_while(Result::ok).try_for_each(send))?;
        } else if !io::stdin().is_terminal() {
            let letter = |line: String| line.bytes().next().filter(|_| line.len() == 1);
            thread.spawn(move || io::stdin().lines().map_while(Result::ok).filter_map(letter).try_for_each(send))?;
        }
        Ok(keyboard)
    }

    /// `None` at the end of the input.
    pub(super) async fn next(&mut self) -> Option<u8> {
        self.keys.recv().await
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(mode) = &self.former_mode {
            // SAFETY: The call only reads `mode`.
            unsafe { libc::tcsetattr(STDIN_FILENO, libc::TCSANOW, mode) };
        }
    }
}

/// Makes the terminal deliver keys without Enter and without echo, and returns its former mode.
/// `None` without a terminal, and in a background job, which the terminal would stop.
fn unbuffer_terminal() -> Option<libc::termios> {
    // SAFETY: Zeros are a valid `termios`, and the calls access only the one that they are given.
    unsafe {
        let mut former: libc::termios = std::mem::zeroed();
        if libc::tcgetpgrp(STDIN_FILENO) != libc::getpgrp() || libc::tcgetattr(STDIN_FILENO, &raw mut former) != 0 {
            return None;
        }
        let mut mode = former;
        mode.c_lflag &= !(libc::ICANON | libc::ECHO);
        (mode.c_cc[libc::VMIN], mode.c_cc[libc::VTIME]) = (1, 0);
        (libc::tcsetattr(STDIN_FILENO, libc::TCSANOW, &raw const mode) == 0).then_some(former)
    }
}
