//! The command line.

use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

use clap::{Command, arg, value_parser};

use crate::NODES;

const ABOUT: &str = "\
Keeps children running on five processes through a kill, a restart, a freeze, a cut, a leave
and a kill of all processes.";

const EXIT_STATUS: &str = "Exit status: 0 if nothing was lost or duplicated, 1 if something was, 2 if the input is invalid";

/// The options, as [`Arguments::parse`] describes them.
pub(crate) struct Arguments {
    pub file: Option<PathBuf>,
    pub json: bool,
    port: Option<u16>,
    pub fast: bool,
    pub stay: bool,
}

impl Arguments {
    /// Parses the command line. Ends the program if it is invalid, or asks for help.
    pub(crate) fn parse() -> Self {
        let ports = value_parser!(u16).range(1..=i64::from(u16::MAX) - (NODES as i64 - 1));
        let command = Command::new("tour").about(ABOUT).after_help(EXIT_STATUS).args([
            arg!([FILE] "Names of the children, one per line, 1 to 512 bytes each; default: bundled names")
                .value_parser(value_parser!(PathBuf)),
            arg!(--json "Print one JSON object instead of lines"),
            arg!(--port <PORT> "Listen on PORT and the next four ports; default: any free ports")
                .value_parser(ports),
            arg!(--fast "Do not pause before each act; the tour pauses only for people at a terminal"),
            arg!(--stay "Keep the cluster and its page running after the last act, until Ctrl-C"),
        ]);
        let mut given = command.get_matches();
        Self {
            file: given.remove_one("FILE"),
            json: given.get_flag("json"),
            port: given.remove_one("port"),
            fast: given.get_flag("fast"),
            stay: given.get_flag("stay"),
        }
    }

    /// Returns the port of each node if all are free. With port 0, the system chooses one.
    pub(crate) fn ports(&self) -> Result<[u16; NODES], String> {
        let Some(first) = self.port else { return Ok([0; NODES]) };
        let ports = std::array::from_fn(|index| first + index as u16);
        for port in ports {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|why| {
                format!(
                    "port {port} cannot be used: {why}; choose another with --port, or leave it out"
                )
            })?;
        }
        Ok(ports)
    }
}
