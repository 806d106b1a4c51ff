//! Binds the certificates of peers to members, so that one node cannot speak for another.
//!
//! A member id changes when a node rejoins after a data loss, and a joining node has none yet. So a certificate names
//! the node, and the roster says which id that node has. A certificate belongs to a member if it has:
//!
//! - the member's name, as its common name or as a DNS name; or
//! - the host of the member's peer URL, if that is not loopback and no other node has it, as etcd's certificates do.
//!
//! With `--peer-identity host`, a loopback or shared host counts too, so that the members of a machine can share a
//! certificate.
//!
//! A certificate with `CA:TRUE` lets its holder issue one with any name. So a certificate that a client or a node may
//! have signed belongs to a member only if that member serves with a certificate of the same signer.
//!
//! Clients may have certificates of the same CA. `newcomers` and `proof` keep them from joining, and
//! `clients` reports those that are on the list of peers, or that have the name or the host of a member.

mod clients;
mod newcomers;
pub(crate) mod proof;
#[cfg(test)]
mod rights_tests;

use std::{collections::BTreeMap, fmt, net::IpAddr, sync::Arc};

use holdfast_consensus::raft::NodeId;
use holdfast_detector::PeerTrust;
use holdfast_keyspace::roster::{
    Members,
    changes::{self, Admission as Admitted, default_name},
    features,
};
use holdfast_proto::v1::{JoinRequest, Member, Roster};
use holdfast_tls::{Certificate, Check, Credentials, Dialer, Revocation, rustls::Connection};
use parking_lot::Mutex;
use tonic::{Request, Status};

use self::clients::Suspects;
use holdfast_net::{
    listener::Admission,
    tls::{Allowed, NodeTls, PortTls},
};

/// Decides how this node dials its peers, and which member a certificate belongs to.
#[derive(Clone)]
pub struct Trust {
    /// The TLS settings of the peer port.
    pub tls: PortTls,
    /// The roster, which has the names and hosts that certificates must match.
    pub members: Arc<Members>,
    /// The credentials of the client port, if that port asks for client certificates.
    client_port: Option<Arc<Credentials>>,
    /// The server certificate that each member presented on the last connection, keyed by the member id that the node
    /// had before any rejoin.
    served: Arc<Mutex<BTreeMap<NodeId, Certificate>>>,
    suspects: Arc<Suspects>,
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tls.fmt(f)
    }
}

impl Trust {
    /// Creates the certificate checks for a node with these TLS settings.
    pub fn new(tls: &NodeTls, members: Arc<Members>) -> Self {
        let client_port = tls.clients.credentials.clone();
        Self {
            tls: tls.peers.clone(),
            members,
            client_port: client_port.filter(|it| it.files().ca.is_some()),
            served: Arc::default(),
            suspects: Arc::default(),
        }
    }

    /// Refuses a call whose certificate does not belong to the member `from`.
    pub(super) fn check_sender<T>(&self, request: &Request<T>, from: NodeId) -> Result<(), Status> {
        let checked = shown(request).map_or(Ok(()), |it| self.check(it, from));
        checked.map_err(|why| {
            tracing::warn!(from, why, "a call of a peer was refused");
            Status::permission_denied(why)
        })
    }

    /// Refuses a join request that impersonates another node, or whose certificate would be rejected after the join.
    pub(super) fn check_applicant(
        &self,
        request: &Request<JoinRequest>,
        founding_id: u64,
    ) -> Result<(), String> {
        let Some(certificate) = shown(request) else {
            return Ok(());
        };
        let (request, mut roster) = (request.get_ref(), (*self.members.now()).clone());
        let admitted = changes::admit(&mut roster, request, founding_id);
        let admitted = admitted.map_err(|error| error.to_string())?;
        if let Admitted::Replaces { old, .. } = admitted {
            self.check_signers(certificate, member(&roster, old)?)?;
        }
        let ids = match admitted {
            Admitted::NotNeeded => vec![],
            Admitted::Replaces { old, new } if request.former.is_some() => vec![old, new],
            Admitted::Replaces { new: id, .. } | Admitted::Joined(id) | Admitted::Repeated(id) => {
                vec![id]
            }
        };
        let mut members = ids.iter().filter_map(|id| roster.member(*id));
        members.try_for_each(|member| self.check_owner(certificate, member, &roster))
    }

    /// Returns an error text if this node's own certificate does not match its roster entry, so that peers will reject
    /// it.
    pub fn own_problem(&self, me: NodeId) -> Option<String> {
        let roster = self.members.now();
        let member = roster.member(me)?;
        let all = [self.tls.with_ca()?].into_iter().chain(&self.tls.for_calls);
        let mut certificates = all.filter_map(|it| it.certificate());
        let why = certificates.find_map(|it| self.check_owner(&it, member, &roster).err())?;
        Some(format!("other nodes refuse this node: {why}"))
    }

