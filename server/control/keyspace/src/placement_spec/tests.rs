//! Tests which settings of a keyspace are accepted, and where its first voters are.

use holdfast_placement::{Health, Node};

use super::*;

fn cluster(zones: &[&str]) -> Cluster {
    let nodes = (1..).zip(zones).map(|(id, zone)| {
        let node = Node {
            zone: (*zone).to_owned(),
            health: Health::Healthy,
        };
        (id, node)
    });
    Cluster {
        nodes: nodes.collect(),
        ..Cluster::default()
    }
}

#[test]
fn settings_that_no_cluster_could_meet_are_refused_with_field_and_value() {
    let whole = KeyspaceSettings {
        home: "zone-a".into(),
        failover: vec!["zone-b".into()],
        owner: "shop@example.com".into(),
        ..Default::default()
    };
    assert_eq!(check(&whole), Ok(()));
    let wrong = |change: fn(&mut KeyspaceSettings)| {
        let mut settings = whole.clone();
        change(&mut settings);
        check(&settings).expect_err("it is wrong")
    };
    assert!(wrong(|s| s.survive = 7).starts_with("survive = 7"));
    assert!(wrong(|s| s.replicas = 11).starts_with("replicas = 11"));
    assert!(wrong(|s| s.availability_ppm = MILLION).starts_with("availability_ppm"));
    assert!(wrong(|s| s.latency = Some(Default::default())).starts_with("latency"));
    assert!(wrong(|s| s.failover.push(String::new())).starts_with("failover"));
    let long = wrong(|s| s.home = "z".repeat(1_000_000));
    assert!(
        long.starts_with("home") && long.len() < 1_000,
        "{}",
        long.len()
    );
    let long = wrong(|s| s.owner = "o".repeat(1_000_000));
    assert!(long.len() < 1_000, "{}", long.len());
    assert!(wrong(|s| s.owner = "two\nlines".into()).starts_with("owner"));
}

#[test]
fn a_goal_that_was_not_stated_is_not_stored_and_follows_the_zones() {
    let three = cluster(&["a", "b", "c"]);
    let contents = Contents::default();
    let placed = place("orders", &KeyspaceSettings::default(), &three, &contents).unwrap();
    assert_eq!(placed.voters, [1, 2, 3]);
    assert_eq!(placed.settings, Some(KeyspaceSettings::default()));
    let two = cluster(&["a", "b", "b"]);
    let placed = place("orders", &KeyspaceSettings::default(), &two, &contents).unwrap();
    let stored = placed.settings.unwrap();
    assert_eq!(of("orders", &stored, &two).survive, Survive::Node);
    assert_eq!(of("orders", &stored, &three).survive, Survive::Zone);
    let zone = KeyspaceSettings {
        survive: SurvivalGoal::Zone.into(),
        ..Default::default()
    };
    let refused = place("orders", &zone, &two, &contents).unwrap_err();
    assert!(refused.to_string().contains("3 zones"), "{refused}");
}

#[test]
fn a_refusal_names_the_setting_that_is_too_narrow() {
    let (three, contents) = (cluster(&["a", "b", "c"]), Contents::default());
    let refusal = |home: &str, replicas| {
        let settings = KeyspaceSettings {
            home: home.into(),
            replicas,
            zones: vec!["a".into()],
            survive: SurvivalGoal::Node.into(),
            ..Default::default()
        };
        let spec = of("orders", &settings, &three);
        let choice = holdfast_placement::choose_voters(2, &spec, None, &three, &BTreeMap::new());
        let voters = voters_of_small_cluster(&choice.unwrap_err(), &settings, &three, &contents);
        voters.unwrap_err().to_string()
    };
    assert!(refusal("a", 0).starts_with("too few nodes can vote in the zones a; allow more"));
    assert!(refusal("b", 0).starts_with("home names zone b"));
    assert!(refusal("a", 4).starts_with("4 replicas tolerate no more"));
    assert!(refusal("a", 1).starts_with("survival goal node needs 3 replicas"));
}

