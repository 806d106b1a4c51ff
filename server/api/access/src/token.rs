//! Authentication tokens. Each is a JWT with etcd's claims, so every node can verify it and no node has to store it.
//!
//! - A simple token is signed with the cluster's secret. As in etcd, each use extends its lifetime on that node.
//!   The node keeps these [`Extensions`] over a restart.
//! - With `--auth-token jwt`, a token is signed with the operator's key, and is valid between its stated times.
//!
//! A token only proves when a password was checked. The [`Policy`] decides whether that check is still valid.

mod claims;
mod private_key;
mod signatures;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::SystemTime,
};

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use holdfast_config::{AuthConfig, JwtOptions, TokenKind};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header};
use quick_cache::sync::Cache;
use ring::digest::{SHA256, digest};
use serde_json::{Map, Value};

use self::claims::Claims;
use crate::{Change, Identity, Policy, limits};

/// The error for a token key file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("auth.token: {}: {why}", file.display())]
pub struct KeyError {
    file: PathBuf,
    why: String,
}

struct Keys {
    algorithm: Algorithm,
    /// The private key. A node without it can verify tokens, but not issue them.
    signing: Option<EncodingKey>,
    verifying: DecodingKey,
}

struct Verified {
    identity: Identity,
    not_before: u64,
    /// The expiry time that the token itself states.
    stated_end: u64,
    expires_at: AtomicU64,
    /// The cluster's secret when the token was verified. After a rotation, the token is verified again.
    secret: Bytes,
}

/// The extended expiry time of each token, by the token's hash. A hash cannot be used to authenticate.
pub type Extensions = BTreeMap<String, u64>;

/// Issues and verifies the tokens of one node.
pub struct Tokens {
    /// The operator's JWT keys. `None` for simple tokens.
    keys: Option<Keys>,
    key_marks: Vec<(&'static str, String)>,
    life_seconds: u64,
    verified: Cache<Vec<u8>, Arc<Verified>>,
    /// The extended token expiry times that were saved before this node restarted.
    earlier: Extensions,
}

fn hash(token: &[u8]) -> String {
    BASE64_STANDARD.encode(digest(&SHA256, token))
}

fn seconds(time: SystemTime) -> u64 {
    let since_1970 = time.duration_since(SystemTime::UNIX_EPOCH);
    since_1970.unwrap_or_default().as_secs()
}

fn key_marks(options: &JwtOptions) -> Vec<(&'static str, String)> {
    // A node without the private key accepts tokens, but no user can sign in on that node.
    let private = if options.private_key.is_some() {
        "given"
    } else {
        "missing"
    };
    let private = ("the priv-key in auth.token", private.to_owned());
    key_checksum(options).into_iter().chain([private]).collect()
}

/// Returns a checksum of the JWT key for reports. The key may be secret, so 16 bits are used: too few to confirm a
/// guess.
fn key_checksum(options: &JwtOptions) -> Option<(&'static str, String)> {
    let (name, file) = match &options.public_key {
        Some(file) => ("the checksum of the pub-key in auth.token", file),
        None => (
            "the checksum of the priv-key in auth.token",
            options.private_key.as_ref()?,
        ),
    };
    let mut key = std::fs::read(file).ok()?;
    // Line ends are irrelevant in a PEM key, but they are part of an HMAC secret.
    key.retain(|byte| byte.is_ascii_graphic() || options.sign_method.starts_with("HS"));
    let hash = digest(&SHA256, &key);
    Some((
        name,
        format!("{:02x}{:02x}", hash.as_ref()[0], hash.as_ref()[1]),
    ))
}

impl Tokens {
    /// Returns (name, value) pairs that identify this node's JWT keys, so that nodes can compare their keys.
    pub fn key_marks(&self) -> Vec<(&'static str, String)> {
        self.key_marks.clone()
    }

