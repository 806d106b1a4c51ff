//! Lists the keys and folders directly below a prefix. A folder is the part of a key up to its next `/`.
//!
//! The scan reads one key of each folder and seeks past the others, so the size of a folder costs nothing.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_proto::v1::{KeyEntry, ListKeysRequest, ListKeysResponse};

use crate::{
    ReadError, Reader, Revisions, census::prefix_span, error::Fail, key::Span, live, range::resolve,
};

/// Returns up to `request.limit` entries. The caller must check for a compaction afterwards, as for [`crate::range`].
pub fn list_folder<R: Reader>(
    reader: &R,
    revisions: Revisions,
    request: &ListKeysRequest,
) -> Result<ListKeysResponse, ReadError<R::Error>> {
    let revision = resolve::<R::Error>(request.revision, revisions.current, revisions)?;
    let mut response = ListKeysResponse {
        revision,
        ..Default::default()
    };
    let (first, end) = prefix_span(&request.prefix);
    let mut span = Span {
        // The cursor comes from a client, so it must not lead out of the prefix.
        start: first.max(prefix_span(&request.from).0).into(),
        end: end.into(),
        single: false,
    };
    while span.start < span.end {
        let mut next_start = span.end.clone();
        let walked = live::walk(reader, &span, revision, None, |live| {
            let (key, version) = live.without_value()?;
            let kv = version.into_key_value(key);
            let entry = match folder_of(&kv.key, request.prefix.len()) {
                Some(key) => KeyEntry {
                    key,
                    is_folder: true,
                    ..Default::default()
                },
                None => KeyEntry {
                    key: kv.key,
                    is_folder: false,
                    version: kv.version,
                    mod_revision: kv.mod_revision,
                    lease: kv.lease,
                },
            };
            if response.entries.len() >= request.limit as usize {
                response.next = entry.key;
                return Ok(ControlFlow::Break(()));
            }
            let mut flow = ControlFlow::Continue(());
            if entry.is_folder {
                (next_start, flow) = (prefix_span(&entry.key).1.into(), ControlFlow::Break(()));
            }
            let kept = reader.keep(size_of::<KeyEntry>() + entry.key.len());
            kept.map_err(crate::StateError::Read)?;
            response.entries.push(entry);
            Ok(flow)
        });
        walked.map_err(Fail::State)?;
        span.start = next_start;
    }
    Ok(response)
}

/// Returns the folder that holds a key, or `None` if the key has no `/` after its first `prefix_length` bytes.
fn folder_of(key: &Bytes, prefix_length: usize) -> Option<Bytes> {
    let slash = key[prefix_length..].iter().position(|byte| *byte == b'/')?;
    Some(key.slice(..=prefix_length + slash))
}
