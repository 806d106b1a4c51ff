//! The sections `[auth]` and `[clients]`: tokens, passwords, and limits per client.

use std::{path::PathBuf, time::Duration};

use crate::setting::section;

const SIGN_METHODS: &[&str] = &[
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA", "HS256",
    "HS384", "HS512",
];

section! {
    /// Settings for tokens and passwords. Authentication is on or off for the whole cluster, not for one node.
    pub struct AuthConfig in "auth" {
        /// A cluster that has never used authentication switches it on before it serves. The user root gets no
        /// password, and signs in with a certificate. Needs --client-cert-auth.
        found_with_root: bool = false, Switch, "auth-found-with-root";
        /// Kind of tokens: simple, or jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m. Use the same value on
        /// every node.
        token: String = "simple".to_owned(), Text, "auth-token";
        /// Seconds without use after which a simple token expires.
        token_ttl_seconds: u64 = 300, Integer, "auth-token-ttl";
        /// Cost of new password hashes, from 4 to 31. Each step doubles the time of a login.
        bcrypt_cost: u32 = 10, Integer, "bcrypt-cost";
        /// How long this node trusts its copy of the permissions without confirmation from a quorum. After that, it
        /// refuses requests for data, except in keyspaces with `--stale-rights serve`.
        staleness_max_ms: u64 = 5_000, Millis, "auth-staleness-max-ms";
        /// As in etcd, new keyspaces get `--stale-rights serve`, and so does `default` when the cluster is founded. Use
        /// the same value on all nodes.
        serve_stale_rights: bool = false, Switch, "auth-serve-stale-rights";
    }
}

/// The parsed value of `auth.token`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenKind {
    /// Tokens are signed with the secret of the cluster.
    Simple,
    /// Tokens are JWTs that are signed with the operator's key.
    Jwt(JwtOptions),
}

/// The options that follow `jwt` in `auth.token`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtOptions {
    /// The signature algorithm, such as `RS256`.
    pub sign_method: &'static str,
    /// The file with the public key. Without it, the public key is derived from the private key.
    pub public_key: Option<PathBuf>,
    /// The file with the private key. A node without this key cannot issue tokens.
    pub private_key: Option<PathBuf>,
    /// The time after which a token expires.
    pub ttl: Duration,
    /// The names of unknown options. As in etcd, they are ignored with a warning.
    pub unknown: Vec<String>,
}

impl AuthConfig {
    /// Parses `token`. The error describes the accepted form.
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
        let (mut ttl, mut unknown) = (Duration::from_secs(300), Vec::new());
        for option in parts {
            match option.split_once('=').ok_or(FORM)? {
                // As in etcd, an empty value counts as not given.
                (_, "") => {}
                ("sign-method", "ES512") => {
                    return Err(
                        "cannot use ES512; make a key on the curve P-384, and use sign-method=ES384",
                    );
                }
                ("sign-method", name) => method = SIGN_METHODS.iter().find(|it| **it == name),
                ("pub-key", file) => public_key = Some(file.into()),
                ("priv-key", file) => private_key = Some(file.into()),
                ("ttl", time) => {
                    let time = holdfast_units::time(time).ok();
                    ttl = time
                        .filter(|time| time.as_secs() > 0)
                        .ok_or("needs a ttl of 1s or more")?;
                }
                (name, _) => unknown.push(name.to_owned()),
            }
        }
        let sign_method = *method.ok_or(
            "needs a sign-method: RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA, HS256, HS384 or HS512",
        )?;
        match (sign_method.starts_with("HS"), &public_key, &private_key) {
            (true, _, None) => return Err("needs priv-key, the file with the secret"),
            (false, None, None) => return Err("needs priv-key, or pub-key to only verify tokens"),
            _ => {}
        }
        Ok(TokenKind::Jwt(JwtOptions {
            sign_method,
            public_key,
            private_key,
            ttl,
            unknown,
        }))
    }
}

section! {
    /// Limits on the resources that one client may use on this node. 0 means no limit.
    pub struct ClientsConfig in "clients" {
        /// Connections of one IP address to this node. Further ones are refused. 0 means no limit.
        address_connections_max: u32 = 0, Integer, "address-connections-max";
        /// Requests of one IP address to this node in a second. Further ones wait for up to a second, or are refused. 0
        /// means no limit.
        address_requests_per_second_max: u32 = 0, Integer, "address-requests-per-second-max";
        /// Watches of one IP address on this node. Further ones are refused. 0 means no limit.
        address_watches_max: u32 = 0, Integer, "address-watches-max";
        /// Connections of one user to this node. Further ones are refused. 0 means no limit.
        user_connections_max: u32 = 0, Integer, "user-connections-max";
        /// Requests of one user to this node in a second. Further ones wait for up to a second, or are refused. 0 means
        /// no limit.
        user_requests_per_second_max: u32 = 0, Integer, "user-requests-per-second-max";
        /// Watches of one user on this node. Further ones are refused. 0 means no limit.
        user_watches_max: u32 = 0, Integer, "user-watches-max";
    }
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
        for token in [
            "jwt, pub-key=a, priv-key=b, sign-method=RS512, ttl=10m",
            "jwt,priv-key=b,sign-method=RS256",
            "jwt,pub-key=,priv-key=b,sign-method=ES256,ttl=",
            "jwt,pub-key=a,sign-method=PS256,ttl=1.5h,issuer=me",
            "jwt,priv-key=b,sign-method=HS256,ttl=1h30m0s",
        ] {
            assert_eq!(problem(token), None, "{token}");
        }
        for (token, words) in [
            ("", "must be simple"),
            ("simple,ttl=1s", "must be simple"),
            ("jwt,pub-key=a,sign-method=none", "sign-method"),
            ("jwt,sign-method=RS256", "pub-key"),
            ("jwt,sign-method=HS256", "priv-key"),
            ("jwt,sign-method=ES512,priv-key=a", "ES384"),
            ("jwt,sign-method=HS256,priv-key=a,ttl=0s", "ttl"),
        ] {
            assert!(problem(token).unwrap().contains(words), "{token}");
        }
    }
}
