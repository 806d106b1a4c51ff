//! The texts of the files that `holdfast init` writes. Their paths are those of the Debian package.

use std::path::Path;

use holdfast_server::config::{Config, Role};
use holdfast_tls::authority::PEER_HOST;
use toml::{Table, Value};

use super::{host, machine::Machine};

/// The script `install`, which installs the files of a node's folder on its machine.
pub const INSTALL: &str = include_str!("install.sh");

/// The systemd unit hides these directories from the node. [`INSTALL`] checks again that the settings do not use them,
/// because the operator may edit the settings.
const HIDDEN: [&str; 4] = ["/home", "/root", "/tmp", "/var/tmp"];

/// The settings in `[node]` that an added node does not inherit.
const OWN_SETTINGS: [&str; 10] = [
    "id",
    "name",
    "zone",
    "role",
    "client_addr",
    "extra_client_addrs",
    "peer_addr",
    "advertise_client_url",
    "advertise_peer_url",
    "peer_routes",
];

const TLS: &str = r#"[tls]
cert_file = "/etc/holdfast/certs/node.pem"
key_file = "/etc/holdfast/certs/node-key.pem"
trusted_ca_file = "/etc/holdfast/certs/ca.pem"
client_cert_auth = true
client_crl_file = "/etc/holdfast/certs/revoked.crl"
peer_crl_file = "/etc/holdfast/certs/revoked.crl"
peer_cert_file = "/etc/holdfast/certs/node.pem"
peer_key_file = "/etc/holdfast/certs/node-key.pem"
peer_trusted_ca_file = "/etc/holdfast/certs/ca.pem"
peer_client_cert_auth = true
"#;

/// The settings that all nodes share.
pub struct Cluster<'a> {
    pub name: &'a str,
    /// The section `[node]`, without [`OWN_SETTINGS`].
    pub node: Table,
    /// All sections but `[node]` and `[cluster]`, in TOML.
    pub other_sections: &'a str,
}

impl Cluster<'_> {
    /// Returns the settings of a founder. Its `cluster.members` lists every machine in `all` that is not a reader.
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
        if machine.has_name() {
            lines.push("# If the host has an IPv6 address, write [::] for 0.0.0.0.".to_owned());
        }
        lines.extend([
            format!("client_addr = \"{client_addr}\""),
            format!("peer_addr = \"{peer_addr}\""),
            format!("advertise_client_url = \"{}\"", machine.client_url()),
            format!("advertise_peer_url = \"{}\"", machine.peer_url()),
        ]);
        lines.extend(
            self.node
                .iter()
                .map(|(key, value)| format!("{key} = {value}")),
        );
        let (node, name, rest) = (lines.join("\n"), self.name, self.other_sections);
        format!("{node}\n\n[cluster]\nname = \"{name}\"\n{membership}\n\n{rest}")
    }
}

/// Returns [`Cluster::node`] for a new cluster.
pub fn node_section(domain: Option<&str>) -> Table {
    let mut node = Table::new();
    node.insert("data_dir".to_owned(), "/var/lib/holdfast".into());
    if let Some(domain) = domain {
        node.insert("keyspace_domains".to_owned(), vec![domain].into());
    }
    node
}

/// Returns [`Cluster::node`] for `machine`, from the text and the values of an existing node's settings.
pub fn node_section_of(
    settings: &str,
    config: &Config,
    machine: &Machine,
) -> Result<Table, toml::de::Error> {
    let mut node = match settings.parse::<Table>()?.remove("node") {
        Some(Value::Table(node)) => node,
        _ => Table::new(),
    };
    node.retain(|key, _| !OWN_SETTINGS.contains(&key));
    // The new machine cannot listen on the existing machine's address, so replace that host in the metrics URLs.
    let moved = |url: &String| match (url.split_once("://"), url.rsplit_once(':')) {
        (Some((scheme, _)), Some((_, port)))
            if host(url) == host(&config.node.advertise_client_url) =>
        {
            format!("{scheme}://{}:{port}", machine.listen_host())
        }
        _ => url.clone(),
    };
    if let Some(urls) = node.get_mut("listen_metrics_urls") {
        *urls = Vec::from_iter(config.node.listen_metrics_urls.iter().map(moved)).into();
    }
    Ok(node)
}

/// Returns [`Cluster::other_sections`] for a new cluster.
pub fn other_sections(backup_to: Option<&str>, restore_from: Option<&str>) -> String {
    let restore =
        restore_from.map(|from| format!("\n[restore]\nfrom = {}\n", Value::from(from.trim())));
    let backup = backup_to.map(|to| format!("\n[backup]\nto = {}\n", Value::from(to.trim())));
    let peers = format!(
        "# Only nodes have this name in their certificates. No other certificate can join.\n\
         peer_cert_allowed_hostname = [\"{PEER_HOST}\"]\n"
    );
    [
        TLS,
        &peers,
        "\n[auth]\nfound_with_root = true\n",
        "\n[etcd]\nversion = \"newest\"\n",
        &backup.unwrap_or_default(),
        &restore.unwrap_or_default(),
    ]
    .concat()
}

