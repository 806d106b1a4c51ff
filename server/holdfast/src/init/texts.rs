//! The texts of the files that `holdfast init` writes. Their paths are those of the Debian package.

use holdfast_server::config::Role;
use toml::Value;

use super::machine::Machine;

/// The script that puts a node's folder in place.
pub const INSTALL: &str = include_str!("install.sh");

const TLS: &str = r#"[tls]
cert_file = "/etc/holdfast/certs/node.pem"
key_file = "/etc/holdfast/certs/node-key.pem"
trusted_ca_file = "/etc/holdfast/certs/ca.pem"
client_cert_auth = true
peer_cert_file = "/etc/holdfast/certs/node.pem"
peer_key_file = "/etc/holdfast/certs/node-key.pem"
peer_trusted_ca_file = "/etc/holdfast/certs/ca.pem"
peer_client_cert_auth = true
"#;

/// The settings that all nodes share.
pub struct Cluster<'a> {
    pub name: &'a str,
    pub domains: &'a [String],
    /// All sections but `[node]` and `[cluster]`, in TOML.
    pub other_sections: &'a str,
}

impl Cluster<'_> {
    /// Returns the settings of a node that founds the cluster, together with those of `all` that are not readers.
    pub fn founder(&self, number: u64, machine: &Machine, all: &[(u64, &Machine)]) -> String {
        let mut members = String::new();
        for (id, member) in all.iter().filter(|(_, it)| it.role != Role::Reader) {
            let (zone, peer, client) = (&member.zone, member.peer_url(), member.client_url());
            members += &format!(
                "    {{ id = {id}, zone = \"{zone}\", peer_url = \"{peer}\", client_url = \"{client}\" }},\n"
            );
        }
        let members = format!("members = [\n{members}]");
        self.settings(&format!("id = {number}"), machine, &members)
    }

    /// Returns the settings of a node that joins through these client URLs.
    pub fn joiner(&self, number: u64, machine: &Machine, endpoints: &[String]) -> String {
        let join = format!("join = {}", Value::from(endpoints.to_vec()));
        self.settings(&format!("name = \"node-{number}\""), machine, &join)
    }

    fn settings(&self, identity: &str, machine: &Machine, membership: &str) -> String {
        let [client_addr, peer_addr] = machine.listen_addrs();
        let mut lines = vec![
            "[node]".to_owned(),
            identity.to_owned(),
            format!("zone = \"{}\"", machine.zone),
        ];
        match machine.role {
            Role::Arbiter => lines.push("role = \"arbiter\"".to_owned()),
            Role::Reader => lines.push("role = \"reader\"".to_owned()),
            Role::Full | Role::Keep => {}
        }
        lines.push("data_dir = \"/var/lib/holdfast\"".to_owned());
        if machine.has_name() {
            lines.push("# If the host has an IPv6 address, write [::] for 0.0.0.0.".to_owned());
        }
        lines.extend([
            format!("client_addr = \"{client_addr}\""),
            format!("peer_addr = \"{peer_addr}\""),
            format!("advertise_client_url = \"{}\"", machine.client_url()),
            format!("advertise_peer_url = \"{}\"", machine.peer_url()),
        ]);
        if !self.domains.is_empty() {
            let domains = Value::from(self.domains.to_vec());
            lines.push(format!("keyspace_domains = {domains}"));
        }
        let (node, name, rest) = (lines.join("\n"), self.name, self.other_sections);
        format!("{node}\n\n[cluster]\nname = \"{name}\"\n{membership}\n\n{rest}")
    }
}

/// Returns [`Cluster::other_sections`] for a new cluster.
pub fn other_sections(backup_to: Option<&str>) -> String {
    let backup = backup_to.map(|to| format!("\n[backup]\nto = {}\n", Value::from(to.trim())));
    [TLS, &backup.unwrap_or_default()].concat()
}

/// Returns [`Cluster::other_sections`] from the settings of an existing node.
pub fn other_sections_of(settings: &str) -> Result<String, toml::de::Error> {
    let mut sections: toml::Table = settings.parse()?;
    sections.remove("node");
    sections.remove("cluster");
    Ok(sections.to_string())
}

fn backup_directory(to: &str) -> Option<&str> {
    let to = to.trim();
    Some(to.strip_prefix("file://").unwrap_or(to)).filter(|path| path.starts_with('/'))
}

/// Returns why the service could not use this value of `backup.to`, or `None`.
pub fn backup_problem(to: &str) -> Option<String> {
    let is_plain = |c: char| c.is_alphanumeric() || "/-_.+@".contains(c);
    let path = backup_directory(to).filter(|path| !path.chars().all(is_plain))?;
    Some(format!(
        "the backup directory `{path}` goes into a systemd unit: use only letters, digits and / - _ . + @"
    ))
}

/// Returns what the systemd unit needs in addition, to reach the backups.
pub fn systemd(backup_to: &str) -> String {
    match backup_directory(backup_to) {
        // With the dash, the node also starts while the directory is missing.
        Some(path) => {
            format!("[Unit]\nAfter=remote-fs.target\n\n[Service]\nReadWritePaths=-{path}\n")
        }
        None => "[Service]\n# For backups to S3: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.\n\
                 EnvironmentFile=-/etc/holdfast/s3.env\n"
            .to_owned(),
    }
}

/// Returns the script `ctl`. It uses variables, so that a flag can override each of them.
pub fn ctl(endpoints: &[String]) -> String {
    let endpoints = endpoints.join(",");
    format!(
        r#"#!/bin/sh
# Runs holdfastctl as the user root of this cluster.
ca=$(dirname "$(readlink -f "$0")")/ca
export HOLDFAST_ENDPOINTS='{endpoints}'
export HOLDFAST_CACERT="$ca/ca.pem" HOLDFAST_CERT="$ca/root.pem" HOLDFAST_KEY="$ca/root-key.pem"
exec holdfastctl "$@"
"#
    )
}
