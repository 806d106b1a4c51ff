//! Tests of the prompt for a password, on a pseudo-terminal.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::{
        fd::{AsRawFd, FromRawFd},
        unix::process::{CommandExt, ExitStatusExt},
    },
    process::{Child, Command},
    ptr::{null, null_mut},
};

use crate::cluster::Cluster;

/// A shell script that has a terminal of its own.
struct Terminal {
    keyboard: File,
    program: Child,
    screen: String,
}

impl Terminal {
    /// Starts the script, in which `$0` is `holdfastctl`.
    fn run(endpoint: &str, script: &str) -> Self {
        let (mut ours, mut theirs) = (0, 0);
        // SAFETY: both pointers are valid, and nothing else owns the new descriptors.
        let (keyboard, input) = unsafe {
            assert_eq!(
                libc::openpty(&mut ours, &mut theirs, null_mut(), null(), null()),
                0
            );
            (File::from_raw_fd(ours), File::from_raw_fd(theirs))
        };
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script, env!("CARGO_BIN_EXE_holdfastctl")]);
        command.stdin(input);
        command.env_clear().env("HOLDFAST_ENDPOINTS", endpoint);
        // SAFETY: these calls are async-signal-safe.
        unsafe {
            command.pre_exec(|| {
                // A shell starts a background job with SIGINT ignored.
                libc::signal(libc::SIGINT, libc::SIG_DFL);
                if libc::setsid() < 0 || libc::ioctl(0, libc::TIOCSCTTY, 0) < 0 {
                    return Err(io::Error::last_os_error());
                }
                Ok(())
            })
        };
        Self {
            keyboard,
            program: command.spawn().unwrap(),
            screen: String::new(),
        }
    }

    fn answer(&mut self, prompt: &str, keys: &str) {
        while !self.screen.ends_with(prompt) {
            let mut byte = [0];
            self.keyboard.read_exact(&mut byte).unwrap();
            self.screen.push(byte[0].into());
        }
        self.keyboard.write_all(keys.as_bytes()).unwrap();
    }

    fn echoes(&self) -> bool {
        // SAFETY: all fields are integers, and the pointer is valid.
        unsafe {
            let mut modes: libc::termios = std::mem::zeroed();
            assert_eq!(libc::tcgetattr(self.keyboard.as_raw_fd(), &mut modes), 0);
            modes.c_lflag & libc::ECHO != 0
        }
    }
}

#[test]
fn a_password_is_hidden_and_stored_as_it_was_pasted() {
    let cluster = Cluster::start(&["a"]);
    let mut terminal = Terminal::run(&cluster.endpoint(1), r#""$0" user add root"#);
    terminal.answer("Password of root: ", " hid\tden\r\n");
    terminal.answer("Type it again: ", " hid\tdem\x7fn\r");
    assert!(terminal.program.wait().unwrap().success());
    assert!(!terminal.screen.contains("hid"), "{}", terminal.screen);
    assert!(terminal.echoes());

    cluster.output("holdfastctl auth enable");
    cluster.output("holdfastctl --user 'root: hid\tden' put k v");
}

#[test]
fn ctrl_c_d_and_z_end_the_prompt_and_leave_the_echo_on() {
    let nowhere = holdfast_testing::ports::free_address().to_string();
    for (keys, signal, code) in [
        ("ab\x03", Some(libc::SIGINT), None),
        ("\x04", None, Some(2)),
        ("ab\x1a", None, Some(2)),
    ] {
        let mut terminal = Terminal::run(&nowhere, r#""$0" --user root get k; exit $?"#);
        terminal.answer("Password of root: ", keys);
        let status = terminal.program.wait().unwrap();
        assert_eq!((status.signal(), status.code()), (signal, code));
        assert!(terminal.echoes(), "after {keys:?}");
    }
}
