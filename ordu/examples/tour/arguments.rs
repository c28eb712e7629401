//! The command line.

use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

use crate::NODES;

pub(crate) const HELP: &str = "\
Keeps children and entities on five processes through a kill, a restart, a freeze, a cut, a leave
and a kill of all processes.

usage: tour [--json] [--port PORT] [--fast] [--stay] [--dumps DIR] [FILE]

  FILE         names of the children, one per line, 1 to 512 bytes each; default: 5,000 names
  --json       print one JSON object instead of lines
  --port PORT  listen on PORT and the next four ports; default: any free ports
  --fast       do not pause before each act; the tour pauses only for people at a terminal
  --stay       keep the cluster and its page running after the last act, until Ctrl-C
  --dumps DIR  write a flight dump of each remaining node into DIR before the last act

exit status: 0 if nothing was lost or duplicated, 1 if something was, 2 if the input is invalid
";

/// The parsed command line.
#[derive(Debug, Default, Eq, PartialEq)]
pub(crate) struct Arguments {
    /// The file with the names. Default: the bundled names.
    pub file: Option<PathBuf>,
    /// Whether to print JSON instead of text.
    pub json: bool,
    /// The port of the first node. Default: any free ports.
    pub port: Option<u16>,
    /// Whether to omit the pauses before the acts.
    pub fast: bool,
    /// Whether to keep the cluster running after the last act.
    pub stay: bool,
    /// The directory for flight dumps. Default: the nodes record nothing.
    pub dumps: Option<PathBuf>,
    /// Whether to print the help and exit.
    pub help: bool,
}

impl Arguments {
    /// Parses the command line, without the program's name.
    ///
    /// # Errors
    ///
    /// Returns the first invalid argument.
    pub(crate) fn read(words: impl Iterator<Item = OsString>) -> Result<Self, ArgumentsError> {
        let mut arguments = Self::default();
        let mut words = words.peekable();
        while let Some(word) = words.next() {
            match word.to_str() {
                Some("--json") => arguments.json = true,
                Some("--fast") => arguments.fast = true,
                Some("--stay") => arguments.stay = true,
                Some("--dumps") => {
                    let directory = words.next().ok_or(ArgumentsError::NoDirectory)?;
                    arguments.dumps = Some(directory.into());
                }
                Some("--help" | "-h") => arguments.help = true,
                Some("--port") => {
                    let port = words.next().unwrap_or_default();
                    arguments.port = Some(read_port(&port)?);
                }
                Some(unknown) if unknown.starts_with('-') => {
                    return Err(ArgumentsError::UnknownOption { word });
                }
                _ if arguments.file.is_some() => {
                    return Err(ArgumentsError::MultipleFiles { word });
                }
                _ => arguments.file = Some(PathBuf::from(word)),
            }
        }
        Ok(arguments)
    }

    /// Returns the port of each node after a check that it is free. With port 0, the system chooses
    /// one.
    ///
    /// # Errors
    ///
    /// Returns the first port that cannot be used.
    pub(crate) fn ports(&self) -> Result<[u16; NODES], ArgumentsError> {
        let mut ports = [0; NODES];
        let Some(first) = self.port else { return Ok(ports) };
        for (port, number) in ports.iter_mut().zip(first..) {
            match TcpListener::bind((Ipv4Addr::LOCALHOST, number)) {
                Ok(_) => *port = number,
                Err(error) => {
                    return Err(ArgumentsError::PortTaken {
                        port: number,
                        reason: error.to_string(),
                    });
                }
            }
        }
        Ok(ports)
    }
}

fn read_port(word: &OsString) -> Result<u16, ArgumentsError> {
    let last = u16::MAX - (NODES as u16 - 1);
    let port = word.to_str().and_then(|word| word.parse().ok());
    port.filter(|port| (1..=last).contains(port))
        .ok_or_else(|| ArgumentsError::InvalidPort { word: word.clone(), last })
}

/// An invalid command line.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum ArgumentsError {
    #[error("unknown option {word:?}; see --help")]
    UnknownOption { word: OsString },
    #[error("unexpected argument {word:?}; only one file of names is allowed")]
    MultipleFiles { word: OsString },
    #[error("--dumps takes a directory")]
    NoDirectory,
    /// The port is not a number in the valid range.
    #[error("--port takes a number from 1 to {last}, not {word:?}")]
    InvalidPort { word: OsString, last: u16 },
    /// The node cannot listen on the port.
    #[error("port {port} cannot be used: {reason}; choose another with --port, or leave it out")]
    PortTaken { port: u16, reason: String },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(words: &[&str]) -> Result<Arguments, ArgumentsError> {
        Arguments::read(words.iter().map(OsString::from))
    }

    #[test]
    fn all_arguments_are_optional() {
        assert_eq!(read(&[]), Ok(Arguments::default()));
        assert_eq!(Arguments::default().ports(), Ok([0; NODES]));
    }

    #[test]
    fn file_and_options_come_in_any_order() {
        let (file, port) = (Some("names".into()), Some(7000));
        let all = Arguments { file, json: true, port, ..Arguments::default() };
        assert_eq!(read(&["names", "--json", "--port", "7000"]).as_ref(), Ok(&all));
        assert_eq!(read(&["--port", "7000", "--json", "names"]).as_ref(), Ok(&all));
    }

    #[test]
    fn invalid_arguments_are_reported() {
        let refusal = |words: &[&str]| read(words).unwrap_err().to_string();
        assert!(refusal(&["--jsno"]).contains("--jsno"));
        assert!(refusal(&["--dumps"]).contains("directory"));
        assert!(refusal(&["a", "b"]).contains("\"b\""));
        for port in [&["--port"][..], &["--port", "0"], &["--port", "65532"], &["--port", "x"]] {
            assert!(refusal(port).starts_with("--port takes a number from 1 to 65531"));
        }
    }

    #[test]
    fn used_port_is_reported() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let arguments = Arguments { port: Some(port), ..Arguments::default() };
        let error = arguments.ports().unwrap_err();
        assert!(error.to_string().starts_with(&format!("port {port} cannot be used")), "{error}");
    }
}
