//! `init DIR --restore-from` for an existing DIR: prepares the nodes of a lost cluster to start from its backup.
//!
//! The CA is kept, so all client certificates and all revocations stay valid. If other machines are given, the
//! certificates of the former ones are revoked, so that a lost machine cannot join the new cluster.

use std::{fs, path::Path};

use toml::{Table, Value};

use super::{
    InitArgs, Node, Result, at, check_hosts, extend_cluster_file, fill_new_directory, open,
    plan_nodes, refused, revocation, texts, write_ctl,
};

/// Sets `restore.from` for the nodes in the directory. If the command line lists nodes, they replace those nodes.
pub fn prepare(args: &InitArgs, from: &str, warnings: &mut Vec<String>) -> Result<Vec<Node>> {
    let dir = &args.dir;
    let (ca, existing) = open(dir)?;
    let mut former = Vec::new();
    for (number, node) in existing {
        let (settings, removed) = with_source(&node.settings, from).map_err(refused)?;
        for key in removed {
            warnings.push(format!(
                "{}: restore.{key} is removed, because it was for an earlier restore",
                node.name
            ));
        }
        former.push(Node::new(number, settings)?);
    }
    if args.nodes.is_empty() {
        check_founders(&former)?;
        revocation::refresh_list(dir, &ca)?;
        for node in &former {
            let folder = dir.join(&node.name);
            node.save_settings(&folder)?;
            // The node's folder must have the newest revocation list, and a certificate that is not revoked.
            node.certify(dir, &folder, &ca)?;
        }
        return Ok(former);
    }
    former[0].add_revocation_list()?;
    let nodes = successors(args, &former[0])?;
    warnings.extend(nodes[0].config.warnings());
    revocation::refresh_list(dir, &ca)?;
    let folders = former.iter().map(|it| it.name.as_str());
    ca.revoke_names(&Vec::from_iter(folders.clone()))?;
    warnings.extend(revocation::warnings(&nodes[0].name, &nodes[0].config.tls));
    let kept_in = set_aside(dir, folders.chain(["cluster.toml"]))?;
    warnings.push(format!(
        "all nodes get the settings of {}; the former certificates are revoked, and their folders and \
         cluster.toml are now in {}",
        former[0].name,
        dir.join(kept_in).display()
    ));
    nodes.iter().try_for_each(|node| node.write(dir, &ca))?;
    write_ctl(dir, &nodes)?;
    extend_cluster_file(dir, &[], &nodes)?;
    Ok(nodes)
}

/// Fails if the folder of a founder is missing, because each founder must start once to found the cluster again.
fn check_founders(nodes: &[Node]) -> Result<()> {
    let founders = Vec::from_iter(nodes.iter().flat_map(|it| &it.config.cluster.members));
    let has_folder = |id| nodes.iter().any(|it| it.config.node.id == id);
    if founders.is_empty() || !founders.iter().all(|it| has_folder(it.id)) {
        return Err(refused(
            "the folder of a node that founded this cluster is missing; give all nodes of the new cluster as ZONE=HOST",
        ));
    }
    Ok(())
}

/// Returns the nodes that the command line lists. They get the settings of `first`, unless a flag overrides them.
fn successors(args: &InitArgs, first: &Node) -> Result<Vec<Node>> {
    let mut settings: Table = first.settings.parse().map_err(refused)?;
    let mut domains = first.config.node.keyspace_domains.clone();
    if let Some(domain) = &args.domain {
        domains = vec![domain.clone()];
        section(&mut settings, "node").insert("keyspace_domains".into(), domains.clone().into());
    }
    if let Some(to) = &args.backup_to {
        section(&mut settings, "backup").insert("to".into(), to.trim().into());
    }
    check_hosts(&args.nodes, &domains, &[])?;
    let settings = settings.to_string();
    let other_sections = texts::other_sections_of(&settings).map_err(refused)?;
    plan_nodes(&args.nodes, |machine| {
        Ok(texts::Cluster {
            name: &first.config.cluster.name,
            node: texts::node_section_of(&settings, &first.config, machine).map_err(refused)?,
            other_sections: &other_sections,
        })
    })
}

/// Moves the files that describe former nodes into a new folder, and returns its name.
pub fn set_aside<'a>(dir: &Path, names: impl Iterator<Item = &'a str>) -> Result<String> {
    let mut number = 1;
    while dir.join(format!("former-{number}")).exists() {
        number += 1;
    }
    let folder = format!("former-{number}");
    // Move the files only after the folder is created, because a failure in `fill_new_directory` deletes its contents.
    fill_new_directory(&dir.join(&folder), || Ok(()))?;
    for name in names {
        let path = dir.join(name);
        if path.exists() {
            fs::rename(&path, dir.join(&folder).join(name)).map_err(at(&path))?;
        }
    }
    Ok(folder)
}

fn section<'a>(settings: &'a mut Table, name: &str) -> &'a mut Table {
    let section = settings.entry(name).or_insert(Value::Table(Table::new()));
    section
        .as_table_mut()
        .expect("the settings were checked when they were read")
}

/// Returns the settings text with `restore.from` set, and the keys that were removed from `[restore]`. Only `identity`
/// (the private key file) is kept, because a leftover restore time or override would restore the wrong state.
fn with_source(
    text: &str,
    from: &str,
) -> std::result::Result<(String, Vec<String>), toml::de::Error> {
    let mut settings: Table = text.parse()?;
    let restore = section(&mut settings, "restore");
    let stays = |key: &str| ["from", "identity"].contains(&key);
    let removed = restore.keys().filter(|key| !stays(key)).cloned().collect();
    restore.retain(|key, _| stays(key));
    restore.insert("from".into(), from.trim().into());

    // The text is edited line by line, so that the operator's comments stay.
    let mut others = String::new();
    let mut is_in_restore = false;
    for line in text.split_inclusive('\n') {
        if line.trim_start().starts_with('[') {
            is_in_restore = line.trim_start().starts_with("[restore]");
        }
        if !is_in_restore {
            others += line;
        }
    }
    let edited = format!("{}\n\n[restore]\n{restore}", others.trim_end());
    // Editing by line misses other TOML spellings of the section. In that case, serialize the parsed settings.
    if !edited.parse::<Table>().is_ok_and(|it| it == settings) {
        return Ok((settings.to_string(), removed));
    }
    Ok((edited, removed))
}
