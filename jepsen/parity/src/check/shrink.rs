//! Makes a failing sequence smaller, for as long as it still fails.

use anyhow::Result;
use holdfast_proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request};

use super::step::Step;

/// Removes steps, then parts of transactions. Returns the last sequence for which `fails` returned true.
pub async fn shrink(
    mut steps: Vec<Step>,
    mut fails: impl AsyncFnMut(&[Step]) -> Result<bool>,
) -> Result<Vec<Step>> {
    loop {
        let before = steps.clone();
        let mut size = steps.len();
        while size > 1 {
            size = size.div_ceil(2);
            let mut at = 0;
            while at < steps.len() {
                let rest = &steps[steps.len().min(at + size)..];
                let candidate = [&steps[..at], rest].concat();
                if fails(&candidate).await? {
                    steps = candidate;
                } else {
                    at += size;
                }
            }
        }
        for at in 0..steps.len() {
            'smaller: while let Step::Txn(txn) = &steps[at] {
                for smaller in smaller_txns(txn) {
                    let mut candidate = steps.clone();
                    candidate[at] = Step::Txn(smaller);
                    if fails(&candidate).await? {
                        steps = candidate;
                        continue 'smaller;
                    }
                }
                break;
            }
        }
        if steps == before {
            return Ok(steps);
        }
    }
}

/// Returns every variant of the transaction that lacks one comparison or one operation, at any depth.
fn smaller_txns(txn: &TxnRequest) -> Vec<TxnRequest> {
    let mut all = Vec::new();
    for success in smaller_branches(&txn.success) {
        let txn = txn.clone();
        all.push(TxnRequest { success, ..txn });
    }
    for failure in smaller_branches(&txn.failure) {
        let txn = txn.clone();
        all.push(TxnRequest { failure, ..txn });
    }
    for at in 0..txn.compare.len() {
        let mut txn = txn.clone();
        txn.compare.remove(at);
        all.push(txn);
    }
    all
}

fn smaller_branches(ops: &[RequestOp]) -> Vec<Vec<RequestOp>> {
    let mut all = Vec::new();
    for (at, op) in ops.iter().enumerate() {
        all.push([&ops[..at], &ops[at + 1..]].concat());
        if let Some(Request::RequestTxn(nested)) = &op.request {
            for nested in smaller_txns(nested) {
                let mut ops = ops.to_vec();
                ops[at].request = Some(Request::RequestTxn(nested));
                all.push(ops);
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::generate;

    #[tokio::test]
    async fn only_the_steps_and_operations_that_matter_remain() {
        let writes = |step: &Step| matches!(step, Step::Txn(_)) && !step.is_read();
        let is_watch = |step: &Step| matches!(step, Step::Watch(_));
        let shrunk = shrink(generate::sequence(1, 200), async |steps| {
            Ok(steps.iter().skip_while(|step| !is_watch(step)).any(writes))
        });
        let shrunk = shrunk.await.unwrap();
        let [Step::Watch(_), Step::Txn(txn)] = &shrunk[..] else {
            panic!("{shrunk:?}");
        };
        assert!(writes(&shrunk[1]));
        let parts = txn.compare.len() + txn.success.len() + txn.failure.len();
        assert_eq!(parts, 1, "{txn:?}");
    }
}
