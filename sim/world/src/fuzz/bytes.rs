//! Reads numbers and durations from the input of a fuzz target.

use std::time::Duration;

/// Bytes that are read from the front; zeros follow after the end.
pub(super) struct Bytes<'b>(&'b [u8]);

impl<'b> Bytes<'b> {
    pub(super) fn new(bytes: &'b [u8]) -> Self {
        Self(bytes)
    }

    /// Calls `step` with the first byte of each of at most `most` steps, and the bytes after it.
    pub(super) fn for_each_step(&mut self, most: usize, mut step: impl FnMut(u8, &mut Self)) {
        for _ in 0..most {
            let Some(first) = self.next() else { break };
            step(first, self);
        }
    }

    /// Returns one of `items`, or `None` if there is none. Reads nothing in that case.
    pub(super) fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        (!items.is_empty()).then(|| items[self.below(items.len())].clone())
    }

    pub(super) fn rest(&self) -> &'b [u8] {
        self.0
    }

    fn next(&mut self) -> Option<u8> {
        self.take(1).first().copied()
    }

    pub(super) fn byte(&mut self) -> u8 {
        self.next().unwrap_or_default()
    }

    /// Returns a number below `end`, which must not be zero.
    pub(super) fn below(&mut self, end: usize) -> usize {
        usize::from(u16::from_le_bytes([self.byte(), self.byte()])) % end
    }

    pub(super) fn number(&mut self) -> u64 {
        u64::from_le_bytes(std::array::from_fn(|_| self.byte()))
    }

    /// Returns a number that is small, near the maximum, a power of two, or arbitrary.
    pub(super) fn boundary_number(&mut self) -> u64 {
        match self.byte() {
            small @ 0..=127 => u64::from(small),
            high @ 128..=159 => u64::MAX - u64::from(high - 128),
            power @ 160..=223 => 1 << (power - 160),
            224..=255 => self.number(),
        }
    }

    /// Returns a duration that is short, usual, extreme, or arbitrary.
    pub(super) fn duration(&mut self, usual: Duration) -> Duration {
        match self.byte() {
            0..=63 => usual,
            64..=127 => usual.saturating_mul(u32::from(self.byte())) / 16,
            128..=159 => Duration::from_micros(u64::from(self.byte())),
            160..=191 => Duration::from_millis(u64::from(self.byte())),
            192..=207 => Duration::MAX / (u32::from(self.byte()) + 1),
            208..=223 => Duration::new(self.boundary_number(), 0),
            224..=255 => Duration::from_micros(self.boundary_number()),
        }
    }

    /// Returns a limit: `max`, which is also the default, a small number, one more, or any.
    pub(super) fn limit(&mut self, max: usize) -> usize {
        match self.byte() {
            0..=127 => max,
            tight @ 128..=191 => usize::from(tight - 128),
            192..=223 => max + 1,
            224..=255 => usize::try_from(self.boundary_number()).unwrap_or(usize::MAX),
        }
    }

    pub(super) fn text(&mut self) -> String {
        let length = usize::from(self.byte() % 32);
        String::from_utf8_lossy(self.take(length)).into_owned()
    }

    pub(super) fn take(&mut self, length: usize) -> &'b [u8] {
        let (taken, rest) = self.0.split_at(length.min(self.0.len()));
        self.0 = rest;
        taken
    }
}
