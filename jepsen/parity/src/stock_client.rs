//! One connection through the `etcd-client` library, with its default settings.
//!
//! Without the feature `stock-client`, it uses the generated client of tonic, which that library wraps. That needs no
//! `protoc`.

pub use library::{Client, NAME};

#[cfg(feature = "stock-client")]
mod library {
    use std::{fs, path::PathBuf};

    use anyhow::{Context, Result};
    use etcd_client::{Certificate, ConnectOptions, GetOptions, Identity, KvClient, TlsOptions};

    use crate::cluster::Node;

    /// The name of the client, for reports.
    pub const NAME: &str = "etcd-client";

    /// A connection through the `etcd-client` library. Clones share the connection.
    #[derive(Clone)]
    pub struct Client(KvClient);

    impl Client {
        pub async fn connect(node: &Node) -> Result<Self> {
            let (mut endpoint, mut options) = (node.address.to_string(), None);
            if let Some(files) = &node.tls {
                let read = |file: &Option<PathBuf>| {
                    anyhow::Ok(fs::read(file.as_ref().context("no file")?)?)
                };
                let tls = TlsOptions::new()
                    .ca_certificate(Certificate::from_pem(read(&files.ca)?))
                    .identity(Identity::from_pem(read(&files.cert)?, read(&files.key)?));
                options = Some(ConnectOptions::new().with_tls(tls));
                endpoint.insert_str(0, "https://");
            }
            let client = etcd_client::Client::connect([endpoint], options).await?;
            let mut client = client.kv_client();
            // The library connects at the first request.
            client.get("ready", None).await?;
            Ok(Client(client))
        }

        pub async fn put(&mut self, key: String, value: &[u8]) -> Result<()> {
            self.0.put(key, value, None).await?;
            Ok(())
        }

        /// Returns the size of the value, if the key exists.
        pub async fn get(&mut self, key: String, is_serializable: bool) -> Result<Option<usize>> {
            let options = is_serializable.then(|| GetOptions::new().with_serializable());
            let answer = self.0.get(key, options).await?;
            Ok(answer.kvs().first().map(|pair| pair.value().len()))
        }
    }
}

#[cfg(not(feature = "stock-client"))]
mod library {
    use anyhow::{Result, ensure};
    use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
    use tonic::transport::{Channel, Endpoint};

    use crate::cluster::Node;

    /// The name of the client, for reports.
    pub const NAME: &str = "tonic";

    /// A connection through tonic. Clones share the connection.
    #[derive(Clone)]
    pub struct Client(KvClient<Channel>);

    impl Client {
        pub async fn connect(node: &Node) -> Result<Self> {
            ensure!(
                node.tls.is_none(),
                "TLS needs a build with `--features stock-client`"
            );
            let endpoint = Endpoint::from_shared(format!("http://{}", node.address))?;
            let mut client = Client(KvClient::new(endpoint.connect_lazy()));
            client.get("ready".into(), false).await?;
            Ok(client)
        }

        pub async fn put(&mut self, key: String, value: &[u8]) -> Result<()> {
            let request = PutRequest {
                key: key.into(),
                value: value.to_vec().into(),
                ..Default::default()
            };
            self.0.put(request).await?;
            Ok(())
        }

        /// Returns the size of the value, if the key exists.
        pub async fn get(&mut self, key: String, is_serializable: bool) -> Result<Option<usize>> {
            let request = RangeRequest {
                key: key.into(),
                serializable: is_serializable,
                ..Default::default()
            };
            let answer = self.0.range(request).await?.into_inner();
            Ok(answer.kvs.first().map(|pair| pair.value.len()))
        }
    }
}
