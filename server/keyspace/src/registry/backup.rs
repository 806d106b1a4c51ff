//! The changes of the registry that backups and restores need.

use std::time::Instant;

use holdfast_proto::{
    command::{Command, answer::Result as Outcome, command::Op},
    etcdserverpb::response_op::Response,
    v1::Keyspace,
};

use super::{ChangeError, Contents, Registry, records};

impl Registry {
    /// Records a new keyspace, and drops the one that has its name in `contents`. False if `contents` are outdated.
    pub(crate) async fn put_in_place(
        &self,
        contents: &Contents,
        keyspace: &Keyspace,
        deadline: Instant,
    ) -> Result<bool, ChangeError> {
        let change = records::backup::put_in_place(contents, keyspace);
        self.changed(change, deadline).await
    }

    /// A random number that the cluster draws once. It keeps the backups of different clusters apart.
    pub(crate) async fn backup_id(&self, deadline: Instant) -> Result<u64, ChangeError> {
        let system = self.system().ok_or(ChangeError::NotRunning)?;
        let drawn = rand::random();
        let command = Command {
            op: Some(Op::Txn(records::backup::draw_id(drawn))),
            ..Default::default()
        };
        let answer = system.propose(command, deadline).await?.answer.result;
        let id = match &answer {
            Some(Outcome::Txn(txn)) if txn.succeeded => Some(drawn),
            Some(Outcome::Txn(txn)) => txn.responses.iter().find_map(|op| {
                let Some(Response::ResponseRange(range)) = &op.response else {
                    return None;
                };
                let text = std::str::from_utf8(&range.kvs.first()?.value).ok()?;
                u64::from_str_radix(text, 16).ok()
            }),
            _ => None,
        };
        id.ok_or_else(|| ChangeError::Answer(format!("{answer:?}")))
    }
}
