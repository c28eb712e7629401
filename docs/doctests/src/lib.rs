//! Compiles and runs the examples in the README and in both books.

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
        TransportMem: "../../../transport-mem/README.md",
        FirstChild: "../../src/first-child.md",
        FromHorde: "../../src/from-horde.md",
        Children: "../../src/children.md",
        State: "../../src/state.md",
        Registry: "../../src/registry.md",
        Groups: "../../src/groups.md",
        Consistency: "../../src/consistency.md",
        ConflictRules: "../../src/conflict-rules.md",
        InMemory: "../../src/in-memory.md",
        Embedding: "../../src/embedding.md",
        Parts: "../../src/parts.md",
        Cluster: "../../src/cluster.md",
        Security: "../../src/security.md",
        Production: "../../src/production.md",
        Deploys: "../../src/deploys.md",
        Versions: "../../src/versions.md",
        Monitoring: "../../src/monitoring.md",
        Console: "../../src/console.md",
        Errors: "../../src/errors.md",
        Entities: "../../../entities/docs/src/entities.md",
        EntityCollections: "../../../entities/docs/src/collections.md",
        EntityMessages: "../../../entities/docs/src/messages.md",
        EntityJobs: "../../../entities/docs/src/jobs.md",
        EntityTesting: "../../../entities/docs/src/testing.md",
        EntitySimulation: "../../../entities/docs/src/simulation.md",
        EntityOwnDisks: "../../../entities/docs/src/own-disks.md",
        EntityPostgres: "../../../entities/docs/src/postgres.md",
        EntityOperations: "../../../entities/docs/src/operations.md",
        EntityRepairs: "../../../entities/docs/src/repairs.md",
        EntityHistory: "../../../entities/docs/src/history.md",
        EntityErrors: "../../../entities/docs/src/errors.md",
    }
}
