//! The gate, which is the first step of every gRPC call on both ports. It identifies the caller, applies rate limits,
//! checks the permission for the method, and starts the audit line.
//!
//! A request that names no keyspace gets the default keyspace of its user here, as metadata. So services and other
//! nodes treat the request as if it had named that keyspace.
//!
//! The gate reads only the headers. The body of a refused request is never parsed or kept.

use std::{
    borrow::Cow,
    sync::Arc,
    time::{Instant, SystemTime},
};

use bytes::Bytes;
use holdfast_access::{
    Client, Identity, Policy, Refusal,
    audit::{self, Entry},
};
use holdfast_keyspace::DEFAULT;
use holdfast_proto::metadata::{CALLER, CALLER_ADDRESS, KEYSPACE, TOKEN};
use holdfast_rpcs::{Object, Rpc, Span, Who, covers_all_keys, declared, object};
use http::{HeaderMap, HeaderValue, Request, Response, header::AUTHORIZATION, request::Parts};
use tonic::{Status, body::Body};

use super::{
    Access, Caller, Excuses, Origin,
    audited::Audited,
    methods::{self, Method},
    observers::while_user,
    valve,
};
use crate::status;

/// Clients call this method to check whether a node hangs, so rate limits never delay it.
const PROBE: Rpc = Rpc::AdminNodes;

/// The port on which a request arrived.
#[derive(Clone, Copy)]
pub enum Port<'a> {
    /// The client port, with the connection that has carried the request.
    Clients(&'a Origin),
    /// The peer port: another node forwarded the request.
    Peers,
}

/// Marks the response to a forwarded request. The answering node has seen the keys, so it writes the audit line.
#[derive(Clone, Copy)]
pub struct AnsweredByPeer;

/// The sender of a request and its keyspace, according to one version of the policy.
struct Claim<'a> {
    identity: Identity,
    /// The keyspace that the request names.
    named: Option<&'a str>,
    /// The default keyspace of the user. Set only if the request names none.
    of_user: Option<String>,
}

impl Claim<'_> {
    fn keyspace(&self) -> &str {
        self.named.or(self.of_user.as_deref()).unwrap_or(DEFAULT)
    }
}

fn token_in(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(TOKEN).or_else(|| headers.get(AUTHORIZATION))
}

impl Access {
    /// Returns whether requests can skip the access check, because authentication, auditing and quotas are not in use.
    pub fn is_open_to(&self, port: Port<'_>) -> bool {
        // A stream must keep the user from its certificate, in case authentication is enabled while it runs.
        let has_user =
            matches!(port, Port::Clients(origin) if origin.identity != Identity::Anonymous);
        !(has_user
            || self.audit.is_some()
            || self.quotas.are_set()
            || self.policies.may_be_enabled()
            || self.policies.check_knows_cluster().is_err())
    }

