//! The ways on which a client reaches a node. Each call is sent once, as etcd's clients send it.

use std::{collections::BTreeMap, future::Future, net::SocketAddr, time::Duration};

use futures_util::{StreamExt, stream};
use holdfast_client::{
    prefix_end,
    proto::{
        etcdserverpb::{
            AuthenticateRequest, LeaseGrantRequest, PutRequest, PutResponse, RangeRequest,
            RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse,
            auth_client::AuthClient, kv_client::KvClient, lease_client::LeaseClient,
            watch_client::WatchClient, watch_request::RequestUnion,
        },
        metadata::{KEYSPACE, TOKEN},
        v3lockpb::{LockRequest, LockResponse, lock_client::LockClient},
    },
};
use holdfast_tls::{Credentials, Dialer, Files};
use tokio::time::timeout;
use tonic::{
    Request, Response, Status, Streaming,
    transport::{Channel, Endpoint},
};

/// How long a client waits for an answer. A node without a quorum gives none.
pub const CALL_TIME: Duration = Duration::from_secs(3);
/// No run lasts as long as a lease, so none ends by itself.
const LEASE_SECONDS: i64 = 3600;

/// The connections of all clients. They stay open from step to step.
#[derive(Default)]
pub struct Ways {
    /// By the name of a certificate. A client with any other name has no TLS.
    dialers: BTreeMap<String, Dialer>,
    channels: BTreeMap<(SocketAddr, String, String), Channel>,
}

impl Ways {
    pub fn add_certificate(&mut self, name: &str, files: Files) -> anyhow::Result<()> {
        let dialer = Dialer::ToHost(Credentials::load(files)?);
        self.dialers.insert(name.to_owned(), dialer);
        Ok(())
    }

    pub fn to(&mut self, address: SocketAddr, certificate: &str) -> Way {
        self.by_name(address, &address.ip().to_string(), certificate)
    }

    /// Returns a way for a client whose name server resolves `host` to `address`.
    pub fn by_name(&mut self, address: SocketAddr, host: &str, certificate: &str) -> Way {
        let key = (address, host.to_owned(), certificate.to_owned());
        let channel = self.channels.entry(key).or_insert_with(|| {
            let endpoint = Endpoint::from_shared(format!("http://{address}"));
            let endpoint = endpoint.expect("an address is a URL");
            let origin = format!("http://{host}:{}", address.port()).parse();
            let endpoint = endpoint.origin(origin.expect("a host and a port are a URL"));
            let dialer = self.dialers.get(certificate).unwrap_or(&Dialer::Plain);
            dialer.channel(&endpoint)
        });
        Way {
            channel: channel.clone(),
            keyspace: None,
            token: None,
        }
    }
}

#[derive(Clone)]
pub struct Way {
    channel: Channel,
    keyspace: Option<String>,
    token: Option<String>,
}

/// Waits for the answer of a call.
pub async fn answer<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    match timeout(CALL_TIME, call).await {
        Ok(answered) => answered.map(Response::into_inner),
        Err(_) => Err(Status::deadline_exceeded("no answer")),
    }
}

/// Returns a read of all keys with this prefix.
pub fn below(prefix: &str) -> RangeRequest {
    let start = if prefix.is_empty() { "\0" } else { prefix };
    RangeRequest {
        key: start.to_owned().into(),
        range_end: prefix_end(prefix.as_bytes()),
        ..RangeRequest::default()
    }
}

pub fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Way {
    pub fn keyspace(&self, name: &str) -> Self {
        Self {
            keyspace: Some(name.to_owned()),
            ..self.clone()
        }
    }

    pub fn token(self, token: Option<String>) -> Self {
        Self { token, ..self }
    }

    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        for (name, value) in [(KEYSPACE, &self.keyspace), (TOKEN, &self.token)] {
            if let Some(value) = value.as_ref().and_then(|it| it.parse().ok()) {
                request.metadata_mut().insert(name, value);
            }
        }
        request
    }

    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        answer(KvClient::new(self.channel()).range(self.request(request))).await
    }

    pub async fn put(&self, key: &str, value: &str) -> Result<PutResponse, Status> {
        let request = PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..PutRequest::default()
        };
        answer(KvClient::new(self.channel()).put(self.request(request))).await
    }

    pub async fn lease(&self) -> Result<i64, Status> {
        let request = LeaseGrantRequest {
            ttl: LEASE_SECONDS,
            ..LeaseGrantRequest::default()
        };
        let mut client = LeaseClient::new(self.channel());
        Ok(answer(client.lease_grant(self.request(request))).await?.id)
    }

    pub async fn lock(&self, name: &str, lease: i64) -> Result<LockResponse, Status> {
        let name = name.to_owned().into();
        let request = self.request(LockRequest { name, lease });
        answer(LockClient::new(self.channel()).lock(request)).await
    }

    pub async fn sign_in(&self, name: &str, password: &str) -> Result<String, Status> {
        let request = AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let answered = answer(AuthClient::new(self.channel()).authenticate(request)).await;
        Ok(answered?.token)
    }

    /// Watches the keys with this prefix. The revision 0 is the next one.
    pub async fn watch(
        &self,
        prefix: &str,
        start_revision: i64,
    ) -> Result<Streaming<WatchResponse>, Status> {
        let range = below(prefix);
        let create = WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision,
            ..WatchCreateRequest::default()
        };
        let request_union = Some(RequestUnion::CreateRequest(create));
        let requests = stream::iter([WatchRequest { request_union }]).chain(stream::pending());
        answer(WatchClient::new(self.channel()).watch(self.request(requests))).await
    }
}
