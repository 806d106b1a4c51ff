//! `holdfast init`: writes the settings and the certificates of a cluster's nodes. It connects to nothing.
//!
//! ```text
//!   DIR/ca/           the CA and all certificates, as `holdfastctl cert --dir` keeps them
//!   DIR/ctl           runs holdfastctl as the user root
//!   DIR/cluster.toml  the nodes, for drills and fault tests; `--add` and `--remove` edit it
//!   DIR/node-N/       what goes to one machine: holdfast.toml, certs/, install
//! ```
//!
//! - All input is checked before the first file is written.
//! - No file is replaced, except `ctl` and the revocation list. `--renew` also replaces certificates, their keys and
//!   `install`, and can add the revocation list to the settings. `remove.rs` and `restore.rs` have their own rules.
//! - Only the owner can read the files. No node's folder has the key of the CA.
//! - The files `holdfast.toml` are the only record of the nodes. So `--add` and `--renew` follow the operator's edits.

mod files;
mod machine;
mod remove;
mod restore;
mod revocation;
mod texts;

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

use holdfast_server::config::{self, Config, Given, Role};
use holdfast_tls::{
    FileError,
    authority::{self, Authority, Holder},
};

use self::{
    files::{create, fill_new_directory, read_text, replace},
    machine::Machine,
};

const SETTINGS_FILE: &str = "holdfast.toml";
const ROOT: &str = "root";

/// Write the settings and certificates for the nodes of a cluster
///
/// DIR gets a folder for each node, the CA in ca/, the script ctl, which runs holdfastctl as the user root, and
/// cluster.toml for drills and fault tests. Copy each node's folder to its machine, and run the script `install` in it. Keep DIR: it has the key of the CA, which
/// --add and --renew need.
#[derive(Debug, clap::Args)]
pub struct InitArgs {
    /// The directory to create. Its name becomes the name of the cluster
    dir: PathBuf,
    /// The nodes. HOST is the IP address or DNS name at which others reach one. ROLE is full, arbiter or reader
    #[arg(value_name = "ZONE=HOST[=ROLE]", required_unless_present_any = ["renew", "restore_from", "remove"])]
    nodes: Vec<Machine>,
    /// Domain whose subdomains select a keyspace, such as kv.example.com. The certificates cover them
    #[arg(long, value_parser = machine::domain, requires = "nodes", conflicts_with_all = ["add", "renew"])]
    domain: Option<String>,
    /// Back up continuously to a directory that all nodes share, or to s3://BUCKET/PREFIX
    #[arg(long, value_name = "LOCATION", requires = "nodes", conflicts_with_all = ["add", "renew"])]
    backup_to: Option<String>,
    /// Restore this archive or snapshot before the cluster serves. Each node must be able to read it. An existing DIR
    /// keeps its CA and its settings, and its nodes unless you give others
    #[arg(long, value_name = "LOCATION", conflicts_with_all = ["add", "renew"])]
    restore_from: Option<String>,
    /// Add these nodes to an existing DIR. They get the settings of its first node, and join the running cluster
    #[arg(long)]
    add: bool,
    /// Drop these nodes from an existing DIR and revoke their certificates, after `holdfastctl node remove`. The other
    /// nodes then join through each other
    #[arg(long, value_name = "node-N", value_delimiter = ',', conflicts_with_all = ["add", "renew", "nodes", "restore_from", "domain", "backup_to"])]
    remove: Vec<String>,
    /// Replace the certificates of all nodes and of the user root in an existing DIR, and give the nodes its
    /// revocation list. New certificates are valid for a year
    #[arg(long, conflicts_with_all = ["add", "nodes"])]
    renew: bool,
}

/// Why the command has failed.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The input is wrong. Nothing was written.
    #[error("{0}")]
    Refused(String),
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    #[error(transparent)]
    Certificate(#[from] FileError),
}

type Result<T> = std::result::Result<T, InitError>;

