//! Authorizes requests to join, and writes their lines in the audit log.
//!
//! - The right to join is checked against the roster that the join changes, and against an equally recent list of
//!   users. So an outdated replica admits no node.
//! - Each request at the peer port has one line, also if the caller hangs up. The exception is a member that has its
//!   data and only looks for its peers. The client port audits its own requests.

use holdfast_access::audit::{self, AuditLog, Entry};
use holdfast_config::AuditKind;
use holdfast_net::listener::Admission;
use holdfast_proto::v1::{JoinRequest, JoinResponse, Roster};
use holdfast_tls::Certificate;
use parking_lot::Mutex;
use tonic::{Request, Status};

use crate::{
    roster_exchange::Gossip,
    trust::{
        proof::{Proof, Refusal},
        shown,
    },
};

impl Gossip {
    /// Answers a join request at the client port. On that port, a certificate does not prove the right to join.
    pub async fn answer_join(&self, request: &JoinRequest) -> Result<JoinResponse, Status> {
        let (response, _) = self.admit_with_proof(request, None).await?;
        Ok(response)
    }

    /// Answers a request to join at the peer port.
    pub(crate) async fn answer_peer_join(
        &self,
        request: &Request<JoinRequest>,
    ) -> Result<JoinResponse, Status> {
        let mut line = Line {
            log: self.audit.as_deref(),
            request,
        };
        let admitted = async {
            let checked = (self.transport.trust).check_applicant(request, self.sender.cluster_id);
            checked.map_err(Status::failed_precondition)?;
            self.admit_with_proof(request.get_ref(), shown(request))
                .await
        };
        let admitted = admitted.await;
        match &admitted {
            Ok((response, _)) if response.member_id == 0 => line.log = None,
            Ok((response, proof)) => {
                let why = proof.map_or("authentication is off".to_owned(), |it| it.to_string());
                let id = response.member_id;
                line.write("OK", &format!("is member {id}, because {why}"));
            }
            Err(status) => {
                let why = status.message();
                line.write(
                    &format!("{:?}", status.code()),
                    &format!("got no id: {why}"),
                );
            }
        }
        admitted.map(|(response, _)| response)
    }

    /// Admits a node that has the right to join. If authentication is on, also returns how the node proved that right.
    async fn admit_with_proof(
        &self,
        request: &JoinRequest,
        certificate: Option<&Certificate>,
    ) -> Result<(JoinResponse, Option<Proof>), Status> {
        let (trust, registry) = (&self.transport.trust, &self.membership.registry);
        // The check runs again after a concurrent change of the roster. Only its last result has taken effect.
        let verdict = Mutex::new(Ok(None));
        let may_join = |admission, roster: &Roster| {
            let checked = trust.check_right_to_join(certificate, admission, roster, registry);
            *verdict.lock() = checked;
            checked.is_ok()
        };
        let admitted = self.admit(request, &may_join).await;
        match (admitted, verdict.into_inner()) {
            (Ok(response), verdict) => {
                let proof = verdict.expect("no node is admitted after a refusal");
                Ok((response, proof))
            }
            // Without a quorum, a refusal is based on a replica that may be outdated, so the node must ask again.
            (Err(status), Err(refusal)) if status.code() == tonic::Code::FailedPrecondition => {
                Err(explain(refusal, certificate))
            }
            (Err(status), _) => Err(status),
        }
    }
}

fn explain(refusal: Refusal, certificate: Option<&Certificate>) -> Status {
    let cause = match certificate {
        Some(it) => format!("the certificate of {:?} {refusal}", it.common_name),
        None => "this node shows no certificate".to_owned(),
    };
    let why = format!(
        "authentication is on, and {cause}. Let root announce the node with `holdfastctl node add PEER_URL --name \
         NAME`, or set --peer-cert-allowed-hostname on the members; see docs/add-a-node.md"
    );
    tracing::warn!(why, "a request to join was refused");
    Status::failed_precondition(why)
}

/// The audit line of one request. It is written at most once.
struct Line<'a> {
    /// The audit log. `None` if the request is not audited, or its line is already written.
    log: Option<&'a AuditLog>,
    request: &'a Request<JoinRequest>,
}

impl Line<'_> {
    fn write(&mut self, result: &str, outcome: &str) {
        let Some(log) = self.log.take() else {
            return;
        };
        let connection = self.request.extensions().get::<Admission>();
        let from = connection.and_then(Admission::address);
        let from = from.map_or_else(String::new, |address| address.to_string());
        let mut entry = Entry::new(AuditKind::Admin, "Rosters/Join", from);
        let name = shown(self.request).map(|it| audit::text(it.common_name.as_bytes()));
        entry.user = name.map(Into::into);
        let member = self.request.get_ref().member.as_ref();
        let url = member.map_or("", |member| &member.peer_url);
        entry.about = Some(audit::text(format!("{url} {outcome}").as_bytes()));
        log.record(&entry, result);
    }
}

impl Drop for Line<'_> {
    fn drop(&mut self) {
        self.write("Canceled", "hung up, and may have become a member");
    }
}
