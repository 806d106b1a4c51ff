//! Checks the oldest version of Rust that the manual promises. Clippy checks our own use of the standard library.

use std::process::Command;

const OLDEST: &str = env!("CARGO_PKG_RUST_VERSION");

fn major_and_minor(version: &str) -> Vec<u32> {
    Vec::from_iter(version.split('.').take(2).map(|it| it.parse().unwrap()))
}

#[test]
fn the_manual_names_the_version_of_the_manifest() {
    let readme = include_str!("../../../../README.md");
    let install = include_str!("../../../../docs/install.md");
    for page in [readme, install] {
        assert!(page.contains(&format!("{OLDEST} or later")));
    }
}

#[test]
fn no_dependency_needs_a_later_version() {
    let host = Command::new("rustc")
        .args(["--print", "host-tuple"])
        .output();
    let host = String::from_utf8(host.unwrap().stdout).unwrap();
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--locked", "--format-version=1"])
        .args(["--filter-platform", host.trim()])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let packages = metadata["packages"].as_array().unwrap().iter();
    let needs = Vec::from_iter(
        packages.filter_map(|it| Some((it["name"].as_str()?, it["rust_version"].as_str()?))),
    );
    assert!(needs.contains(&("holdfast", OLDEST)));
    let is_later = |(_, version): &(_, &str)| major_and_minor(version) > major_and_minor(OLDEST);
    assert_eq!(Vec::from_iter(needs.into_iter().filter(is_later)), []);
}
