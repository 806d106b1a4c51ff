//! What an operator changes of keyspaces while clients ask them: where they are at home, and how many nodes vote in them.
//! The answer of the cluster says that it is decided; what follows takes it some seconds and is not waited for.

use holdfast_client::{Client, proto::v1::KeyspaceSettings};
use rand::{rngs::StdRng, seq::IndexedRandom};

use super::{
    ActiveFaults,
    injected::{Healing, Injected},
};
use crate::{
    cluster::{FaultError, zones},
    history::keyspace_name,
};

/// Voters of a keyspace that is to have few, and of one that is to have many.
const FEW_AND_MANY: [u32; 2] = [3, 5];

/// A keyspace gets another home.
pub(super) async fn move_home(
    active: &ActiveFaults,
    rng: &mut StdRng,
) -> Result<Injected, FaultError> {
    let (client, name) = one_keyspace(active, rng)?;
    let (now, _) = client.describe_keyspace(&name).await.map_err(refused)?;
    let home = now.settings.unwrap_or_default().home;
    let mut others = zones(active.cluster().nodes());
    others.retain(|zone| *zone != home);
    let Some(new) = others.choose(rng) else {
        return Err(FaultError::Skipped("there is one zone only".into()));
    };
    let settings = KeyspaceSettings {
        home: (*new).to_owned(),
        ..Default::default()
    };
    let altered = client.alter_keyspace(&name, settings, &["home"]).await;
    altered.map_err(refused)?;
    let detail = format!("keyspace {name} is at home in {new}, no longer in {home}");
    Ok(Injected::new(Vec::new(), detail, Healing::None))
}

/// A keyspace gets more voters, or fewer.
pub(super) async fn change_voters(
    active: &ActiveFaults,
    rng: &mut StdRng,
) -> Result<Injected, FaultError> {
    let (client, name) = one_keyspace(active, rng)?;
    let (now, _) = client.describe_keyspace(&name).await.map_err(refused)?;
    let [few, many] = FEW_AND_MANY;
    let replicas = match now.voters.len() > few as usize {
        true => few,
        false => many,
    };
    let nodes = active.ids().len();
    if nodes < replicas as usize {
        return Err(FaultError::Skipped(format!(
            "keyspace {name} has {} voters, and {nodes} nodes are none for {replicas}",
            now.voters.len()
        )));
    }
    let settings = KeyspaceSettings {
        replicas,
        ..Default::default()
    };
    let altered = client.alter_keyspace(&name, settings, &["replicas"]).await;
    altered.map_err(refused)?;
    let detail = format!(
        "keyspace {name} is to have {replicas} voters; it had nodes {:?}",
        active.observer().nodes_of(&now.voters).await
    );
    Ok(Injected::new(Vec::new(), detail, Healing::None))
}

fn one_keyspace(active: &ActiveFaults, rng: &mut StdRng) -> Result<(Client, String), FaultError> {
    let observer = active.observer();
    let Some(keyspace) = observer.keyspaces().choose(rng) else {
        let why = "the run has made no keyspaces (see --keyspaces)";
        return Err(FaultError::Skipped(why.into()));
    };
    let client = observer
        .client()
        .with_timeout(super::observe::OPERATOR_WAITS);
    Ok((client, keyspace_name(*keyspace)))
}

/// What the cluster does not do for an operator is no fault of the harness.
fn refused(error: holdfast_client::Error) -> FaultError {
    FaultError::Skipped(format!("the cluster refused: {error}"))
}
