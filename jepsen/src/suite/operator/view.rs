//! All that root can see of a cluster at one moment.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_client::proto::{
    etcdserverpb::{RangeRequest, ResponseHeader},
    v1::{
        BackupAccounts, BackupAccountsRequest, KeyspaceSettings, ListKeyspacesRequest,
        ListMembersRequest, MemberState, RestoresRequest, RightKind, backups_client::BackupsClient,
        keyspaces_client::KeyspacesClient, membership_client::MembershipClient,
    },
};
use tonic::{Code, Status};

use super::{
    plan::Fact,
    way::{Way, answer, below, text_of},
};

/// The keys without a lease, and their values.
pub type Keys = BTreeMap<String, String>;

#[derive(Clone, Debug, Default)]
pub struct View {
    /// Without the keyspaces that a restore is still loading under a temporary name.
    pub keyspaces: BTreeMap<String, Keyspace>,
    /// Without the passwords, which no client can see.
    pub facts: BTreeSet<Fact>,
    pub placement: Placement,
    pub unfinished_restore: Option<u64>,
    pub last_restore: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub struct Keyspace {
    /// Changes when the keyspace is replaced.
    pub group: u64,
    pub settings: KeyspaceSettings,
    /// The name that this keyspace had until a restore replaced it. Empty if it is in use.
    pub kept_from: String,
    /// Whether it has answered. If not, the following fields are empty.
    pub serves: bool,
    pub keys: Keys,
    pub leased_keys: BTreeSet<String>,
    pub header: ResponseHeader,
    /// The revision of the previous view can no longer be read.
    pub has_lost_history: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Placement {
    pub members: Vec<Member>,
    /// The ids of the voters of each keyspace, also of `system`.
    pub voters: BTreeMap<String, BTreeSet<u64>>,
    /// The cluster says that it has no replica left to move.
    pub is_settled: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Member {
    pub id: u64,
    pub name: String,
    pub zone: String,
    pub peer_url: String,
    pub state: MemberState,
    pub is_up: bool,
}

impl View {
    /// Reads the cluster through one node. Fails if a keyspace that had keys in `previous` does not serve now.
    pub async fn read(root: &Way, previous: &View) -> Result<Self, Status> {
        // This read needs a quorum of `system`, so the node's lists are current after it.
        let mut backups = BackupsClient::new(root.channel());
        let request = root.request(BackupAccountsRequest::default());
        let accounts = answer(backups.accounts(request)).await?;
        let restores = answer(backups.restores(root.request(RestoresRequest::default()))).await?;
        let request = root.request(ListKeyspacesRequest::default());
        let listed = answer(KeyspacesClient::new(root.channel()).list(request)).await?;
        let mut keyspaces = BTreeMap::new();
        for record in listed.keyspaces.into_iter().filter(|it| !it.is_staged) {
            let mut keyspace = Keyspace {
                group: record.group_id,
                settings: record.settings.unwrap_or_default(),
                kept_from: record.kept_from,
                ..Keyspace::default()
            };
            let earlier = previous.keyspaces.get(&record.name);
            let earlier = earlier.filter(|it| !it.keys.is_empty() && it.group == keyspace.group);
            let way = root.keyspace(&record.name);
            if let Err(status) = keyspace.read(&way, earlier).await
                && earlier.is_some()
            {
                let why = format!("{}: {}", record.name, status.message());
                return Err(Status::new(status.code(), why));
            }
            keyspaces.insert(record.name, keyspace);
        }
        Ok(Self {
            keyspaces,
            facts: facts_of(&accounts),
            placement: Placement::read(root).await?,
            unfinished_restore: restores.unfinished().map(|it| it.id).last(),
            last_restore: restores.restores.last().map(|it| it.id),
        })
    }

    /// Returns the keyspaces that clients can write to.
    pub fn in_use(&self) -> impl Iterator<Item = (&String, &Keyspace)> {
        let all = self.keyspaces.iter();
        all.filter(|(_, it)| it.serves && it.kept_from.is_empty())
    }

    pub fn group_of(&self, name: &str) -> Option<u64> {
        self.keyspaces.get(name).map(|keyspace| keyspace.group)
    }

    pub fn has_authentication(&self) -> bool {
        self.facts.contains(&Fact::Authentication)
    }
}

impl Keyspace {
    async fn read(&mut self, way: &Way, earlier: Option<&Keyspace>) -> Result<(), Status> {
        let found = way.range(below("")).await?;
        self.serves = true;
        self.header = found.header.unwrap_or_default();
        for kv in found.kvs {
            if kv.lease == 0 {
                self.keys.insert(text_of(&kv.key), text_of(&kv.value));
            } else {
                self.leased_keys.insert(text_of(&kv.key));
            }
        }
        if let Some(earlier) = earlier {
            let old = RangeRequest {
                revision: earlier.header.revision,
                count_only: true,
                ..below("k/")
            };
            let failure = way.range(old).await.err();
            self.has_lost_history = failure.is_some_and(|it| it.code() == Code::OutOfRange);
        }
        Ok(())
    }
}

impl Placement {
    pub async fn read(root: &Way) -> Result<Self, Status> {
        let request = root.request(ListMembersRequest::default());
        let listed = answer(MembershipClient::new(root.channel()).list_members(request)).await?;
        let mut placement = Self {
            is_settled: listed.is_settled && listed.paused_for_ms == 0,
            ..Self::default()
        };
        for status in listed.members {
            let member = status.member.unwrap_or_default();
            for replica in status.replicas.into_iter().filter(|it| it.is_voter) {
                let voters = placement.voters.entry(replica.keyspace).or_default();
                voters.insert(member.id);
            }
            placement.members.push(Member {
                id: member.id,
                state: member.state(),
                is_up: status.is_up,
                name: member.name,
                zone: member.zone,
                peer_url: member.peer_url,
            });
        }
        Ok(placement)
    }

    /// Returns the newest member with this peer URL.
    pub fn member_at(&self, peer_url: &str) -> Option<&Member> {
        self.members.iter().rfind(|it| it.peer_url == peer_url)
    }

    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|it| it.id == id)
    }
}

fn facts_of(accounts: &BackupAccounts) -> BTreeSet<Fact> {
    let mut facts = BTreeSet::new();
    facts.extend(accounts.is_enabled.then_some(Fact::Authentication));
    for user in &accounts.users {
        facts.insert(Fact::User(user.name.clone()));
        facts.extend(user.roles.iter().map(|role| Fact::HasRole {
            user: user.name.clone(),
            role: role.clone(),
        }));
        if !user.default_keyspace.is_empty() {
            facts.insert(Fact::DefaultKeyspace {
                user: user.name.clone(),
                keyspace: user.default_keyspace.clone(),
            });
        }
    }
    for role in &accounts.roles {
        facts.insert(Fact::Role(role.name.clone()));
        facts.extend(role.permissions.iter().map(|it| Fact::Permission {
            role: role.name.clone(),
            keyspace: it.keyspace.clone(),
        }));
        for right in &role.rights {
            let (role, keyspace) = (role.name.clone(), right.keyspace.clone());
            facts.extend(match right.kind() {
                RightKind::Backup => Some(Fact::Backup { role }),
                RightKind::Own => Some(Fact::Own { role, keyspace }),
                _ => None,
            });
        }
    }
    facts
}
