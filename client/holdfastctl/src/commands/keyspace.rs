//! The `keyspace` commands: `create`, `list`, `describe`, `alter` and `drop`.

mod auto_compaction;
mod create;
mod objectives;
mod settings;
mod stale_rights;

use std::collections::BTreeMap;

use clap::Subcommand;
use holdfast_client::{
    Client,
    proto::v1::{Keyspace, KeyspaceSettings, PlacedKeyspace, Replica, StaleRights, SurvivalGoal},
};
use serde_json::{Value, json};

use self::settings::{AUTO, Settings};
use super::{naming, revocations};
use crate::{
    exit::{Code, Failure, warn},
    output::{Format, Screen, id, size},
};

#[derive(Debug, Subcommand)]
pub enum KeyspaceCommand {
    /// Create keyspaces; if one of the names is taken or not valid, none is created
    Create {
        /// Names of 1 to 63 characters (a-z, 0-9 and -) that do not start or end with -
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        settings: Settings,
    },
    /// List the keyspaces with their leaders and risks
    List {
        /// List only the keyspaces at risk
        #[arg(long)]
        at_risk: bool,
    },
    /// Show one keyspace
    Describe {
        /// Name of the keyspace
        name: String,
    },
    /// Change the given settings of a keyspace and keep the others
    Alter {
        /// Name of the keyspace
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// Delete a keyspace and all its data permanently, and end the permissions and rights that name it
    Drop {
        /// Name of the keyspace
        name: String,
        /// Repeat the name to confirm
        #[arg(long, value_name = "NAME")]
        confirm: String,
        /// Drop the keyspace even if it has been written to
        #[arg(long)]
        force: bool,
        /// Leave the permissions and rights, because the keyspace is lost and a restore will bring it back
        #[arg(long, requires = "force")]
        keep_rights: bool,
    },
}

impl KeyspaceCommand {
    /// Returns whether the command takes `--zones`, but was not given it.
    pub fn omits_zones(&self) -> bool {
        match self {
            Self::Create { settings, .. } | Self::Alter { settings, .. } => {
                settings.zones.is_none()
            }
            _ => false,
        }
    }
}

fn home(settings: &KeyspaceSettings) -> &str {
    match settings.home.as_str() {
        "" => AUTO,
        zone => zone,
    }
}

/// Names the goal that the settings state, or else the one that the cluster has derived from its zones.
fn survive(settings: &KeyspaceSettings, placed: Option<&PlacedKeyspace>) -> &'static str {
    let goal = match (settings.survive(), placed) {
        (SurvivalGoal::Unspecified, Some(placed)) => placed.goal(),
        (stated, _) => stated,
    };
    match goal {
        SurvivalGoal::Unspecified => "as it can",
        SurvivalGoal::Node => "node",
        SurvivalGoal::Zone => "zone",
    }
}

