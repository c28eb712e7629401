//! Samples of the encodings that releases have used.

#[cfg(feature = "entities")]
mod entities;

use std::fmt::{self, Write as _};
use std::marker::PhantomData;
use std::path::PathBuf;
use std::{fs, io};

use ordu_core::NodeId;

use crate::builder::sandbox::idle_node;
#[cfg(not(feature = "entities"))]
use crate::builder::sandbox::unpack_state;
use crate::call::Call;
use crate::encoding::message::Message;
use crate::encoding::parts::digest;
use crate::encoding::{Data, encode};
#[cfg(feature = "entities")]
use crate::entity::testing::rows::unpack_state;
use crate::node::Node;
use crate::process::method::{TrialDecoder, read};
use crate::process::state::fields_of;
use crate::process::{Actor, Process};

const BLESS: &str = "ORDU_BLESS";

/// Checks that the present types of `P` can read what its earlier releases have written.
///
/// A file in your repository has a line for each encoding that a sample has ever had. Give a sample
/// of each state, argument, call and reply that differs in its shape, such as one for each variant.
/// If a sample has a new encoding, [`check`](Self::check) fails. With the variable `ORDU_BLESS` it
/// adds the line instead. Delete a line once no node and no store can have that encoding.
///
/// ```no_run
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Cart { items: Vec<String> }
/// # #[ordu::process(kind = "cart")]
/// # impl Cart { fn add(&mut self, item: String) -> usize { 1 } }
/// ordu::test::Samples::<Cart>::new("samples/cart.txt")
///     .state(&Cart { items: vec!["tea".into()] })
///     .call(|cart| cart.add("tea".into()), &1)
///     .check()?;
/// # Ok::<(), ordu::test::SampleError>(())
/// ```
#[must_use = "nothing is checked before `check`"]
pub struct Samples<P> {
    path: PathBuf,
    node: Node,
    present: Vec<Result<Specimen, String>>,
    /// The jobs of `P`, from its first sample of a job.
    jobs: Vec<(&'static str, TrialDecoder)>,
    kind: PhantomData<fn() -> P>,
}

/// A line of the file.
struct Specimen {
    /// `state`, `args`, `call`, `reply` or `job`.
    sort: String,
    /// The name of the method or the job, or else the version of the kind.
    name: String,
    bytes: Vec<u8>,
}

/// Why [`Samples::check`] fails. `Debug` prints the same text as `Display`.
#[derive(Clone, Eq, PartialEq, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct SampleError {
    path: PathBuf,
    reason: String,
}

