//! Strict parsers for the parts of a response. Anything that a correct store would not send is [`Unreadable`].

use std::fmt::Write as _;

use holdfast_client::proto::{
    etcdserverpb::{ResponseHeader, TxnResponse, response_op},
    mvccpb::KeyValue,
};

use super::Unreadable;
use crate::history::{Value, Version};

pub(super) fn revision(header: Option<ResponseHeader>) -> Result<i64, Unreadable> {
    header.map(|h| h.revision).ok_or(Unreadable::NoHeader)
}

/// Returns the keys that each range read of a transaction found.
pub(super) fn ranges(answer: &TxnResponse) -> Result<Vec<Vec<&KeyValue>>, Unreadable> {
    let each = answer.responses.iter().map(|op| match &op.response {
        Some(response_op::Response::ResponseRange(range)) => Ok(range.kvs.iter().collect()),
        _ => Err(Unreadable::OtherOperations),
    });
    each.collect()
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(super) fn version(kv: &KeyValue, value: Value) -> Version {
    Version {
        value,
        create: kv.create_revision,
        modified: kv.mod_revision,
        version: kv.version,
    }
}

pub(super) fn parse_list(kv: &KeyValue) -> Result<Vec<i64>, Unreadable> {
    let elements = std::str::from_utf8(&kv.value).ok();
    let elements: Option<Result<Vec<i64>, _>> =
        elements.map(|text| text.split(' ').map(str::parse).collect());
    match elements {
        Some(Ok(list)) if spell_list(&list) == kv.value => Ok(list),
        _ => Err(Unreadable::Value(text(&kv.value))),
    }
}

pub(super) fn spell_list(list: &[i64]) -> String {
    let mut text = String::new();
    for (i, element) in list.iter().enumerate() {
        let gap = if i == 0 { "" } else { " " };
        write!(text, "{gap}{element}").expect("a string takes everything");
    }
    text
}
