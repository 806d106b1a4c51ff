//! Catches the signals that stop a command, so that it can clean up first.

use std::{io, time::Duration};

use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
    time::Instant,
};

use crate::exit::{Code, warn};

/// Signals within this time count as one, because the `timeout` program signals the process and then its process group.
const SAME_SIGNAL_WITHIN: Duration = Duration::from_secs(1);

/// The first signal that was received: its exit code and its time.
#[derive(Clone)]
pub struct Signals(watch::Sender<Option<(Code, Instant)>>);

impl Signals {
    /// Catches SIGINT, SIGTERM and SIGHUP from now on. A second signal prints `leftovers` and ends the process.
    pub fn catch(leftovers: &str) -> io::Result<Self> {
        let first = watch::Sender::<Option<(Code, Instant)>>::new(None);
        let mut kinds = vec![
            (SignalKind::interrupt(), Code::Interrupted),
            (SignalKind::terminate(), Code::Terminated),
        ];
        if !ignores_hangup() {
            kinds.push((SignalKind::hangup(), Code::HungUp));
        }
        for (kind, code) in kinds {
            let mut stream = signal(kind)?;
            let (first, leftovers) = (first.clone(), leftovers.to_owned());
            tokio::spawn(async move {
                while stream.recv().await.is_some() {
                    let earlier = *first.borrow();
                    match earlier {
                        None => {
                            first.send_replace(Some((code, Instant::now())));
                            warn("stopping; another signal skips the cleanup");
                        }
                        Some((_, at)) if at.elapsed() < SAME_SIGNAL_WITHIN => {}
                        Some(_) => {
                            warn(&leftovers);
                            std::process::exit(code as i32);
                        }
                    }
                }
            });
        }
        Ok(Self(first))
    }

    /// Returns the exit code for the first signal, if one was received.
    pub fn received(&self) -> Option<Code> {
        self.0.borrow().map(|(code, _)| code)
    }

    /// Runs `work` until it ends or a signal is received.
    pub async fn race<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut first = self.0.subscribe();
        tokio::select! {
            biased;
            _ = first.wait_for(Option::is_some) => None,
            result = work => Some(result),
        }
    }
}

/// Returns whether SIGHUP is ignored, as it is under `nohup`.
fn ignores_hangup() -> bool {
    // SAFETY: all zeros are a valid `sigaction`. Without a new action, the call only writes the current one to it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGHUP, std::ptr::null(), &mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}
