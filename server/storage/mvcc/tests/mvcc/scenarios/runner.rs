//! Executes the commands of a golden script.
//!
//! | command | effect |
//! | --- | --- |
//! | `put` `del` `compact` | applies a command; `client= seq=` and tag `retried` give it a retry id |
//! | `grant` `revoke` `expire` `checkpoint` | applies a command on a lease |
//! | `leases` | shows the leases and their keys |
//! | `get` | reads a range |
//! | `begin`, `if`, `then`, `else`, `commit` | builds and applies a transaction; `then_txn` / `else_txn` … `end` nests one |
//! | `read` | ends a transaction like `commit`, but runs it as a read |
//! | `check` | only validates the open transaction, or a `put`, `get` or `del` |
//! | `noop` | applies a command without an operation |
//! | `register [nonce=N]` | registers a client, and shows its id |
//! | `settings [version=N] [clients=N] [bytes=N]` | stores settings in the state |
//! | `scrub [max=N]` | runs one step of garbage collection, or all steps without `max` |
//! | `reload` | loads the state machine again, and asserts that it is unchanged |
//! | `snapshot` | replaces the state with its snapshot |
//! | `limits [clients=N] [bytes=N]` | loads the machine with other bounds of the retry table |
//! | `hash`, `revisions`, `records` | shows the state |
//!
//! `needs=N` sets the lowest version that may apply a command. The tags `events` and `writes` also print the command's
//! events and records.

use std::{collections::BTreeSet, error::Error, fmt::Write as _};

use goldenscript::{ArgumentConsumer, Command, Context};
use holdfast_mvcc::{
    GcCursor, Limits, StateMachine, collect_garbage, hash, lease_keys, leases, memory::MemoryState,
    range, read_txn, snapshot_versions, unversioned, validate,
};
use holdfast_proto::{
    command::{self, command::Op},
    etcdserverpb::{RequestOp, TxnRequest, request_op::Request},
};

use super::{requests, show};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

pub struct Runner {
    state: MemoryState,
    machine: StateMachine,
    limits: Limits,
    index: u64,
    cursor: Option<GcCursor>,
    /// The transactions being built, outermost first. The flag tells whether each is in its parent's success branch.
    building: Vec<(TxnRequest, bool)>,
}

impl Default for Runner {
    fn default() -> Self {
        let (state, limits) = (MemoryState::new(), Limits::default());
        let machine = StateMachine::load(&state, limits).unwrap();
        Runner {
            state,
            machine,
            limits,
            index: 0,
            cursor: None,
            building: Vec::new(),
        }
    }
}

impl Runner {
    fn apply(
        &mut self,
        op: Option<Op>,
        args: &mut ArgumentConsumer<'_>,
        tags: &BTreeSet<String>,
    ) -> Result<String> {
        let client = args.take_key("client").unwrap_or_default();
        let command = command::Command {
            time_ms: 0,
            ticket: None,
            lease_guard: None,
            client_id: client.as_bytes().to_vec().into(),
            request_seq: requests::number(args, "seq")?.try_into()?,
            retried: tags.contains("retried"),
            min_version: requests::number(args, "needs")?.try_into()?,
            op,
        };
        self.index += 1;
        let applied = match self.machine.apply(&self.state, self.index, &command) {
            Ok(applied) => applied,
            Err(error) => return Ok(format!("the machine stops: {error}\n")),
        };
        let mut out = show::answer(&applied.answer);
        if tags.contains("events") {
            applied
                .events()
                .iter()
                .for_each(|event| out += &show::event(event));
        }
        if tags.contains("writes") {
            for write in &applied.writes {
                let verb = if write.value.is_some() {
                    "write"
                } else {
                    "delete"
                };
                writeln!(out, "{verb} {}", write.key.escape_ascii())?;
            }
            if applied.writes.is_empty() {
                out += "no writes\n";
            }
        }
        self.state.write(applied.writes);
        let loaded = StateMachine::load(&self.state, self.limits)?;
        assert_eq!(loaded, self.machine, "the machine follows from the records");
        Ok(out)
    }

    fn add(
        &mut self,
        success: bool,
        args: &mut ArgumentConsumer<'_>,
        context: &Context,
    ) -> Result<String> {
        let request = requests::operation(args, context)?;
        self.attach(success, request)
    }

    fn attach(&mut self, success: bool, request: Option<Request>) -> Result<String> {
        let (txn, _) = self.building.last_mut().ok_or("no transaction was begun")?;
        let ops = if success {
            &mut txn.success
        } else {
            &mut txn.failure
        };
        ops.push(RequestOp { request });
        Ok(String::new())
    }

    fn built(&mut self) -> Result<TxnRequest> {
        let (txn, _) = self.building.pop().ok_or("no transaction was begun")?;
        assert!(self.building.is_empty(), "a nested transaction has no end");
        Ok(txn)
    }

    fn check(&mut self, args: &mut ArgumentConsumer<'_>, context: &Context) -> Result<String> {
        let valid = match args.next_pos() {
            Some("put") => validate::put(&requests::put(args, context)?),
            Some("get") => validate::range(&requests::get(args, context)?),
            Some("del") => validate::delete_range(&requests::del(args, context)?),
            Some("size") => {
                let bytes = requests::number(args, "bytes")?.try_into()?;
                validate::size(bytes, requests::number(args, "max")?.try_into()?)
            }
            Some("id") => {
                let id = args.next_pos().unwrap_or_default();
                validate::retry_id(id.as_bytes(), requests::number(args, "seq")?.try_into()?)
            }
            None => {
                let max = args.take_key("max").unwrap_or("128").parse()?;
                validate::txn(&self.built()?, max)
            }
            Some(other) => return Err(format!("nothing to check: {other}").into()),
        };
        Ok(match valid {
            Ok(()) => "valid\n".to_owned(),
            Err(invalid) => format!("{invalid:?}: {invalid}\n"),
        })
    }

