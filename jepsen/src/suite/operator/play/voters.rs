//! Waits until replicas have moved, and checks where they are.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use tokio::time::sleep;

use super::{POLL_INTERVAL, Play, SETTLING_TIME};
use crate::suite::operator::{
    model::placement,
    plan::{DEFAULT, Intent},
    promise::Promise,
    site::Standing,
    view::{Placement, View},
};

impl Play<'_> {
    /// Reads the placement until `is_reached` accepts it, or the time is over.
    pub(super) async fn until_placement(
        &mut self,
        time: Duration,
        mut is_reached: impl FnMut(&Placement) -> bool,
    ) -> bool {
        let begun = Instant::now();
        while !is_reached(&self.view.placement) {
            if begun.elapsed() > time {
                return false;
            }
            sleep(2 * POLL_INTERVAL).await;
            match Placement::read(&self.clients.root()).await {
                Ok(placement) => self.view.placement = placement,
                Err(_) => self.clients.recover().await,
            }
        }
        true
    }

    pub(super) async fn check_placement(
        &mut self,
        intent: &Intent,
        before: &View,
    ) -> anyhow::Result<()> {
        let is_whole = self.cut.is_none() && self.down(&self.view.placement).is_empty();
        let can_settle = is_whole && before.placement.is_settled;
        let time = if can_settle {
            SETTLING_TIME
        } else {
            POLL_INTERVAL
        };
        let is_settled = self.until_placement(time, |it| it.is_settled).await;
        if can_settle && !is_settled {
            self.count("with replicas still moving");
        }
        self.stop_removed_machines()?;
        if !is_settled || self.cut.is_some() {
            return Ok(());
        }
        let is_forced = |intent: &Intent| matches!(intent, Intent::Drain { is_forced } | Intent::Remove { is_forced } if *is_forced);
        let may_lower = is_forced(intent) || self.model.in_doubt.iter().any(is_forced);
        if before.placement.is_settled && !may_lower && before.placement.members.len() > 1 {
            let down = &self.was_down | &self.down(&self.view.placement);
            let findings = placement::check_survival(before, &self.view, &down);
            self.clients.findings.add(findings);
        }
        if is_whole {
            self.clients
                .findings
                .add(placement::check_zones(&self.view));
            self.check_defaults_follow().await;
        }
        Ok(())
    }

    /// Switches off the machines whose removal has ended after their command.
    fn stop_removed_machines(&mut self) -> anyhow::Result<()> {
        for at in self.site.members() {
            let (name, url) = (self.site.machines[at].name(), self.peer_url(at));
            let mut members = self.view.placement.members.iter();
            if !members.any(|it| it.name == name || it.peer_url == url) {
                self.site.stop(at);
                self.site.machines[at].standing = Standing::Removed;
                self.choose_nodes(0)?;
            }
        }
        Ok(())
    }

    async fn check_defaults_follow(&mut self) {
        if self
            .clients
            .findings
            .broken
            .contains_key(&Promise::DefaultsFollow)
        {
            return;
        }
        let names: Vec<String> = self.model.unchosen.keys().cloned().collect();
        let names: Vec<&String> = names.iter().collect();
        let mut has_moved = false;
        let follows = |it: &Placement| {
            has_moved |= !it.is_settled;
            placement::lagging(it, &names).is_none()
        };
        self.until_placement(SETTLING_TIME, follows).await;
        let findings = &mut self.clients.findings;
        match placement::lagging(&self.view.placement, &names) {
            Some(_) if has_moved => {}
            Some(how) => findings.broke(Promise::DefaultsFollow, how),
            None => {
                let now = placement::Survival::of(&self.view.placement, DEFAULT, &BTreeSet::new());
                for had in self.model.unchosen.values_mut().filter(|had| **had != now) {
                    findings.kept(Promise::DefaultsFollow, 1);
                    *had = now;
                }
            }
        }
    }
}
