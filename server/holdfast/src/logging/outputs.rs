//! The places to which the log is written.

use std::{
    fs::File,
    io::{self, IsTerminal, Write},
    os::fd::AsFd,
};

/// Gives each output the same bytes. A write fails only if no output has taken it.
pub(super) struct Outputs(Vec<File>);

impl Outputs {
    /// Opens `stderr`, `stdout` and files. Without a name, the log goes to standard error.
    pub(super) fn open(names: &[String]) -> io::Result<Self> {
        let names = names.iter().map(String::as_str);
        let mut files = names.map(open).collect::<io::Result<Vec<File>>>()?;
        if files.is_empty() {
            files.push(open("stderr")?);
        }
        Ok(Self(files))
    }

    pub(super) fn are_terminals(&self) -> bool {
        self.0.iter().all(File::is_terminal)
    }
}

fn open(name: &str) -> io::Result<File> {
    // The log thread may block in a write forever. So it gets its own descriptor, and never holds the lock of `Stderr`.
    let opened = match name {
        "stderr" => io::stderr().as_fd().try_clone_to_owned().map(File::from),
        "stdout" => io::stdout().as_fd().try_clone_to_owned().map(File::from),
        path => File::options().create(true).append(true).open(path),
    };
    opened.map_err(|error| io::Error::new(error.kind(), format!("log.outputs: {name}: {error}")))
}

impl Write for Outputs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The first output that works decides how many bytes count as written.
        let mut written = Err(io::ErrorKind::NotFound.into());
        for file in &mut self.0 {
            match written {
                Ok(length) => _ = file.write_all(&bytes[..length]),
                Err(_) => written = file.write(bytes),
            }
        }
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_output_does_not_stop_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let [one, other] = ["one", "other"].map(|it| dir.path().join(it).display().to_string());
        std::fs::write(&one, "old\n").unwrap();
        let mut outputs = Outputs::open(&["/dev/full".into(), one.clone(), other.clone()]).unwrap();
        outputs.write_all(b"new\n").unwrap();
        assert_eq!(std::fs::read_to_string(one).unwrap(), "old\nnew\n");
        assert_eq!(std::fs::read_to_string(other).unwrap(), "new\n");
    }
}
