//! The retry id of a write. A client id belongs to the user to whom it was issued.

#[cfg(test)]
mod fuzz;

use bytes::Bytes;
use holdfast_proto::{
    command::{Command, command::Op},
    metadata::{CLIENT_ID, REQUEST_SEQ, RETRY},
};
use tonic::{Request, Status, metadata::MetadataMap};

use super::{Access, Caller};
use crate::status;

/// The client id and sequence number that let the state machine detect a retried write.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RetryId {
    client_id: Bytes,
    seq: u64,
    retried: bool,
}

impl RetryId {
    /// Builds the log command for `op` with this retry id.
    pub fn command(self, op: Op) -> Command {
        Command {
            client_id: self.client_id,
            request_seq: self.seq,
            retried: self.retried,
            op: Some(op),
            ..Default::default()
        }
    }
}

impl Access {
    /// Returns the retry id of a write, which is empty if the request has none. Fails if the client id was issued to
    /// another user.
    pub fn own_retry_id<T>(&self, request: &Request<T>) -> Result<RetryId, Status> {
        let mut id = retry_id(request.metadata())?;
        if !id.client_id.is_empty() {
            let given = String::from_utf8_lossy(&id.client_id);
            let identity = &Caller::of(request.extensions()).identity;
            let own = self
                .policies
                .known()
                .verify_client_id(&given, identity)
                .map(str::len);
            id.client_id
                .truncate(own.ok_or_else(status::foreign_client_id)?);
        }
        Ok(id)
    }
}

/// Parses the retry id in a write's metadata. The id is empty if the metadata has none.
fn retry_id(metadata: &MetadataMap) -> Result<RetryId, Status> {
    let text = |name: &'static str| -> Result<Option<&str>, Status> {
        metadata
            .get(name)
            .map(|value| value.to_str())
            .transpose()
            .map_err(|_| status::bad_metadata(name, "it is not ASCII"))
    };
    let Some(client_id) = text(CLIENT_ID)? else {
        return match text(REQUEST_SEQ)? {
            None => Ok(RetryId::default()),
            Some(_) => Err(status::bad_metadata(
                REQUEST_SEQ,
                "it also needs holdfast-client-id",
            )),
        };
    };
    if client_id.is_empty() {
        return Err(status::bad_metadata(CLIENT_ID, "it is empty"));
    }
    let seq = text(REQUEST_SEQ)?
        .ok_or_else(|| status::bad_metadata(REQUEST_SEQ, "it is missing"))?
        .parse()
        .map_err(|_| status::bad_metadata(REQUEST_SEQ, "it is not a decimal number"))?;
    holdfast_mvcc::validate::retry_id(client_id.as_bytes(), seq).map_err(status::invalid)?;
    Ok(RetryId {
        client_id: Bytes::copy_from_slice(client_id.as_bytes()),
        seq,
        retried: text(RETRY)?.is_some_and(|value| value == "1"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_id_is_complete_or_refused() {
        let mut metadata = MetadataMap::new();
        assert_eq!(retry_id(&metadata).unwrap(), RetryId::default());
        metadata.insert(CLIENT_ID, "abc".parse().unwrap());
        assert!(retry_id(&metadata).is_err(), "no number");
        metadata.insert(REQUEST_SEQ, "0".parse().unwrap());
        assert!(retry_id(&metadata).is_err(), "clients count from 1");
        metadata.insert(REQUEST_SEQ, "seven".parse().unwrap());
        assert!(retry_id(&metadata).is_err());
        metadata.insert(REQUEST_SEQ, "7".parse().unwrap());
        let id = retry_id(&metadata).unwrap();
        assert_eq!((id.seq, id.retried), (7, false));
        metadata.insert(RETRY, "1".parse().unwrap());
        assert!(retry_id(&metadata).unwrap().retried);
        metadata.remove(CLIENT_ID);
        assert!(retry_id(&metadata).is_err(), "a number without a client");
    }
}
