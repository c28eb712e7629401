//! Runs a Citus coordinator with its workers.

use crate::test_server::{TestServer, skip};

/// Citus creates views in the schema `public`, so a test that drops that schema would also drop the
/// extension. Renaming the schema prevents that.
const CREATE_CITUS: &str = "CREATE EXTENSION citus; SET citus.enable_ddl_propagation = off; \
    ALTER SCHEMA public RENAME TO citus_views";

impl TestServer {
    /// Starts a Citus coordinator with the given number of `workers`, at least one. All have the
    /// same `settings`, and the [URL](Self::url) has `citus=on`. Skips as [`TestServer::start`]
    /// does, also if Citus is not installed.
    pub fn start_citus(workers: usize, settings: &[&str]) -> Option<Self> {
        // Otherwise Citus would turn TLS on, by a setting that a standby does not get.
        let mut server =
            Self::start(&[&["citus.node_conninfo = 'sslmode=disable'"], settings].concat())?;
        if server.sql("SELECT 1 FROM pg_available_extensions WHERE name = 'citus'").is_empty() {
            skip("the extension citus is not installed");
            return None;
        }
        server.set("shared_preload_libraries", "citus");
        server.set("max_connections", "200");
        server.stop();
        server.resume();
        server.sql(CREATE_CITUS);
        server.sql(&format!("SELECT citus_set_coordinator_host('127.0.0.1', {})", server.port));
        (0..workers.max(1)).for_each(|_| server.add_worker());
        server.sql("CREATE SCHEMA public");
        Some(server)
    }

    /// Adds an empty worker to this coordinator. Every second worker is known by its Unix socket,
    /// which other network namespaces can reach too.
    pub fn add_worker(&mut self) {
        let mut worker =
            Self::create(self.programs.clone()).expect("the temporary folder is writable");
        // The servers find the password for each other in their environment.
        worker.password.clone_from(&self.password);
        let folder = worker.folder.to_string_lossy();
        let own = self.run("/bin/cat", &["data/postgresql.conf"]);
        let settings = format!(
            "{own}\nshared_preload_libraries = citus\nwal_level = logical\n\
             unix_socket_directories = '{folder}'"
        );
        // An unoptimized client takes long to hash a password, and logs in to each worker.
        worker.initialize(&settings, "password");
        worker.sql(CREATE_CITUS);
        let host = if self.workers.len().is_multiple_of(2) { &folder } else { "127.0.0.1" };
        self.sql(&format!("SELECT citus_add_node('{host}', {})", worker.port));
        self.workers.push(worker);
    }

    /// Returns the workers of a coordinator, and nothing for any other server.
    pub fn workers(&self) -> &[Self] {
        &self.workers
    }
}