    /// Reads and checks the keys that a resolved configuration names.
    pub fn load(config: &AuthConfig) -> Result<Self, KeyError> {
        signatures::install();
        let jwt = match config.token_kind() {
            Ok(TokenKind::Jwt(options)) => Some(options),
            _ => None,
        };
        let life_seconds = (jwt.as_ref()).map_or(config.token_ttl_seconds, |it| it.ttl.as_secs());
        Ok(Self {
            keys: jwt.as_ref().map(Keys::load).transpose()?,
            key_marks: jwt.as_ref().map(key_marks).unwrap_or_default(),
            life_seconds,
            verified: Cache::new(limits::TOKENS_REMEMBERED_MAX),
            earlier: Extensions::new(),
        })
    }

    /// Restores the extended token expiry times saved before a restart. Each is capped at one token lifetime from
    /// `now`.
    #[must_use]
    pub fn resume(self, mut earlier: Extensions, now: SystemTime) -> Self {
        let end_max = seconds(now).saturating_add(self.life_seconds);
        earlier
            .values_mut()
            .for_each(|end| *end = end_max.min(*end));
        Self { earlier, ..self }
    }

    /// Returns the extended expiry times of the tokens that have not expired.
    pub fn extensions(&self, now: SystemTime) -> Extensions {
        let mut extensions = self.earlier.clone();
        for (token, verified) in self.verified.iter() {
            let end = verified.expires_at.load(Ordering::Relaxed);
            if end > verified.stated_end {
                extensions.insert(hash(&token), end);
            }
        }
        extensions.retain(|_, end| *end >= seconds(now));
        extensions
    }

    /// Returns the policy change that invalidates all tokens from another cluster whose auth revision is at most
    /// `above`.
    pub fn raise_above(&self, above: u64) -> Change {
        Change::RaiseRevision {
            above,
            ends_tokens: self.keys.is_some(),
        }
    }

    fn with_keys<T>(&self, policy: &Policy, work: impl FnOnce(&Keys) -> Option<T>) -> Option<T> {
        match &self.keys {
            Some(keys) => work(keys),
            None => work(&Keys::shared(Algorithm::HS256, &policy.record().secret)?),
        }
    }

    /// Issues a token for a user whose password was checked against `policy`. Returns `None` if this node has no
    /// private key.
    pub fn issue(&self, policy: &Policy, user: &str, now: SystemTime) -> Option<String> {
        let claims = Claims {
            username: user.to_owned(),
            revision: policy.record().revision,
            exp: seconds(now).saturating_add(self.life_seconds),
            nbf: 0,
        };
        self.with_keys(policy, |keys| keys.sign(&claims))
    }

    /// Verifies a token, and returns its user or [`Identity::Invalid`].
    pub fn identify(&self, policy: &Policy, token: &[u8], now: SystemTime) -> Identity {
        let secret = &policy.record().secret;
        let remembered = self.verified.get(token).filter(|it| it.secret == *secret);
        let verified = remembered.or_else(|| {
            // An empty secret is rejected, because anyone could sign with it.
            let has_secret = !secret.is_empty();
            let claims = self.with_keys(policy, |keys| keys.verify(token));
            let claims = claims.filter(|_| has_secret)?;
            let extended = self.earlier.get(&hash(token)).copied();
            let verified = Arc::new(Verified {
                identity: Identity::User {
                    name: claims.username.into(),
                    signed_in_at: Some(claims.revision),
                },
                not_before: claims.nbf,
                stated_end: claims.exp,
                expires_at: extended.unwrap_or(0).max(claims.exp).into(),
                // Copy the secret, because a slice would keep the whole policy record in memory.
                secret: Bytes::copy_from_slice(secret),
            });
            self.verified.insert(token.to_vec(), verified.clone());
            Some(verified)
        });
        let now = seconds(now);
        let is_in_force = |token: &Arc<Verified>| {
            let end = token.expires_at.load(Ordering::Relaxed);
            // A simple token lives for its whole lifetime, even if it was last used at the end of a second.
            token.not_before <= now && (now < end || (now == end && self.keys.is_none()))
        };
        let Some(verified) = verified.filter(is_in_force) else {
            return Identity::Invalid;
        };
        if self.keys.is_none() {
            let extended = now.saturating_add(self.life_seconds);
            verified.expires_at.fetch_max(extended, Ordering::Relaxed);
        }
        verified.identity.clone()
    }
}

impl Keys {
    /// Returns `None` if the secret is empty.
    fn shared(algorithm: Algorithm, secret: &[u8]) -> Option<Self> {
        Some(Self {
            algorithm,
            signing: Some(EncodingKey::from_secret(secret).ok()?),
            verifying: DecodingKey::from_secret(secret).ok()?,
        })
    }

