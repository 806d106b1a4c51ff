//! The sections `[auth]` and `[clients]`: tokens, passwords, and what one client may use.

use std::{path::PathBuf, time::Duration};

use holdfast_settings::value;
use serde::{Deserialize, Serialize};

use crate::quantity;

const SIGN_METHODS: &[&str] = &[
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA", "HS256",
    "HS384", "HS512",
];

/// How this node authenticates. Whether it does is a setting of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AuthConfig {
    /// `simple`, or `jwt` with etcd's options.
    pub token: String,
    /// A simple token ends when it was not used for this long.
    #[serde(deserialize_with = "value::number")]
    pub token_ttl_seconds: u64,
    /// The cost of new password hashes.
    #[serde(deserialize_with = "value::number")]
    pub bcrypt_cost: u32,
    /// How old this node's copy of the permissions may be, in milliseconds.
    #[serde(with = "quantity::ms")]
    pub staleness_max_ms: u64,
}

impl Default for AuthConfig {
    fn default() -> Self {
        Self {
            token: "simple".to_owned(),
            token_ttl_seconds: 300,
            bcrypt_cost: 10,
            staleness_max_ms: 5_000,
        }
    }
}

/// The meaning of `auth.token`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenKind {
    /// Signed with the secret of the cluster.
    Simple,
    /// Signed with the operator's key.
    Jwt(JwtOptions),
}

/// The options after `jwt`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtOptions {
    /// Such as `RS256`.
    pub sign_method: &'static str,
    /// Empty for the methods `HS*`, whose secret is the private key.
    pub public_key: PathBuf,
    /// A node without it cannot issue tokens.
    pub private_key: Option<PathBuf>,
    /// The life of a token.
    pub ttl: Duration,
}

impl AuthConfig {
    /// Reads `token`, or says what it must be.
    pub fn token_kind(&self) -> Result<TokenKind, &'static str> {
        const FORM: &str =
            "must be simple, or jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=TIME";
        let mut parts = self.token.split(',').map(str::trim);
        match parts.next() {
            Some("simple") if parts.next().is_none() => return Ok(TokenKind::Simple),
            Some("jwt") => {}
            _ => return Err(FORM),
        }
        let (mut method, mut public_key, mut private_key) = (None, None, None);
        let mut ttl = Duration::from_secs(300);
        for option in parts {
            match option.split_once('=').ok_or(FORM)? {
                ("sign-method", name) => method = SIGN_METHODS.iter().find(|it| **it == name),
                ("pub-key", file) => public_key = Some(file.into()),
                ("priv-key", file) => private_key = Some(file.into()),
                ("ttl", time) => {
                    let time = humantime::parse_duration(time).ok();
                    ttl = time
                        .filter(|time| time.as_secs() > 0)
                        .ok_or("needs a ttl of 1s or more")?;
                }
                _ => return Err(FORM),
            }
        }
        let sign_method = *method.ok_or(
            "needs a sign-method: RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA, HS256, HS384 or HS512",
        )?;
        let public_key = match (sign_method.starts_with("HS"), public_key, &private_key) {
            (true, _, Some(_)) => PathBuf::new(),
            (true, _, None) => return Err("needs priv-key, the file with the secret"),
            (false, file, _) => file.ok_or("needs pub-key")?,
        };
        Ok(TokenKind::Jwt(JwtOptions {
            sign_method,
            public_key,
            private_key,
            ttl,
        }))
    }

    /// The field, value and remedy of each broken rule. The node reads the keys when it starts.
    pub(crate) fn problems(&self) -> Vec<(&'static str, String, &'static str)> {
        let mut problems = Vec::new();
        if let Err(remedy) = self.token_kind() {
            problems.push(("auth.token", self.token.clone(), remedy));
        }
        if self.token_ttl_seconds == 0 {
            problems.push((
                "auth.token_ttl_seconds",
                "0".to_owned(),
                "must be 1 or more",
            ));
        }
        if !(4..=31).contains(&self.bcrypt_cost) {
            problems.push((
                "auth.bcrypt_cost",
                self.bcrypt_cost.to_string(),
                "must be from 4 to 31",
            ));
        }
        if self.staleness_max_ms < 1_000 {
            problems.push((
                "auth.staleness_max_ms",
                self.staleness_max_ms.to_string(),
                "must be at least 1s",
            ));
        }
        problems
    }
}

/// What one client may use of this node. 0 means no limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientsConfig {
    /// Connections from one IP address.
    #[serde(deserialize_with = "value::number")]
    pub address_connections_max: u32,
    /// Requests from one IP address in a second.
    #[serde(deserialize_with = "value::number")]
    pub address_requests_per_second_max: u32,
    /// Watches from one IP address.
    #[serde(deserialize_with = "value::number")]
    pub address_watches_max: u32,
    /// Connections on which one user has sent a request.
    #[serde(deserialize_with = "value::number")]
    pub user_connections_max: u32,
    /// Requests of one user in a second.
    #[serde(deserialize_with = "value::number")]
    pub user_requests_per_second_max: u32,
    /// Watches of one user.
    #[serde(deserialize_with = "value::number")]
    pub user_watches_max: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_token_setting_names_what_is_missing() {
        let problem = |token: &str| {
            let token = token.to_owned();
            AuthConfig {
                token,
                ..AuthConfig::default()
            }
            .token_kind()
            .err()
        };
        assert_eq!(
            problem("jwt, pub-key=a, priv-key=b, sign-method=RS512, ttl=10m"),
            None
        );
        for (token, words) in [
            ("", "must be simple"),
            ("simple,ttl=1s", "must be simple"),
            ("jwt,pub-key=a,sign-method=none", "sign-method"),
            ("jwt,sign-method=RS256", "pub-key"),
            ("jwt,sign-method=HS256", "priv-key"),
            ("jwt,sign-method=HS256,priv-key=a,ttl=0s", "ttl"),
        ] {
            assert!(problem(token).unwrap().contains(words), "{token}");
        }
    }
}
