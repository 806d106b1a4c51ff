//! Creates, lists, describes, alters and drops keyspaces. etcd does not support these calls.

use holdfast_proto::v1::{
    AlterKeyspaceRequest, CreateKeyspaceRequest, CreateKeyspaceResponse, DescribeKeyspaceRequest,
    DropKeyspaceRequest, Keyspace, KeyspaceSettings, ListKeyspacesRequest, PlacementHistoryRequest,
    PlacementRecord, Replica,
};

use super::Admin;
use crate::error::Result;

impl Admin<'_> {
    /// Creates a keyspace. The response says whether it already serves requests. If not, it will soon.
    ///
    /// A name has 1 to 63 characters from `a-z0-9-`, and neither begins nor ends with `-`. The call fails if the
    /// current nodes cannot satisfy the settings.
    pub async fn create_keyspace(
        self,
        name: &str,
        settings: KeyspaceSettings,
    ) -> Result<CreateKeyspaceResponse> {
        let request = CreateKeyspaceRequest {
            name: name.to_owned(),
            settings: Some(settings),
        };
        self.client.run(request).await
    }

    /// Returns all keyspaces, sorted by name.
    pub async fn keyspaces(self) -> Result<Vec<Keyspace>> {
        Ok(self.client.run(ListKeyspacesRequest {}).await?.keyspaces)
    }

    /// Returns one keyspace, and the state of its replica on the responding node, if that node has one.
    pub async fn describe_keyspace(self, name: &str) -> Result<(Keyspace, Option<Replica>)> {
        let name = name.to_owned();
        let described = self.client.run(DescribeKeyspaceRequest { name }).await?;
        Ok((described.keyspace.unwrap_or_default(), described.replica))
    }

    /// Changes the settings of a keyspace that are listed in `fields`, such as `home` or `failover`.
    pub async fn alter_keyspace(
        self,
        name: &str,
        settings: KeyspaceSettings,
        fields: &[&str],
    ) -> Result<Keyspace> {
        let request = AlterKeyspaceRequest {
            name: name.to_owned(),
            settings: Some(settings),
            fields: fields.iter().map(|field| (*field).to_owned()).collect(),
        };
        Ok(self.client.run(request).await?.keyspace.unwrap_or_default())
    }

    /// Permanently drops a keyspace with all its data, and ends the permissions and rights that name it. `confirm` must
    /// repeat the name. A keyspace that was ever written to is only dropped with `force`.
    ///
    /// Returns the nodes that have not learned of the drop and may still serve the keyspace. The list is empty unless a
    /// quorum of the keyspace's nodes is unreachable. The name cannot be reused until they have learned of the drop.
    pub async fn drop_keyspace(self, name: &str, confirm: &str, force: bool) -> Result<Vec<u64>> {
        let request = DropKeyspaceRequest {
            name: name.to_owned(),
            confirm: confirm.to_owned(),
            force,
            keep_rights: false,
        };
        Ok(self.client.run(request).await?.not_heard_by)
    }

    /// Like [`Self::drop_keyspace`] with `force`, but the permissions and rights that name the keyspace stay. This is for
    /// a keyspace that is lost or half loaded, and that a restore will bring back.
    pub async fn drop_keeping_rights(self, name: &str, confirm: &str) -> Result<Vec<u64>> {
        let request = DropKeyspaceRequest {
            name: name.to_owned(),
            confirm: confirm.to_owned(),
            force: true,
            keep_rights: true,
        };
        Ok(self.client.run(request).await?.not_heard_by)
    }

    /// Returns the recent placement decisions and their results, oldest first, for one keyspace or for all.
    pub async fn placement_history(self, keyspace: Option<&str>) -> Result<Vec<PlacementRecord>> {
        let keyspace = keyspace.unwrap_or_default().to_owned();
        Ok(self
            .client
            .run(PlacementHistoryRequest { keyspace })
            .await?
            .records)
    }
}
