//! Makes this node's activity report, and collects those of all nodes.

pub(crate) mod condition;

use std::sync::Arc;

use futures_util::future::join_all;
use holdfast_keyspace::SYSTEM;
use holdfast_monitor::Peers;
use holdfast_proto::{
    peer::ActivityQuery,
    v1::{Member, MemoryBudget, NodeActivity},
};

use crate::{context::ServiceContext, etcd::version};

/// Returns this node's activity report, for a client or for another node.
pub(crate) async fn own_activity(
    context: Arc<ServiceContext>,
    query: ActivityQuery,
) -> NodeActivity {
    let activity = context.monitor.own_activity(&query).await;
    if query.history.is_some() || query.of_client_groups {
        return activity;
    }
    let registry = context.registry.known().unwrap_or_default();
    let names = Vec::from_iter(
        registry
            .keyspaces
            .keys()
            .map(String::as_str)
            .chain([SYSTEM]),
    );
    NodeActivity {
        condition: Some(condition::own_condition(&context, &names)),
        version: version::HOLDFAST.to_owned(),
        uptime_ms: context.started.elapsed().as_millis() as u64,
        watches: context.watches.in_use() as u64,
        warnings: context.warnings(),
        memory_limit_bytes: context.config.limits.memory_bytes,
        memory_budgets: Vec::from(context.config.memory().named().map(|(name, bytes)| {
            MemoryBudget {
                name: name.to_owned(),
                bytes: bytes as u64,
            }
        })),
        ..activity
    }
}

/// Asks all members for their activity, except those that a call cannot reach.
pub(super) async fn activities(
    context: &Arc<ServiceContext>,
    query: ActivityQuery,
) -> Vec<NodeActivity> {
    let (roster, reports) = (context.registry.members.now(), context.reporter.report());
    let ask = async |member: &Member| {
        let state = reports.iter().find(|it| it.node == member.id);
        let activity = match state.map(|report| report.can_be_called) {
            _ if member.id == context.config.node.id => {
                Some(own_activity(context.clone(), query.clone()).await)
            }
            Some(false) => None,
            _ => {
                context
                    .gossip
                    .transport
                    .activity(member.id, query.clone())
                    .await
            }
        };
        NodeActivity {
            member: Some(member.clone()),
            ..activity.unwrap_or_default()
        }
    };
    let asked: Vec<_> = roster.nodes().map(ask).collect();
    join_all(asked).await
}
