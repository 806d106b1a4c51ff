//! The signals that end `holdfast dev`.
//!
//! SIGHUP, which a terminal sends as it closes, is one of them unless the process was started to ignore it, as `nohup`
//! does: whoever listens for a signal ignores it no longer.

use std::{future::pending, io, mem::MaybeUninit, ptr, time::Instant};

use tokio::signal::unix::{Signal, SignalKind, signal};

use holdfast_host::limits::DUPLICATE_SIGNAL_WINDOW;

/// The signals that end the supervisor.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// None if it is ignored.
    hangup: Option<Signal>,
    /// When the first signal arrived.
    first: Option<Instant>,
}

impl Signals {
    /// Listens from now on.
    pub fn new() -> io::Result<Signals> {
        let hangup = match is_ignored(libc::SIGHUP)? {
            true => None,
            false => Some(signal(SignalKind::hangup())?),
        };
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup,
            first: None,
        })
    }

    /// Waits for the next signal and names it. Duplicates of the first one are skipped.
    pub async fn recv(&mut self) -> &'static str {
        loop {
            let name = self.next().await;
            if self
                .first
                .is_none_or(|first| first.elapsed() >= DUPLICATE_SIGNAL_WINDOW)
            {
                self.first.get_or_insert_with(Instant::now);
                return name;
            }
        }
    }

    async fn next(&mut self) -> &'static str {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => "Ctrl-C",
            _ = self.terminate.recv() => "SIGTERM",
            _ = hangup => "SIGHUP",
        }
    }
}

fn is_ignored(signal: libc::c_int) -> io::Result<bool> {
    let mut action = MaybeUninit::<libc::sigaction>::uninit();
    // SAFETY: without a new action the call changes nothing, and writes the present one to where there is room for it.
    if unsafe { libc::sigaction(signal, ptr::null(), action.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the call succeeded, so it has written the action.
    let action = unsafe { action.assume_init() };
    Ok(action.sa_sigaction == libc::SIG_IGN)
}
