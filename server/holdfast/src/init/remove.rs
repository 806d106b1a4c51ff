//! `init DIR --remove`: drops nodes from the directory, so that its files name only the current members.
//!
//! - The list of founders identifies a cluster, so it cannot be shortened. If a founder is removed, the other nodes get
//!   `cluster.join` instead. A node that has data does not need either list.
//! - The certificates of the dropped nodes are revoked. Otherwise such a machine could join again with an empty disk.
//! - The folders of the dropped nodes move last. So running an interrupted command again completes it.

use std::{fs, io::ErrorKind, path::Path};

use holdfast_tls::authority::LIST_FILE;
use toml::{Table, Value};

use super::{
    Node, Result, SETTINGS_FILE, at, endpoints, open, read_text, refused, replace,
    restore::set_aside, revocation, texts, write_ctl,
};

/// Removes the nodes with these names, and returns the remaining nodes.
pub fn nodes(dir: &Path, names: &[String], warnings: &mut Vec<String>) -> Result<Vec<Node>> {
    let (ca, mut existing) = open(dir)?;
    let mut numbers = Vec::new();
    for name in names {
        let number = name.strip_prefix("node-").and_then(|it| it.parse().ok());
        // A node whose folder was deleted is still known by its certificate in `ca/`.
        let is_known = |number: &u64| {
            existing.get(number).is_some_and(|it| it.name == *name)
                || dir.join(format!("ca/{name}.pem")).exists()
        };
        numbers.push(number.filter(is_known).ok_or_else(|| {
            let dir = dir.display();
            refused(format!(
                "{dir} has no node `{name}`; give the name of a folder, such as node-1"
            ))
        })?);
    }
    existing.retain(|number, _| !numbers.contains(number));
    let join = endpoints(existing.values());
    if join.is_empty() {
        return Err(refused("no node with the role full would be left"));
    }
    let is_present = |id: u64| existing.values().any(|it| it.config.node.id == id);
    let mut present = Vec::new();
    for (number, node) in &existing {
        let founders = &node.config.cluster.members;
        let settings = if !founders.is_empty() && founders.iter().all(|it| is_present(it.id)) {
            node.settings.clone()
        } else {
            joining(&node.settings, &node.config.node.name, &join).map_err(refused)?
        };
        let mut node = Node::new(*number, settings)?;
        node.add_revocation_list()?;
        present.push(node);
    }

    revocation::refresh_list(dir, &ca)?;
    ca.revoke_names(&Vec::from_iter(names.iter().map(String::as_str)))?;
    let list = revocation::shared_list(dir, &ca)?;
    let list = fs::read(&list).map_err(at(&list))?;
    for node in &present {
        let folder = dir.join(&node.name);
        if revocation::reads_list(&node.config.tls) {
            replace(&folder.join("certs").join(LIST_FILE), &list, 0o600)?;
        }
        node.save_settings(&folder)?;
        warnings.extend(revocation::warnings(&node.name, &node.config.tls));
        // Update the script `install` too, because an older version of it refuses the changed node lists.
        replace(&folder.join("install"), texts::INSTALL.as_bytes(), 0o700)?;
    }
    write_ctl(dir, &present)?;
    shorten_cluster_file(dir, &numbers)?;
    let has_folder = |name: &&str| dir.join(name).join(SETTINGS_FILE).exists();
    let folders = Vec::from_iter(names.iter().map(String::as_str).filter(has_folder));
    if !folders.is_empty() {
        let kept_in = dir.join(set_aside(dir, folders.iter().copied())?);
        warnings.push(format!(
            "the files of {} are now in {}. Each node refuses their certificates after its `install`",
            folders.join(", "),
            kept_in.display()
        ));
    }
    Ok(present)
}

/// Returns the text of the settings for a node that joins through these URLs. A founder's id becomes its `name`.
fn joining(
    text: &str,
    name: &str,
    join: &[String],
) -> std::result::Result<String, toml::de::Error> {
    let mut settings: Table = text.parse()?;
    let (mut name, join) = (Value::from(name), Value::from(join.to_vec()));
    if let Some(Value::Table(node)) = settings.get_mut("node")
        && let Some(id) = node.remove("id")
    {
        if name.as_str() == Some("") {
            name = format!("node-{id}").into();
        }
        node.entry("name").or_insert(name.clone());
    }
    if let Some(Value::Table(cluster)) = settings.get_mut("cluster") {
        cluster.remove("members");
        cluster.insert("join".into(), join.clone());
    }

    // The text is edited line by line, so that the operator's comments stay, and the script `install` recognizes the
    // change.
    let (mut edited, mut lines) = (String::new(), text.split_inclusive('\n'));
    while let Some(line) = lines.next() {
        if line.starts_with("id = ") {
            edited += &format!("name = {name}\n");
        } else if line.starts_with("members = [") || line.starts_with("join = [") {
            if !line.trim_end().ends_with(']') {
                lines.find(|it| it.trim_end() == "]");
            }
            edited += &format!("join = {join}\n");
        } else {
            edited += line;
        }
    }
    // Editing by line misses other TOML spellings of these settings. In that case, serialize the parsed settings.
    if !edited.parse::<Table>().is_ok_and(|it| it == settings) {
        return Ok(settings.to_string());
    }
    Ok(edited)
}

/// Removes nodes from `cluster.toml`, the file that drills use. The operator's edits are kept.
fn shorten_cluster_file(dir: &Path, numbers: &[u64]) -> Result<()> {
    const ENTRY: &str = "\n[[nodes]]";
    let (path, new) = (dir.join("cluster.toml"), dir.join("cluster.new"));
    let text = match read_text(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        read => read.map_err(at(&path))?,
    };
    let mut parts = text.split(ENTRY);
    let mut kept = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        // A TOML section that the operator has added can follow the entry.
        let (entry, rest) = part.split_at(part.find("\n[").unwrap_or(part.len()));
        let fields = entry.parse::<Table>().unwrap_or_default();
        let id = fields.get("id").and_then(Value::as_integer);
        if numbers.iter().any(|it| i64::try_from(*it).ok() == id) {
            kept += rest;
        } else {
            kept += &[ENTRY, part].concat();
        }
    }
    replace(&new, kept.as_bytes(), 0o600)?;
    fs::rename(&new, &path).map_err(at(&path))
}
