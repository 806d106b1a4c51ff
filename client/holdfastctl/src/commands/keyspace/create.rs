//! `keyspace create` with one or more names.
//!
//! The cluster creates one keyspace in each call. So all names are checked first, and a later failure names what was
//! created and what was not.

use std::collections::BTreeSet;

use holdfast_client::{
    Client,
    proto::v1::{Keyspace, KeyspaceSettings},
};

use super::stale_rights;
use crate::exit::{Code, Failure, warn};

/// Creates the keyspaces, and adds each to `created`.
pub async fn all(
    client: &Client,
    names: &[String],
    settings: &KeyspaceSettings,
    created: &mut Vec<Keyspace>,
) -> Result<(), Failure> {
    if names.len() > 1 {
        check_names(client, names).await?;
    }
    let mut starting = Vec::new();
    for (at, name) in names.iter().enumerate() {
        let answer = match client.admin().create_keyspace(name, settings.clone()).await {
            Ok(answer) => answer,
            Err(error) if at == 0 => return Err(error.into()),
            Err(error) => {
                let (done, left) = (names[..at].join(" "), names[at..].join(" "));
                let done = format!("created {done}; still to create: {left}");
                return Err(Failure::from(error).after(done));
            }
        };
        if !answer.serves {
            starting.push(name);
        }
        let keyspace = answer.keyspace.unwrap_or_default();
        let note = stale_rights::note(settings, &keyspace);
        note.into_iter().for_each(warn);
        created.push(keyspace);
    }
    for name in starting {
        if let Err(error) = client.keyspace(name)?.get("health").await {
            let text = format!("keyspace {name} is created, but does not serve yet: {error}");
            return Err(Failure::Stopped(Code::Unfinished, text));
        }
    }
    Ok(())
}

/// Fails unless each name is valid, free, and given once.
async fn check_names(client: &Client, names: &[String]) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    if let Some(name) = names.iter().find(|name| !seen.insert(*name)) {
        return Err(Failure::usage(format!("the name {name} is given twice")));
    }
    let mut taken = Vec::new();
    for name in names {
        // The cluster refuses to describe a name that is not valid.
        match client.admin().describe_keyspace(name).await {
            Ok(_) => taken.push(format!("keyspace {name:?} exists already")),
            Err(error) if error.code() == Some(tonic::Code::NotFound) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if taken.is_empty() {
        return Ok(());
    }
    let text = format!("{}; no keyspace was created", taken.join("; "));
    Err(Failure::Stopped(Code::Failed, text))
}
