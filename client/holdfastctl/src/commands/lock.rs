//! The commands `lock` and `elect`. Both hold a key with a lease until a signal arrives or the child process ends.
//!
//! If the lease or the key is lost, the child process is stopped. The lease is revoked on exit, unless it was lost.

use std::{ffi::OsString, time::Duration};

use clap::Args;
use holdfast_client::{
    Bytes, Client, Error, ErrorKind, LeaseKeeper, proto::etcdserverpb::RangeResponse,
};
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use super::kv;
use crate::{
    args::ttl,
    exit::{Code, Failure, warn},
    output::{Format, Screen},
    signals::Signals,
};

#[derive(Debug, Args)]
pub struct LockArgs {
    /// The name of the lock
    name: OsString,
    /// Run this program with the lock, then release it [default: hold it until Ctrl-C]
    command: Vec<OsString>,
    /// Seconds after which the lock is released if this process dies
    #[arg(long, default_value_t = 10, value_parser = ttl, value_name = "SECONDS")]
    ttl: i64,
}

#[derive(Debug, Args)]
pub struct ElectArgs {
    /// The name of the election
    name: OsString,
    /// The value to publish as the leader
    #[arg(required_unless_present = "listen")]
    proposal: Option<OsString>,
    /// Run this program as the leader, then resign [default: lead until Ctrl-C]
    #[arg(last = true)]
    command: Vec<OsString>,
    /// Print each leader instead of campaigning
    #[arg(short, long, conflicts_with_all = ["proposal", "command"])]
    listen: bool,
    /// With --listen: exit after this many leaders or values
    #[arg(long, conflicts_with = "proposal")]
    count: Option<u64>,
    /// Seconds after which the leadership ends if this process dies
    #[arg(long, default_value_t = 60, value_parser = ttl, value_name = "SECONDS")]
    ttl: i64,
}

pub async fn lock(client: &Client, args: &LockArgs, screen: &mut Screen) -> Result<Code, Failure> {
    let name = screen.encoding.decode_arg(&args.name)?;
    with_lease(client, args.ttl, async |session| {
        let Some(lock) = session
            .signals
            .race(client.lock(name, &session.lease))
            .await
        else {
            return Ok(session.interrupted());
        };
        let lock = lock?;
        if args.command.is_empty() {
            show_key(client, lock.key(), screen).await?;
        }
        let key = screen.encoding.show(lock.key());
        session
            .hold(&args.command, &key, lock.revision(), lock.lost())
            .await
    })
    .await
}

pub async fn elect(
    client: &Client,
    args: &ElectArgs,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    let name = screen.encoding.decode_arg(&args.name)?;
    let Some(proposal) = &args.proposal else {
        let mut leaders = client.observe(name).await?;
        for _ in 0..args.count.unwrap_or(u64::MAX) {
            let leader = RangeResponse {
                kvs: vec![leaders.message().await?],
                count: 1,
                ..Default::default()
            };
            show(&leader, screen)?;
        }
        return Ok(Code::Ok);
    };
    let proposal = screen.encoding.decode_arg(proposal)?;
    with_lease(client, args.ttl, async |session| {
        let campaign = client.campaign(name, proposal, &session.lease);
        let Some(leader) = session.signals.race(campaign).await else {
            return Ok(session.interrupted());
        };
        let leader = leader?;
        if args.command.is_empty() {
            show_key(client, leader.key(), screen).await?;
        }
        let key = screen.encoding.show(leader.key());
        session
            .hold(&args.command, &key, leader.revision(), leader.lost())
            .await
    })
    .await
}

async fn show_key(client: &Client, key: &Bytes, screen: &mut Screen) -> Result<(), Failure> {
    show(&client.get(key.clone()).await?, screen)
}

fn show(read: &RangeResponse, screen: &mut Screen) -> Result<(), Failure> {
    match screen.format {
        Format::Json => screen.response(|encoding| kv::range_json(read, encoding))?,
        Format::Plain | Format::Table => kv::show(&read.kvs, screen)?,
    }
    screen.flush()
}

struct Session {
    lease: LeaseKeeper,
    signals: Signals,
}

async fn with_lease(
    client: &Client,
    ttl: i64,
    work: impl AsyncFnOnce(&Session) -> Result<Code, Failure>,
) -> Result<Code, Failure> {
    let session = Session {
        signals: Signals::catch("the key stays until its lease expires")?,
        lease: client.lease_grant(ttl).keep_alive().await?,
    };
    let result = work(&session).await;
    let is_expiring = matches!(&result, Err(Failure::Request(error)) if matches!(error.kind(), ErrorKind::LeaseLost(_)));
    if !is_expiring && let Err(error) = session.lease.revoke().await {
        warn(format_args!(
            "warning: the key stays until its lease expires: {error}"
        ));
    }
    result
}

impl Session {
    fn interrupted(&self) -> Code {
        self.signals.received().unwrap_or(Code::Interrupted)
    }

    /// Runs `command` while the key is held, and stops it if the key is lost. Without a command, waits for a signal.
    async fn hold(
        &self,
        command: &[OsString],
        key: &str,
        revision: i64,
        lost: impl Future<Output = Error>,
    ) -> Result<Code, Failure> {
        let Some((program, arguments)) = command.split_first() else {
            let lost = self.signals.race(lost).await;
            return lost.map_or(Ok(Code::Ok), |error| Err(error.into()));
        };
        let mut child = Command::new(program)
            .args(arguments)
            .env("ETCD_LOCK_KEY", key)
            .env("ETCD_LOCK_REV", revision.to_string())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| Failure::cannot_run(program, &error))?;
        let ended = async {
            if let Some(status) = self.signals.race(child.wait()).await {
                return Failure::check_child(status?).map(|()| Code::Ok);
            }
            // The lock stays held while the command cleans up.
            terminate(&child);
            child.wait().await?;
            Ok(self.interrupted())
        };
        let error = tokio::select! {
            biased;
            result = ended => return result,
            error = lost => error,
        };
        // A lease is reported as lost when 10% of its time to live is left. The child process gets half of that time to
        // exit.
        let grace = Duration::from_secs(self.lease.ttl().unsigned_abs()) / 20;
        terminate(&child);
        if timeout(grace, child.wait()).await.is_err() {
            child.kill().await?;
        }
        Err(error.into())
    }
}

fn terminate(child: &Child) {
    if let Some(pid) = child.id() {
        // SAFETY: the call takes no pointers. The child has not been waited for, so the id is still its own.
        unsafe { libc::kill(pid as libc::pid_t, libc::SIGTERM) };
    }
}
