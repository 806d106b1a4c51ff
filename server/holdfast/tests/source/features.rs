//! Checks that `cargo test` can reuse everything that `cargo build` has compiled.

use std::{collections::BTreeSet, fs, process::Command};

use crate::tidy::root;

/// Returns each crate that is reached through these kinds of dependencies, with its features.
fn crates(edges: &str) -> BTreeSet<(String, String)> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--workspace", "--edges", edges])
        .args(["--prefix", "none", "--format", "{p}|{f}"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let tree = String::from_utf8(output.stdout).unwrap();
    tree.lines()
        .filter_map(|line| line.trim_end_matches(" (*)").split_once('|'))
        .map(|(name, features)| (name.to_owned(), features.to_owned()))
        .collect()
}

#[test]
fn tests_enable_no_further_feature_of_a_shared_crate() {
    let (built, tested) = (crates("normal,build"), crates("normal,build,dev"));
    let is_built = |name: &str| built.iter().any(|(it, _)| it == name);
    let added = tested.difference(&built);
    let twice: Vec<_> = added.filter(|(name, _)| is_built(name)).collect();
    assert!(
        twice.is_empty(),
        "enable these features in server/holdfast/features/Cargo.toml: {twice:#?}"
    );
}

/// A library gets this setting only if the chosen program links it, and not if just a macro or a build script does. So
/// each program would compile that library again, and all that depends on it.
#[test]
fn the_debug_profile_does_not_set_lto() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let manifest: toml::Table = manifest.parse().unwrap();
    assert_eq!(manifest["profile"]["dev"].get("lto"), None);
}
