//! Asks for a password on the terminal, without showing it.
//!
//! The terminal edits the line, so the password has each character that was typed or pasted. A library that edits the
//! line itself drops a Tab, and the application would then fail to sign in with the same text.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Write},
    mem::MaybeUninit,
    os::fd::AsRawFd,
};

use crate::exit::Failure;

/// Shows the prompt, and reads one line. Ctrl-C ends the process, and the script that has called it.
pub fn ask(prompt: &str) -> Result<String, Failure> {
    let line = read_hidden_line(prompt).map_err(|error| {
        Failure::usage(format!(
            "cannot ask for the password on a terminal ({error}); pass NAME:PASSWORD, or --password-file for --user"
        ))
    })?;
    let password = line.strip_suffix('\n').map(str::to_owned);
    password.ok_or_else(|| Failure::usage("no password was entered"))
}

fn read_hidden_line(prompt: &str) -> io::Result<String> {
    let mut terminal = File::options().read(true).write(true).open("/dev/tty")?;
    let usual = modes_of(&terminal)?;
    let interrupt = usual.c_cc[libc::VINTR];
    let mut hidden = usual;
    // A signal would end the process with the echo still off. So Ctrl-C and Ctrl-Z only end the line.
    hidden.c_lflag = usual.c_lflag & !(libc::ECHO | libc::ECHONL | libc::ISIG) | libc::ICANON;
    hidden.c_iflag |= libc::ICRNL;
    hidden.c_cc[libc::VEOL] = interrupt;
    hidden.c_cc[libc::VEOL2] = usual.c_cc[libc::VSUSP];
    set_modes(&terminal, &hidden)?;
    // In this mode, one read returns one line.
    let line = write!(terminal, "{prompt}")
        .and_then(|()| BufReader::new(&terminal).fill_buf().map(<[u8]>::to_vec));
    set_modes(&terminal, &usual)?;
    writeln!(terminal)?;
    let line = line?;
    if line.last() == Some(&interrupt) {
        // SAFETY: `kill` takes no pointer. 0 is this process group, which the terminal would have signalled.
        unsafe { libc::kill(0, libc::SIGINT) };
    }
    String::from_utf8(line).map_err(|_| io::Error::other("the input is not UTF-8"))
}

fn modes_of(terminal: &File) -> io::Result<libc::termios> {
    let mut modes = MaybeUninit::zeroed();
    // SAFETY: the descriptor is open, and the pointer is valid for a `termios`.
    if unsafe { libc::tcgetattr(terminal.as_raw_fd(), modes.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: all fields are integers, and each has a value.
    Ok(unsafe { modes.assume_init() })
}

/// Also drops unread input. The rest of a paste must reach neither the next prompt nor the shell.
fn set_modes(terminal: &File, modes: &libc::termios) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the pointer is valid for a `termios`.
    if unsafe { libc::tcsetattr(terminal.as_raw_fd(), libc::TCSAFLUSH, modes) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
