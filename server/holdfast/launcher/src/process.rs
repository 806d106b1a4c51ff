//! Child processes of tests.

use std::{
    env,
    process::{Child, Command},
};

use holdfast_testing::{
    program,
    wait::{PATIENCE, until_blocking},
};

/// A child process that is killed when this is dropped.
pub struct Process(pub Child);

impl Process {
    /// Waits until the process exits, and returns its exit code.
    pub fn exit_code(mut self) -> i32 {
        let status = until_blocking("a process exits", PATIENCE, || {
            self.0.try_wait().unwrap().ok_or("it runs".to_owned())
        });
        status.code().unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls fail only if the process was already waited for.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a command for the program `holdfast` that inherits no `HOLDFAST_` variable.
pub fn holdfast_command() -> Command {
    let mut command = Command::new(program("holdfast"));
    for (name, _) in env::vars_os() {
        if name.to_string_lossy().starts_with("HOLDFAST_") {
            command.env_remove(name);
        }
    }
    command
}

/// Sends a signal to a process that the test has started. Returns whether the process exists.
pub fn signal(pid: u32, number: i32) -> bool {
    // SAFETY: `kill` takes two integers and touches no memory.
    unsafe { libc::kill(pid.try_into().unwrap(), number) == 0 }
}