fn refused(why: impl Display) -> InitError {
    InitError::Refused(why.to_string())
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> InitError {
    move |error| InitError::File(path.to_owned(), error)
}

/// A node whose settings are valid.
struct Node {
    /// The name of its folder, and the common name of its certificate.
    name: String,
    /// The text of its `holdfast.toml`.
    settings: String,
    config: Config,
}

/// Runs the command, and returns the text for standard output.
pub fn run(args: &InitArgs, warnings: &mut Vec<String>) -> Result<String> {
    for (flag, location) in [
        ("backup-to", &args.backup_to),
        ("restore-from", &args.restore_from),
    ] {
        if location.as_ref().is_some_and(|it| it.trim().is_empty()) {
            return Err(refused(format!(
                "--{flag} is empty; give a directory or s3://BUCKET/PREFIX"
            )));
        }
    }
    let dir = &args.dir;
    let (nodes, files) = if args.renew {
        (renew(dir, warnings)?, "new certificates")
    } else if !args.remove.is_empty() {
        (
            remove::nodes(dir, &args.remove, warnings)?,
            "settings and revocations",
        )
    } else if args.add {
        (add(dir, &args.nodes)?, "settings and certificates")
    } else if let Some(from) = &args.restore_from
        && (args.nodes.is_empty() || dir.join("ca").exists())
    {
        (
            restore::prepare(args, from, warnings)?,
            "settings to restore an empty node",
        )
    } else {
        let nodes = found(args)?;
        warnings.extend(nodes.iter().flat_map(|node| node.config.warnings()));
        warnings.sort();
        warnings.dedup();
        (nodes, "settings and certificates")
    };
    let mut report = String::new();
    for Node { name, config, .. } in &nodes {
        let (folder, host) = (dir.join(name), host(&config.node.advertise_peer_url));
        let (folder, zone) = (folder.display(), &config.node.zone);
        report += &format!("{folder}: {files} for {host} in {zone}\n");
    }
    Ok(format!(
        "{report}Copy each of these folders to its machine, and run the script `install` in it as root.\n\
         Keep {} secret, and away from the nodes.\n",
        dir.join("ca").display()
    ))
}

/// Creates the directory of a new cluster.
fn found(args: &InitArgs) -> Result<Vec<Node>> {
    let dir = &args.dir;
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    if let Some(why) = config::name_problem(&name) {
        return Err(refused(format!(
            "the first argument is the directory, and its name `{name}` is that of the cluster: it {why}"
        )));
    }
    check_hosts(&args.nodes, args.domain.as_slice(), &[])?;
    let other_sections =
        texts::other_sections(args.backup_to.as_deref(), args.restore_from.as_deref());
    let nodes = plan_nodes(&args.nodes, |_| {
        Ok(texts::Cluster {
            name: &name,
            node: texts::node_section(args.domain.as_deref()),
            other_sections: &other_sections,
        })
    })?;
    if dir.symlink_metadata().is_ok() {
        let remedy = if dir.join("ca").exists() {
            "use --add, --renew or --restore-from, or choose another directory"
        } else {
            "give a directory that does not exist yet"
        };
        let dir = dir.display();
        return Err(refused(format!(
            "{dir} exists, and nothing was changed; {remedy}"
        )));
    }
    fill_new_directory(dir, || {
        let ca = Authority::open(&dir.join("ca"))?;
        ca.issue(ROOT, Holder::Client, expiry())?;
        write_ctl(dir, &nodes)?;
        extend_cluster_file(dir, &[], &nodes)?;
        nodes.iter().try_for_each(|node| node.write(dir, &ca))
    })?;
    Ok(nodes)
}

/// Returns the nodes of a new cluster. `shared` gives the settings that are not derived from a machine.
fn plan_nodes<'a>(
    machines: &[Machine],
    shared: impl Fn(&Machine) -> Result<texts::Cluster<'a>>,
) -> Result<Vec<Node>> {
    let full = machines.iter().filter(|it| it.role == Role::Full);
    let endpoints: Vec<String> = full.map(Machine::client_url).collect();
    if endpoints.is_empty() {
        return Err(refused("a cluster needs a node with the role full"));
    }
    let machines: Vec<(u64, &Machine)> = (1..).zip(machines).collect();
    let plan = |&(number, machine): &(u64, &Machine)| {
        let settings = if machine.role == Role::Reader {
            shared(machine)?.joiner(number, machine, &endpoints)
        } else {
            shared(machine)?.founder(number, machine, &machines)
        };
        Node::new(number, settings)
    };
    machines.iter().map(plan).collect()
}

