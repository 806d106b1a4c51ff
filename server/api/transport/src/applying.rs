//! Carries a node's request for a member id to another node.

use std::error::Error as _;

use holdfast_net::tls::NodeTls;
use holdfast_proto::{
    peer::rosters_client::RostersClient,
    v1::{JoinRequest, JoinResponse, membership_client::MembershipClient},
};
use holdfast_tls::Dialer;
use tonic::{
    Code, Response, Status,
    transport::{Channel, Endpoint},
};

use super::trust::to_any_node;
use crate::limits;

/// A node that is asked for a member id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The URL of its client port.
    Client(String),
    /// The URL of its peer port.
    Peer(String),
}

/// Why a contact gave no member id. The earlier variants tell an operator more.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NoAdmission {
    /// It does not work until an operator changes something.
    Refused(String),
    /// It may work later.
    NotYet(String),
    /// The contact did not answer.
    Unreachable(String),
}

impl Contact {
    /// Asks the node, and asks again at its peer port if it says so.
    pub async fn join(
        &self,
        request: JoinRequest,
        tls: &NodeTls,
    ) -> Result<JoinResponse, NoAdmission> {
        let answer = self.ask(request.clone(), tls).await?;
        if answer.ask_at.is_empty() {
            return Ok(answer);
        }
        if tls.peers.credentials.is_none() && answer.ask_at.starts_with("https://") {
            let why = "its nodes use TLS, so this node needs --peer-cert-file";
            return Err(NoAdmission::Refused(why.to_owned()));
        }
        Self::Peer(answer.ask_at).ask(request, tls).await
    }

    fn dialer(&self, tls: &NodeTls) -> Dialer {
        match self {
            Self::Peer(url) => to_any_node(&tls.peers, url),
            Self::Client(url) => {
                // All nodes have alike files, so the CAs of this node's clients are the best guess.
                let ports = [&tls.clients, &tls.peers].into_iter();
                let ports = ports.filter_map(|port| port.credentials.clone());
                match ports.min_by_key(|it| it.files().ca.is_none()) {
                    Some(credentials) if url.starts_with("https://") => Dialer::ToHost(credentials),
                    _ => Dialer::Plain,
                }
            }
        }
    }

    async fn ask(&self, request: JoinRequest, tls: &NodeTls) -> Result<JoinResponse, NoAdmission> {
        let (Self::Client(url) | Self::Peer(url)) = self;
        let dialer = self.dialer(tls);
        if url.starts_with("https://") && !dialer.is_secure() {
            let why =
                format!("{url} has TLS, so this node needs a certificate; see docs/security.md");
            return Err(NoAdmission::Refused(why));
        }
        let answer = match (self, connect(url, &dialer)) {
            (Self::Client(_), Ok(channel)) => MembershipClient::new(channel).join(request).await,
            (Self::Peer(_), Ok(channel)) => RostersClient::new(channel).join(request).await,
            (_, Err(status)) => Err(status),
        };
        answer.map(Response::into_inner).map_err(|status| {
            let causes = std::iter::successors(status.source(), |cause| (*cause).source());
            let cause = causes.last().map(ToString::to_string);
            let why = format!("{url}: {}", cause.as_deref().unwrap_or(status.message()));
            match status.code() {
                // Only a status that this node made has a source.
                _ if cause.is_some() => NoAdmission::Unreachable(why),
                Code::FailedPrecondition => NoAdmission::Refused(why),
                Code::Unimplemented => NoAdmission::Refused(format!(
                    "{url} does not admit nodes: it is not a client URL of Holdfast, or that node runs an older version"
                )),
                _ => NoAdmission::NotYet(why),
            }
        })
    }
}

/// A connection for one request.
pub(crate) fn connect(url: &str, dialer: &Dialer) -> Result<Channel, Status> {
    let endpoint = Endpoint::from_shared(url.to_owned());
    let endpoint = endpoint.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let timeout = limits::JOIN_ANSWER_MAX + limits::PEER_PROBE_MAX;
    let endpoint = endpoint.connect_timeout(limits::PEER_CONNECT_MAX);
    Ok(dialer.channel(&endpoint.timeout(timeout)))
}
