//! Describes the machine and the build on which a suite ran, so that readers can interpret the suite's figures.

use std::{fmt, fs, path::Path, process::Command, time::SystemTime};

use serde::Serialize;

use super::checkout;

/// The start time of a suite, the machine that ran it, and the commit of the harness.
#[derive(Clone, Debug, Serialize)]
pub struct Surroundings {
    /// Start time of the suite, in RFC 3339 format.
    pub time: String,
    /// Size of the machine, such as `2 cores, 24 GiB of memory`.
    pub machine: String,
    /// Git commit of the harness, with `-dirty` if there are uncommitted changes. Empty outside a checkout.
    pub commit: String,
}

impl Surroundings {
    /// Describes this machine at the current time.
    pub fn here() -> Self {
        let cores = std::thread::available_parallelism().map_or(0, usize::from);
        let memory = match memory_gib() {
            Some(gib) => format!(", {gib:.0} GiB of memory"),
            None => String::new(),
        };
        Self {
            time: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            machine: format!("{cores} cores{memory}"),
            commit: commit().unwrap_or_default(),
        }
    }
}

/// Describes an executable by its version, file name, size and modification time. The last two distinguish builds of
/// the same version.
pub fn program(version: &str, path: &Path) -> String {
    let name = path.file_name().unwrap_or(path.as_os_str());
    let name = name.to_string_lossy();
    let known = fs::metadata(path).and_then(|file| Ok((file.len(), file.modified()?)));
    match known {
        Ok((bytes, built)) => {
            let built = humantime::format_rfc3339_seconds(built);
            format!("{version} ({name}, {bytes} bytes, of {built})")
        }
        Err(_) => format!("{version} ({name})"),
    }
}

impl fmt::Display for Surroundings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.time, self.machine)?;
        if !self.commit.is_empty() {
            write!(f, ", commit {}", self.commit)?;
        }
        Ok(())
    }
}

/// Returns the size of the machine's RAM, or `None` on systems other than Linux.
fn memory_gib() -> Option<f64> {
    let info = fs::read_to_string("/proc/meminfo").ok()?;
    let line = info.lines().find(|line| line.starts_with("MemTotal:"))?;
    let kib: f64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib / f64::from(1 << 20))
}

fn commit() -> Option<String> {
    let described = Command::new("git")
        .current_dir(checkout::of_this_program()?)
        .args(["describe", "--always", "--dirty", "--exclude=*"])
        .output()
        .ok()?;
    let text = String::from_utf8(described.stdout).ok()?;
    described.status.success().then(|| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_builds_of_one_version_are_told_apart() {
        let dir = tempfile::tempdir().unwrap();
        let build = |content: &str| {
            let path = dir.path().join("holdfast");
            fs::write(&path, content).unwrap();
            program("holdfast 0.1.0", &path)
        };
        let (a, b) = (build("one"), build("other"));
        assert!(
            a.starts_with("holdfast 0.1.0 (holdfast, 3 bytes, of 2"),
            "{a}"
        );
        assert_ne!(a, b);
        let gone = program("etcd 3.5.16", Path::new("/nowhere/etcd"));
        assert_eq!(gone, "etcd 3.5.16 (etcd)");
    }
}