    /// Checks that a certificate has the name or the host of `member`.
    fn check_owner(
        &self,
        certificate: &Certificate,
        member: &Member,
        roster: &Roster,
    ) -> Result<(), String> {
        if self.tls.shares_hosts && host(member).is_some_and(|it| certificate.is_for_host(&it)) {
            return Ok(());
        }
        check(certificate, member, roster)
    }

    fn check(&self, certificate: &Certificate, id: NodeId) -> Result<(), String> {
        let roster = self.members.now();
        self.check_caller(certificate, member(&roster, id)?, &roster)
    }

    /// Checks that a caller's certificate belongs to `member`.
    ///
    /// A client certificate can have the name or host of a member, and no extended key usage. With authentication on,
    /// it is refused if the member is known to have a proper server certificate. The exception is a cluster whose nodes
    /// make their own calls with such certificates.
    fn check_caller(
        &self,
        certificate: &Certificate,
        member: &Member,
        roster: &Roster,
    ) -> Result<(), String> {
        self.check_owner(certificate, member, roster)?;
        self.check_signers(certificate, member)?;
        if !roster.has_feature(features::AUTH) || self.tls.calls_as_client() {
            return Ok(());
        }
        // A match by a shared host such as loopback is not enough, because client certificates often have it too.
        if let Err(why) = check(certificate, member, roster)
            && !self.excludes_clients(certificate)
            && !self.has_name_of_node(certificate, member, roster)
        {
            return Err(why);
        }
        if certificate.is_made_for_server() {
            return Ok(());
        }
        let served = self.served_by(member, roster);
        if served.is_some_and(|it| it.is_made_for_server()) && !self.excludes_clients(certificate) {
            return Err(format!(
                "the certificate of {:?} may be a client's: it lacks the usage server authentication or a host, and \
                 the one that {} serves with has both",
                certificate.common_name, member.name
            ));
        }
        Ok(())
    }

    /// Returns whether `certificate` has the common name of `member`'s server certificate, or of this node's client
    /// certificate.
    fn has_name_of_node(
        &self,
        certificate: &Certificate,
        member: &Member,
        roster: &Roster,
    ) -> bool {
        let own = self.tls.for_calls.as_ref().and_then(|it| it.certificate());
        let mut known = self.served_by(member, roster).into_iter().chain(own);
        known.any(|it| it.common_name == certificate.common_name)
    }

    /// Refuses a certificate that a client or another node may have issued to itself.
    fn check_signers(&self, certificate: &Certificate, member: &Member) -> Result<(), String> {
        let is_known = |signer| {
            let served = self.served.lock();
            let served = served.get(&member.first_id);
            served.is_some_and(|it| it.leaf_signers.contains(signer))
        };
        if certificate.leaf_signers.iter().all(is_known) {
            return Ok(());
        }
        Err(format!(
            "the certificate of {:?} may have been signed by a client or a node, and {} is not known to serve with \
             such a certificate. Give its CA the key usage keyCertSign; see docs/security.md",
            certificate.common_name, member.name
        ))
    }

    /// Checks the server certificate presented at a member's address, and remembers it.
    fn check_server(&self, certificate: &Certificate, id: NodeId) -> Result<(), String> {
        let roster = self.members.now();
        let member = member(&roster, id)?;
        self.check_owner(certificate, member, &roster)?;
        let mut served = self.served.lock();
        served.retain(|first_id, _| roster.members.iter().any(|it| it.first_id == *first_id));
        served.insert(member.first_id, certificate.clone());
        Ok(())
    }

    /// The certificate of a member, if this node has seen it. The member may be this node.
    fn served_by(&self, member: &Member, roster: &Roster) -> Option<Certificate> {
        let served = self.served.lock().get(&member.first_id).cloned();
        let own = || self.tls.credentials.as_ref()?.certificate();
        served.or_else(|| own().filter(|own| self.check_owner(own, member, roster).is_ok()))
    }

    /// Returns whether the TLS settings prove that this certificate is not a client's.
    fn excludes_clients(&self, certificate: &Certificate) -> bool {
        self.is_listed(certificate) || self.has_issuer_for_nodes(certificate)
    }

    fn is_listed(&self, certificate: &Certificate) -> bool {
        !matches!(self.tls.allowed, Allowed::Any) && self.tls.check_peer(certificate).is_ok()
    }

    fn has_issuer_for_nodes(&self, certificate: &Certificate) -> bool {
        let ports = self.client_port.as_ref().zip(self.tls.credentials.as_ref());
        ports.is_some_and(|(clients, peers)| clients.excludes_issuers_of(certificate, peers))
    }
}

impl PeerTrust for Trust {
    fn dialer(&self, peer: NodeId, url: &str) -> Dialer {
        let this = self.clone();
        dialer(
            &self.tls,
            url,
            Arc::new(move |it| this.check_server(it, peer)),
        )
    }