/// Creates the folders of nodes that join the cluster.
fn add(dir: &Path, machines: &[Machine]) -> Result<Vec<Node>> {
    let (ca, existing) = open(dir)?;
    let mut number = existing.keys().copied().max().unwrap_or_default();
    let nodes: Vec<Node> = existing.into_values().collect();
    let endpoints = endpoints(&nodes);
    if endpoints.is_empty() {
        let dir = dir.display();
        return Err(refused(format!("{dir} has no node with the role full")));
    }
    let first = &nodes[0];
    check_hosts(machines, &first.config.node.keyspace_domains, &nodes)?;
    let other_sections = texts::other_sections_of(&first.settings).map_err(refused)?;
    let mut added = Vec::new();
    for machine in machines {
        number += 1;
        // Skip each number that has a certificate, even if its folder was deleted. A new node with that name would
        // replace the old node.
        while dir.join(format!("ca/node-{number}.pem")).exists() {
            number += 1;
        }
        let cluster = texts::Cluster {
            name: &first.config.cluster.name,
            node: texts::node_section_of(&first.settings, &first.config, machine)
                .map_err(refused)?,
            other_sections: &other_sections,
        };
        let settings = cluster.joiner(number, machine, &endpoints);
        added.push(Node::new(number, settings)?);
    }
    revocation::refresh_list(dir, &ca)?;
    added.iter().try_for_each(|node| node.write(dir, &ca))?;
    write_ctl(dir, nodes.iter().chain(&added))?;
    extend_cluster_file(dir, &nodes, &added)?;
    Ok(added)
}

/// Issues all certificates again, for the hosts that the settings have now.
fn renew(dir: &Path, warnings: &mut Vec<String>) -> Result<Vec<Node>> {
    let (ca, nodes) = open(dir)?;
    revocation::refresh_list(dir, &ca)?;
    for node in nodes.values() {
        let folder = dir.join(&node.name);
        if ca.has_revoked()? {
            node.save_settings(&folder)?;
            warnings.extend(revocation::warnings(&node.name, &node.config.tls));
        }
        replace(&folder.join("install"), texts::INSTALL.as_bytes(), 0o700)?;
        node.certify(dir, &folder, &ca)?;
    }
    ca.issue(ROOT, Holder::Client, expiry())?;
    write_ctl(dir, nodes.values())?;
    Ok(nodes.into_values().collect())
}

/// Returns the client URLs of the nodes with the role full.
fn endpoints<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Vec<String> {
    let all = nodes.into_iter().map(|node| &node.config.node);
    let full = all.filter(|node| matches!(node.role, Role::Full | Role::Keep));
    full.map(|node| node.advertise_client_url.clone()).collect()
}

fn write_ctl<'a>(dir: &Path, nodes: impl IntoIterator<Item = &'a Node>) -> Result<()> {
    let script = texts::ctl(&endpoints(nodes));
    replace(&dir.join("ctl"), script.as_bytes(), 0o700)
}

/// Appends nodes to the file for drills, which keeps the operator's edits. A missing file gets the `existing` nodes too.
fn extend_cluster_file(dir: &Path, existing: &[Node], added: &[Node]) -> Result<()> {
    let path = dir.join("cluster.toml");
    let entries = |nodes: &[Node]| {
        String::from_iter(
            nodes
                .iter()
                .map(|it| texts::cluster_entry(&it.name, &it.config)),
        )
    };
    if !path.exists() {
        let text = [
            texts::CLUSTER_FILE_HEAD,
            &entries(existing),
            &entries(added),
        ]
        .concat();
        return create(&path, text.as_bytes(), 0o600);
    }
    let text = read_text(&path).map_err(at(&path))? + &entries(added);
    let new = dir.join("cluster.new");
    replace(&new, text.as_bytes(), 0o600)?;
    fs::rename(&new, &path).map_err(at(&path))
}

/// Reads the CA of an existing directory, and its nodes by their numbers. There is at least one node.
fn open(dir: &Path) -> Result<(Authority, BTreeMap<u64, Node>)> {
    let ca = dir.join("ca");
    // `Authority::open` would create another CA, which the running nodes do not trust.
    if !ca.join("ca-key.pem").exists() {
        return Err(refused(format!(
            "{} has no ca/ca-key.pem; give the directory that `holdfast init` has made, with the key of its CA",
            dir.display()
        )));
    }
    let (ca, mut nodes) = (Authority::open(&ca)?, BTreeMap::new());
    for entry in fs::read_dir(dir).map_err(at(dir))? {
        let name = entry.map_err(at(dir))?.file_name();
        let name = name.to_string_lossy().into_owned();
        let Some(Ok(number)) = name.strip_prefix("node-").map(str::parse::<u32>) else {
            continue;
        };
        let file = dir.join(&name).join(SETTINGS_FILE);
        let settings = read_text(&file).map_err(at(&file))?;
        let given = Given {
            file: Some(file),
            ..Given::default()
        };
        let mut node = Node {
            name,
            settings,
            config: config::load(&given).map_err(refused)?,
        };
        if ca.has_revoked()? {
            node.add_revocation_list()?;
        }
        nodes.insert(u64::from(number), node);
    }
    if nodes.is_empty() {
        let dir = dir.display();
        return Err(refused(format!("{dir} has no folder of a node")));
    }
    Ok((ca, nodes))
}

