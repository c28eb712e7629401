//! The workloads and checkers that the test rigs share, and helpers that read the repository.

#[cfg(feature = "mixed")]
#[allow(missing_docs, reason = "only tests use it")]
pub mod mixed;
mod repository;
#[cfg(feature = "rotation")]
#[allow(missing_docs, reason = "only tests and benchmarks use it")]
pub mod rotation;
#[cfg(feature = "workloads")]
#[allow(missing_docs, reason = "only tests and benchmarks use it")]
pub mod workloads;

pub use crate::repository::{cargo, example, root, sources};

/// Compiles and runs the examples in the documents.
#[cfg(doctest)]
mod documents {
    macro_rules! documents {
        ($($name:ident: $path:literal,)*) => {$(
            #[doc = include_str!($path)]
            pub struct $name;
        )*};
    }

    documents! {
        Readme: "../../README.md",
        Entities: "../../docs/src/entities.md",
        Collections: "../../docs/src/collections.md",
        Messages: "../../docs/src/messages.md",
        Jobs: "../../docs/src/jobs.md",
        AdvancedJobs: "../../docs/src/advanced-jobs.md",
        OwnDisks: "../../docs/src/own-disks.md",
        Postgres: "../../docs/src/postgres.md",
        FirstChild: "../../docs/src/first-child.md",
        Children: "../../docs/src/children.md",
        Groups: "../../docs/src/groups.md",
        Cluster: "../../docs/src/cluster.md",
        Production: "../../docs/src/production.md",
        Errors: "../../docs/src/errors.md",
        StateOfProcesses: "../../docs/src/state.md",
        Deploys: "../../docs/src/deploys.md",
        Versions: "../../docs/src/versions.md",
        Kubernetes: "../../docs/src/kubernetes.md",
        Security: "../../docs/src/security.md",
        Monitoring: "../../docs/src/monitoring.md",
        Console: "../../docs/src/console.md",
        Repairs: "../../docs/src/repairs.md",
        Consistency: "../../docs/src/consistency.md",
        ConflictRules: "../../docs/src/conflict-rules.md",
        Parts: "../../docs/src/parts.md",
        HostileMembers: "../../docs/src/hostile-members.md",
        InMemory: "../../docs/src/in-memory.md",
        Testing: "../../docs/src/testing.md",
        TransportMem: "../../transport-mem/README.md",
        Simulation: "../../docs/src/simulation.md",
        FromHorde: "../../docs/src/from-horde.md",
    }
}
