//! The claims of a token. They are read as etcd reads them, because a site may sign tokens in a service of its own.
//!
//! - `username` and `revision` are required. `exp`, `nbf` and `iat` count if they are given (RFC 7519, 4.1).
//! - A number may have a fraction, which is dropped.
//! - All other claims are ignored. That includes `aud`, because a cluster has no name to compare it with.

use serde::Serialize;
use serde_json::{Map, Value};

use crate::limits;

/// Times are in seconds since 1970.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Claims {
    pub username: String,
    pub revision: u64,
    /// The first second in which the token is no longer valid.
    pub exp: u64,
    /// The first second in which the token is valid.
    #[serde(skip)]
    pub nbf: u64,
}

impl Claims {
    /// Returns `None` if a claim that counts is missing or has another type.
    pub(super) fn read(claims: &Map<String, Value>) -> Option<Self> {
        // etcd takes the time 0 for a missing claim. Go writes it for a field that was never set.
        let time = |name: &str, if_missing: u64| match claims.get(name).map(Value::as_f64) {
            None | Some(Some(0.0)) => Some(if_missing),
            Some(seconds) => seconds.map(|it| it as u64),
        };
        let issued = time("iat", 0)?.saturating_sub(limits::ISSUER_AHEAD_MAX.as_secs());
        Some(Self {
            username: claims.get("username")?.as_str()?.to_owned(),
            revision: claims.get("revision")?.as_f64()? as u64,
            exp: time("exp", u64::MAX)?,
            nbf: time("nbf", 0)?.max(issued),
        })
    }
}
