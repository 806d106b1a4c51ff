//! Classifies disk errors. The class decides what the operator must do, and the exit code of the process.

use std::{error::Error, io};

/// The class of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The file system is full, or a quota or a file size limit is reached. Written data is intact.
    NoSpace,
    /// The disk failed, or does not hold what was written to it.
    Disk,
    /// Any other error, such as missing permissions, a process limit, a lock or a failed peer.
    Other,
}

impl Cause {
    /// Returns advice for the operator, to append to the exit message. It is empty if the error needs no advice.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::NoSpace => {
                "; free space on the disk of the data directory and restart the node: no \
                 acknowledged write is lost"
            }
            Self::Disk => {
                "; check the disk. Restart the node only on a disk that stores data reliably"
            }
            Self::Other => "",
        }
    }

    /// Classifies an I/O error, or the error that it wraps.
    pub fn of(error: &io::Error) -> Self {
        Self::of_wrapped(error, |_| None)
    }

    /// Like [`Self::of`]. `classify` gives the cause of wrapped errors whose types this crate does not know.
    pub fn of_wrapped(
        error: &io::Error,
        classify: fn(&(dyn Error + 'static)) -> Option<Self>,
    ) -> Self {
        match error.raw_os_error() {
            Some(libc::ENOSPC | libc::EDQUOT | libc::EFBIG) => return Self::NoSpace,
            Some(
                libc::EIO | libc::EROFS | libc::ENXIO | libc::ENODEV | libc::ESTALE | libc::EBADMSG,
            ) => return Self::Disk,
            // The file system has detected its own corruption ("structure needs cleaning").
            #[cfg(target_os = "linux")]
            Some(libc::EUCLEAN) => return Self::Disk,
            Some(_) => return Self::Other,
            None => {}
        }
        match error.kind() {
            io::ErrorKind::StorageFull
            | io::ErrorKind::QuotaExceeded
            | io::ErrorKind::FileTooLarge => return Self::NoSpace,
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => return Self::Disk,
            _ => {}
        }
        let mut source = error.get_ref().map(|inner| inner as &(dyn Error + 'static));
        while let Some(inner) = source {
            if let Some(inner) = inner.downcast_ref::<io::Error>() {
                return Self::of_wrapped(inner, classify);
            }
            if let Some(cause) = classify(inner) {
                return cause;
            }
            source = inner.source();
        }
        Self::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_a_failed_one_and_other_troubles_are_told_apart() {
        let os = |code| Cause::of(&io::Error::from_raw_os_error(code));
        assert_eq!(os(libc::ENOSPC), Cause::NoSpace);
        assert_eq!(os(libc::EDQUOT), Cause::NoSpace);
        assert_eq!(os(libc::EFBIG), Cause::NoSpace);
        assert_eq!(os(libc::EIO), Cause::Disk);
        assert_eq!(os(libc::EROFS), Cause::Disk);
        assert_eq!(os(libc::EMFILE), Cause::Other);
        assert_eq!(os(libc::EACCES), Cause::Other);
        let damaged = io::Error::new(io::ErrorKind::InvalidData, "a bad checksum");
        assert_eq!(Cause::of(&damaged), Cause::Disk);
    }

    #[test]
    fn a_wrapped_error_keeps_its_cause() {
        let full = || io::Error::from_raw_os_error(libc::ENOSPC);
        assert_eq!(Cause::of(&io::Error::other(full())), Cause::NoSpace);
    }
}
