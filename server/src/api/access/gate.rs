//! The first step of every gRPC call on both ports: identity, limits, the right to the method, and the audit line.

use std::{
    sync::Arc,
    time::{Instant, SystemTime},
};

use holdfast_access::{
    Client, Identity, Policy, Refusal,
    audit::{self, AuditLog, Entry},
};
use holdfast_keyspace::DEFAULT;
use holdfast_proto::metadata::{CALLER, CALLER_ADDRESS, TOKEN};
use http::{HeaderMap, HeaderValue, Request, Response, header::AUTHORIZATION, request::Parts};
use parking_lot::Mutex;
use tonic::{Code, Status, body::Body};

use super::{
    Access, Caller, Origin,
    methods::{self, Method, Who},
};
use crate::api::status;

/// Clients ask this to learn whether a node hangs, so it never waits for a limit.
const PROBE: &str = "/holdfast.v1.Admin/Nodes";

/// Where a request has arrived.
#[derive(Clone, Copy)]
pub(in crate::api) enum Port<'a> {
    Clients(&'a Origin),
    /// Another node has forwarded it.
    Peers,
}

/// Marks the answer of another node. That node has seen the keys, so it writes the audit line.
#[derive(Clone, Copy)]
pub(in crate::api) struct AnsweredByPeer;

/// Writes the audit line of a request when it is dropped, also if the client has gone.
struct Audited<'a> {
    log: Option<&'a AuditLog>,
    caller: Arc<Caller>,
    result: Code,
}

impl Drop for Audited<'_> {
    fn drop(&mut self) {
        if let (Some(log), Some(entry)) = (self.log, &self.caller.entry) {
            log.record(&entry.lock(), status::code_name(self.result));
        }
    }
}

impl Access {
    /// Whether a request can go to its service without the gate.
    pub(in crate::api) fn is_open_to(&self, port: Port<'_>) -> bool {
        // A stream keeps its certificate's user, in case authentication is switched on while it runs.
        let has_user =
            matches!(port, Port::Clients(origin) if origin.identity != Identity::Anonymous);
        !(has_user
            || self.audit.is_some()
            || self.quotas.are_set()
            || self.policies.may_be_enabled())
    }

    /// Has `serve` answer a request for a keyspace, or refuses it.
    pub(in crate::api) async fn guard<B, A, F>(
        &self,
        port: Port<'_>,
        keyspace: &str,
        request: Request<B>,
        serve: impl FnOnce(Request<B>) -> F,
    ) -> Response<A>
    where
        F: Future<Output = Response<A>>,
        A: From<Body>,
    {
        let refuse = |status: Status| status.into_http::<Body>().map(A::from);
        let Some(method) = methods::find(request.uri().path()) else {
            if self.policies.may_be_enabled() {
                return refuse(status::unsupported(request.uri().path()));
            }
            return serve(request).await;
        };
        let (mut head, body) = request.into_parts();
        let (identity, admitted) = self.admit(port, method.1, keyspace, &head.headers).await;
        let mut audited = Audited {
            log: self.audit.as_ref(),
            caller: Arc::new(self.caller(port, method, keyspace, identity, &head.headers)),
            result: Code::Cancelled,
        };
        // Refused requests count too, so that guessing is as slow as working.
        let limited = self.limit(port, method, &audited.caller).await;
        let response = match limited.and(admitted) {
            Ok(()) => {
                self.attach(port, &audited.caller, &mut head);
                serve(Request::from_parts(head, body)).await
            }
            Err(refusal) => refuse(refusal),
        };
        audited.result = status::code_in(response.headers()).unwrap_or(Code::Ok);
        // Each watch of a stream has its own line.
        let is_watching = method.1 == Who::Watcher && audited.result == Code::Ok;
        if is_watching || response.extensions().get::<AnsweredByPeer>().is_some() {
            audited.log = None;
        }
        response
    }

    /// As in etcd, a token counts before a certificate.
    fn identify(&self, port: Port<'_>, policy: &Policy, headers: &HeaderMap) -> Identity {
        let Port::Clients(origin) = port else {
            let signed = headers.get(CALLER);
            return signed.map_or(Identity::Anonymous, |it| {
                policy.verify_caller(it.as_bytes())
            });
        };
        let token = headers.get(TOKEN).or_else(|| headers.get(AUTHORIZATION));
        match token
            .filter(|_| policy.is_enabled())
            .map(HeaderValue::as_bytes)
        {
            Some(token) => {
                let token = token.strip_prefix(b"Bearer ").unwrap_or(token);
                self.tokens.identify(policy, token, SystemTime::now())
            }
            None => origin.identity.clone(),
        }
    }

    async fn admit(
        &self,
        port: Port<'_>,
        who: Who,
        keyspace: &str,
        headers: &HeaderMap,
    ) -> (Identity, Result<(), Status>) {
        let confirmed = match who {
            Who::Anyone => Ok(()),
            Who::Observer | Who::RootObserver => self.policies.confirm_any().await,
            Who::Watcher | Who::User | Who::Root => self.policies.confirm().await,
        };
        if confirmed.is_err() {
            return (
                self.identify(port, &self.policies.known(), headers),
                confirmed,
            );
        }
        let mut identity = Identity::Anonymous;
        let decided = self.policies.decide(|policy| {
            identity = self.identify(port, policy, headers);
            match who {
                Who::Anyone => Ok(()),
                Who::Watcher | Who::Observer => policy.check(&identity, |_| true),
                // Some requests name no key, such as the grant of a lease. etcd allows them to every user.
                Who::User => {
                    policy.check(&identity, |it| keyspace == DEFAULT || it.reaches(keyspace))
                }
                Who::Root | Who::RootObserver => policy.check_root(&identity),
            }
        });
        let decided: Result<(), Refusal> = decided.await;
        match who {
            Who::Watcher => (identity, Ok(())),
            _ => (identity, decided.map_err(status::refused)),
        }
    }

    fn caller(
        &self,
        port: Port<'_>,
        (path, _, kind): Method,
        keyspace: &str,
        identity: Identity,
        headers: &HeaderMap,
    ) -> Caller {
        let from = self.audit.as_ref().and_then(|_| match port {
            Port::Clients(origin) => Some(origin.address.to_string()),
            // A node that asks for itself names no client.
            Port::Peers => headers
                .get(CALLER_ADDRESS)
                .map(|it| audit::text(it.as_bytes())),
        });
        let entry = from.map(|from| {
            let method = path.rsplit('.').next().unwrap_or(path);
            let mut entry = Entry::new(kind, method, keyspace, from);
            entry.user = identity.user().cloned();
            Mutex::new(entry)
        });
        let mut clients = Vec::new();
        if let (Port::Clients(origin), true) = (port, self.quotas.are_set()) {
            clients.push(Client::Address(origin.address.ip()));
            // A revoked token must not use up the limits of its user.
            let is_valid = self.policies.known().grants(&identity).is_ok();
            clients.extend(
                identity
                    .user()
                    .filter(|_| is_valid)
                    .cloned()
                    .map(Client::User),
            );
        }
        Caller {
            identity,
            clients,
            entry,
        }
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
                tokio::time::sleep(delay).await;
            }
        }
        Ok(())
    }

    /// Puts the caller where the service finds it, and where a node does to which the request is forwarded.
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
