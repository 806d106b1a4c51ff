//! Alarms, defragmentation and the health of a node.

use bytes::Bytes;
use holdfast_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, RangeRequest,
    alarm_request::AlarmAction,
};

use super::Admin;
use crate::error::{ErrorKind, Result};

impl Admin<'_> {
    /// Lists, raises or clears alarms. To list all, pass `AlarmAction::Get`, `AlarmType::None` and the member 0.
    pub async fn alarm(
        self,
        action: AlarmAction,
        alarm: AlarmType,
        member_id: u64,
    ) -> Result<AlarmResponse> {
        let request = AlarmRequest {
            action: action.into(),
            member_id,
            alarm: alarm.into(),
        };
        self.client.run(request).await
    }

    /// Asks the node at `endpoint` to free unused space. Holdfast does this continuously, so it responds at once.
    pub async fn defragment(self, endpoint: &str) -> Result<DefragmentResponse> {
        self.client.ask(endpoint, DefragmentRequest {}).await
    }

    /// Checks that the node at `endpoint` can serve a linearizable read. It asks only that node, once.
    pub async fn check_health(self, endpoint: &str) -> Result<()> {
        let request = RangeRequest {
            key: Bytes::from_static(b"health"),
            count_only: true,
            ..Default::default()
        };
        match self.client.ask(endpoint, request).await {
            // As in etcdctl, a node that answers "permission denied" counts as healthy.
            Err(error) if matches!(error.kind(), ErrorKind::Denied(why) if why.ends_with("permission denied")) => {
                Ok(())
            }
            answer => answer.map(drop),
        }
    }
}
