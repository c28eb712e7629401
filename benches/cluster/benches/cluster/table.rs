//! The sizes of a run, its samples, and the table in Markdown.

use std::time::Duration;

/// The number of turns of each side of a row.
pub(crate) const TURNS: usize = 5;

/// Shrinks a run, to try the program.
#[derive(Clone, Copy)]
pub(crate) struct Scale(f64);

impl Scale {
    pub(crate) fn new(factor: f64) -> Self {
        assert!(0.0 < factor, "the scale must be positive");
        Self(factor)
    }

    pub(crate) fn count(self, full: usize) -> usize {
        (full as f64 * self.0).ceil() as usize
    }

    pub(crate) fn turn(self) -> Duration {
        Duration::from_secs_f64(self.0.max(0.2))
    }
}

/// The results of the turns of one side.
#[derive(Clone, Default)]
pub(crate) struct Samples(Vec<f64>);

impl Samples {
    pub(crate) fn one(sample: f64) -> Self {
        Self(vec![sample])
    }

    pub(crate) fn push(&mut self, sample: f64) {
        self.0.push(sample);
    }

    pub(crate) fn median(&self) -> f64 {
        percentile(self.0.clone(), 50)
    }
}

/// Measures each of the `sides` [`TURNS`] times. The sides alternate, so that a change in the speed
/// of the machine affects them all.
pub(crate) async fn take_turns<S, const N: usize>(
    sides: &[S; N],
    measure: impl AsyncFn(&S) -> f64,
) -> [Samples; N] {
    let mut samples = [(); N].map(|()| Samples::default());
    for _ in 0..TURNS {
        for (side, samples) in sides.iter().zip(&mut samples) {
            samples.push(measure(side).await);
        }
    }
    samples
}

pub(crate) fn percentile(mut values: Vec<f64>, percent: usize) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() * percent / 100]
}

#[derive(Clone, Copy)]
pub(crate) enum Unit {
    Seconds,
    Bytes,
    PerSecond,
}

impl Unit {
    pub(crate) fn format(self, value: f64) -> String {
        match self {
            Self::Seconds if value < 1e-4 => format!("{:.2} µs", value * 1e6),
            Self::Seconds if value < 1.0 => format!("{:.2} ms", value * 1e3),
            Self::Seconds => format!("{value:.2} s"),
            Self::Bytes if value.abs() < 1e6 => format!("{:.0} kB", value / 1e3),
            Self::Bytes if value.abs() < 1e9 => format!("{:.0} MB", value / 1e6),
            Self::Bytes => format!("{:.0} GB", value / 1e9),
            Self::PerSecond => format!("{value:.0}/s"),
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Aim {
    RatioAtMost(f64),
    RatioAtLeast(f64),
    /// A value in the unit of the row.
    AtMost(f64),
    /// In each turn, Ordu's value exceeds the other one by at most this.
    AlwaysWithin(f64),
    /// The size must not matter. The reader judges that.
    Independent,
    None,
}

pub(crate) fn print_header() {
    println!("| row | Ordu | the other | ratio | aim |\n|---|---|---|---|---|");
}

/// Prints a row that compares Ordu with nothing else.
pub(crate) fn print_value(row: &str, value: &str, aim: &str) {
    println!("| {row} | {value} | | | {aim} |");
}

pub(crate) fn print_skipped(part: &str, server: &str) {
    print_value(part, &format!("SKIPPED: {server} is not installed"), "");
}

/// Prints a count that should be zero.
pub(crate) fn print_count(row: &str, count: usize) {
    print_value(row, &count.to_string(), &format!("none: {}", verdict(count == 0)));
}

pub(crate) fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "missed" }
}

/// Prints the medians of both sides and their ratio, with the range of the ratios of the turns.
pub(crate) fn print_row(row: &str, unit: Unit, [own, other]: [&Samples; 2], aim: Aim) {
    let ratio = own.median() / other.median();
    let ratios = Vec::from_iter(own.0.iter().zip(&other.0).map(|(own, other)| own / other));
    let lowest = ratios.iter().copied().fold(f64::INFINITY, f64::min);
    let highest = ratios.iter().copied().fold(0.0, f64::max);
    // A difference of memory can be zero or negative.
    let ratios = match own.0.iter().chain(&other.0).all(|sample| 0.0 < *sample) {
        true => format!("{ratio:.2} × ({lowest:.2} to {highest:.2})"),
        false => String::new(),
    };
    let aim = match aim {
        Aim::None => String::new(),
        Aim::RatioAtMost(most) => format!("at most {most} ×: {}", verdict(ratio <= most)),
        Aim::RatioAtLeast(least) => format!("at least {least} ×: {}", verdict(least <= ratio)),
        Aim::AtMost(most) => {
            format!("at most {}: {}", unit.format(most), verdict(own.median() <= most))
        }
        Aim::AlwaysWithin(most) => {
            let excesses = own.0.iter().zip(&other.0).map(|(own, other)| own - other);
            let worst = excesses.fold(0.0, f64::max);
            let is_met = verdict(worst <= most);
            format!("within {}, at worst {}: {is_met}", unit.format(most), unit.format(worst))
        }
        Aim::Independent => "independent of the size".to_owned(),
    };
    let own = unit.format(own.median());
    let other = unit.format(other.median());
    println!("| {row} | {own} | {other} | {ratios} | {aim} |");
}
