//! Checks the bank workload: transfers only move money, so every read of all accounts must show the same total.
//!
//! The accounts are created before the run. The checker takes the set of accounts from all replies, and the total from
//! the first complete read.
//!
//! | name | what was seen |
//! | --- | --- |
//! | `wrong-total` | a read with a different sum; a transfer between two accounts that held more than the total |
//! | `negative-balance` | an account below zero, or a transfer of more than its account held |
//! | `missing-account` | a read or a transfer that lacks an existing account |
//!
//! A transfer with an unknown outcome needs no special handling, because the total is the same either way.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, Finding, proof};
use crate::history::{Data, History, Key, Op, Operation, Outcome, Value, Version};

const NAME: &str = "bank";

/// Balances of some accounts at one revision.
struct Balances<'a> {
    operation: Operation<'a>,
    of: BTreeMap<Key, i128>,
}

impl Balances<'_> {
    fn sum(&self) -> i128 {
        self.of.values().sum()
    }

    fn show(&self) -> String {
        const SHOWN: usize = 16;
        let mut parts: Vec<String> = self
            .of
            .iter()
            .take(SHOWN)
            .map(|(key, balance)| format!("{key}: {balance}"))
            .collect();
        if self.of.len() > SHOWN {
            parts.push(format!("{} more", self.of.len() - SHOWN));
        }
        parts.join(", ")
    }

    fn event(&self) -> u64 {
        self.operation.completed
    }
}

/// Checks all account reads and transfers of a history.
///
/// Returns *unknown* if no read of the accounts succeeded.
pub fn check(history: &History) -> Finding {
    let operations = match history.operations() {
        Ok(operations) => operations,
        Err(malformed) => return Finding::unknown(NAME, 0, format!("not a history: {malformed}")),
    };
    let mut readings = Vec::new();
    let mut transfers = Vec::new();
    let (mut checked, mut attempted) = (0, 0);
    for operation in &operations {
        let into = match operation.op {
            Op::ReadAccounts => &mut readings,
            Op::Transfer { .. } => {
                attempted += 1;
                &mut transfers
            }
            _ => continue,
        };
        checked += 1;
        if let Outcome::Ok(reply) = operation.outcome {
            match &reply.data {
                Data::Versions(versions) => match balances(versions) {
                    Some(of) => into.push(Balances {
                        operation: *operation,
                        of,
                    }),
                    None => {
                        let why =
                            format!("event {}: a balance is not a number", operation.completed);
                        return Finding::unknown(NAME, checked, why);
                    }
                },
                _ => {
                    let why = format!(
                        "event {}: the answer shows no accounts",
                        operation.completed
                    );
                    return Finding::unknown(NAME, checked, why);
                }
            }
        }
    }
    if readings.is_empty() {
        return Finding::unknown(
            NAME,
            checked,
            "nothing to judge: no read of the accounts succeeded",
        );
    }

    let accounts: BTreeSet<Key> = readings
        .iter()
        .chain(&transfers)
        .flat_map(|balances| balances.of.keys().copied())
        .collect();
    let reference = readings
        .iter()
        .find(|reading| reading.of.len() == accounts.len());
    let mut anomalies = Vec::new();
    for reading in &readings {
        complete(reading, accounts.iter().copied(), "read", &mut anomalies);
        if let Some((account, balance)) = reading.of.iter().find(|(_, balance)| **balance < 0) {
            anomalies.push(Anomaly::new(
                "negative-balance",
                format!(
                    "The read completed in event {} shows account {account} at {balance}; no \
                     transfer may overdraw an account. It shows {}.",
                    reading.event(),
                    reading.show(),
                ),
                vec![reading.event()],
            ));
        }
        if let Some(reference) = reference
            && reading.of.len() == accounts.len()
            && reading.sum() != reference.sum()
        {
            let explanation = format!(
                "The read completed in event {} has the total {} ({}), but that of event {} has {} \
                     ({}). Transfers do not change the total.",
                reading.event(),
                reading.sum(),
                reading.show(),
                reference.event(),
                reference.sum(),
                reference.show(),
            );
            let events = [reference.event(), reading.event()];
            anomalies.push(proof("wrong-total", explanation, events));
        }
    }
    for transfer in &transfers {
        let reference = reference.filter(|reading| reading.of.values().all(|held| *held >= 0));
        judge_transfer(transfer, accounts.len(), reference, &mut anomalies);
    }
    let total = reference.map_or_else(
        || "an unknown total (no read shows all accounts)".to_owned(),
        |reference| format!("a total of {}", reference.sum()),
    );
    let summary = format!(
        "{} reads of {} accounts with {total}; {attempted} transfers attempted, {} acknowledged",
        readings.len(),
        accounts.len(),
        transfers.len(),
    );
    Finding::new(NAME, checked, summary, anomalies)
}

/// Extracts the account balances from a reply. Returns `None` if a value is not a number.
fn balances(versions: &[(Key, Version)]) -> Option<BTreeMap<Key, i128>> {
    versions
        .iter()
        .map(|(key, version)| match version.value {
            Value::Number(balance) => Some((*key, i128::from(balance))),
            Value::List(_) => None,
        })
        .collect()
}

fn complete(
    balances: &Balances<'_>,
    accounts: impl Iterator<Item = Key>,
    what: &str,
    anomalies: &mut Vec<Anomaly>,
) {
    let missing: Vec<String> = accounts
        .filter(|account| !balances.of.contains_key(account))
        .map(|account| account.to_string())
        .collect();
    if !missing.is_empty() {
        anomalies.push(Anomaly::new(
            "missing-account",
            format!(
                "The {what} completed in event {} does not show account {}, which exists for the \
                 whole run. It shows {}.",
                balances.event(),
                missing.join(", "),
                balances.show(),
            ),
            vec![balances.event()],
        ));
    }
}

/// Checks the balances that an acknowledged transfer found in its two accounts before it changed them.
fn judge_transfer(
    transfer: &Balances<'_>,
    accounts: usize,
    reference: Option<&Balances<'_>>,
    anomalies: &mut Vec<Anomaly>,
) {
    let Op::Transfer { from, to, amount } = *transfer.operation.op else {
        return;
    };
    complete(transfer, [from, to].into_iter(), "transfer", anomalies);
    let (Some(payer), Some(paid)) = (transfer.of.get(&from), transfer.of.get(&to)) else {
        return;
    };
    let event = transfer.event();
    if *payer < i128::from(amount) || *paid < 0 {
        anomalies.push(Anomaly::new(
            "negative-balance",
            format!(
                "The transfer acknowledged in event {event} moved {amount} from account {from}, \
                 which held {payer}, to account {to}, which held {paid}."
            ),
            vec![event],
        ));
        return;
    }
    let Some(reference) = reference else {
        return;
    };
    let (both, total) = (payer + paid, reference.sum());
    let impossible = if accounts == 2 {
        both != total
    } else {
        both > total
    };
    if from != to && impossible {
        anomalies.push(proof(
            "wrong-total",
            format!(
                "The transfer acknowledged in event {event} found {payer} in account {from} and \
                 {paid} in account {to}, {both} together. The read completed in event {} sums \
                 up to {total} over all {accounts} accounts ({}), none of which is below zero.",
                reference.event(),
                reference.show(),
            ),
            [event, reference.event()],
        ));
    }
}