impl<P: Actor> Samples<P> {
    /// Uses the file at `path`. In a test, a relative path begins in the folder of its package.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let node = idle_node(&NodeId::new("test").expect("valid name"), None);
        Self { path: path.into(), node, present: Vec::new(), jobs: Vec::new(), kind: PhantomData }
    }

    /// Adds a state, as a move passes it on and as a store keeps it.
    pub fn state(self, state: &P) -> Self {
        let packed = P::STATE.ok_or_else(|| "the kind is stateless".to_owned()).and_then(|codec| {
            let encoded = codec.encode(state).map_err(|error| error.to_string())?;
            Ok(codec.pack(&self.node, state, encoded).to_vec())
        });
        self.add("state", &format!("v{}", P::VERSION), packed)
    }

    /// Adds the arguments of a child, which the cluster keeps until the child ends.
    pub fn args(self, args: &P::Args) -> Self
    where
        P: Process,
    {
        self.add(
            "args",
            &format!("v{}", P::VERSION),
            encode(args).map_err(|error| error.to_string()),
        )
    }

    /// Adds a call to a process, and its reply. Old nodes send both.
    pub fn call<R: Data>(self, call: impl FnOnce(&P::Handle) -> Call<R>, reply: &R) -> Self
    where
        P: Process,
    {
        let handle = self.node.supervisor("default").get::<P>("sample");
        self.add_call(&call(&handle).into_message(), reply)
    }

    fn add_call(self, message: &Message, reply: &impl Data) -> Self {
        let reply = encode(reply).map_err(|error| error.to_string());
        self.add_arguments("call", message).add("reply", message.method(), reply)
    }

    fn add_arguments(self, sort: &str, message: &Message) -> Self {
        let message = match message.encode() {
            Ok(bytes) => Message::Encoded(bytes),
            Err(error) => return self.add(sort, "", Err(error.to_string())),
        };
        let header = message.header().filter(|((kind, _), _)| *kind == P::KIND);
        let Some(((_, method), offset)) = header else {
            return self.add(sort, "", Err(format!("a {sort} must use the given handle")));
        };
        self.add(sort, method, Ok(message.bytes()[offset..].to_vec()))
    }

    fn add(mut self, sort: &str, name: &str, bytes: Result<Vec<u8>, String>) -> Self {
        let sort = sort.into();
        let name = name.into();
        self.present.push(bytes.map(|bytes| Specimen { sort, name, bytes }));
        self
    }

    /// Decodes each line of the file by the present types, and looks for new encodings.
    ///
    /// # Errors
    ///
    /// Fails if a line cannot be read, if a sample has no line yet, or on an error of the file.
    pub fn check(self) -> Result<(), SampleError> {
        let may_add = std::env::var_os(BLESS).is_some();
        self.compare(may_add).map_err(|reason| SampleError { path: self.path, reason })
    }

    fn compare(&self, may_add: bool) -> Result<(), String> {
        let mut text = match fs::read_to_string(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text.map_err(|error| error.to_string())?,
        };
        let mut known = Vec::new();
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
            let sample = Specimen::parse(line).ok_or(format!("line {number} is damaged"))?;
            self.read(&sample).map_err(|error| format!("line {number}: {error}"))?;
            known.push(sample.identity());
        }
        let length = text.len();
        for sample in &self.present {
            let sample = sample.as_ref().map_err(Clone::clone)?;
            self.read(sample)?;
            if known.contains(&sample.identity()) {
                continue;
            }
            let Specimen { sort, name, bytes } = sample;
            if !may_add {
                let advice = format!("run the test with {BLESS}=1, and commit the file");
                return Err(format!("the {sort} `{name}` has a new encoding; {advice}"));
            }
            known.push(sample.identity());
            text += if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
            text += &format!("{sort} {name} ");
            bytes.iter().for_each(|byte| _ = write!(text, "{byte:02x}"));
            text.push('\n');
        }
        let write = || {
            self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(&self.path, &text)
        };
        if text.len() == length { Ok(()) } else { write().map_err(|error| error.to_string()) }
    }

    fn read(&self, Specimen { sort, name, bytes }: &Specimen) -> Result<(), String> {
        let method = P::METHODS.iter().find(|method| method.name == name);
        let method = method.ok_or_else(|| "the method is gone".to_owned());
        let decode =
            |read: TrialDecoder| read(&self.node, bytes).map_err(|error| error.to_string());
        let result = match sort.as_str() {
            "state" => unpack_state::<P>(&self.node, bytes).map(drop),
            "args" => decode(read::<P::Args>),
            "call" => method.and_then(|method| decode(method.read_arguments)),
            "reply" => method.and_then(|method| decode(method.read_reply)),
            "job" => match self.jobs.iter().find(|(job, _)| job == name) {
                Some((_, read)) => decode(*read),
                None => Err("the job is gone, or has no sample".to_owned()),
            },
            _ => Err("this sort of sample is unknown".to_owned()),
        };
        result
            .map_err(|error| format!("the present types cannot read the {sort} `{name}`: {error}"))
    }
}

impl Specimen {
    fn parse(line: &str) -> Option<Self> {
        let ((sort, name), digits) = line
            .trim()
            .rsplit_once(' ')
            .and_then(|halves| Some((halves.0.split_once(' ')?, halves.1)))?;
        let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes = (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        Some(Self { sort: sort.into(), name: name.into(), bytes })
    }

    /// Ignores the order within collections, which varies in a hash map. The bytes must be valid.
    fn identity(&self) -> (String, String, u64) {
        let fields = fields_of(&self.bytes).filter(|_| self.sort == "state");
        (self.sort.clone(), self.name.clone(), digest(fields.as_deref().unwrap_or(&self.bytes)))
    }
}

impl<P> fmt::Debug for Samples<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Samples").field("path", &self.path).finish_non_exhaustive()
    }
}

