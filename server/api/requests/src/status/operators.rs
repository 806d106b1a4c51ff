//! The statuses for the calls of operators, where etcd has no message of its own.

use holdfast_controller::membership::MembershipError;
use holdfast_keyspace::roster::changes::RuleError;
use tonic::Status;

/// Returns an `InvalidArgument` status with this reason.
pub fn bad_argument(why: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("holdfast: {why}"))
}

/// Converts a membership error to a gRPC status.
pub fn membership(error: MembershipError) -> Status {
    let why = format!("holdfast: {error}");
    match error {
        MembershipError::Registry(error) => super::registry(error),
        MembershipError::Rule(RuleError::Invalid(..)) | MembershipError::PauseTooLong => {
            Status::invalid_argument(why)
        }
        MembershipError::Rule(RuleError::NotFound(_)) => Status::not_found(why),
        MembershipError::NeedsRoot(_) | MembershipError::LastCopy(_) => {
            Status::permission_denied(why)
        }
        MembershipError::Leaderless(_) => super::not_served(error),
        _ => Status::failed_precondition(why),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::metadata::{OUTCOME, outcome};

    use super::*;

    #[test]
    fn a_refusal_during_an_election_says_that_it_had_no_effect() {
        let status = membership(MembershipError::Leaderless("orders".to_owned()));
        assert_eq!(status.code(), tonic::Code::Unavailable);
        assert_eq!(
            status.metadata().get(OUTCOME).unwrap(),
            outcome::NOT_APPENDED
        );
    }
}