/// Formats the zones, quota, rate limit and compaction policy of a keyspace. Returns an empty string if none is set.
fn limits(settings: &KeyspaceSettings) -> String {
    let bytes = Some(settings.bytes_max).filter(|bytes| *bytes > 0);
    let requests = Some(settings.requests_per_second_max).filter(|requests| *requests > 0);
    let limits = [
        (!settings.zones.is_empty()).then(|| format!("only in {}", settings.zones.join(","))),
        bytes.map(|bytes| size(i64::try_from(bytes).unwrap_or(i64::MAX))),
        requests.map(|requests| format!("{requests}/s")),
        auto_compaction::words(settings),
    ];
    limits.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn numbers(numbers: &[u64]) -> String {
    let numbers: Vec<String> = numbers.iter().map(u64::to_string).collect();
    numbers.join(",")
}

fn json(keyspace: &Keyspace, placed: Option<&PlacedKeyspace>) -> Value {
    let settings = keyspace.settings.clone().unwrap_or_default();
    json!({
        "name": keyspace.name,
        "group_id": keyspace.group_id,
        "home": home(&settings),
        "found_home": keyspace.found_home,
        "failover": settings.failover,
        "zones": settings.zones,
        "survive": survive(&settings, placed),
        "is_survive_chosen": settings.survive() != SurvivalGoal::Unspecified,
        "stale_rights": stale_rights::word(&settings),
        "replicas": settings.replicas,
        "owner": settings.owner,
        "rto_ms": settings.rto_ms,
        "bytes_max": settings.bytes_max,
        "requests_per_second_max": settings.requests_per_second_max,
        "rpo_ms": settings.rpo_ms,
        "availability_ppm": settings.availability_ppm,
        "latency": settings.latency.map(|it| json!({"target_ppm": it.target_ppm, "within_ms": it.within_ms})),
        "auto_compaction": auto_compaction::json(&settings),
        "voters": keyspace.voters,
        "readers": keyspace.readers,
        "create_revision": keyspace.create_revision,
        "mod_revision": keyspace.mod_revision,
        "kept_from": keyspace.is_kept().then_some(&keyspace.kept_from),
    })
}

/// Like [`json()`], with the leader, the lags and the risks.
fn placed_json(keyspace: &Keyspace, placed: Option<&PlacedKeyspace>) -> Value {
    let mut json = json(keyspace, placed);
    if let Some(placed) = placed {
        json["leader"] = json!(placed.leader);
        json["lags"] = naming::lags(&placed.lags);
        json["risks"] = json!(placed.risks);
    }
    json
}

const HEAD: [&str; 8] = [
    "keyspace", "group", "home", "failover", "survives", "voters", "owner", "limits",
];

fn row(keyspace: &Keyspace, placed: Option<&PlacedKeyspace>) -> [String; 8] {
    let settings = keyspace.settings.clone().unwrap_or_default();
    let home = match keyspace.found_home.as_str() {
        "" => home(&settings).to_owned(),
        found => format!("{}: {found}", home(&settings)),
    };
    [
        keyspace.name.clone(),
        keyspace.group_id.to_string(),
        home,
        settings.failover.join(","),
        survive(&settings, placed).to_owned(),
        match &keyspace.readers[..] {
            [] => numbers(&keyspace.voters),
            readers => format!(
                "{} (readers {})",
                numbers(&keyspace.voters),
                numbers(readers)
            ),
        },
        settings.owner.clone(),
        if keyspace.is_kept() {
            "read-only, replaced by a restore".to_owned()
        } else {
            limits(&settings)
        },
    ]
}

/// Prints keyspaces with their settings.
async fn show(client: &Client, keyspaces: &[Keyspace], screen: &mut Screen) -> Result<(), Failure> {
    let placed = placed(client).await;
    let all = keyspaces.iter().map(|it| (it, placed.get(&it.name)));
    match screen.format {
        Format::Json => screen.json(&all.map(|(it, placed)| json(it, placed)).collect()),
        Format::Table | Format::Plain => {
            screen.rows(&HEAD, all.map(|(it, placed)| row(it, placed)))
        }
    }
}

/// Prints one keyspace, and the state of its replica on the node that answered.
fn describe(
    keyspace: &Keyspace,
    placed: &Placed,
    replica: Option<&Replica>,
    screen: &mut Screen,
) -> Result<(), Failure> {
    if screen.format == Format::Json {
        let mut json = placed_json(keyspace, placed.get(&keyspace.name));
        json["replica"] = replica.map_or(Value::Null, |replica| {
            json!({
                "node_id": replica.node_id,
                "revision": replica.revision,
                "staleness_ms": replica.staleness_ms,
            })
        });
        return screen.json(&Value::from(vec![json]));
    }
    show_placed(std::slice::from_ref(keyspace), placed, screen)?;
    let settings = keyspace.settings.clone().unwrap_or_default();
    screen.line(objectives::describe(&settings))?;
    screen.line(stale_rights::describe(&settings))?;
    screen.line(held(replica))
}

fn held(replica: Option<&Replica>) -> String {
    let Some(replica) = replica else {
        return "the node that answered holds no replica".into();
    };
    let Replica {
        node_id, revision, ..
    } = replica;
    match replica.staleness_ms {
        Some(ms) => format!("node {node_id} is at revision {revision}, at most {ms} ms old"),
        None => {
            format!("node {node_id} is at revision {revision}; its staleness is not known")
        }
    }
}

/// Prints keyspaces with their settings, current leaders and risks.
fn show_placed(
    keyspaces: &[Keyspace],
    placed: &Placed,
    screen: &mut Screen,
) -> Result<(), Failure> {
    if screen.format == Format::Json {
        let keyspaces = keyspaces
            .iter()
            .map(|k| placed_json(k, placed.get(&k.name)));
        return screen.json(&keyspaces.collect());
    }
    let head = [&HEAD[..], &["leader", "at risk"]].concat();
    let rows = keyspaces.iter().map(|keyspace| {
        let placed = placed.get(&keyspace.name);
        let leader = placed.map_or_else(String::new, |placed| match placed.leader {
            0 => "none".to_owned(),
            leader => id(leader),
        });
        let risks = placed.map_or_else(|| "not known".to_owned(), |placed| placed.risks.join("; "));
        [&row(keyspace, placed)[..], &[leader, risks]].concat()
    });
    screen.rows(&head, rows)
}

/// The placement of each keyspace, by name.
type Placed = BTreeMap<String, PlacedKeyspace>;

/// Fetches the placement of all keyspaces. On failure, prints a warning and returns an empty map.
async fn placed(client: &Client) -> Placed {
    match client.admin().placement_overview().await {
        Ok(response) => {
            let keyspaces = response.keyspaces.into_iter();
            keyspaces.map(|k| (k.name.clone(), k)).collect()
        }
        Err(error) => {
            eprintln!("holdfastctl: cannot get the placement of the keyspaces: {error}");
            Placed::new()
        }
    }
}

pub async fn run(
    client: &Client,
    command: KeyspaceCommand,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    match command {
        KeyspaceCommand::Create { names, settings } => {
            let (settings, _) = settings.given()?;
            let mut created = Vec::new();
            let result = create::all(client, &names, &settings, &mut created).await;
            let mut shown = Ok(());
            if !created.is_empty() {
                shown = show(client, &created, screen).await;
            }
            // A closed output must not hide a failure.
            result.and(shown)?;
        }
        KeyspaceCommand::List { at_risk } => {
            let (keyspaces, placed) = tokio::join!(client.admin().keyspaces(), placed(client));
            let mut keyspaces = keyspaces?;
            if at_risk {
                keyspaces.retain(|k| placed.get(&k.name).is_none_or(|k| !k.risks.is_empty()));
            }
            show_placed(&keyspaces, &placed, screen)?;
        }
        KeyspaceCommand::Describe { name } => {
            let (described, placed) =
                tokio::join!(client.admin().describe_keyspace(&name), placed(client));
            let (keyspace, replica) = described?;
            describe(&keyspace, &placed, replica.as_ref(), screen)?;
        }
        KeyspaceCommand::Alter { name, settings } => {
            let (settings, fields) = settings.given()?;
            if fields.is_empty() {
                return Err(Failure::usage(
                    "nothing to alter: give a setting, such as --home; see `holdfastctl keyspace alter --help`",
                ));
            }
            let altered = client
                .admin()
                .alter_keyspace(&name, settings.clone(), &fields)
                .await?;
            if fields.contains(&"survive") || fields.contains(&"zones") {
                stale_rights::note(&settings, &altered)
                    .into_iter()
                    .for_each(warn);
            }
            if settings.stale_rights() == StaleRights::Refuse {
                revocations::report(client).await;
            }
            show(client, &[altered], screen).await?;
        }
        KeyspaceCommand::Drop {
            name,
            confirm,
            force,
            keep_rights,
        } => {
            let not_heard_by = if keep_rights {
                client.admin().drop_keeping_rights(&name, &confirm).await?
            } else {
                client.admin().drop_keyspace(&name, &confirm, force).await?
            };
            let roles = client.admin().role_list().await;
            if !keep_rights && roles.is_ok_and(|roles| !roles.is_empty()) {
                eprintln!(
                    "holdfastctl: all permissions and rights for {name} have ended; grant them again if you restore it"
                );
            }
            if !not_heard_by.is_empty() {
                let text = format!(
                    "{name} is dropped, but nodes {not_heard_by:?} have not seen that yet, and may serve it until they \
                     do; writes that they accept are lost, and the name cannot be reused until then"
                );
                return Err(Failure::Stopped(Code::Unfinished, text));
            }
            match screen.format {
                Format::Json => screen.json(&json!({ "dropped": name }))?,
                Format::Plain | Format::Table => screen.line(format!("dropped {name}"))?,
            }
        }
    }
    Ok(Code::Ok)
}

#[cfg(test)]
mod tests;
