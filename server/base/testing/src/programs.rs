//! Builds the workspace's programs for the tests that run them.

use std::{
    collections::BTreeSet,
    env,
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, PoisonError},
};

/// Prefixes of the variables that cargo sets for a test. If a nested cargo saw them, it would run build scripts such
/// as ring's again and then rebuild everything.
const SET_BY_CARGO: [&str; 6] = [
    "CARGO_BIN_",
    "CARGO_CRATE_",
    "CARGO_MANIFEST_",
    "CARGO_PKG_",
    "CARGO_PRIMARY_",
    "OUT_DIR",
];

/// Returns the path of a program of the workspace, built from the current source with the test's own profile.
///
/// The first call for a name runs cargo. After `cargo test --workspace`, that takes a fraction of a second. Use this
/// only in integration tests and benchmarks: cargo builds a package's own program for those, but not for unit tests.
///
/// `HOLDFAST_TEST_PROGRAMS` names a folder with other builds, from the repository's root: release builds for a
/// measurement, or the last release, to see a new test fail.
pub fn program(name: &str) -> PathBuf {
    static BUILT: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if let Some(folder) = env::var_os("HOLDFAST_TEST_PROGRAMS") {
        let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        return repository.join(folder).join(name);
    }
    // The path of the test executable is TARGET/PROFILE/build/PACKAGE/HASH/out/TEST.
    let test = env::current_exe().expect("the test has a path");
    let directory = test.ancestors().nth(5).expect("the test is in build/");
    // A second build of the package's own program would lose the features that the test was started with.
    if env::var("CARGO_PKG_NAME").is_ok_and(|package| package == name) {
        return directory.join(name);
    }
    let mut built = BUILT.lock().unwrap_or_else(PoisonError::into_inner);
    if !built.contains(name) {
        let profile = directory.file_name().and_then(|name| name.to_str());
        let profile = profile.filter(|&name| name != "debug").unwrap_or("dev");
        let mut cargo = Command::new(env!("CARGO"));
        cargo
            .args(["build", "--workspace", "--bin", name])
            .args(["--profile", profile, "--target-dir"])
            .arg(directory.parent().expect("the profile is in target/"))
            .current_dir(env!("CARGO_MANIFEST_DIR"));
        for (variable, _) in env::vars_os() {
            let text = variable.to_string_lossy();
            if SET_BY_CARGO.iter().any(|prefix| text.starts_with(prefix)) {
                cargo.env_remove(&variable);
            }
        }
        let output = cargo.output().expect("cargo starts");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "cannot build {name}:\n{errors}");
        built.insert(name.to_owned());
    }
    directory.join(name)
}