    fn load(options: &JwtOptions) -> Result<Self, KeyError> {
        for option in &options.unknown {
            tracing::warn!(option, "an unknown option of auth.token is ignored");
        }
        let method = options.sign_method;
        let algorithm = method
            .parse()
            .expect("the configuration has checked the method");
        let refused = |file: &Path, why: String| KeyError {
            file: file.to_owned(),
            why,
        };
        let read =
            |file: &Path| std::fs::read(file).map_err(|error| refused(file, error.to_string()));
        let (private, public) = (
            options.private_key.as_deref(),
            options.public_key.as_deref(),
        );
        if method.starts_with("HS") {
            let file = private.expect("the configuration has checked that there is a secret");
            let keys = Self::shared(algorithm, &read(file)?);
            return keys.ok_or_else(|| refused(file, "it is empty".into()));
        }
        let no_key = |file, form| refused(file, format!("it has no {form} for {method} in PEM"));
        let pair = private.map(|file| {
            let form = match &method[..2] {
                "RS" | "PS" => "unencrypted private key of 2048 to 4096 bits",
                _ => "unencrypted private key",
            };
            private_key::pair(algorithm, &read(file)?).ok_or_else(|| no_key(file, form))
        });
        let (signing, derived) = pair.transpose()?.unzip();
        let given = public.map(|file| {
            let key = match &method[..2] {
                "ES" => DecodingKey::from_ec_pem(&read(file)?),
                "Ed" => DecodingKey::from_ed_pem(&read(file)?),
                _ => DecodingKey::from_rsa_pem(&read(file)?),
            };
            key.map_err(|_| no_key(file, "public key or certificate"))
        });
        let verifying = given.transpose()?.or(derived);
        let keys = Self {
            algorithm,
            signing,
            verifying: verifying.expect("the configuration has checked that there is a key"),
        };
        let sample = keys.sign(&Claims {
            username: String::new(),
            revision: 0,
            exp: 0,
            nbf: 0,
        });
        match (
            private,
            sample.and_then(|token| keys.verify(token.as_bytes())),
        ) {
            (Some(file), None) => Err(refused(
                file,
                format!("it does not match pub-key or {method}"),
            )),
            _ => Ok(keys),
        }
    }

    fn sign(&self, claims: &Claims) -> Option<String> {
        jsonwebtoken::encode(&Header::new(self.algorithm), claims, self.signing.as_ref()?).ok()
    }

    /// Verifies a token's signature and returns its claims. The caller checks the times.
    ///
    /// `jsonwebtoken::decode` is not used, because it refuses headers and claims that etcd ignores.
    fn verify(&self, token: &[u8]) -> Option<Claims> {
        let (signed, signature) = str::from_utf8(token).ok()?.rsplit_once('.')?;
        let (key, method) = (&self.verifying, self.algorithm);
        if !jsonwebtoken::crypto::verify(signature, signed.as_bytes(), key, method).ok()? {
            return None;
        }
        let (header, claims) = signed.split_once('.')?;
        let named: Algorithm = object(header)?.get("alg")?.as_str()?.parse().ok()?;
        Claims::read(&object(claims)?).filter(|_| named == method)
    }
}

/// Decodes the header or the claims of a token.
fn object(part: &str) -> Option<Map<String, Value>> {
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

#[cfg(test)]
mod tests;