    fn is_of(&self, certificate: &Certificate, peer: NodeId) -> bool {
        self.tls.with_ca().is_none_or(|credentials| {
            let completed = credentials.with_signers(certificate.clone());
            self.check(&completed, peer).is_ok()
        })
    }

    fn revocation(&self, connection: &Connection) -> Revocation {
        let credentials = self.tls.credentials.as_ref();
        credentials.map_or_else(Revocation::default, |it| it.revocation(connection))
    }
}

/// Returns a dialer that accepts the certificate of any node of the cluster at this peer URL.
pub fn to_any_node(tls: &PortTls, url: &str) -> Dialer {
    dialer(tls, url, Arc::new(|_| Ok(())))
}

/// Chooses TLS or plain text. While TLS is optional, a peer may have no certificate yet, so the URL scheme decides.
fn dialer(tls: &PortTls, url: &str, check: Check) -> Dialer {
    let credentials = tls.for_calls.clone().or(tls.credentials.clone());
    let Some(credentials) =
        credentials.filter(|_| tls.is_required() || url.starts_with("https://"))
    else {
        return Dialer::Plain;
    };
    if tls.is_self_signed {
        return Dialer::Unverified(credentials);
    }
    // The operating system's CAs certify host names, not cluster members.
    if tls.with_ca().is_none() {
        return Dialer::ToHost(credentials);
    }
    let tls = tls.clone();
    let check = move |it: &Certificate| tls.check_peer(it).and_then(|()| check(it));
    Dialer::ToNode(credentials, Arc::new(check))
}

pub(crate) fn shown<T>(request: &Request<T>) -> Option<&Certificate> {
    request.extensions().get::<Admission>()?.certificate()
}

fn member(roster: &Roster, id: NodeId) -> Result<&Member, String> {
    let member = roster.member(id);
    member.ok_or_else(|| format!("node {id} is not a member"))
}

fn check(certificate: &Certificate, member: &Member, roster: &Roster) -> Result<(), String> {
    // A node that has rejoined is listed under its old and its new id for a while.
    let others = || roster.nodes().filter(|it| it.first_id != member.first_id);
    // Founders know each other by their default names until each has recorded its configured name.
    let has_default_name = || {
        let name = default_name(member.first_id);
        certificate.has_name(&name) && others().all(|other| other.name != name)
    };
    let has_host = || {
        let own = host(member).filter(|own| !is_loopback(own) && certificate.is_for_host(own));
        own.is_some()
            && others().all(|other| other.peer_url == member.peer_url || host(other) != own)
    };
    if certificate.has_name(&member.name) || has_default_name() || has_host() {
        return Ok(());
    }
    Err(format!(
        "the certificate of {:?} is not that of {} at {}. It needs the node's --name, or a host that only this node has",
        certificate.common_name, member.name, member.peer_url
    ))
}

fn host(member: &Member) -> Option<String> {
    let uri: http::Uri = member.peer_url.parse().ok()?;
    Some(uri.host()?.trim_matches(['[', ']']).to_lowercase())
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use holdfast_tls::{
        Credentials,
        authority::{Authority, Holder},
    };

    use super::*;

    #[test]
    fn a_certificate_belongs_to_the_member_with_its_name_or_with_its_host_alone() {
        let members = [
            ("db-1", "10.0.0.1"),
            ("node-2", "db2.example.com"),
            ("node-3", "10.0.0.3"),
            ("node-4", "10.0.0.3"),
            ("node-5", "127.0.0.1"),
        ];
        let members = (1..).zip(members).map(|(id, (name, host))| Member {
            id,
            first_id: id,
            client_url: format!("https://{host}:2379"),
            name: name.to_owned(),
            peer_url: format!("https://{host}:{id}"),
            ..Member::default()
        });
        let roster = Roster {
            members: members.collect(),
            ..Roster::default()
        };
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::open(dir.path()).unwrap();
        for (name, host, wanted) in [
            ("db-1", "elsewhere", &[1][..]),
            ("node-1", "elsewhere", &[1]),
            ("etcd", "10.0.0.1", &[1]),
            ("etcd", "*.example.com", &[2]),
            ("etcd", "10.0.0.3", &[]),
            ("etcd", "node-4", &[4]),
            ("node-5", "elsewhere", &[5]),
        ] {
            let hosts = [host.to_owned()];
            let files = authority.issue(name, Holder::Node(&hosts), SystemTime::now());
            let credentials = Credentials::load(files.unwrap()).unwrap();
            let certificate = credentials.certificate().unwrap();
            let owners = roster.members.iter();
            let owners = owners.filter(|member| check(&certificate, member, &roster).is_ok());
            let owners: Vec<_> = owners.map(|member| member.id).collect();
            assert_eq!(owners, wanted, "{name} for {host}");
        }
    }
}
