//! Waits until a program has read, written or replaced a file. It uses inotify, so it works only on Linux.

use std::{
    fs::File,
    io::{self, Read},
    os::fd::AsRawFd,
    path::Path,
    time::Duration,
};

/// An inotify instance whose reads do not block.
pub(super) struct FileEvents(File);

impl FileEvents {
    #[cfg(target_os = "linux")]
    pub(super) fn new() -> io::Result<Self> {
        // SAFETY: the call takes no pointer.
        let fd = unsafe { libc::inotify_init1(libc::IN_CLOEXEC | libc::IN_NONBLOCK) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is new, so it has no other owner.
        Ok(Self(unsafe { std::os::fd::FromRawFd::from_raw_fd(fd) }))
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn new() -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Forgets all earlier events, and asks for the next one of this file.
    pub(super) fn arm(&self, path: &Path) -> io::Result<()> {
        self.forget();
        #[cfg(target_os = "linux")]
        {
            let path = std::ffi::CString::new(path.as_os_str().as_encoded_bytes())?;
            let events = libc::IN_CLOSE | libc::IN_DELETE_SELF | libc::IN_ONESHOT;
            // SAFETY: the path ends with a zero byte, and outlives the call.
            if unsafe { libc::inotify_add_watch(self.0.as_raw_fd(), path.as_ptr(), events) } < 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }

    /// Waits for an event, and returns whether one has come.
    pub(super) fn wait(&self, timeout: Option<Duration>) -> bool {
        let mut wanted = libc::pollfd {
            fd: self.0.as_raw_fd(),
            events: libc::POLLIN,
            revents: 0,
        };
        let timeout_ms = timeout.map_or(-1, |it| it.as_millis().try_into().unwrap_or(i32::MAX));
        // SAFETY: the pointer is valid for one `pollfd`.
        let has_event = unsafe { libc::poll(&raw mut wanted, 1, timeout_ms) } > 0;
        if has_event {
            self.forget();
        }
        has_event
    }

    fn forget(&self) {
        while (&self.0).read(&mut [0; 1024]).is_ok_and(|bytes| bytes > 0) {}
    }
}
