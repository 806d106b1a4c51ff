//! Tests that names and faults map to each other.

use super::*;

#[test]
fn every_group_is_made_of_faults_and_every_fault_has_a_name() {
    for (group, members) in GROUPS {
        let faults = parse(group).unwrap();
        assert_eq!(faults.len(), members.len(), "{group}");
    }
    for (name, fault, _) in FAULTS {
        assert_eq!(fault.name(), *name);
        assert_eq!(parse(name).unwrap(), [*fault]);
    }
}

#[test]
fn an_unknown_name_lists_the_known_ones() {
    let error = parse("kil").unwrap_err();
    assert!(
        error.contains("kill-leader") && error.contains("partition"),
        "{error}"
    );
}