#[test]
fn a_small_cluster_takes_a_keyspace_that_asks_for_no_goal() {
    let contents = Contents::default();
    let open = KeyspaceSettings::default();
    for (zones, voters) in [(&["a"][..], &[1][..]), (&["a", "b"], &[1, 2])] {
        let small = cluster(zones);
        let placed = place("orders", &open, &small, &contents).unwrap();
        assert_eq!((&*placed.voters, &*placed.founders), (voters, voters));
        assert_eq!(placed.settings, Some(open.clone()), "the goal stays open");
        assert!(check_altered(&placed, &["home".to_owned()], &small, &contents).is_ok());
        let refusal = |change: fn(&mut KeyspaceSettings)| {
            let mut settings = open.clone();
            change(&mut settings);
            let refused = place("orders", &settings, &small, &contents);
            refused.unwrap_err().to_string()
        };
        assert!(refusal(|s| s.replicas = 1).contains("leave out"));
        assert!(refusal(|s| s.set_survive(SurvivalGoal::Node)).contains("leave out"));
        assert!(refusal(|s| s.home = "x".into()).contains("has no node"));
    }
}

#[test]
fn voters_at_the_home_that_was_found_stand_for_election_first() {
    let five = cluster(&["a", "a", "b", "b", "c"]);
    let contents = Contents::default();
    let placed = place("orders", &KeyspaceSettings::default(), &five, &contents).unwrap();
    let zones = five.nodes.iter();
    let zones: BTreeMap<NodeId, String> =
        zones.map(|(id, node)| (*id, node.zone.clone())).collect();
    assert!(zones.values().any(|zone| *zone == placed.found_home));
    for home in ["a", "b", "c"] {
        let found = Keyspace {
            found_home: home.to_owned(),
            ..placed.clone()
        };
        assert_eq!(zones[&election_order(&found, &zones)[0]], home);
    }
    let asked = KeyspaceSettings {
        home: "b".into(),
        ..Default::default()
    };
    let placed = place("orders", &asked, &five, &contents).unwrap();
    assert_eq!(placed.found_home, "", "the home is explicit");
}

#[test]
fn altering_refuses_what_the_nodes_do_not_meet_and_nothing_else() {
    let five = cluster(&["a", "a", "a", "b", "c"]);
    let mut keyspace = Keyspace {
        name: "orders".into(),
        group_id: 7,
        voters: vec![1, 2, 3],
        ..Default::default()
    };
    let contents = Contents::default();
    let mut alter = |survive: SurvivalGoal, replicas| {
        keyspace.settings = Some(KeyspaceSettings {
            survive: survive.into(),
            replicas,
            ..Default::default()
        });
        let fields = ["survive".to_owned(), "replicas".to_owned()];
        check_altered(&keyspace, &fields, &five, &contents).map_err(|e| e.to_string())
    };
    assert_eq!(alter(SurvivalGoal::Zone, 3), Ok(()), "others will vote");
    assert_eq!(alter(SurvivalGoal::Node, 5), Ok(()));
    assert!(alter(SurvivalGoal::Zone, 5).is_err(), "three are in a");
    assert!(alter(SurvivalGoal::Node, 7).is_err());
}

