//! Generates the values that one field has in all claims of a conflict.

#![allow(clippy::arithmetic_side_effects, reason = "bit counts are between 1 and 64")]

use alloc::format;
use alloc::vec::Vec;

use crate::resolution::Precedence;
use crate::types::Random;
use crate::types::limits::PRECEDENCE_BYTES_MAX;

const SPECIAL_FLOATS: [f64; 6] = [f64::NAN, -f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 0.0, -0.0];

pub(super) struct Generator(Random);

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self(Random::new(seed))
    }

    pub(super) fn index(&mut self, len: usize) -> usize {
        self.0.below(len as u64) as usize
    }

    pub(super) fn one_in(&mut self, cases: usize) -> bool {
        self.index(cases) == 0
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())].clone()
    }

    fn uniform(&mut self, bits: usize) -> u64 {
        self.0.draw() >> (64 - bits)
    }

    /// Returns a number of bits from 1 to `bits`. Small scales are more likely, because most
    /// thresholds that people choose are small.
    fn scale(&mut self, bits: usize) -> usize {
        1 + self.index(bits).min(self.index(bits))
    }

    /// Returns a number of any magnitude, or one next to a boundary. The caller truncates it to
    /// `bits`, so the neighbors of zero include the maximum.
    fn number(&mut self, bits: usize) -> u64 {
        let boundary = match self.index(8) {
            0 => 0,
            1 => 1 << (bits - 1),
            2 => 1 << self.index(bits),
            3 => 10_u64.pow(self.scale(bits * 3 / 10) as u32),
            4 | 5 => return self.uniform(bits),
            _ => {
                let scale = self.scale(bits);
                return self.uniform(scale);
            }
        };
        boundary.wrapping_add_signed(self.pick(&[-1, 0, 0, 1]))
    }

    /// Returns `count` numbers of 8 to 64 `bits`, which are equal, clustered or independent.
    pub(super) fn numbers(&mut self, count: usize, bits: usize) -> Vec<u64> {
        let center = if self.one_in(4) { 0 } else { self.number(bits) };
        let scale = self.scale(bits);
        let shape = self.index(6);
        let mut numbers = Vec::new();
        for _ in 0..count {
            let number = match shape {
                0 => center,
                // Ties and outliers take a rule with several criteria through all its branches.
                _ if !numbers.is_empty() && self.one_in(8) => self.pick(&numbers),
                _ if self.one_in(8) => self.number(bits),
                1 => self.uniform(scale),
                2 | 3 => center.wrapping_add(self.uniform(scale)).wrapping_sub(1 << (scale - 1)),
                4 => {
                    let scale = self.scale(bits);
                    center.wrapping_add(self.uniform(scale))
                }
                _ => self.number(bits),
            };
            numbers.push(number & (u64::MAX >> (64 - bits)));
        }
        numbers
    }

    /// Returns `count` precedences. Most have the same format, as they do in an application. Some
    /// are empty, which is the default, or have a second format, as after an upgrade.
    pub(super) fn precedences(&mut self, count: usize) -> Vec<Precedence> {
        let usual = self.of_one_format(count);
        let unusual = self.of_one_format(count);
        let choose = |(usual, unusual)| {
            let bytes = match self.index(12) {
                0 => Vec::new(),
                1 => unusual,
                _ => usual,
            };
            Precedence::new(bytes).expect("no format exceeds the limit")
        };
        usual.into_iter().zip(unusual).map(choose).collect()
    }

    fn of_one_format(&mut self, count: usize) -> Vec<Vec<u8>> {
        match self.index(12) {
            0..4 => self.integers(count),
            4 | 5 => self.floats(count),
            6 => {
                let records = self.integers(count).into_iter().zip(self.integers(count));
                records.map(|(first, second)| [first, second].concat()).collect()
            }
            7 => {
                let numbers = self.numbers(count, 32).into_iter();
                numbers.map(|number| format!("{number}").into_bytes()).collect()
            }
            8 | 9 => {
                let alphabet = self.pick(&["aAbB", "0129.", "129a", "01aZ -/:"]);
                self.strings(count, alphabet.as_bytes())
            }
            10 => self.strings(count, &[0, 1, 2, 127, 128, 255]),
            _ => self.strings(count, &Vec::from_iter(0..=u8::MAX)),
        }
    }

    fn integers(&mut self, count: usize) -> Vec<Vec<u8>> {
        let width = self.pick(&[1, 2, 4, 4, 8, 8]);
        let numbers = self.numbers(count, 8 * width);
        self.encode(&numbers, width)
    }

    fn floats(&mut self, count: usize) -> Vec<Vec<u8>> {
        let width = self.pick(&[4, 8]);
        let unit = self.pick(&[1.0, 1e-3, 1e-9, 1e-18]);
        let mut numbers = self.numbers(count, 32);
        for number in &mut numbers {
            let ordinary = f64::from(*number as i32) * unit;
            let float = if self.one_in(6) { self.pick(&SPECIAL_FLOATS) } else { ordinary };
            *number = if width == 4 { (float as f32).to_bits().into() } else { float.to_bits() };
        }
        self.encode(&numbers, width)
    }

    /// Encodes each number in `width` bytes, all in the same byte order.
    fn encode(&mut self, numbers: &[u64], width: usize) -> Vec<Vec<u8>> {
        if self.one_in(3) {
            numbers.iter().map(|number| number.to_le_bytes()[..width].to_vec()).collect()
        } else {
            numbers.iter().map(|number| number.to_be_bytes()[8 - width..].to_vec()).collect()
        }
    }

    /// Returns strings that are short, or that differ only after a common prefix.
    fn strings(&mut self, count: usize, alphabet: &[u8]) -> Vec<Vec<u8>> {
        let suffix_max = self.pick(&[2, 4, 4, 16, PRECEDENCE_BYTES_MAX]);
        let prefix_max = if self.one_in(3) { PRECEDENCE_BYTES_MAX - suffix_max } else { 0 };
        let prefix = self.string(prefix_max, alphabet);
        (0..count).map(|_| [prefix.clone(), self.string(suffix_max, alphabet)].concat()).collect()
    }

    fn string(&mut self, len_max: usize, alphabet: &[u8]) -> Vec<u8> {
        (0..self.index(len_max + 1)).map(|_| self.pick(alphabet)).collect()
    }
}