impl fmt::Debug for SampleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    macro_rules! release {
        ($name:ident, [$($field:tt)*], $($method:tt)*) => {
            #[derive(Default, Serialize, Deserialize)]
            struct $name { count: u8, $($field)* }

            #[ordu::process(kind = "cart")]
            impl $name { $($method)* }
        };
    }

    release! { First, [], fn add(&self, _more: u8) -> u8 { 0 } }
    release! { Compatible, [#[serde(default)] new: u8], fn add(&self, _more: u16) -> u16 { 0 } }
    release! { NewField, [new: u8], fn add(&self, _more: u8) -> u8 { 0 } }
    release! { NewParameter, [], fn add(&self, _more: u8, _new: u8) -> u8 { 0 } }
    release! { NewReply, [], fn add(&self, _more: u8) -> bool { true } }
    release! { Renamed, [], fn put(&self, _more: u8) -> u8 { 0 } }

    macro_rules! order {
        ($name:ident, $argument:ty, $result:ty) => {
            #[derive(Default, Serialize, Deserialize)]
            struct $name;

            #[ordu::entity(kind = "order")]
            impl $name {
                #[ordu(job)]
                async fn charge(_cents: $argument) -> ordu::JobResult<$result> {
                    Ok(Default::default())
                }

                #[ordu(reply)]
                fn charged(&mut self, _outcome: ordu::JobOutcome<$result>) {}
            }
        };
    }

    order! { Order, u8, u8 }
    order! { NewArgument, bool, u8 }
    order! { NewOutcome, u8, bool }

    #[test]
    fn later_releases_must_read_stored_jobs_and_their_outcomes() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("order.txt");
        let first = Samples::<Order>::new(&path).job(|order| order.charge(5));
        first.reply_to(|order| order.charged(), &ordu::JobOutcome::Done(7)).compare(true).unwrap();

        let next = Samples::<NewArgument>::new(&path).job(|order| order.charge(true));
        assert!(next.compare(true).unwrap_err().contains("cannot read the job `charge`"));
        let next = Samples::<NewOutcome>::new(&path).job(|order| order.charge(5));
        assert!(next.compare(true).unwrap_err().contains("cannot read the call `charged`"));
    }

    #[test]
    fn later_releases_must_read_each_kept_encoding() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("samples/cart.txt");
        let first = Samples::<First>::new(&path).state(&First::default()).args(&());
        let first = first.call(|cart| cart.add(1), &2);
        assert!(first.compare(false).unwrap_err().contains("run the test with ORDU_BLESS=1"));
        assert_eq!((first.compare(true), first.compare(false)), (Ok(()), Ok(())));

        let second = Samples::<Compatible>::new(&path).state(&Compatible::default());
        let error = second.compare(false).unwrap_err();
        assert!(error.starts_with("the state `v1` has a new encoding"), "{error}");
        assert_eq!(second.compare(true), Ok(()));
        assert_eq!(fs::read_to_string(&path).unwrap().lines().count(), 5);

        for (result, line, reason) in [
            (Samples::<NewField>::new(&path).compare(true), 1, "missing field `new`"),
            (Samples::<NewParameter>::new(&path).compare(true), 3, "missing field `new`"),
            (Samples::<NewReply>::new(&path).compare(true), 4, "the reply `add`"),
            (Samples::<Renamed>::new(&path).compare(true), 3, "the method is gone"),
        ] {
            let error = result.unwrap_err();
            let line = format!("line {line}: ");
            assert!(error.starts_with(&line) && error.contains(reason), "{error}");
        }
        for damaged in ["state v1 8", "state v1 zz", "state", "call add 82", "song v1 00"] {
            fs::write(&path, damaged).unwrap();
            assert!(first.compare(true).unwrap_err().starts_with("line 1"), "{damaged}");
        }
    }
}
