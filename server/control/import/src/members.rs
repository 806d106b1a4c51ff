//! The members of an etcd cluster: those at some entry of its log, with the later changes.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_backup::Error;
use prost::Message;
use serde::Deserialize;

use crate::error::damaged;

const ADD_VOTER: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

#[derive(Message)]
struct Change {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member_id: u64,
    #[prost(bytes = "vec", tag = "4")]
    member_json: Vec<u8>,
}

#[derive(Deserialize)]
struct Stored {
    id: u64,
    /// A promotion has none.
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    /// A member that was added has none until it starts.
    #[serde(default)]
    name: String,
    #[serde(default, rename = "isLearner")]
    is_learner: bool,
}

/// The peer URLs of members, by their ids in etcd.
pub(crate) type PeerUrls = BTreeMap<u64, Vec<String>>;

#[derive(Default)]
pub(crate) struct Members {
    pub started: PeerUrls,
    pub unstarted: PeerUrls,
    pub learners: BTreeSet<u64>,
}

impl Members {
    /// Adds a member in etcd's JSON.
    pub fn add(&mut self, json: &[u8]) -> Result<(), Error> {
        let stored: Stored = serde_json::from_slice(json).map_err(damaged)?;
        let list = if stored.name.is_empty() {
            &mut self.unstarted
        } else {
            &mut self.started
        };
        self.learners.extend(stored.is_learner.then_some(stored.id));
        list.insert(stored.id, stored.peer_urls.unwrap_or_default());
        Ok(())
    }

    pub fn note_start(&mut self, id: u64) {
        self.started.extend(self.unstarted.remove_entry(&id));
    }

    /// Applies an entry of the log.
    pub fn change(&mut self, entry: &[u8]) -> Result<(), Error> {
        let change = Change::decode(entry).map_err(damaged)?;
        let id = change.member_id;
        if change.kind == REMOVE {
            self.started.remove(&id);
            self.unstarted.remove(&id);
            return Ok(());
        }
        let stored: Stored = serde_json::from_slice(&change.member_json).map_err(damaged)?;
        let urls = stored.peer_urls.unwrap_or_default();
        let mut others = self
            .started
            .iter()
            .chain(&self.unstarted)
            .filter(|(other, _)| **other != id);
        // etcd refuses a URL that another member has.
        if others.any(|(_, taken)| taken.iter().any(|url| urls.contains(url))) {
            return Ok(());
        }
        let known = self.started.get_mut(&id).or(self.unstarted.get_mut(&id));
        match (change.kind, known) {
            (ADD_VOTER, Some(_)) => {
                self.learners.remove(&id);
            }
            (UPDATE, Some(known)) => *known = urls,
            (ADD_VOTER | ADD_LEARNER, None) if !urls.is_empty() => self.add(&change.member_json)?,
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(kind: i32, member_id: u64, urls: &str) -> Vec<u8> {
        let member_json = format!(r#"{{"id":{member_id},"peerURLs":{urls}}}"#).into();
        Change {
            kind,
            member_id,
            member_json,
        }
        .encode_to_vec()
    }

    #[test]
    fn the_log_adds_starts_moves_and_removes_members() {
        let mut members = Members::default();
        members
            .add(br#"{"id":1,"peerURLs":["a"],"name":"first"}"#)
            .unwrap();
        members.change(&change(ADD_LEARNER, 2, r#"["b"]"#)).unwrap();
        members.note_start(2);
        for (kind, id, urls) in [
            (ADD_VOTER, 2, "null"),
            (ADD_VOTER, 3, r#"["b"]"#),
            (UPDATE, 2, r#"["c"]"#),
            (ADD_VOTER, 4, r#"["d"]"#),
            (REMOVE, 1, ""),
        ] {
            members.change(&change(kind, id, urls)).unwrap();
        }
        assert_eq!(members.started, [(2, vec!["c".to_owned()])].into());
        assert_eq!(members.unstarted, [(4, vec!["d".to_owned()])].into());
    }

    #[test]
    fn fuzz_never_panics() {
        holdfast_testing::fuzz::check("etcd-member", [change(ADD_VOTER, 2, r#"["b"]"#)], |bytes| {
            let _ = Members::default().change(bytes);
            let _ = Members::default().add(bytes);
        });
    }
}