    /// Checks a request's identity, rate limits and permission for the method. Calls `serve` if they pass, and
    /// otherwise returns the refusal. `named` is the keyspace that the request names.
    pub async fn guard<B, A, F>(
        &self,
        port: Port<'_>,
        named: Option<&str>,
        request: Request<B>,
        serve: impl FnOnce(Request<B>) -> F,
    ) -> Response<A>
    where
        F: Future<Output = Response<A>>,
        A: From<Body> + http_body::Body<Data = Bytes, Error = Status> + Send + 'static,
    {
        let refuse = |status: Status| status.into_http::<Body>().map(A::from);
        let Some(method) = methods::find(&request, self.reported) else {
            if self.policies.may_be_enabled() {
                return refuse(status::unsupported(request.uri().path()));
            }
            return serve(request).await;
        };
        let (mut head, body) = request.into_parts();
        let excuses = head.extensions.get::<Arc<Excuses>>();
        let excuses = excuses.cloned().unwrap_or_default();
        // The client may cancel while this function waits, so first identify it with the local copy of the auth policy.
        let claim = self.claim(port, &self.policies.known(), named, &head.headers);
        let audited = self.audited(port, method, &head.headers);
        let note = |claim: &Claim<'_>| {
            let reaches = self
                .policies
                .known()
                .check(&claim.identity, |it| it.reaches(claim.keyspace()));
            excuses.set_outsider(reaches.is_err());
            if let Some(audited) = &audited {
                let mut entry = audited.entry.lock();
                entry.user = claim.identity.user().cloned();
                if object(method.0) == Object::SelectedKeyspace {
                    entry.acts_on(Some(claim.keyspace()));
                }
            }
        };
        note(&claim);
        let closed = match port {
            Port::Clients(origin) if self.unverified(&claim.identity).is_some() => {
                Some(origin.valve.close())
            }
            Port::Clients(origin) => {
                origin.valve.open();
                None
            }
            Port::Peers => None,
        };
        let (claim, admitted) = self.admit(port, method, claim, &head.headers).await;
        note(&claim);
        if let (Port::Clients(origin), Who::Watcher | Who::User, Ok(())) =
            (port, method.1, &admitted)
            && !self.policies.known().is_enabled()
        {
            // Stop throttling, because authentication is off in the local policy. This applies even to a node that
            // restarted in a partition and cannot confirm its policy.
            origin.valve.open();
        }
        let (identity, of_user) = (claim.identity, claim.of_user);
        if let Some(keyspace) = &of_user {
            // If the name is not a valid metadata value, it must become an unknown keyspace, not `default`.
            let name = HeaderValue::from_str(keyspace).unwrap_or(HeaderValue::from_static(""));
            head.headers.insert(KEYSPACE, name);
        }
        let implied = of_user.map_or(Cow::Borrowed(DEFAULT), Cow::Owned);
        let is_open = matches!(method.1, Who::Anyone | Who::Watcher | Who::Seeker);
        let has_token = matches!(
            identity,
            Identity::User {
                signed_in_at: Some(_),
                ..
            }
        );
        let caller = Arc::new(Caller {
            clients: self.clients(port, &identity),
            entry: audited.as_ref().map(|it| it.entry.clone()),
            token: match port {
                Port::Clients(_) if has_token => token_in(&head.headers).cloned(),
                _ => None,
            },
            unverified: is_open.then(|| self.unverified(&identity)).flatten(),
            excuses,
            implied_keyspace: named.is_none().then_some(implied),
            identity,
        });
        // Refused requests count against the rate limits too, so that guessing credentials is also limited.
        let limited = self.limit(port, method, &caller).await;
        if closed.is_some() {
            // One socket read can contain hundreds of requests, so each unauthenticated request is also throttled.
            valve::take_turn(&self.turns).await;
        }
        let response = match limited.and(admitted) {
            Ok(()) => {
                drop(closed);
                self.attach(port, &caller, &mut head);
                let response = serve(Request::from_parts(head, body)).await;
                if method.1 == Who::Observer && declared(method.0).span == Span::Lasting {
                    let policies = self.policies.changes();
                    response.map(|body| A::from(while_user(Body::new(body), caller, policies)))
                } else {
                    response
                }
            }
            Err(refusal) => {
                // Drop the body before socket reads resume, so that no more of the body is buffered.
                drop(body);
                drop(closed);
                refuse(refusal)
            }
        };
        let Some(mut audited) = audited else {
            return response;
        };
        if response.extensions().get::<AnsweredByPeer>().is_some() {
            audited.only_if_it_fails();
            return response;
        }
        if let Some(result) = status::code_in(response.headers()) {
            audited.record(result);
            return response;
        }
        if method.1 == Who::Watcher {
            // Each watch of a stream gets its own audit line.
            audited.only_if_it_fails();
        }
        response.map(|body| A::from(audited.follow(Body::new(body))))
    }

    /// Returns why the local policy does not accept `identity` as a user. Returns `None` for a valid user, and while
    /// authentication is off.
    fn unverified(&self, identity: &Identity) -> Option<Refusal> {
        let policy = self.policies.known();
        if !policy.is_enabled() {
            return self.policies.may_be_enabled().then_some(Refusal::UserEmpty);
        }
        policy.grants(identity).err()
    }

    /// Fails if the token that opened a stream is no longer valid. The check counts as a use of the token.
    pub fn check_token(&self, caller: &Caller) -> Result<(), Refusal> {
        let Some(token) = &caller.token else {
            return Ok(());
        };
        let policy = self.policies.known();
        policy.grants(&self.holder_of(&policy, token)).map(drop)
    }

    fn holder_of(&self, policy: &Policy, token: &HeaderValue) -> Identity {
        let token = token.as_bytes();
        let token = token.strip_prefix(b"Bearer ").unwrap_or(token);
        self.tokens.identify(policy, token, SystemTime::now())
    }

    /// Returns the caller's identity. As in etcd, a token takes precedence over a client certificate.
    fn identify(&self, port: Port<'_>, policy: &Policy, headers: &HeaderMap) -> Identity {
        let Port::Clients(origin) = port else {
            let signed = headers.get(CALLER);
            return signed.map_or(Identity::Anonymous, |it| {
                policy.verify_caller(it.as_bytes())
            });
        };
        match token_in(headers).filter(|_| policy.is_enabled()) {
            Some(token) => self.holder_of(policy, token),
            None => origin.identity.clone(),
        }
    }

    fn claim<'a>(
        &self,
        port: Port<'_>,
        policy: &Policy,
        named: Option<&'a str>,
        headers: &HeaderMap,
    ) -> Claim<'a> {
        let identity = self.identify(port, policy, headers);
        let of_user = named.is_none().then(|| policy.default_keyspace(&identity));
        Claim {
            of_user: of_user.flatten().map(str::to_owned),
            identity,
            named,
        }
    }

    /// Returns the default keyspace of the user of a request that has not reached the gate yet.
    pub fn default_keyspace(&self, origin: &Origin, headers: &HeaderMap) -> Option<String> {
        if !self.policies.has_default_keyspaces() {
            return None;
        }
        let claim = self.claim(Port::Clients(origin), &self.policies.known(), None, headers);
        claim.of_user
    }

    /// Checks the permission for a method. Returns the caller and its keyspace, according to the version of the auth
    /// policy that allowed the call.
    async fn admit<'a>(
        &self,
        port: Port<'_>,
        (rpc, who, _): Method,
        mut claim: Claim<'a>,
        headers: &HeaderMap,
    ) -> (Claim<'a>, Result<(), Status>) {
        let confirmed = match who {
            Who::Anyone => Ok(()),
            Who::Observer | Who::RootObserver | Who::Inspector | Who::Seeker => {
                self.policies.confirm_any().await
            }
            Who::Rescuer => self.policies.confirm_if_possible().await,
            Who::Watcher | Who::User => self.policies.confirm_for(claim.keyspace()).await,
            Who::Root => self.policies.confirm().await,
        };
        let confirmed = if who.is_privileged() {
            confirmed.and_then(|()| self.policies.check_knows_cluster())
        } else {
            confirmed
        };
        if confirmed.is_err() {
            let known = self.claim(port, &self.policies.known(), claim.named, headers);
            return (known, confirmed);
        }
        let is_fresh_enough = if matches!(who, Who::Inspector | Who::Rescuer) {
            let identity = self.identify(port, &self.policies.known(), headers);
            Box::pin(self.policies.confirm_unless_root(&identity)).await
        } else {
            Ok(())
        };
        let (rights, confirmed_for) = (declared(rpc).rights, claim.of_user.clone());
        let decided = self.policies.decide(|policy| {
            claim = self.claim(port, policy, claim.named, headers);
            let (identity, keyspace) = (&claim.identity, claim.keyspace());
            match who {
                Who::Anyone => Ok(()),
                Who::Watcher | Who::Observer | Who::Seeker => policy.check(identity, |_| true),
                // Some requests name no key, such as the grant of a lease. etcd allows them to every user.
                Who::User => policy.check(identity, |it| {
                    keyspace == DEFAULT || it.reaches(keyspace) || it.has_right(rights, keyspace)
                }),
                Who::Root | Who::RootObserver | Who::Inspector | Who::Rescuer => {
                    policy.check_right(identity, rights, keyspace)
                }
            }
        });
        let decided: Result<(), Refusal> = decided.await;
        // A newer policy can give the user another default keyspace. Check again: that keyspace may refuse stale
        // rights.
        if matches!(who, Who::Watcher | Who::User) && claim.of_user != confirmed_for {
            let confirmed = Box::pin(self.policies.confirm_for(claim.keyspace())).await;
            if confirmed.is_err() {
                return (claim, confirmed);
            }
        }
        match who {
            Who::Watcher | Who::Seeker => (claim, Ok(())),
            _ => (claim, decided.map_err(status::refused).and(is_fresh_enough)),
        }
    }

    /// Starts the audit line of a request. The user and the keyspace are filled in later.
    fn audited(
        &self,
        port: Port<'_>,
        (rpc, _, kind): Method,
        headers: &HeaderMap,
    ) -> Option<Audited> {
        let log = self.audit.clone()?;
        let from = match port {
            Port::Clients(origin) => origin.address.to_string(),
            // A node's own requests have no client address and are not audited.
            Port::Peers => audit::text(headers.get(CALLER_ADDRESS)?.as_bytes()),
        };
        let path = rpc.path();
        let method = path.rsplit('.').next().unwrap_or(path);
        let mut entry = Entry::new(kind, method, from);
        entry.keyspace_unknown = object(rpc) == Object::KeyspaceInMessage;
        entry.keys_unknown = covers_all_keys(rpc);
        // The headers do not show whether a transaction writes.
        entry.may_write = rpc == Rpc::KvTxn;
        Some(Audited::new(log, entry))
    }

    /// Returns the address and the user whose quotas apply to a request.
    fn clients(&self, port: Port<'_>, identity: &Identity) -> Vec<Client> {
        let mut clients = Vec::new();
        if let (Port::Clients(origin), true) = (port, self.quotas.are_set()) {
            clients.push(Client::Address(origin.address.ip()));
            // A revoked token must not use up the quotas of its user.
            let is_valid = self.policies.known().grants(identity).is_ok();
            clients.extend(
                identity
                    .user()
                    .filter(|_| is_valid)
                    .cloned()
                    .map(Client::User),
            );
        }
        clients
    }

    async fn limit(&self, port: Port<'_>, method: Method, caller: &Caller) -> Result<(), Status> {
        let Port::Clients(origin) = port else {
            return Ok(());
        };
        for client in caller.clients.iter().filter(|_| method.0 != PROBE) {
            let delay = origin.count_for(client.clone(), &self.quotas);
            let delay = delay.and_then(|()| self.quotas.pace(client.clone(), Instant::now()));
            let delay = delay.map_err(|exceeded| status::exceeded(&exceeded))?;
            if !delay.is_zero() {
                caller.excuses.during(tokio::time::sleep(delay)).await;
            }
        }
        Ok(())
    }

    /// Stores the caller in the request's extensions for the service, and in signed headers in case the request is
    /// forwarded.
    fn attach(&self, port: Port<'_>, caller: &Arc<Caller>, head: &mut Parts) {
        head.extensions.insert(caller.clone());
        let Port::Clients(origin) = port else { return };
        if let Some(user) = caller.identity.user() {
            origin.listed.note_user(user);
        }
        self.policies.sign(&caller.identity, &mut head.headers);
        let address = self.audit.as_ref().map(|_| origin.address.to_string());
        match address.and_then(|address| HeaderValue::try_from(address).ok()) {
            Some(address) => head.headers.insert(CALLER_ADDRESS, address),
            None => head.headers.remove(CALLER_ADDRESS),
        };
    }
}