/// Returns [`Cluster::other_sections`] from the settings of an existing node.
pub fn other_sections_of(settings: &str) -> Result<String, toml::de::Error> {
    let mut sections: Table = settings.parse()?;
    sections.remove("node");
    sections.remove("cluster");
    Ok(sections.to_string())
}

fn backup_directory(to: &str) -> Option<&str> {
    let to = to.trim();
    Some(to.strip_prefix("file://").unwrap_or(to)).filter(|path| path.starts_with('/'))
}

/// Returns why the service could not use the value of `backup.to`, or `None`.
pub fn backup_problem(config: &Config) -> Option<String> {
    let text = backup_directory(&config.backup.to)?;
    let path = Path::new(text);
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/-_.+@".contains(c);
    let why = if !text.chars().all(is_plain) {
        "goes into a systemd unit: use only letters, digits and / - _ . + @".to_owned()
    } else if path.parent().is_none() || path.iter().any(|part| part == "..") {
        "must be below /, and have no `..`".to_owned()
    } else if path.starts_with(&config.node.data_dir) {
        "is in the data directory, and would be lost with it".to_owned()
    } else {
        let dir = HIDDEN.iter().find(|dir| path.starts_with(dir))?;
        format!("is in {dir}, which the systemd unit hides from the node")
    };
    Some(format!("the backup directory `{text}` {why}"))
}

/// Returns why the service could not read `restore.from`, or `None`.
pub fn restore_problem(config: &Config) -> Option<String> {
    let from = &config.restore.from;
    if from.is_empty() || from.starts_with("s3://") {
        return None;
    }
    let Some(path) = backup_directory(from) else {
        return Some(format!(
            "--restore-from `{from}` must be an absolute path on the nodes, or s3://BUCKET/PREFIX"
        ));
    };
    let dir = HIDDEN.iter().find(|dir| Path::new(path).starts_with(dir))?;
    Some(format!(
        "the backup `{from}` is in {dir}, which the systemd unit hides from the node"
    ))
}

/// Returns the script `ctl`. It configures `holdfastctl` by environment variables, so that flags can override them.
pub fn ctl(endpoints: &[String]) -> String {
    let endpoints = endpoints.join(",");
    format!(
        r#"#!/bin/sh
# Runs holdfastctl as the user root of this cluster. `holdfast init --add` and `--renew` replace this file.
ca=$(dirname "$(readlink -f "$0")")/ca
export HOLDFAST_ENDPOINTS='{endpoints}'
export HOLDFAST_CACERT="$ca/ca.pem" HOLDFAST_CERT="$ca/root.pem" HOLDFAST_KEY="$ca/root-key.pem"
exec holdfastctl "$@"
"#
    )
}

/// The start of the file that describes the cluster to `holdfast-jepsen`.
pub const CLUSTER_FILE_HEAD: &str = r#"# The nodes of this cluster, for drills and fault tests. The commands need ssh, and sudo without a password.
# The sample docs/jepsen/existing-cluster.toml explains them, and also has commands that isolate a node.
#
#   holdfast-jepsen --cacert ca/ca.pem --cert ca/root.pem --key ca/root-key.pem drill PLAN
#   holdfast-jepsen --cacert ca/ca.pem --cert ca/root.pem --key ca/root-key.pem \
#       run --cluster existing --cluster-file cluster.toml --nemesis pause
target = "holdfast"
"#;

/// Returns the entry in `cluster.toml` for the node in the folder `node-N`.
pub fn cluster_entry(folder: &str, config: &Config) -> String {
    let (node, id) = (&config.node, folder.trim_start_matches("node-"));
    let endpoint = node
        .advertise_client_url
        .rsplit("://")
        .next()
        .unwrap_or_default();
    let mut entry = format!(
        "\n[[nodes]]\nid = {id}\nzone = \"{}\"\nendpoint = \"{endpoint}\"\n",
        node.zone
    );
    let machine = host(&node.advertise_peer_url);
    let systemctl = |words: &str| format!("sudo systemctl {words} holdfast");
    // systemd restarts a killed node after 5 s, unless its unit is stopped. Kill only the main process: systemd 255 can
    // report an error for the unit's other processes, and `systemctl stop` would then not run.
    let kill = format!(
        "'{} && {}'",
        systemctl("kill --signal=SIGKILL --kill-who=main"),
        systemctl("stop")
    );
    for (name, command) in [
        ("kill", kill),
        ("stop", systemctl("stop")),
        ("start", systemctl("start --no-block")),
        ("pause", systemctl("kill --signal=SIGSTOP")),
        ("resume", systemctl("kill --signal=SIGCONT")),
    ] {
        entry += &format!("{name} = \"ssh {machine} {command}\"\n");
    }
    entry
}
