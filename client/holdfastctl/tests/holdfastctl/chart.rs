//! The steps of the Helm chart's Job that need no Kubernetes.

use crate::cluster::Cluster;

const ROLLOUT: &str = include_str!("../../../../deploy/helm/holdfast/files/rollout.sh");

/// Returns a script that runs `command` in bash as a pod does. `secret` may have bash's escapes.
fn with_secret(secret: &str, command: &str) -> String {
    let start = ROLLOUT.find("enable_authentication() {").unwrap();
    let (step, _) = ROLLOUT[start..].split_once("\n}\n").unwrap();
    format!(
        "bash <<'END'\n{step}\n}}\nexport HOLDFAST_USER=root HOLDFAST_PASSWORD=$'{secret}'\n{command}\nEND"
    )
}

#[test]
fn the_secret_that_has_set_the_root_password_signs_in() {
    let cluster = Cluster::start(&["a"]);
    let ran = cluster.exits(1, &with_secret(r"two\nlines\n", "enable_authentication"));
    assert!(ran.stdout.contains("more than one line"), "{ran:?}");
    cluster.output("holdfastctl put open 1");

    cluster.output(&with_secret(r" secret \r\n", "enable_authentication"));
    cluster.exits(1, "holdfastctl get open");
    for secret in [r"\xef\xbb\xbf secret \r\n", r" secret \n", " secret "] {
        cluster.output(&with_secret(secret, "holdfastctl get open"));
    }
}
