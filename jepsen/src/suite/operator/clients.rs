//! The applications that run beside the operator. They write, watch, hold locks and sync their endpoints.
//!
//! One call follows the other. So no answer may be older than an earlier one, which keeps that check simple.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use futures_util::stream;
use holdfast_client::proto::etcdserverpb::{
    LeaseKeepAliveRequest, MemberListRequest, ResponseHeader, WatchResponse,
    cluster_client::ClusterClient, lease_client::LeaseClient,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tonic::{Code, Status, Streaming, transport::Uri};

use super::{
    promise::{Findings, Promise},
    site::DOMAIN,
    view::{Keys, View},
    way::{CALL_TIME, Way, Ways, answer, below, text_of},
};

pub const ROOT: &str = "root";
pub const ROOT_PASSWORD: &str = "root-secret";
/// The name of a certificate that no user has.
pub const GUEST: &str = "guest";
/// The prefix of the clients' keys. Each key is written once, and a later one sorts after an earlier one.
pub const WRITTEN: &str = "w/";

/// The first and the last pause between two calls during a command. The pause grows, so a long command costs little.
const PAUSES: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(500)];

/// The holder of locks in one keyspace.
#[derive(Default)]
struct Holder {
    lease: Option<i64>,
    /// The key and the lease of each lock, by its name.
    locks: BTreeMap<String, (String, i64)>,
}

struct Watcher {
    /// `None` after a broken connection. The watcher then resumes.
    stream: Option<Streaming<WatchResponse>>,
    revision: i64,
    /// The acknowledged writes that it has not got yet, by their revisions.
    awaited: BTreeMap<i64, String>,
}

#[derive(Default)]
pub struct Clients {
    pub ways: Ways,
    pub findings: Findings,
    /// The nodes that clients use. They begin with the first, and go on to the next after a failure.
    pub nodes: Vec<SocketAddr>,
    pub proxy: Option<SocketAddr>,
    /// The number of the last key or lock.
    pub counter: u64,
    /// The writes since the last view, by keyspace.
    pub acknowledged: BTreeMap<String, Keys>,
    token: Option<String>,
    /// The highest revision and term of each cluster id and keyspace.
    highest: BTreeMap<(u64, String), (i64, u64)>,
    holders: BTreeMap<String, Holder>,
    watchers: BTreeMap<String, Watcher>,
}

pub fn key_of(counter: u64) -> String {
    format!("{WRITTEN}{counter:06}")
}

impl Clients {
    /// Returns the clients of a new cluster. Their keys go on from those of the lost one.
    pub fn after(lost: Self) -> Self {
        Self {
            findings: lost.findings,
            counter: lost.counter,
            ..Self::default()
        }
    }

    pub fn root(&mut self) -> Way {
        self.root_at(self.nodes[0])
    }

    pub fn root_at(&mut self, node: SocketAddr) -> Way {
        self.ways.to(node, ROOT).token(self.token.clone())
    }

    /// Goes on to the next node, and signs in again, because the failure may have ended the token.
    pub async fn recover(&mut self) {
        self.nodes.rotate_left(1);
        self.sign_in().await;
    }

    /// Gets a token for root. There is none if authentication is off, or if root has only a certificate.
    pub async fn sign_in(&mut self) {
        self.token = self.root().sign_in(ROOT, ROOT_PASSWORD).await.ok();
    }

    /// Returns the way of the next call of an application. Every third one goes through the proxy.
    fn way(&mut self, keyspace: &str) -> Way {
        self.counter += 1;
        let way = match self.proxy.filter(|_| self.counter.is_multiple_of(3)) {
            Some(proxy) => self.ways.to(proxy, "").token(self.token.clone()),
            None => self.root(),
        };
        way.keyspace(keyspace)
    }

    /// Compares the header of a linearizable answer with all earlier ones.
    pub fn note(&mut self, keyspace: &str, header: &ResponseHeader) {
        let now = (header.revision, header.raft_term);
        let name = (header.cluster_id, keyspace.to_owned());
        let highest = self.highest.entry(name).or_default();
        let (had, holds) = (*highest, now.0 >= highest.0 && now.1 >= highest.1);
        *highest = (now.0.max(had.0), now.1.max(had.1));
        self.findings.check(Promise::NothingFalls, holds, || {
            format!("the revision and the term of {keyspace} were {had:?}, and are {now:?}")
        });
    }

