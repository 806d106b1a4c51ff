//! Gives the CA's revocation list to the nodes: to their settings, and to their folders.
//!
//! An older `init` wrote settings without the list. It is added only after the first revocation, because the change
//! needs a restart of the node. The script `install` accepts exactly this change on a node that has data.

use std::{
    fs,
    path::{Path, PathBuf},
};

use holdfast_server::config::{Config, TlsConfig};
use holdfast_tls::{
    FileError,
    authority::{Authority, LIST_FILE},
};

/// The path at which the script `install` puts the revocation list.
const INSTALLED: &str = "/etc/holdfast/certs/revoked.crl";

fn list_settings(tls: &TlsConfig) -> [(&'static str, &Path, bool); 2] {
    let checks_clients = !tls.trusted_ca_file.as_os_str().is_empty();
    [
        (
            "client_crl_file",
            tls.client_crl_file.as_path(),
            checks_clients,
        ),
        (
            "peer_crl_file",
            tls.peer_crl_file.as_path(),
            tls.serves_peers(),
        ),
    ]
}

/// Returns whether the client port or the peer port uses the installed revocation list.
pub fn reads_list(tls: &TlsConfig) -> bool {
    let mut ports = list_settings(tls).into_iter();
    ports.any(|(_, path, _)| path == Path::new(INSTALLED))
}

/// Returns the path of the revocation list that all nodes get.
pub fn shared_list(dir: &Path, ca: &Authority) -> Result<PathBuf, FileError> {
    let path = dir.join("ca").join(LIST_FILE);
    if path.exists() {
        return Ok(path);
    }
    ca.write_list()
}

/// Writes an existing revocation list again, in case it is damaged or outdated. It keeps what the nodes' folders have,
/// because `ca/` may have been replaced by that of a new CA, or by an older copy.
pub fn refresh_list(dir: &Path, ca: &Authority) -> Result<(), FileError> {
    let folders = fs::read_dir(dir).into_iter().flatten().flatten();
    let copies = folders.map(|it| it.path().join("certs").join(LIST_FILE));
    let mut copies = Vec::from_iter(copies.filter(|it| it.exists()));
    copies.sort();
    if !copies.is_empty() || dir.join("ca").join(LIST_FILE).exists() {
        ca.write_list_with(&copies)?;
    }
    Ok(())
}

/// Returns the text of the settings with the revocation list set for each port that checks certificates. An error says
/// what the operator must do instead.
pub fn with_list(settings: &str) -> Result<String, String> {
    let parse = |text: &str| Config::from_toml(text).map_err(|error| error.to_string());
    let mut lines = String::new();
    for (setting, path, checks_certificates) in list_settings(&parse(settings)?.tls) {
        if checks_certificates && path.as_os_str().is_empty() {
            lines += &format!("{setting} = \"{INSTALLED}\"\n");
        }
    }
    if lines.is_empty() {
        return Ok(settings.to_owned());
    }
    // The text is edited line by line, so that the operator's comments stay.
    let mut edited = String::new();
    for line in settings.split_inclusive('\n') {
        edited += line;
        if line.trim_start().starts_with("[tls]") {
            edited += &lines;
        }
    }
    if edited == settings || parse(&edited).is_err() {
        return Err(format!(
            "the CA has revoked certificates, so set this in the section [tls]:\n{lines}"
        ));
    }
    Ok(edited)
}

/// Returns a warning for each port that uses the operator's own revocation list instead of the installed one.
pub fn warnings(node: &str, tls: &TlsConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    for (setting, path, checks_certificates) in list_settings(tls) {
        if checks_certificates && path != Path::new(INSTALLED) {
            warnings.push(format!(
                "{node} has its own tls.{setting}; it accepts the revoked certificates until you add ca/revoked.crl to {}",
                path.display()
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str =
        "# Mine\r\n[tls] # both ports\r\ntrusted_ca_file = 'ca'\r\npeer_cert_file = 'c'\r\n";

    fn tls(text: &str) -> TlsConfig {
        Config::from_toml(text).unwrap().tls
    }

    #[test]
    fn each_port_that_checks_certificates_gets_the_list_once() {
        let edited = with_list(OLD).unwrap();
        assert!(!reads_list(&tls(OLD)) && reads_list(&tls(&edited)));
        assert!(warnings("n", &tls(&edited)).is_empty());
        let kept = edited
            .split_inclusive('\n')
            .filter(|line| !line.contains(INSTALLED));
        assert_eq!(String::from_iter(kept), OLD);
        assert_eq!(with_list(&edited).unwrap(), edited);

        let only_peers = with_list("[tls]\npeer_cert_file = 'c'\n").unwrap();
        assert!(!only_peers.contains("client_crl_file") && only_peers.contains("peer_crl_file"));
    }

    #[test]
    fn settings_that_would_miss_the_list_are_reported() {
        let own = with_list(&format!("{OLD}client_crl_file = '/mine'\n")).unwrap();
        let warnings = warnings("n", &tls(&own));
        assert!(
            matches!(&warnings[..], [it] if it.contains("/mine")),
            "{warnings:?}"
        );
        for text in [
            "tls.peer_cert_file = 'c'\n",
            &format!("{OLD}peer_crl_file = ''\n"),
        ] {
            assert!(with_list(text).unwrap_err().contains("peer_crl_file = "));
        }
    }
}
