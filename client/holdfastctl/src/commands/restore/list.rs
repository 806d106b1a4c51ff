//! `restore --list`: shows which revisions and times an archive can restore.

use holdfast_backup::{
    Error,
    archive::{self, Archive, History},
    time,
};
use serde_json::{Value, json};

use crate::{
    exit::{Code, Failure},
    output::{Format, Screen},
};

/// Consecutive revisions that can all be restored, with the times of the first and the last.
pub struct Period {
    keyspace: String,
    history: String,
    revisions: [i64; 2],
    times_ms: [u64; 2],
}

pub async fn periods(archive: &Archive, names: &[String]) -> Result<Vec<Period>, Error> {
    let mut all = Vec::new();
    for name in names {
        for history in archive.histories(name).await? {
            all.extend(periods_of(name, &history).await?);
        }
    }
    all.sort_by_key(|period| (period.keyspace.clone(), period.times_ms));
    Ok(all)
}

async fn periods_of(keyspace: &str, history: &History) -> Result<Vec<Period>, Error> {
    let bases = history.bases().await?;
    let changes = history.changes_after(0).await?;
    let mut periods = Vec::<Period>::new();
    for base in bases {
        if periods
            .last()
            .is_some_and(|it| it.revisions[1] >= base.through)
        {
            continue;
        }
        let end = archive::chain(base.through, &changes).pop();
        let end = end.as_ref().unwrap_or(&base);
        periods.push(Period {
            keyspace: keyspace.to_owned(),
            history: history.id().to_owned(),
            revisions: [base.through, end.through],
            times_ms: [base.time_ms, end.time_ms],
        });
    }
    Ok(periods)
}

pub fn show(periods: &[Period], screen: &mut Screen) -> Result<Code, Failure> {
    if screen.format == Format::Json {
        let periods = periods.iter().map(|it| {
            json!({
                "keyspace": it.keyspace,
                "history": it.history,
                "first_revision": it.revisions[0],
                "last_revision": it.revisions[1],
                "first_time": time::show(it.times_ms[0]),
                "last_time": time::show(it.times_ms[1]),
            })
        });
        screen.json(&json!({ "backups": periods.collect::<Value>() }))?;
    } else {
        let rows = periods.iter().map(|it| {
            [
                it.keyspace.clone(),
                it.history.clone(),
                format!("{} to {}", it.revisions[0], it.revisions[1]),
                time::show(it.times_ms[0]),
                time::show(it.times_ms[1]),
            ]
        });
        screen.rows(&["keyspace", "history", "revisions", "from", "to"], rows)?;
    }
    Ok(Code::Ok)
}
