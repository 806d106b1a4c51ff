//! `holdfast-jepsen list`: the names that runs and suites accept.

use clap::ValueEnum;

use crate::{
    fault::names, nemesis::Incident, program::fault, suite::Suite, terminal, workload::Workload,
};

pub(super) fn list() {
    terminal::print("Workloads (--workload):");
    for workload in Workload::ALL {
        terminal::print(format_args!(
            "  {:<18} {}",
            workload.name(),
            workload.describe()
        ));
    }
    terminal::print("\nNemeses (--nemesis, several separated by commas):");
    for (name, _, what) in names::FAULTS {
        terminal::print(format_args!("  {name:<18} {what}"));
    }
    terminal::print("\nGroups of nemeses (each runs its faults in random order):");
    for (name, members) in names::GROUPS {
        terminal::print(format_args!("  {name:<18} {}", members.join(", ")));
    }
    terminal::print(format_args!(
        "\nNemeses for applications (with --exec; `{}` runs all):",
        fault::GROUP
    ));
    for (_, name, what) in fault::FAULTS {
        terminal::print(format_args!("  {name:<18} {what}"));
    }
    terminal::print("\nIncidents (--incident):");
    for incident in Incident::value_variants() {
        let name = incident.to_string();
        terminal::print(format_args!("  {name:<22} {}", incident.describe()));
    }
    terminal::print("\nSuites (holdfast-jepsen suite NAME; --list names the scenarios):");
    for suite in Suite::value_variants() {
        terminal::print(format_args!("  {}", suite.name()));
    }
}