/// Checks that each new machine has a host of its own, and that this host selects no keyspace.
fn check_hosts(machines: &[Machine], domains: &[String], existing: &[Node]) -> Result<()> {
    for (index, Machine { host: new, .. }) in machines.iter().enumerate() {
        let has_it = |node: &&Node| host(&node.config.node.advertise_peer_url) == new;
        if let Some(Node { name, .. }) = existing.iter().find(has_it) {
            return Err(refused(format!(
                "{new} is the host of {name}; to set that machine up again, install the folder {name}"
            )));
        }
        if machines[..index].iter().any(|other| other.host == *new) {
            return Err(refused(format!(
                "{new} is given twice; each node needs its own host"
            )));
        }
        if let Some((label, domain)) = new.split_once('.')
            && domains.iter().any(|it| it == domain)
        {
            return Err(refused(format!(
                "a request to {new} would select the keyspace `{label}`; no node may be directly below the domain \
                 of the keyspaces"
            )));
        }
    }
    Ok(())
}

impl Node {
    fn new(number: u64, settings: String) -> Result<Self> {
        let config = Config::from_toml(&settings).map_err(refused)?;
        if let Some(why) =
            texts::backup_problem(&config).or_else(|| texts::restore_problem(&config))
        {
            return Err(refused(why));
        }
        Ok(Self {
            name: format!("node-{number}"),
            settings,
            config: config.resolve().map_err(refused)?,
        })
    }

    fn add_revocation_list(&mut self) -> Result<()> {
        let edited = revocation::with_list(&self.settings);
        self.settings =
            edited.map_err(|why| refused(format!("{}/{SETTINGS_FILE}: {why}", self.name)))?;
        self.config.tls = Config::from_toml(&self.settings).map_err(refused)?.tls;
        Ok(())
    }

    /// Writes the settings if they have changed. The file is the only record of the node, so it is never missing.
    fn save_settings(&self, folder: &Path) -> Result<()> {
        let (file, new) = (folder.join(SETTINGS_FILE), folder.join("holdfast.new"));
        if read_text(&file).map_err(at(&file))? == self.settings {
            return Ok(());
        }
        replace(&new, self.settings.as_bytes(), 0o600)?;
        fs::rename(&new, &file).map_err(at(&file))
    }

    /// Creates the node's folder. It gets its name last, because a folder with that name counts as a node.
    fn write(&self, dir: &Path, ca: &Authority) -> Result<()> {
        let (new, folder) = (dir.join("new-node"), dir.join(&self.name));
        if new.exists() {
            fs::remove_dir_all(&new).map_err(at(&new))?;
        }
        fill_new_directory(&new, || {
            create(&new.join(SETTINGS_FILE), self.settings.as_bytes(), 0o600)?;
            create(&new.join("install"), texts::INSTALL.as_bytes(), 0o700)?;
            self.certify(dir, &new, ca)?;
            fs::rename(&new, &folder).map_err(at(&folder))
        })
    }

    /// Issues the node's certificate, and copies it into `folder` with its key and the CA's public files.
    fn certify(&self, dir: &Path, folder: &Path, ca: &Authority) -> Result<()> {
        let node = &self.config.node;
        let urls = [&node.advertise_client_url, &node.advertise_peer_url];
        let mut hosts = Vec::from(urls.map(|url| host(url).to_owned()));
        hosts.dedup();
        // Clients accept no wildcard directly below a single label, such as `*.localhost`.
        for domain in node.keyspace_domains.iter().filter(|it| it.contains('.')) {
            hosts.extend([domain.clone(), format!("*.{domain}")]);
        }
        let issued = ca.issue(&self.name, Holder::Node(&hosts), expiry())?;
        let certs = folder.join("certs");
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&certs);
        created.map_err(at(&certs))?;
        let list =
            revocation::reads_list(&self.config.tls).then(|| revocation::shared_list(dir, ca));
        for (from, name) in [
            (list.transpose()?, authority::LIST_FILE),
            (issued.ca, "ca.pem"),
            (issued.key, "node-key.pem"),
            (issued.cert, "node.pem"),
        ] {
            let Some(from) = from else { continue };
            let to = certs.join(name);
            let bytes = fs::read(&from).map_err(at(&from))?;
            replace(&to, &bytes, 0o600)?;
        }
        Ok(())
    }
}

fn expiry() -> SystemTime {
    SystemTime::now() + authority::VALIDITY
}

/// Returns the host of a valid URL of a listener, without the brackets of IPv6.
fn host(url: &str) -> &str {
    let address = url.split_once("://").map_or(url, |(_, rest)| rest);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}
