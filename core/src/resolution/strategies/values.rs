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

    /// Returns 0, 1, 2, 4, 8 and so on, in random order. A ladder exposes any tolerance in its
    /// range, because some `x` is close to both 0 and `2x` while those two are far apart.
    fn ladder(&mut self, count: usize) -> Vec<u64> {
        let mut rungs = Vec::new();
        for rung in 0..count {
            rungs.insert(self.index(rung + 1), (1 << rung) / 2);
        }
        rungs
    }

    /// Returns `count` numbers of 8 to 64 `bits`, which are equal, clustered or independent.
    pub(super) fn numbers(&mut self, count: usize, bits: usize) -> Vec<u64> {
        let center = if self.one_in(4) { 0 } else { self.number(bits) };
        let scale = self.scale(bits);
        let shape = self.index(7);
        if shape == 6 {
            let rungs = self.ladder(count).into_iter();
            let numbers = rungs.map(|rung| center.wrapping_add(rung << (scale - 1)));
            return numbers.map(|number| number & (u64::MAX >> (64 - bits))).collect();
        }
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
        match self.index(20) {
            0..5 => self.integers(count),
            5..11 => self.floats(count),
            11..14 => self.records(count),
            14 => (0..count).map(|_| self.version()).collect(),
            15 => {
                let numbers = self.numbers(count, 32).into_iter();
                numbers.map(|number| format!("{number}").into_bytes()).collect()
            }
            16 | 17 => {
                let alphabet = self.pick(&["aAbB", "0129.", "129a", "01aZ -/:"]);
                self.strings(count, alphabet.as_bytes())
            }
            18 => self.strings(count, &[0, 1, 2, 127, 128, 255]),
            _ => self.strings(count, &Vec::from_iter(0..=u8::MAX)),
        }
    }

    fn integers(&mut self, count: usize) -> Vec<Vec<u8>> {
        let width = self.pick(&[1, 2, 4, 4, 8, 8]);
        let numbers = self.numbers(count, 8 * width);
        self.encode(&numbers, width)
    }

    fn floats(&mut self, count: usize) -> Vec<Vec<u8>> {
        let mut floats = Vec::new();
        if self.one_in(3) {
            let unit = self.pick(&[1.0, 1e-3, 1e-9]);
            for number in self.numbers(count, 32) {
                let ordinary = f64::from(number as i32) * unit;
                floats.push(if self.one_in(4) { self.pick(&SPECIAL_FLOATS) } else { ordinary });
            }
        } else {
            // A full ladder spans four powers of ten, so these units leave no gaps.
            let unit = self.pick(&[5e-17, 5e-13, 5e-9, 5e-9, 5e-5, 0.5]);
            floats.extend(self.ladder(count).into_iter().map(|rung| rung as f64 * unit));
        }
        let width = self.pick(&[4, 8, 8]);
        let bits =
            |float: f64| if width == 4 { (float as f32).to_bits().into() } else { float.to_bits() };
        self.encode(&Vec::from_iter(floats.into_iter().map(bits)), width)
    }

    /// Returns records of two fields: a number or one of three UUIDs, and then another number.
    fn records(&mut self, count: usize) -> Vec<Vec<u8>> {
        let keys = if self.one_in(2) {
            self.integers(count)
        } else {
            (0..count).map(|_| Vec::from([self.pick(&[0, 1, u8::MAX]); 16])).collect()
        };
        let fields = keys.into_iter().zip(self.integers(count));
        fields.map(|(key, number)| [key, number].concat()).collect()
    }

    /// Returns a version such as `1.10.2-rc1`, whose order as text differs from its numeric order.
    fn version(&mut self) -> Vec<u8> {
        let [major, minor] = [(); 2].map(|()| self.pick(&[0, 1, 1, 2, 9, 10]));
        let rest = self.pick(&["", ".0", ".2", ".10", ".2-rc1"]);
        format!("{major}.{minor}{rest}").into_bytes()
    }

    /// Encodes each number in `width` bytes, all in the same byte order.
    fn encode(&mut self, numbers: &[u64], width: usize) -> Vec<Vec<u8>> {
        if self.one_in(2) {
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