    fn leases(&self) -> Result<String> {
        let mut out = String::new();
        for found in leases(&self.state) {
            let (id, lease) = found?;
            let keys = lease_keys(&self.state, self.machine.revisions(), id)?;
            writeln!(out, "{id}: {lease:?} {keys:?}")?;
        }
        Ok(out)
    }

    fn collect_garbage(&mut self, max: Option<usize>) -> Result<String> {
        let compact = self.machine.revisions().compact;
        let mut out = String::new();
        loop {
            let cursor = self.cursor.take().unwrap_or_default();
            let (writes, next) = collect_garbage(&self.state, cursor, compact, max.unwrap_or(3))?;
            for write in &writes {
                assert!(write.value.is_none(), "scrubbing only deletes");
                writeln!(out, "delete {}", write.key.escape_ascii())?;
            }
            self.state.write(writes);
            self.cursor = next;
            if max.is_some() || self.cursor.is_none() {
                let state = if self.cursor.is_some() {
                    "more to scrub"
                } else {
                    "scrubbed"
                };
                writeln!(out, "{state}")?;
                return Ok(out);
            }
        }
    }
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String> {
        let mut args = command.consume_args();
        let args = &mut args;
        let tags = &context.tags;
        let output = match command.name.as_str() {
            "put" => {
                let request = requests::put(args, context)?;
                self.apply(Some(Op::Put(request)), args, tags)?
            }
            "del" => {
                let request = requests::del(args, context)?;
                self.apply(Some(Op::DeleteRange(request)), args, tags)?
            }
            "compact" => {
                let request = requests::compact(args)?;
                self.apply(Some(Op::Compact(request)), args, tags)?
            }
            word @ ("grant" | "revoke" | "expire" | "checkpoint") => {
                let op = requests::lease(word, args)?;
                self.apply(Some(op), args, tags)?
            }
            "leases" => self.leases()?,
            "noop" => self.apply(None, args, tags)?,
            "register" => {
                let nonce = requests::number(args, "nonce")?.try_into()?;
                self.apply(Some(Op::Register(command::Register { nonce })), args, tags)?
            }
            "settings" => {
                let settings = command::Settings {
                    version: requests::number(args, "version")?.try_into()?,
                    retry_clients_max: requests::number(args, "clients")?.try_into()?,
                    retry_bytes_max: requests::number(args, "bytes")?.try_into()?,
                };
                self.apply(Some(Op::SetSettings(settings)), args, tags)?
            }
            "get" => {
                let request = requests::get(args, context)?;
                match range(&self.state, self.machine.revisions(), &request) {
                    Ok(response) => show::range(&response),
                    Err(error) => format!("{error}\n"),
                }
            }
            "begin" => {
                self.building.push((TxnRequest::default(), true));
                String::new()
            }
            "if" => {
                let (txn, _) = self.building.last_mut().ok_or("no transaction was begun")?;
                txn.compare.push(requests::compare(args)?);
                String::new()
            }
            "then" => self.add(true, args, context)?,
            "else" => self.add(false, args, context)?,
            "then_txn" | "else_txn" => {
                let success = command.name == "then_txn";
                self.building.push((TxnRequest::default(), success));
                String::new()
            }
            "end" => {
                let (txn, success) = self.building.pop().ok_or("no transaction was begun")?;
                self.attach(success, Some(Request::RequestTxn(txn)))?
            }
            "commit" => {
                let txn = self.built()?;
                self.apply(Some(Op::Txn(txn)), args, tags)?
            }
            "read" => {
                let txn = self.built()?;
                match read_txn(&self.state, self.machine.revisions(), &txn) {
                    Ok(response) => show::txn(&response),
                    Err(error) => format!("{error}\n"),
                }
            }
            "check" => self.check(args, context)?,
            "scrub" => self.collect_garbage(args.take_key("max").map(str::parse).transpose()?)?,
            "reload" => {
                let loaded = StateMachine::load(&self.state, self.limits)?;
                assert_eq!(loaded, self.machine, "the machine follows from the records");
                self.machine = loaded;
                String::new()
            }
            "snapshot" => {
                let revisions = self.machine.revisions();
                let mut records = unversioned(&self.state)?;
                for record in snapshot_versions(&self.state, revisions) {
                    records.push(record?);
                }
                self.cursor = None;
                self.state = records.into_iter().collect();
                let loaded = StateMachine::load(&self.state, self.limits)?;
                assert_eq!(loaded, self.machine, "a snapshot holds the whole machine");
                String::new()
            }
            "limits" => {
                if let clients @ 1.. = requests::number(args, "clients")? {
                    self.limits.clients_max = clients.try_into()?;
                }
                if let bytes @ 1.. = requests::number(args, "bytes")? {
                    self.limits.retry_bytes_max = bytes.try_into()?;
                }
                self.machine = StateMachine::load(&self.state, self.limits)?;
                String::new()
            }
            "hash" => {
                let at = requests::number(args, "rev")?;
                match hash(&self.state, self.machine.revisions(), at) {
                    Ok((hash, at)) => format!("hash {hash:08x} at {at}\n"),
                    Err(error) => format!("{error}\n"),
                }
            }
            "revisions" => {
                let revisions = self.machine.revisions();
                format!(
                    "current={} compact={}\n",
                    revisions.current, revisions.compact
                )
            }
            "records" => {
                let mut out = String::new();
                for (key, value) in self.state.records() {
                    writeln!(out, "{} → {}", hex(key), hex(value))?;
                }
                out
            }
            other => return Err(format!("no word {other}").into()),
        };
        args.reject_next()?;
        Ok(output)
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
