//! Compiles and runs the examples in the README and the guide.

#[cfg(doctest)]
mod documents {
    macro_rules! documents {
        ($($name:ident: $path:literal,)*) => {$(
            #[doc = include_str!($path)]
            pub struct $name;
        )*};
    }

    documents! {
        Readme: "../../../README.md",
        Entities: "../../../entities/docs/src/entities.md",
        Collections: "../../../entities/docs/src/collections.md",
        Messages: "../../../entities/docs/src/messages.md",
        Jobs: "../../../entities/docs/src/jobs.md",
        AdvancedJobs: "../../../entities/docs/src/advanced-jobs.md",
        OwnDisks: "../../../entities/docs/src/own-disks.md",
        Postgres: "../../../entities/docs/src/postgres.md",
        FirstChild: "../../src/first-child.md",
        Children: "../../src/children.md",
        Groups: "../../src/groups.md",
        Cluster: "../../src/cluster.md",
        Production: "../../src/production.md",
        Errors: "../../src/errors.md",
        StateOfProcesses: "../../src/state.md",
        Deploys: "../../src/deploys.md",
        Versions: "../../src/versions.md",
        Kubernetes: "../../src/kubernetes.md",
        Security: "../../src/security.md",
        Monitoring: "../../src/monitoring.md",
        Console: "../../src/console.md",
        Repairs: "../../../entities/docs/src/repairs.md",
        Consistency: "../../src/consistency.md",
        ConflictRules: "../../src/conflict-rules.md",
        Parts: "../../src/parts.md",
        Embedding: "../../src/embedding.md",
        HostileMembers: "../../src/hostile-members.md",
        InMemory: "../../src/in-memory.md",
        Testing: "../../../entities/docs/src/testing.md",
        TransportMem: "../../../transport-mem/README.md",
        Simulation: "../../src/simulation.md",
        FromHorde: "../../src/from-horde.md",
    }
}
