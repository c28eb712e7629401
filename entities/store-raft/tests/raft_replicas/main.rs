//! The store with real nodes. Time is virtual, and so are the disks unless a test needs files.

#![cfg(test)]

mod cluster;
mod damage;
mod erasure;
mod faults;
mod files;
mod kills;
mod losses;
mod program;
mod raw;
mod sickness;
mod space;
