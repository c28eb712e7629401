//! Checks that released samples stay as they are. `docs/contributing/formats.md` has the rules.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use ordu_core::wire::{PROTOCOL_MAX, PROTOCOL_MIN};
use ordu_fixtures::golden::{RELEASED, released};
use ordu_tests::{root, sources};

/// The folder of a package that holds its samples.
const GOLDEN: &str = "tests/golden";

#[test]
fn released_samples_keep_their_bytes() {
    let found = samples();
    let mut faults = Vec::new();
    for (sample, checksum) in released() {
        match found.get(&sample) {
            Some(found) if *found == checksum => {}
            Some(_) => faults.push(format!("{sample} has changed")),
            None => faults.push(format!("{sample} is missing")),
        }
    }
    assert!(
        faults.is_empty(),
        "restore these released samples, and give the changed format a new version; see \
         docs/contributing/formats.md\n{}",
        faults.join("\n")
    );
}

#[test]
fn each_sample_is_released() {
    let released = released();
    let new = samples().into_iter().filter(|(sample, _)| !released.contains_key(sample));
    let lines = Vec::from_iter(new.map(|(sample, checksum)| format!("{checksum} {sample}")));
    assert!(
        lines.is_empty(),
        "when these samples are final, add their lines to {RELEASED}:\n{}",
        lines.join("\n")
    );
}

/// Otherwise, a changed protocol could get new samples and keep its version.
#[test]
fn exactly_the_supported_protocols_have_samples() {
    let version = |sample: &str| sample.split_once("/protocol-")?.1.split('/').next()?.parse().ok();
    let mut versions: Vec<u16> = released().keys().filter_map(|sample| version(sample)).collect();
    versions.sort_unstable();
    versions.dedup();
    assert_eq!(versions, Vec::from_iter(PROTOCOL_MIN..=PROTOCOL_MAX));
}

/// When a format gets a new version, a test must go on reading the samples of the old one.
#[test]
fn a_test_names_each_sample() {
    for sample in released().keys() {
        let (package, within) = sample.split_once(&format!("/{GOLDEN}/")).unwrap();
        let name = within.rsplit('/').next().unwrap();
        let endings = [format!("\"{name}\""), format!("/{name}\"")];
        let names_it = |code: &String| endings.iter().any(|ending| code.contains(ending));
        assert!(sources(package, &["rs"]).values().any(names_it), "no test reads {sample}");
    }
}

#[test]
fn checksum_covers_the_bytes_but_not_the_descriptions() {
    let folder = tempfile::tempdir().unwrap();
    let checksum_of = |name: &str, text: &str| {
        let file = folder.path().join(name);
        fs::write(&file, text).unwrap();
        checksum(&file)
    };
    let original = checksum_of("a.txt", "01 02 old name\n03\n");
    assert_eq!(checksum_of("a.txt", "01 02 new name\n03 name\n"), original);
    for changed in ["00 02 old name\n03\n", "01 00 old name\n03\n", "01 02\n", "01 02 03\n"] {
        assert_ne!(checksum_of("a.txt", changed), original, "{changed}");
    }
    assert_ne!(checksum_of("a.sql", "01 old"), checksum_of("a.sql", "01 new"));
}

/// Returns the checksum of each sample in the repository, by its path.
fn samples() -> BTreeMap<String, String> {
    let manifests = sources("", &["toml"]).into_keys();
    let packages = manifests.filter_map(|file| Some(file.strip_suffix("/Cargo.toml")?.to_owned()));
    let mut samples = BTreeMap::new();
    for package in packages {
        for entry in entries(&root().join(package).join(GOLDEN)) {
            // A folder at this level has the samples of one version. A deeper one is one sample.
            for sample in if entry.is_dir() { entries(&entry) } else { vec![entry] } {
                let path = sample.strip_prefix(root()).unwrap().to_str().unwrap();
                samples.insert(path.replace('\\', "/"), checksum(&sample));
            }
        }
    }
    samples
}

/// Returns the sorted entries of `folder`, if it exists.
fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    let mut paths = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    paths.sort();
    paths
}

/// Hashes a file, or the names and contents of the files in a folder.
fn checksum(path: &Path) -> String {
    let content = if path.is_dir() {
        let line = |entry: &PathBuf| {
            format!("{} {}\n", checksum(entry), entry.file_name().unwrap().display())
        };
        String::from_iter(entries(path).iter().map(line)).into_bytes()
    } else if path.extension().is_some_and(|extension| extension == "txt") {
        without_descriptions(&fs::read_to_string(path).unwrap()).into_bytes()
    } else {
        fs::read(path).unwrap()
    };
    format!("{:016x}", ordu_core::internal::hash64(&content))
}

/// Keeps the words of hexadecimal digits with which each line begins.
fn without_descriptions(text: &str) -> String {
    let is_bytes = |word: &&str| word.bytes().all(|digit| digit.is_ascii_hexdigit());
    let bytes = |line: &str| Vec::from_iter(line.split(' ').take_while(is_bytes)).join(" ") + "\n";
    text.lines().map(bytes).collect()
}
