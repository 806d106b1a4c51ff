//! Maps the control file that the shim shares with the harness. This happens once, when the shim is loaded.

use std::ffi::{c_char, c_int, c_void};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicPtr, Ordering};

use crate::layout::{
    CONTROL_VARIABLE, Control, DATA_DIR_VARIABLE, HEAD_BYTES, MAGIC, SLOTS, SLOTS_AT, Slot,
};
use crate::{sys, true_clock};

static HEAD: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
/// Path of the control file, which the shim shares with the harness. It is copied from the environment of the process.
static CONTROL_PATH: AtomicPtr<c_char> = AtomicPtr::new(std::ptr::null_mut());
static DATA_DIR: AtomicPtr<c_char> = AtomicPtr::new(std::ptr::null_mut());
/// Set in a forked child process, which must not write to its parent's journal.
static FORKED: AtomicBool = AtomicBool::new(false);
/// Descriptor of the control file, for writing the journal. It is -1 until the process first changes a data file.
static JOURNAL: AtomicI32 = AtomicI32::new(-1);

#[used]
#[unsafe(link_section = ".init_array")]
static LOAD: extern "C" fn() = load;

extern "C" fn forked() {
    FORKED.store(true, Ordering::Relaxed);
}

/// Returns a copy of an environment variable that is never freed. The program may change the original.
fn variable(name: &str) -> *mut c_char {
    let mut key = [0u8; 64];
    key[..name.len()].copy_from_slice(name.as_bytes());
    // SAFETY: `key` is longer than any name, so it ends in a zero byte. A value that is found is a C string. No thread
    // changes the environment while libraries are being loaded.
    unsafe {
        let value = sys::getenv(key.as_ptr().cast());
        if value.is_null() {
            return std::ptr::null_mut();
        }
        std::ffi::CStr::from_ptr(value).to_owned().into_raw()
    }
}

extern "C" fn load() {
    let path = variable(CONTROL_VARIABLE);
    if path.is_null() {
        return;
    }
    true_clock::find_next();
    let fd = sys::open(path, sys::O_RDWR | sys::O_CLOEXEC);
    if fd < 0 {
        return;
    }
    // SAFETY: this creates a new mapping of a file that is at least `HEAD_BYTES` long. This function owns the
    // descriptor.
    let head = unsafe {
        let protection = sys::PROT_READ | sys::PROT_WRITE;
        let head = sys::mmap(
            std::ptr::null_mut(),
            HEAD_BYTES,
            protection,
            sys::MAP_SHARED,
            fd,
            0,
        );
        sys::close(fd);
        head
    };
    if head as isize == -1 {
        return;
    }
    // SAFETY: the mapping is large enough for `Control`, is aligned to a page, and is never unmapped.
    let control = unsafe { &*head.cast::<Control>() };
    if control.magic.load(Ordering::Relaxed) != MAGIC {
        return;
    }
    CONTROL_PATH.store(path, Ordering::Relaxed);
    DATA_DIR.store(variable(DATA_DIR_VARIABLE), Ordering::Relaxed);
    // SAFETY: the handler only stores into a static.
    unsafe { sys::pthread_atfork(None, None, Some(forked)) };
    control.loads.fetch_add(1, Ordering::Relaxed);
    HEAD.store(head, Ordering::Release);
}

/// Returns the fault settings, or `None` if this process has no control file.
pub fn control() -> Option<&'static Control> {
    let head = HEAD.load(Ordering::Acquire);
    // SAFETY: a non-null `HEAD` is a mapping that is large enough and lasts as long as the process.
    (!head.is_null()).then(|| unsafe { &*head.cast::<Control>() })
}

/// Returns the journal's slots, one per file with unsynced changes. Panics if [`control`] returns `None`.
pub fn slots() -> &'static [Slot] {
    let head = HEAD.load(Ordering::Acquire);
    assert!(
        !head.is_null(),
        "the control file must be mapped before its slots are used"
    );
    // SAFETY: the mapping holds `SLOTS` slots at this offset, and their fields are atomic.
    unsafe { std::slice::from_raw_parts(head.byte_add(SLOTS_AT).cast::<Slot>(), SLOTS) }
}

/// Returns the directory whose files are journalled.
pub fn data_dir() -> Option<&'static [u8]> {
    let dir = DATA_DIR.load(Ordering::Relaxed);
    // SAFETY: a non-null `DATA_DIR` is a C string that is never freed.
    (!dir.is_null()).then(|| unsafe { std::ffi::CStr::from_ptr(dir) }.to_bytes())
}

/// Returns the descriptor for writing undo records, if this process has claimed the journal.
pub fn journal() -> Option<c_int> {
    if FORKED.load(Ordering::Relaxed) {
        return None;
    }
    let fd = JOURNAL.load(Ordering::Acquire);
    (fd >= 0).then_some(fd)
}

/// Opens and locks the control file, so that only this process writes undo records. Returns `None` if another process
/// holds the lock. Calls must not be concurrent.
pub fn claim_journal() -> Option<c_int> {
    if FORKED.load(Ordering::Relaxed) || journal().is_some() {
        return journal();
    }
    let fd = sys::open(
        CONTROL_PATH.load(Ordering::Relaxed),
        sys::O_RDWR | sys::O_CLOEXEC,
    );
    if fd < 0 {
        return None;
    }
    // SAFETY: this function owns both descriptors. The descriptor moves to a high number, because some programs assume
    // that the low numbers are theirs.
    let fd = unsafe {
        match sys::fcntl(fd, sys::F_DUPFD_CLOEXEC, 500 as c_int) {
            high if high >= 0 => {
                sys::close(fd);
                high
            }
            _ => fd,
        }
    };
    // SAFETY: this function owns the descriptor.
    if unsafe { sys::flock(fd, sys::LOCK_EX | sys::LOCK_NB) } != 0 {
        // SAFETY: this function owns the descriptor.
        unsafe { sys::close(fd) };
        return None;
    }
    JOURNAL.store(fd, Ordering::Release);
    Some(fd)
}
