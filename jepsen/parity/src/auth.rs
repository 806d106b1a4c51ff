//! Sends the same random changes of users and roles, and the same requests of those users, to both servers.
//!
//! Errors are compared by code and message. In successful responses, only the data about users and roles is compared.
//! The command `check` covers the rest.

mod generate;

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use clap::Args;
use holdfast_proto::etcdserverpb::{self as pb};
use prost::Message;

use self::generate::{Call, Generator};
use crate::{
    Programs,
    cluster::{Cluster, Program, Purpose},
    wire::{self, Connection, Refusal},
};

const AUTHENTICATE: wire::Method = "/etcdserverpb.Auth/Authenticate";

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    programs: Programs,
    /// Seed of the first sequence. Each further sequence takes the next number
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of sequences. Each runs on new servers
    #[arg(long, default_value_t = 20)]
    sequences: u64,
    /// Requests in a sequence
    #[arg(long, default_value_t = 1000)]
    requests: usize,
}

type Outcome = Result<String, Refusal>;

/// One server, with a connection for each user who has signed in.
struct Server {
    anonymous: Connection,
    users: BTreeMap<String, Connection>,
    _cluster: Cluster,
}

impl Server {
    async fn start(program: &Program) -> Result<Self> {
        let cluster = Cluster::start(program, 1, Purpose::Answers).await?;
        Ok(Self {
            anonymous: cluster.connect(0).await?,
            users: BTreeMap::new(),
            _cluster: cluster,
        })
    }

    async fn send(&mut self, call: &Call) -> Result<Outcome> {
        let connection = self.users.get(call.user).unwrap_or(&self.anonymous);
        let (mut requests, mut responses) = connection.stream(call.method).await?;
        let is_stream = matches!(call.method, wire::WATCH | wire::KEEP_ALIVE);
        requests.send_frame(call.frame.clone(), !is_stream)?;
        let answer = match responses.next_or_refusal().await? {
            Ok(answer) => answer,
            Err(refusal) => return Ok(Err(refusal)),
        };
        if call.method == AUTHENTICATE {
            let name = pb::AuthenticateRequest::decode(call.message())?.name;
            let token = pb::AuthenticateResponse::decode(answer.clone())?.token;
            let user = self.anonymous.clone().with_header("token", token)?;
            self.users.insert(name, user);
        }
        Ok(Ok(contents(call.method, answer)?))
    }
}

/// Returns the part of a response that is compared.
fn contents(method: &str, answer: Bytes) -> Result<String> {
    Ok(match method.rsplit('/').next().unwrap_or_default() {
        "UserGet" => format!("{:?}", pb::AuthUserGetResponse::decode(answer)?.roles),
        "UserList" => format!("{:?}", pb::AuthUserListResponse::decode(answer)?.users),
        "RoleGet" => format!("{:?}", pb::AuthRoleGetResponse::decode(answer)?.perm),
        "RoleList" => format!("{:?}", pb::AuthRoleListResponse::decode(answer)?.roles),
        "Watch" => pb::WatchResponse::decode(answer)?.cancel_reason,
        "AuthStatus" => {
            let status = pb::AuthStatusResponse::decode(answer)?;
            format!("{} at {}", status.enabled, status.auth_revision)
        }
        _ => String::new(),
    })
}

/// Returns whether etcd returned an untranslated internal error for the same failure as Holdfast. Some methods of etcd
/// 3.5 pass such an error on with the code `Unknown`, where Holdfast returns the usual gRPC error.
fn is_untranslated(call: &Call, etcd: &Outcome, holdfast: &Outcome) -> bool {
    let (Err(etcd), Err(holdfast)) = (etcd, holdfast) else {
        return false;
    };
    let inner = etcd.message.strip_prefix("auth: ");
    let is_same = inner.is_some_and(|it| holdfast.message.strip_prefix("etcdserver: ") == Some(it));
    call.method.starts_with("/etcdserverpb.Maintenance/")
        && etcd.code == tonic::Code::Unknown
        && is_same
}

/// Runs all sequences. Returns whether the servers always gave the same answers.
pub async fn run(options: &Options) -> Result<bool> {
    anyhow::ensure!(
        options.sequences > 0 && options.requests > 0,
        "a run without requests compares nothing"
    );
    let mut programs = options.programs.identify()?;
    for program in &mut programs {
        program.flags.push("--bcrypt-cost=4".to_owned());
    }
    // Without this flag, etcd sometimes still finds a user that it has just deleted.
    programs[0].flags.push("--backend-batch-limit=1".to_owned());
    println!("{} beside {}", programs[1].version, programs[0].version);
    let (mut outcomes, mut failed) = (BTreeMap::<String, u64>::new(), 0);
    for seed in (options.seed..).take(options.sequences.try_into()?) {
        let (mut etcd, mut holdfast) =
            tokio::try_join!(Server::start(&programs[0]), Server::start(&programs[1]))?;
        for (at, call) in Generator::new(seed).take(options.requests).enumerate() {
            let (theirs, ours) = tokio::try_join!(etcd.send(&call), holdfast.send(&call))?;
            if theirs != ours && !is_untranslated(&call, &theirs, &ours) {
                println!(
                    "FAILED. To repeat: --seed {seed} --sequences 1 --requests {}",
                    at + 1
                );
                println!("  {} as {:?}: {}", call.method, call.user, call.text);
                println!("  etcd:     {theirs:?}\n  Holdfast: {ours:?}");
                failed += 1;
                break;
            }
            let outcome = ours.map_or_else(|refusal| refusal.message, |_| "answered".to_owned());
            *outcomes.entry(outcome).or_default() += 1;
        }
    }
    println!(
        "{} sequences of {} requests from seed {}: {failed} with a difference",
        options.sequences, options.requests, options.seed
    );
    for (outcome, count) in outcomes {
        println!("{count:>10}  {outcome}");
    }
    Ok(failed == 0)
}