    /// Writes a new key. Returns it with its revision if the write was acknowledged.
    pub async fn write(&mut self, keyspace: &str) -> Option<(String, i64)> {
        let way = self.way(keyspace);
        let key = key_of(self.counter);
        let Ok(written) = way.put(&key, keyspace).await else {
            self.recover().await;
            return None;
        };
        let header = written.header.unwrap_or_default();
        self.note(keyspace, &header);
        let keys = self.acknowledged.entry(keyspace.to_owned()).or_default();
        keys.insert(key.clone(), keyspace.to_owned());
        if let Some(watcher) = self.watchers.get_mut(keyspace) {
            watcher.awaited.insert(header.revision, key.clone());
        }
        Some((key, header.revision))
    }

    /// Takes a lock with a new name, and keeps it.
    async fn lock(&mut self, keyspace: &str) {
        let way = self.way(keyspace);
        let name = format!("locks/{}", self.counter);
        let holder = self.holders.entry(keyspace.to_owned()).or_default();
        if holder.lease.is_none() {
            holder.lease = way.lease().await.ok();
        }
        let Some(lease) = holder.lease else { return };
        match way.lock(&name, lease).await {
            Ok(locked) => {
                holder.locks.insert(name, (text_of(&locked.key), lease));
                self.note(keyspace, &locked.header.unwrap_or_default());
            }
            Err(_) => holder.lease = None,
        }
    }

    pub fn lease_in(&self, keyspace: &str) -> Option<i64> {
        self.holders.get(keyspace)?.lease
    }

    /// Tells the holder that its locks may end.
    pub fn give_up_locks(&mut self, keyspace: &str) {
        self.holders.remove(keyspace);
    }

    /// Writes and locks in these keyspaces until `is_over` is set.
    pub async fn work(&mut self, keyspaces: &[String], mut is_over: watch::Receiver<bool>) {
        let begun = Instant::now();
        for keyspace in keyspaces.iter().cycle() {
            let pause = (begun.elapsed() / 40).clamp(PAUSES[0], PAUSES[1]);
            tokio::select! {
                _ = is_over.wait_for(|it| *it) => return,
                () = sleep(pause) => {}
            }
            self.write(keyspace).await;
            self.lock(keyspace).await;
        }
    }

    /// Writes once to each keyspace, checks the watches and the ways in, and adds the writes to the view. Returns
    /// the keyspaces that have not acknowledged their write.
    pub async fn round(&mut self, view: &mut View) -> Vec<String> {
        let mut silent = Vec::new();
        let names: Vec<String> = view.in_use().map(|(name, _)| name.clone()).collect();
        for name in names {
            let keyspace = view.keyspaces.get_mut(&name).expect("it is in use");
            self.watchers.entry(name.clone()).or_insert(Watcher {
                stream: None,
                revision: keyspace.header.revision,
                awaited: BTreeMap::new(),
            });
            self.lock(&name).await;
            let Some((key, revision)) = self.write(&name).await else {
                silent.push(name);
                continue;
            };
            keyspace.keys.insert(key.clone(), name.clone());
            keyspace.header.revision = revision;
            if self.follow(&name).await.is_none() {
                self.watchers.remove(&name);
            }
            self.try_ways(&name, &key).await;
        }
        self.acknowledged.clear();
        silent
    }

    /// Reads a watch up to the last acknowledged write. Returns `None` if the watcher must begin again.
    async fn follow(&mut self, keyspace: &str) -> Option<()> {
        let way = self.root().keyspace(keyspace);
        let watcher = self.watchers.get_mut(keyspace)?;
        let mut may_resume = true;
        while !watcher.awaited.is_empty() {
            let Some(stream) = &mut watcher.stream else {
                std::mem::take(&mut may_resume).then_some(())?;
                watcher.stream = Some(way.watch(WRITTEN, watcher.revision + 1).await.ok()?);
                continue;
            };
            let Ok(Ok(Some(message))) = timeout(CALL_TIME, stream.message()).await else {
                watcher.stream = None;
                continue;
            };
            if message.canceled {
                return None;
            }
            for kv in message.events.into_iter().filter_map(|event| event.kv) {
                let (had, revision) = (watcher.revision, kv.mod_revision);
                self.findings
                    .check(Promise::NothingFalls, revision >= had, || {
                        format!("a watch of {keyspace} got revision {revision} after {had}")
                    });
                watcher.revision = revision;
                watcher.awaited.remove(&revision);
                if let Some((_, key)) = watcher.awaited.range(..revision).next() {
                    let how = format!("a watch of {keyspace} went on without the write of {key}");
                    self.findings.broke(Promise::WritesStay, how);
                    return None;
                }
            }
        }
        Some(())
    }

