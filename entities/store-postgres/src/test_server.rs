//! Runs the PostgreSQL that is installed on this machine.

#[cfg(feature = "citus")]
mod citus;

use std::io::{self, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
#[cfg(unix)]
use std::os::unix::fs::{MetadataExt, chown};
#[cfg(unix)]
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

/// PostgreSQL refuses to run as root.
#[cfg(unix)]
const UNPRIVILEGED: u32 = 65534;

/// A script that cleans up when its stdin closes, which also happens if the test is killed.
const JANITOR: &str = r#"exec >/dev/null 2>&1; read _
    kill -9 $(cat pgbouncer.pid); "$0" stop -m immediate; rm -rf "$PWD""#;

/// A throw-away PostgreSQL for tests. Dropping it stops the server and removes its files.
///
/// All methods block, and panic if they fail.
#[derive(Debug)]
pub struct TestServer {
    programs: PathBuf,
    folder: PathBuf,
    port: u16,
    /// Keeps other test servers from the port while this one is stopped.
    _reservation: UdpSocket,
    password: String,
    janitor: Option<Child>,
    /// Empty unless this is the coordinator of Citus.
    workers: Vec<Self>,
}

impl TestServer {
    /// Starts a server on 127.0.0.1. `settings` are further lines of `postgresql.conf`, such as
    /// `listen_addresses = '*'`.
    ///
    /// On Windows, or if PostgreSQL is not installed, prints `SKIPPED` and returns `None`. With the
    /// variable `ORDU_NEEDS_POSTGRES`, it panics instead.
    pub fn start(settings: &[&str]) -> Option<Self> {
        let programs = Self::find("initdb")?.parent()?.to_owned();
        let server = Self::create(programs).expect("the temporary folder is writable");
        let defaults = "listen_addresses = '127.0.0.1'\nunix_socket_directories = ''";
        server.initialize(&format!("{defaults}\n{}", settings.join("\n")), "scram-sha-256");
        Some(server)
    }

    fn initialize(&self, settings: &str, login: &str) {
        self.write("password", &self.password);
        self.run("initdb", &["-Uordu", "-EUTF8", "--no-locale", "-N", "--pwfile=password"]);
        self.write(
            "data/pg_hba.conf",
            &format!("host all,replication all all {login}\nlocal all all {login}"),
        );
        self.write("data/postgresql.conf", settings);
        self.resume();
    }

    /// Starts an asynchronous standby of this server on another port. It has the same password, and
    /// the settings of [`TestServer::start`].
    pub fn start_standby(&self) -> Self {
        let programs = self.programs.clone();
        let mut standby = Self::create(programs).expect("the temporary folder is writable");
        standby.password.clone_from(&self.password);
        standby.run("pg_basebackup", &["-Ddata", "-cfast", "--no-sync", "-d", &self.url()]);
        standby.write("data/postgresql.auto.conf", "wal_retrieve_retry_interval = 100");
        standby.write("data/standby.signal", "");
        standby.resume();
        standby.follow(self);
        standby
    }

    /// Makes this standby replicate from `primary`, and waits until it has all of the primary's
    /// flushed WAL.
    pub fn follow(&self, primary: &Self) {
        self.set("primary_conninfo", &primary.url());
        let position = primary.sql("SELECT pg_current_wal_flush_lsn()");
        self.wait_until(&format!(
            "SELECT '{position}' <= flushed_lsn FROM pg_stat_wal_receiver
             WHERE status = 'streaming'"
        ));
    }

    /// Disconnects this standby from its primary. It receives nothing until [`TestServer::follow`].
    pub fn cut_link(&self) {
        self.set("primary_conninfo", "");
        self.wait_until("SELECT count(*) = 0 FROM pg_stat_wal_receiver");
    }

    /// Makes this standby a primary, and waits until it accepts writes.
    pub fn promote(&self) {
        self.run("pg_ctl", &["promote", "--timeout=300"]);
    }

    /// Makes commits on this primary wait for a standby, which must already be connected.
    pub fn make_synchronous(&self) {
        self.set("synchronous_standby_names", "*");
        self.wait_until("SELECT bool_or(sync_state = 'sync') FROM pg_stat_replication");
        // The checkpointer tells the backends of this setting.
        self.sql("CHECKPOINT");
    }

    fn set(&self, setting: &str, value: &str) {
        let change = format!("ALTER SYSTEM SET {setting} = '{value}'");
        self.run("psql", &["-Xc", &change, "-c", "SELECT pg_reload_conf()"]);
    }

    fn wait_until(&self, query: &str) {
        for _ in 0..3_000 {
            if self.sql(query) == "t" {
                return;
            }
            thread::sleep(Duration::from_millis(20));
        }
        panic!("this has not become true: {query}");
    }

    /// Returns the path of a program such as `pgbouncer`, or skips as [`TestServer::start`] does.
    pub fn find(program: &str) -> Option<PathBuf> {
        if cfg!(not(unix)) {
            skip("`TestServer` needs Unix");
            return None;
        }
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let debian = versions.map(|version| version.path().join("bin"));
        let found = env::split_paths(&env::var_os("PATH").unwrap_or_default())
            .chain(debian.chain(["/usr/sbin".into()]))
            .find_map(|folder| folder.join(program).canonicalize().ok());
        if found.is_none() {
            skip(&format!("{program} is missing; install postgresql and pgbouncer"));
        }
        found
    }

    fn create(programs: PathBuf) -> io::Result<Self> {
        let folder = tempfile::Builder::new().prefix("ordu-postgres-").tempdir()?.keep();
        #[cfg(unix)]
        if folder.metadata()?.uid() == 0 {
            chown(&folder, Some(UNPRIVILEGED), Some(UNPRIVILEGED))?;
        }
        let reserve = |port| {
            let reservation = UdpSocket::bind(("0.0.0.0", port)).ok()?;
            TcpListener::bind(("0.0.0.0", port)).ok().map(|_| (port, reservation))
        };
        // Outgoing connections take higher ports.
        let (port, _reservation) = (15432..16432).find_map(reserve).expect("a port is free");
        let random = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), port);
        let password = format!("{random:016x}");
        let mut server = Self {
            programs,
            folder,
            port,
            _reservation,
            password,
            janitor: None,
            workers: Vec::new(),
        };
        let mut janitor = server.command("/bin/sh");
        janitor.args(["-c", JANITOR]).arg(server.programs.join("pg_ctl"));
        #[cfg(unix)]
        janitor.process_group(0);
        server.janitor = Some(janitor.stdin(Stdio::piped()).spawn()?);
        Ok(server)
    }

    /// Returns the URL of the database `postgres`, for a superuser.
    pub fn url(&self) -> String {
        self.url_at(&format!("127.0.0.1:{}", self.port))
    }

    /// Returns the URL with another `host:port`, such as that of a proxy.
    pub fn url_at(&self, address: &str) -> String {
        let query = if self.workers.is_empty() { "" } else { "?citus=on" };
        format!("postgres://ordu:{}@{address}/postgres{query}", self.password)
    }

    /// Returns the TCP port, which stays the same through restarts.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Starts PgBouncer in transaction mode in front of this server, and returns its URL. Skips as
    /// [`TestServer::start`] does.
    pub fn start_pgbouncer(&self) -> Option<String> {
        let program = Self::find("pgbouncer")?;
        let server = self.port;
        let port = self.port + 1_000;
        let settings = format!(
            "[databases]\n* = host=127.0.0.1 port={server}\n[pgbouncer]\npool_mode = transaction\n\
             listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_file = users\n\
             max_client_conn = 500\nserver_round_robin = 1\nlogfile = log\npidfile = pgbouncer.pid"
        );
        self.write("pgbouncer.ini", &settings);
        self.write("users", &format!(r#""ordu" "{}""#, self.password));
        self.run(&program.to_string_lossy(), &["--daemon", "pgbouncer.ini"]);
        let address = format!("127.0.0.1:{port}");
        let pause = Duration::from_millis(10);
        let connect = || TcpStream::connect(&address).inspect_err(|_| thread::sleep(pause));
        assert!((0..6_000).any(|_| connect().is_ok()), "PgBouncer does not listen");
        Some(self.url_at(&address))
    }

    /// Shuts the server down cleanly.
    pub fn stop(&self) {
        self.run("pg_ctl", &["stop", "-mfast"]);
    }

    /// Stops the server immediately, as in a crash. Data that is only in its memory is lost.
    pub fn crash(&self) {
        self.run("pg_ctl", &["stop", "-mimmediate"]);
    }

    /// Starts the server again, and waits until it accepts connections.
    pub fn resume(&self) {
        self.run("pg_ctl", &["start", "--log=log", "--timeout=300"]);
    }

    /// Runs a script, and returns a line for each row.
    pub fn sql(&self, script: &str) -> String {
        self.run("psql", &["-XAtqc", script])
    }

    /// Runs a program of PostgreSQL against this server, and returns its output.
    pub fn run(&self, program: &str, arguments: &[&str]) -> String {
        let output = self.command(program).args(arguments).output().expect("the program starts");
        let log = || fs::read_to_string(self.folder.join("log")).unwrap_or_default();
        assert!(output.status.success(), "{program} has failed: {output:?}\n{}", log());
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Writes a private file into the folder in which programs run. The database is in `data`.
    pub fn write(&self, name: &str, content: &str) {
        self.run("/bin/sh", &["-c", r#"umask 077; printf '%s\n' "$1" >"$0""#, name, content]);
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(self.programs.join(program));
        #[cfg(unix)]
        if self.folder.metadata().is_ok_and(|folder| folder.uid() == UNPRIVILEGED) {
            command.uid(UNPRIVILEGED).gid(UNPRIVILEGED);
        }
        command.current_dir(&self.folder).env("PGDATA", self.folder.join("data"));
        command.envs([("PGHOST", "127.0.0.1"), ("PGUSER", "ordu"), ("PGDATABASE", "postgres")]);
        command.env("PGPORT", self.port.to_string()).env("PGPASSWORD", &self.password);
        // On macOS, the server refuses to start without a locale.
        command.env("LC_ALL", "C");
        command
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        // Waiting closes the input.
        drop(self.janitor.as_mut().map(Child::wait));
    }
}

fn skip(reason: &str) {
    assert!(env::var_os("ORDU_NEEDS_POSTGRES").is_none(), "{reason}");
    // The test harness would hide the output of `eprintln`.
    let test = thread::current();
    drop(writeln!(io::stderr(), "SKIPPED {}: {reason}", test.name().unwrap_or("a test")));
}