#[test]
fn a_long_outage_refuses_no_setting_that_the_members_can_satisfy() {
    let mut lost = cluster(&["a", "b", "c"]);
    lost.nodes.get_mut(&3).unwrap().health = Health::Down {
        since: Duration::ZERO,
    };
    lost.now = Duration::from_secs(1_000_000);
    let keyspace = Keyspace {
        name: "orders".into(),
        group_id: 7,
        voters: vec![1, 2, 3],
        settings: Some(KeyspaceSettings {
            survive: SurvivalGoal::Zone.into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let alter = |field: &str| {
        let fields = ["owner".to_owned(), field.to_owned()];
        check_altered(&keyspace, &fields, &lost, &Contents::default())
    };
    assert!(alter("bytes_max").is_ok());
    for field in PLACING {
        assert!(alter(field).is_ok(), "{field}");
    }
    let created = place("new", &Default::default(), &lost, &Contents::default());
    assert_eq!(created.unwrap().voters, [1, 2, 3]);

    lost.nodes.remove(&3);
    let alter = |field: &str| {
        let fields = [field.to_owned()];
        check_altered(&keyspace, &fields, &lost, &Contents::default())
    };
    assert!(alter("bytes_max").is_ok());
    assert!(alter("home").is_err(), "two zones are left");
}

#[test]
fn zones_need_their_feature_but_no_record_of_the_roster() {
    let settings = KeyspaceSettings {
        zones: ["a", "b", "c"].map(Into::into).into(),
        ..Default::default()
    };
    let mut roster = Roster::default();
    assert!(check_feature(&settings, &roster).is_err());
    roster.features.push(KEYSPACE_ZONES.to_owned());
    assert!(check_feature(&settings, &roster).is_ok());

    // A new cluster serves before it has recorded its roster.
    let four = cluster(&["a", "b", "c", "d"]);
    let placed = place("orders", &settings, &four, &Contents::default()).unwrap();
    assert_eq!(placed.voters, [1, 2, 3]);
}

/// Alters the keyspace `orders` from the settings `before` to `after`. The node `drained` is being drained.
fn alter_with_drain(
    zones: &[&str],
    drained: Option<NodeId>,
    before: &KeyspaceSettings,
    after: &KeyspaceSettings,
) -> Result<(), String> {
    let (cluster, mut contents) = with_drain(zones, drained);
    let keyspace = |settings: &KeyspaceSettings| Keyspace {
        name: "orders".into(),
        settings: Some(settings.clone()),
        ..Default::default()
    };
    contents.keyspaces.insert("orders".into(), keyspace(before));
    let fields = PLACING.map(str::to_owned);
    check_altered(&keyspace(after), &fields, &cluster, &contents).map_err(|why| why.to_string())
}

fn with_drain(zones: &[&str], drained: Option<NodeId>) -> (Cluster, Contents) {
    let mut cluster = cluster(zones);
    cluster.excluded.extend(drained);
    let members = drained.map(|id| Member {
        id,
        client_url: "http://host:2379".into(),
        state: MemberState::Draining.into(),
        ..Default::default()
    });
    let roster = Roster {
        members: Vec::from_iter(members),
        ..Default::default()
    };
    let contents = Contents {
        roster: Some((roster, 1)),
        ..Default::default()
    };
    (cluster, contents)
}

#[test]
fn a_drained_zone_freezes_no_setting() {
    let zones = ["a", "b", "c", "a", "b"];
    for survive in [SurvivalGoal::Unspecified, SurvivalGoal::Zone] {
        let before = KeyspaceSettings {
            survive: survive.into(),
            failover: vec!["c".into()],
            replicas: 5,
            ..Default::default()
        };
        let alter = |change: fn(&mut KeyspaceSettings)| {
            let mut after = before.clone();
            change(&mut after);
            alter_with_drain(&zones, Some(3), &before, &after)
        };
        assert_eq!(alter(|it| it.failover = vec!["b".into()]), Ok(()));
        assert_eq!(alter(|it| it.home = "b".into()), Ok(()));
        assert_eq!(alter(|it| it.replicas = 3), Ok(()));
        assert!(alter(|it| it.replicas = 7).is_err());
    }

    let (cluster, contents) = with_drain(&zones, Some(3));
    let mut settings = KeyspaceSettings::default();
    let placed = place("new", &settings, &cluster, &contents).unwrap();
    assert!(placed.voters.len() == 3 && !placed.voters.contains(&3));
    settings.set_survive(SurvivalGoal::Zone);
    let refused = place("new", &settings, &cluster, &contents).unwrap_err();
    assert!(refused.to_string().contains("drain --cancel"), "{refused}");
}

#[test]
fn fewer_zones_lower_no_goal_unasked() {
    let (zones, open) = (["a", "b", "c", "d", "a"], KeyspaceSettings::default());
    let mut narrow = KeyspaceSettings {
        zones: vec!["a".into(), "b".into()],
        ..Default::default()
    };
    let refused = alter_with_drain(&zones, None, &open, &narrow).unwrap_err();
    assert!(refused.contains("--survive node"), "{refused}");
    narrow.zones.push("c".into());
    assert_eq!(alter_with_drain(&zones, None, &open, &narrow), Ok(()));
    assert!(alter_with_drain(&zones, Some(3), &open, &narrow).is_err());
    narrow.zones.pop();
    narrow.set_survive(SurvivalGoal::Node);
    assert_eq!(alter_with_drain(&zones, None, &open, &narrow), Ok(()));
}