    /// Reads a key that only this keyspace has, on each way that selects the keyspace.
    async fn try_ways(&mut self, keyspace: &str, key: &str) {
        let host = format!("{keyspace}.{DOMAIN}");
        let mut entrances = vec![("a node", self.nodes[0], ROOT)];
        entrances.extend(self.proxy.map(|proxy| ("the proxy", proxy, "")));
        for (entrance, address, certificate) in entrances {
            let named = self.ways.by_name(address, &host, certificate);
            let named = named.token(self.token.clone());
            let mut ways = vec![("its host name", named.clone())];
            if let Some((address, host)) = sync(&named, address).await {
                let synced = self.ways.by_name(address, &host, certificate);
                let synced = synced.token(self.token.clone());
                ways.push(("the endpoint that its host name has synced", synced));
            }
            for (how, way) in ways {
                if let Ok(found) = way.range(below(key)).await {
                    self.findings
                        .check(Promise::ChosenKeyspace, found.count == 1, || {
                            format!("a call to {entrance} misses {keyspace} with {how}")
                        });
                }
            }
        }
    }

    /// Lets a rival take each held lock whose key is gone. Only afterwards do the holders learn of a replaced keyspace.
    pub async fn check_locks(&mut self, before: &View, after: &View) {
        let root = self.root();
        for (name, holder) in &mut self.holders {
            let way = root.keyspace(name);
            if let Some(keyspace) = after.keyspaces.get(name).filter(|it| it.serves) {
                let locks = holder.locks.iter();
                let (found, gone): (Vec<_>, Vec<_>) =
                    locks.partition(|(_, (key, _))| keyspace.leased_keys.contains(key));
                self.findings.kept(Promise::OneHolder, found.len());
                if let Some((lock, _)) = gone.first()
                    && let Ok(rival) = way.lease().await
                    && way.lock(lock, rival).await.is_ok()
                {
                    let how = format!("a second client has got {lock} in {name}");
                    self.findings.broke(Promise::OneHolder, how);
                    *holder = Holder::default();
                }
            }
            if before.group_of(name) != after.group_of(name) {
                let leases: BTreeSet<i64> = holder.locks.values().map(|it| it.1).collect();
                for lease in leases {
                    if !matches!(renew(&way, lease).await, Ok(true)) {
                        holder.locks.retain(|_, it| it.1 != lease);
                    }
                }
                holder.lease = None;
            }
        }
    }

    /// Asks without a user for the keys of these keyspaces, until `is_over` is set and once more.
    pub async fn pry(&mut self, keyspaces: &[String], is_over: watch::Receiver<bool>) {
        loop {
            let is_last = *is_over.borrow();
            for keyspace in keyspaces {
                let way = self.ways.to(self.nodes[0], GUEST).keyspace(keyspace);
                let found = way.range(below("")).await.map_or(0, |it| it.count);
                self.findings
                    .check(Promise::ProtectionsHold, found == 0, || {
                        format!("a client without a user reads {keyspace}, whose backup had users")
                    });
            }
            if is_last {
                return;
            }
            sleep(2 * PAUSES[0]).await;
        }
    }
}

/// Returns the first endpoint of the member list, with the host that a client would then name. Every name resolves to
/// `asked`.
async fn sync(way: &Way, asked: SocketAddr) -> Option<(SocketAddr, String)> {
    let request = way.request(MemberListRequest::default());
    let mut client = ClusterClient::new(way.channel());
    let members = answer(client.member_list(request)).await.ok()?.members;
    let mut urls = members.iter().flat_map(|member| &member.client_ur_ls);
    let url: Uri = urls.next()?.parse().ok()?;
    let (host, port) = (url.host()?, url.port_u16()?);
    let ip: IpAddr = host.parse().unwrap_or(asked.ip());
    ip.is_loopback()
        .then(|| ((ip, port).into(), host.to_owned()))
}

/// Returns whether the lease still lives.
async fn renew(way: &Way, id: i64) -> Result<bool, Status> {
    let request = way.request(stream::iter([LeaseKeepAliveRequest { id }]));
    let mut answers = answer(LeaseClient::new(way.channel()).lease_keep_alive(request)).await?;
    let answered = timeout(CALL_TIME, answers.message()).await;
    let answered = answered.map_err(|_| Status::new(Code::DeadlineExceeded, "no answer"))??;
    Ok(answered.is_some_and(|it| it.ttl > 0))
}
