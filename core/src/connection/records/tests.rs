//! Tests of lanes and of encrypted records. The fuzz target checks the lengths and the order.

use alloc::vec;

use super::*;
use crate::connection::crypto::channel::Key;
use crate::connection::crypto::noise::NoiseChannel;
use crate::connection::records::fuzz::Unchecked;

/// Returns both ends of an encrypted channel.
fn channels() -> [NoiseChannel; 2] {
    let keys = [Key::new([7; 32])];
    let exchange = |dialer, entropy| NoiseChannel::new(dialer, &keys, b"test", [entropy; 32]);
    let mut a = exchange(true, 1);
    let mut b = exchange(false, 2);
    b.read_exchange(&a.write_exchange(&[])).unwrap();
    a.read_exchange(&b.write_exchange(&[])).unwrap();
    [a, b]
}

/// Returns the next record, while `control` and `bulk` are queued.
fn record(packer: &mut Packer, control: &[Blob], bulk: &[Blob], channel: &dyn Channel) -> Vec<u8> {
    let mut control = control.iter();
    let mut bulk = bulk.iter();
    let mut record = Vec::new();
    let next = |lane: Lane| match lane {
        Lane::Control => control.next().cloned(),
        Lane::Bulk => bulk.next().cloned(),
    };
    assert!(packer.pack(next, channel, &mut record));
    record
}

#[test]
fn control_waits_for_at_most_one_bulk_record() {
    let mut packer = Packer::new();
    let mut unpacker = Unpacker::new();
    let first = record(&mut packer, &[], &[vec![1; FRAME_BYTES_MAX].into()], &Unchecked);
    assert_eq!(unpacker.unpack(&first, &Unchecked).unwrap().frames, []);
    let second = record(&mut packer, &["heartbeat".into()], &[], &Unchecked);
    assert_eq!(unpacker.unpack(&second, &Unchecked).unwrap().frames, [Blob::from("heartbeat")]);
}

#[test]
fn small_frames_share_a_record() {
    let frames = |length| Vec::from_iter((0..100).map(|byte| Blob::from(vec![byte; length])));
    let control = frames(20);
    let bulk = frames(30);
    let record = record(&mut Packer::new(), &control, &bulk, &Unchecked);
    let arrived = Unpacker::new().unpack(&record, &Unchecked).unwrap().frames;
    assert_eq!(arrived, [control, bulk].concat(), "control first");
}

#[test]
fn altered_truncated_or_reflected_record_is_rejected() {
    let [a, b] = channels();
    let mut unpacker = Unpacker::new();
    let record = record(&mut Packer::new(), &["short".into()], &[vec![2; 40].into()], &a);
    let failed = Err(RecordError::DecryptionFailed);
    for bit in 8 * LENGTH_BYTES..8 * record.len() {
        let mut changed = record.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(unpacker.unpack(&changed, &b), failed, "bit {bit}");
    }
    for length in LENGTH_BYTES..record.len() {
        assert_eq!(Unpacker::record_bytes(&record[..length]), Err(record.len()));
        let mut cut = Vec::from(&record[..length]);
        cut[..LENGTH_BYTES].copy_from_slice(&((length - LENGTH_BYTES) as u16).to_be_bytes());
        assert_eq!(unpacker.unpack(&cut, &b), failed, "cut to {length}");
    }
    assert_eq!(unpacker.unpack(&record, &a), failed, "reflected");
    assert_eq!(unpacker.unpack(&record, &b).map(|unpacked| unpacked.frames.len()), Ok(2));
}

/// Nodes of other releases read these bytes.
#[test]
fn golden_pieces_and_notices_keep_their_bytes() {
    let mut packer = Packer::new();
    let both_lanes = record(&mut packer, &["c".into()], &["b".into()], &Unchecked);
    assert_eq!(both_lanes, [0, 8, 2, 0, 1, b'c', 3, 0, 1, b'b']);
    for (notice, flags) in
        [(Notice::Finished, 4), (Notice::NeedsSecond, 8), (Notice::Switched, 16), (Notice::Ack, 32)]
    {
        let mut bytes = Vec::new();
        packer.pack_notice(notice, &Unchecked, &mut bytes);
        assert_eq!(bytes, [0, 3, flags, 0, 0]);
    }
    let mut bytes = Vec::new();
    packer.pack_notice(Notice::Written(258), &Unchecked, &mut bytes);
    assert_eq!(bytes, [0, 11, 64, 0, 8, 0, 0, 0, 0, 0, 0, 1, 2]);
    let notice = Unpacker::new().unpack(&bytes, &Unchecked).unwrap().notice;
    assert_eq!(notice, Some(Notice::Written(258)));
    let first_piece = record(&mut packer, &[], &[vec![0; 1 << 16].into()], &Unchecked);
    assert_eq!(first_piece[..5], [0xff, 0xef, 1, 0xff, 0xec]);
}
