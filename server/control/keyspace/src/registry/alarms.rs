//! The alarms that an operator has raised by hand. Each keyspace has its own, under a key that older versions ignore.

use std::time::Instant;

use holdfast_consensus::{group::RaisedAlarms, raft::GroupId};
use holdfast_proto::{
    etcdserverpb::{AlarmMember, AlarmType},
    registry::AlarmsRecord,
};
use prost::Message;

use super::Registry;
use crate::{error::ChangeError, limits, records::alarms_of};

impl Registry {
    /// Returns the alarms that a group must enforce, according to the local registry.
    pub(super) fn raised_alarms(&self, group: GroupId) -> RaisedAlarms {
        let record = self.known().and_then(|it| it.alarms.get(&group).cloned());
        let (alarms, revision) = record.unwrap_or_default();
        let has = |kind| alarms.iter().any(|alarm| alarm.alarm() == kind);
        RaisedAlarms {
            no_space: has(AlarmType::Nospace),
            corrupt: has(AlarmType::Corrupt),
            revision,
        }
    }

    /// Raises or disarms an alarm of a group. Returns the revision of the record, which is written in any case.
    pub async fn set_alarm(
        &self,
        group: GroupId,
        alarm: AlarmMember,
        is_raised: bool,
        deadline: Instant,
    ) -> Result<i64, ChangeError> {
        let read = async || {
            let contents = self.read(deadline).await?;
            Ok::<_, ChangeError>(contents.alarms.get(&group).cloned().unwrap_or_default())
        };
        loop {
            let (mut alarms, read_at) = read().await?;
            alarms.retain(|other| *other != alarm);
            alarms.extend(is_raised.then_some(alarm));
            if alarms.len() > limits::RAISED_ALARMS_MAX {
                let max = limits::RAISED_ALARMS_MAX;
                let why = format!("a keyspace has at most {max} alarms; disarm some");
                return Err(ChangeError::Refused(why));
            }
            let (key, value) = (alarms_of(group), AlarmsRecord { alarms }.encode_to_vec());
            if self.write_record(&key, value, read_at, deadline).await? {
                return Ok(read().await?.1);
            }
        }
    }
}
