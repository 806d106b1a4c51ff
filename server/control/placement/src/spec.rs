//! The placement that the owner of a keyspace asks for, and the reasons to refuse it.
//!
//! A [`PlacementSpec`] names the home zone, the failures to survive, and the failover zones.
//! [`choose_voters`](crate::choose_voters) checks it against the nodes before it is accepted. A refusal suggests a spec
//! that would work.

use thiserror::Error;

/// The zone in which a keyspace's leader should be, unless a failure prevents that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Home {
    /// The leader should be in the zone with this name.
    Zone(String),
    /// The leader should be in the zone that gives the writers the lowest latency.
    #[default]
    Auto,
    /// An automatic home that is fixed at this zone. Unlike [`Home::Zone`], it was not chosen by an operator.
    Found(String),
}

/// The survival goal: the failure that a keyspace must survive without data loss, and with no outage longer than an
/// election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Survive {
    /// The loss of any one node.
    Node,
    /// The loss of any one zone.
    #[default]
    Zone,
}

impl std::fmt::Display for Survive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Node => "node",
            Self::Zone => "zone",
        })
    }
}

/// The placement that the owner of a keyspace requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementSpec {
    /// The name of the keyspace, for messages.
    pub name: String,
    /// The zone that should lead the keyspace.
    pub home: Home,
    /// The zones that take over the leadership from the home, in order of preference. Unlisted zones come last.
    pub failover: Vec<String>,
    /// The zones that may hold replicas. If empty, all may.
    pub zones: Vec<String>,
    /// The survival goal: the loss of one node, or of one zone.
    pub survive: Survive,
    /// Whether the settings name the survival goal. Otherwise `survive` is only the best goal that the zones allow.
    pub is_goal_stated: bool,
    /// Whether three voters are enough for the goal `node`, even if that goal is not stated. Otherwise the keyspace gets
    /// as many voters as are useful, as the keyspaces that every cluster has do.
    pub is_compact: bool,
    /// The number of voters: odd, and at least 3. With `None`, it follows from the goal and the nodes.
    pub replicas: Option<usize>,
}

impl PlacementSpec {
    /// Creates a spec with the survival goal `zone`, no failover zones and the default number of replicas.
    pub fn new(name: impl Into<String>, home: Home) -> Self {
        Self {
            name: name.into(),
            home,
            is_goal_stated: true,
            ..Self::default()
        }
    }

    /// Returns whether a zone may hold replicas of the keyspace.
    pub fn allows(&self, zone: &str) -> bool {
        self.zones.is_empty() || self.zones.iter().any(|it| it == zone)
    }

    /// Returns the configured home zone, or `auto_home` if the home is automatic.
    pub fn home_zone<'a>(&'a self, auto_home: Option<&'a str>) -> Option<&'a str> {
        match &self.home {
            Home::Zone(zone) | Home::Found(zone) => Some(zone),
            Home::Auto => auto_home,
        }
    }
}

/// Why the current nodes cannot satisfy a placement spec. The counts exclude nodes that are permanently down.
///
/// A retry does not help: the spec or the nodes must change.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Unmet {
    /// The spec names a zone that has no node.
    #[error("{role} names zone {zone}, which has no node; zones with nodes: {}", list(.known))]
    UnknownZone {
        /// The field of the spec that names the zone: `home`, `failover` or `zones`.
        role: &'static str,
        /// The name of the unknown zone.
        zone: String,
        /// All zones that have a node.
        known: Vec<String>,
    },
    /// The home or a failover zone is not among the zones that may hold the keyspace's replicas.
    #[error(
        "{role} names zone {zone}, which is not among the zones of the keyspace; change one of the two settings"
    )]
    OutsideZones {
        /// The field of the spec that names the zone: `home` or `failover`.
        role: &'static str,
        /// The name of the zone.
        zone: String,
    },
    /// The home or a failover zone has no node that may lead.
    #[error("{role} names zone {zone}, which cannot lead: it has only arbiters or readers")]
    CannotLead {
        /// The field of the spec that names the zone: `home` or `failover`.
        role: &'static str,
        /// The name of the zone.
        zone: String,
    },
    /// A zone appears twice among the home and the failover zones.
    #[error("zone {zone} is named twice in home and failover order; once is enough")]
    RepeatedZone {
        /// The name of the repeated zone.
        zone: String,
    },
    /// The spec has an even number of voters, which tolerates no more failures than one voter fewer.
    #[error("{replicas} replicas tolerate no more failures than {}; ask for {} or {}", .replicas.saturating_sub(1), .replicas.saturating_sub(1).max(3), .replicas + 1)]
    EvenReplicas {
        /// The requested number of replicas.
        replicas: usize,
    },
    /// The spec has fewer than three replicas, which tolerate no failure.
    #[error(
        "survival goal {survive} needs 3 replicas or more, but the request is for {replicas}, which tolerates no failure"
    )]
    TooFewReplicas {
        /// The requested survival goal.
        survive: Survive,
        /// The requested number of replicas.
        replicas: usize,
    },
    /// The cluster has fewer usable nodes than the keyspace needs voters.
    #[error("survival goal {survive} with {replicas} replicas needs {replicas} nodes that are not permanently down, and there are {usable}; {}", fewer(*.usable))]
    TooFewNodes {
        /// The requested survival goal.
        survive: Survive,
        /// The number of voters that the keyspace needs.
        replicas: usize,
        /// The number of nodes that can hold a replica.
        usable: usize,
    },
    /// The survival goal `zone` needs three zones. With two, one of them holds a quorum.
    #[error("survival goal zone needs 3 zones with nodes that are not permanently down, and there are {}: {}; ask for survival goal node, or bring lost nodes back", .zones.len(), list(.zones))]
    TooFewZones {
        /// The zones that have a usable node.
        zones: Vec<String>,
    },
    /// Some zone would hold a quorum, because the others have too few nodes.
    #[error("{replicas} replicas cannot be spread over the zones so that none holds {}: only {capacity} fit; ask for fewer replicas, or bring lost nodes back", .replicas / 2 + 1)]
    ZonesTooSmall {
        /// The number of voters that the keyspace needs.
        replicas: usize,
        /// The number of voters that can be placed if no zone holds a majority.
        capacity: usize,
    },
}

/// Joins names with commas. Returns "none" for an empty list.
fn list(names: &[String]) -> String {
    if names.is_empty() {
        return "none".to_owned();
    }
    names.join(", ")
}

fn fewer(usable: usize) -> &'static str {
    if usable >= 3 {
        "ask for 3 replicas, or bring lost nodes back"
    } else {
        "bring lost nodes back, or add nodes"
    }
}
