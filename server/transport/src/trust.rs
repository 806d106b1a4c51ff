//! Binds the certificates of peers to members, so that one node cannot speak for another.
//!
//! A member id changes when a node heals, and a node that joins has none yet. So a certificate names the node, and the
//! roster says which id that node has. A certificate belongs to a member if it has:
//!
//! - the member's name, as its common name or as a DNS name; or
//! - the host of the member's peer URL, if that is not loopback and no other node has it. etcd's certificates are such.

use std::{fmt, net::IpAddr, sync::Arc};

use holdfast_consensus::raft::NodeId;
use holdfast_detector::PeerTrust;
use holdfast_keyspace::members::{
    Members,
    changes::{self, Admission as Admitted, default_name},
};
use holdfast_proto::v1::{JoinRequest, Member, Roster};
use holdfast_tls::{Certificate, Check, Dialer};
use tonic::{Request, Status};

use holdfast_net::{listener::Admission, tls::PortTls};

/// Decides how this node dials its peers, and whom a certificate may speak for.
#[derive(Clone)]
pub struct Trust {
    /// The TLS of the peer port.
    pub tls: PortTls,
    /// The roster.
    pub members: Arc<Members>,
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tls.fmt(f)
    }
}

impl Trust {
    /// Refuses a call in the name of a member that came with the certificate of another node.
    pub(super) fn check_sender<T>(&self, request: &Request<T>, from: NodeId) -> Result<(), Status> {
        let checked = shown(request).map_or(Ok(()), |it| self.check(it, from));
        checked.map_err(|why| {
            tracing::warn!(from, why, "a call of a peer was refused");
            Status::permission_denied(why)
        })
    }

    /// Refuses a node that asks in the name of another one, or whose certificate would not work once it has joined.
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
        let ids = match admitted.map_err(|error| error.to_string())? {
            Admitted::NotNeeded => vec![],
            Admitted::Replaces { old, new } if request.former.is_some() => vec![old, new],
            Admitted::Replaces { new: id, .. } | Admitted::Joined(id) | Admitted::Repeated(id) => {
                vec![id]
            }
        };
        let mut members = ids.iter().filter_map(|id| roster.member(*id));
        members.try_for_each(|member| check(certificate, member, &roster))
    }

    /// Why the peers of this node will refuse it, if they will.
    pub fn own_problem(&self, me: NodeId) -> Option<String> {
        let certificate = self.tls.credentials.as_ref()?.certificate()?;
        self.members.now().member(me)?;
        let why = self.check(&certificate, me).err()?;
        Some(format!("other nodes refuse this node: {why}"))
    }

    fn check(&self, certificate: &Certificate, id: NodeId) -> Result<(), String> {
        let roster = self.members.now();
        let member = roster.member(id);
        let member = member.ok_or_else(|| format!("node {id} is not a member"))?;
        check(certificate, member, &roster)
    }
}

impl PeerTrust for Trust {
    fn dialer(&self, peer: NodeId, url: &str) -> Dialer {
        let this = self.clone();
        dialer(&self.tls, url, Arc::new(move |it| this.check(it, peer)))
    }

    fn is_of(&self, certificate: &Certificate, peer: NodeId) -> bool {
        self.check(certificate, peer).is_ok()
    }
}

/// Connects to whichever node of the cluster has this peer URL.
pub fn to_any_node(tls: &PortTls, url: &str) -> Dialer {
    dialer(tls, url, Arc::new(|_| Ok(())))
}

/// While plain connections are allowed, a peer may have no certificate yet. Its URL tells.
fn dialer(tls: &PortTls, url: &str, check: Check) -> Dialer {
    match &tls.credentials {
        Some(credentials) if tls.is_required() || url.starts_with("https://") => {
            Dialer::ToNode(credentials.clone(), check)
        }
        _ => Dialer::Plain,
    }
}

fn shown<T>(request: &Request<T>) -> Option<&Certificate> {
    request.extensions().get::<Admission>()?.certificate()
}

fn check(certificate: &Certificate, member: &Member, roster: &Roster) -> Result<(), String> {
    // A node that has healed is listed under its old and its new id for a while.
    let others = || roster.nodes().filter(|it| it.first_id != member.first_id);
    // Founders know each other by their default names until they have recorded their own.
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
