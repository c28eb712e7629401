//! Lays out a scene, and writes it as SVG.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use ordu_core::Time;
use ordu_core::internal::Sort as _;

use crate::base::host::Host;
use crate::kit::history::rough_seconds;
use crate::kit::outage::{Outage, Sort};
use crate::kit::timeline::scale::Scale;
use crate::kit::timeline::scene::{Arrow, ArrowSort, Mark, MarkSort, Place, SUBJECTS_MAX, Scene};

const STYLE: &str = include_str!("style.css");
const WIDTH: f64 = 960.0;
const MARGIN: f64 = 16.0;
/// Where the time axis begins, after the names of the rows.
const LEFT: f64 = 60.0;
const RIGHT: f64 = WIDTH - MARGIN;
const LINE_HEIGHT: f64 = 17.0;
/// The room above the bars of a row, for the labels of its outages.
const ROW_HEAD: f64 = 8.0;
/// The height of a bar with the label above it.
const LANE_HEIGHT: f64 = 32.0;
const BAR_HEIGHT: f64 = 12.0;
/// The room below the bars of a row, for its failed calls and the label of a shaded outage.
const ROW_FOOT: f64 = 16.0;
/// The height of a fault that is drawn as a strip, with its label.
const STRIP_HEIGHT: f64 = 16.0;
/// The average width of a character of a label. The viewer chooses the font, so this is a guess.
const CHAR_WIDTH: f64 = 6.4;
const BOLD_FACTOR: f64 = 1.15;
/// How much further the arrows of each subject bend than those of the one before.
const BEND: f64 = 14.0;
const LABEL_CHARS_MAX: usize = 48;
const CLAIM_CHARS_PER_LINE: usize = 140;
const CLAIM_LINES_MAX: usize = 3;

/// Appends a line to the picture.
macro_rules! svg {
    ($canvas:expr, $($text:tt)*) => {
        writeln!($canvas.body, $($text)*).expect("writing to a string succeeds")
    };
}

/// A machine, or the faults that concern all machines.
struct Row {
    top: f64,
    lanes: usize,
    /// The sorts of outages that get a strip, from the top.
    strips: Vec<Sort>,
}

struct Canvas<'a> {
    scene: &'a Scene<'a>,
    scale: Scale,
    rows: BTreeMap<Option<Host>, Row>,
    /// The top of each bar.
    bar_tops: Vec<f64>,
    top: f64,
    bottom: f64,
    body: String,
    /// The labels, which are drawn last, and the boxes that they cover.
    labels: String,
    covered: Vec<[f64; 4]>,
    /// The classes of the shapes that need an entry in the legend.
    used: BTreeSet<&'static str>,
}

pub(super) fn draw(scene: &Scene<'_>, title: &str, claim: &str) -> String {
    let claim = wrap(claim);
    let mut canvas = Canvas::new(scene, 62.0 + LINE_HEIGHT * claim.len() as f64);
    svg!(canvas, "<text class='title' x='{MARGIN}' y='26'>{}</text>", escape(title));
    for (place, line) in claim.iter().enumerate() {
        let y = 46.0 + LINE_HEIGHT * place as f64;
        svg!(canvas, "<text class='claim' x='{MARGIN}' y='{y}'>{}</text>", escape(line));
    }
    canvas.draw_rows();
    canvas.draw_outages();
    canvas.draw_bars();
    canvas.draw_marks();
    scene.arrows.iter().for_each(|arrow| canvas.draw_arrow(arrow));
    canvas.draw_failure();
    canvas.add_labels();
    let height = canvas.draw_legend() + MARGIN;
    let Canvas { body, labels, .. } = canvas;
    let heads = String::from_iter((0..SUBJECTS_MAX).map(|subject| {
        format!(
            "<marker id='h{subject}' viewBox='0 0 8 8' refX='7' refY='4' markerWidth='5' \
             markerHeight='5' orient='auto'><path class='s{subject}' d='M0 0L8 4L0 8z'/></marker>\n"
        )
    }));
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height:.0}' \
         viewBox='0 0 {WIDTH} {height:.0}' role='img'>\n<title>{}</title>\n\
         <style>\n{STYLE}</style>\n{heads}\
         <rect class='paper' width='100%' height='100%'/>\n{body}{labels}</svg>\n",
        escape(title)
    )
}

/// Layout.
impl<'a> Canvas<'a> {
    fn new(scene: &'a Scene<'a>, top: f64) -> Self {
        let mut canvas = Self {
            scene,
            scale: Scale::new(scene.key_times().into_iter(), (LEFT, RIGHT)),
            rows: BTreeMap::new(),
            bar_tops: vec![0.0; scene.bars.len()],
            top,
            bottom: top,
            body: String::new(),
            labels: String::new(),
            covered: Vec::new(),
            used: BTreeSet::new(),
        };
        let mut hosts = BTreeSet::from_iter(scene.hosts.iter().copied());
        hosts.extend(scene.outages.iter().filter_map(|outage| outage.host));
        hosts.into_iter().for_each(|host| canvas.add_row(Some(host)));
        if canvas.outages().into_iter().any(|outage| outage.host.is_none()) {
            canvas.add_row(None);
        }
        canvas
    }

    /// Adds a row with a lane for each subject that it runs.
    fn add_row(&mut self, host: Option<Host>) {
        let top = self.bottom;
        let bars = self.scene.bars.iter().enumerate();
        let bars =
            bars.filter(|(_, bar)| Some(bar.host) == host && self.is_visible(bar.from, bar.to));
        let bars = Vec::from_iter(bars);
        let subjects = BTreeSet::from_iter(bars.iter().map(|(_, bar)| bar.subject));
        for (place, bar) in bars {
            let lane = subjects.range(..bar.subject).count() as f64;
            self.bar_tops[place] = top + ROW_HEAD + LANE_HEIGHT * (lane + 1.0) - BAR_HEIGHT - 6.0;
        }
        let own = self
            .outages()
            .into_iter()
            .filter(|outage| outage.host == host && shade(outage).is_none());
        let strips = Vec::from_iter(BTreeSet::from_iter(own.map(|outage| outage.sort)));
        let row = Row { top, lanes: subjects.len(), strips };
        self.bottom += row.height();
        self.rows.insert(host, row);
    }

    fn is_visible(&self, from: Time, to: Option<Time>) -> bool {
        self.scale.shows(from) || self.scale.x(from) < self.scale.x(to)
    }

    fn outages(&self) -> Vec<&'a Outage> {
        self.scene.outages.iter().filter(|outage| self.is_visible(outage.from, outage.to)).collect()
    }

    fn position(&self, mark: &Mark) -> (f64, f64) {
        let y = match mark.place {
            Place::Bar(bar) => self.bar_tops[bar] + BAR_HEIGHT / 2.0,
            Place::Machine(host) => self.rows[&Some(host)].lanes_bottom() + 1.0,
        };
        (self.scale.x(mark.at), y)
    }

    /// Writes `text` at the first of `places` where it covers no other label. Each place is the
    /// left end of the baseline.
    fn label(&mut self, class: &str, text: &str, places: &[(f64, f64)]) {
        let text = shortened(text, LABEL_CHARS_MAX);
        let width = width_of(&text) * if class == "alarm" { BOLD_FACTOR } else { 1.0 };
        let as_box = |(x, y): &(f64, f64)| {
            let x = x.min(RIGHT - width).max(LEFT + 2.0);
            [x, y - 10.0, x + width, y + 2.0]
        };
        let is_free = |new: &[f64; 4]| {
            let overlaps = |old: &[f64; 4]| {
                new[0] < old[2] && old[0] < new[2] && new[1] < old[3] && old[1] < new[3]
            };
            !self.covered.iter().any(overlaps)
        };
        let Some(free @ [x, _, _, bottom]) = places.iter().map(as_box).find(is_free) else {
            return;
        };
        self.covered.push(free);
        let (y, text) = (bottom - 2.0, escape(&text));
        self.labels +=
            &format!("<text class='label {class}' x='{x:.1}' y='{y:.1}'>{text}</text>\n");
    }
}

impl Row {
    fn lanes_bottom(&self) -> f64 {
        self.top + ROW_HEAD + LANE_HEIGHT * self.lanes as f64
    }

    fn height(&self) -> f64 {
        self.lanes_bottom() - self.top + ROW_FOOT + STRIP_HEIGHT * self.strips.len() as f64
    }

    /// Returns the baseline of the label of `outage`.
    fn baseline(&self, outage: &Outage) -> f64 {
        let strip = self.strips.iter().position(|sort| *sort == outage.sort);
        let strips_above = strip.map_or(0.0, |place| place as f64 + 1.0);
        self.lanes_bottom() + ROW_FOOT + STRIP_HEIGHT * strips_above - 4.0
    }
}

/// Shapes.
impl Canvas<'_> {
    fn rect(&mut self, class: &str, [left, top, right, bottom]: [f64; 4], tooltip: &str) {
        // Even the shortest process must be visible.
        let (width, height) = ((right - left).max(2.0), bottom - top);
        let title = escape(tooltip.trim_end());
        svg!(
            self,
            "<rect class='{class}' x='{left:.1}' y='{top:.1}' width='{width:.1}' \
             height='{height:.1}'><title>{title}</title></rect>"
        );
    }

    fn draw_rows(&mut self) {
        let (top, bottom) = (self.top, self.bottom);
        for (x, time) in self.scale.ticks() {
            svg!(self, "<path class='grid' d='M{x:.1} {top}V{bottom}'/>");
            svg!(self, "<text class='time' x='{x:.1}' y='{}'>{time}</text>", top - 6.0);
        }
        for (x, seconds) in Vec::from_iter(self.scale.breaks()) {
            svg!(self, "<path class='break' d='M{x:.1} {top}V{bottom}'/>");
            svg!(self, "<text class='time' x='{x:.1}' y='{}'>… {seconds:.0} s …</text>", top - 6.0);
        }
        for (host, row) in &self.rows {
            let name = host.map_or("all".to_owned(), String::from);
            let middle = row.top + row.height() / 2.0 + 4.0;
            svg!(self, "<path class='rule' d='M{MARGIN} {}H{RIGHT}'/>", row.top);
            svg!(self, "<text class='host' x='{MARGIN}' y='{middle}'>{name}</text>");
        }
        svg!(self, "<path class='rule' d='M{MARGIN} {bottom}H{RIGHT}'/>");
    }

    fn draw_outages(&mut self) {
        let mut outages = self.outages();
        outages.order_by_key(|outage| outage.sort);
        for outage in outages {
            let row = &self.rows[&outage.host];
            let (top, bottom) = match shade(outage) {
                Some(_) => (row.top, row.top + row.height()),
                None => (row.baseline(outage) - 11.0, row.baseline(outage) + 3.0),
            };
            let class = shade(outage).unwrap_or("fault");
            self.used.insert(class);
            let shape = [self.scale.x(outage.from), top, self.scale.x(outage.to), bottom];
            self.rect(class, shape, &outage.label);
        }
    }

    fn draw_bars(&mut self) {
        let scene = self.scene;
        for overlap in &scene.overlaps {
            if !self.is_visible(overlap.from, overlap.to) {
                continue;
            }
            self.used.insert("twice");
            let (left, right) = (self.scale.x(overlap.from), self.scale.x(overlap.to));
            for top in overlap.bars.map(|bar| self.bar_tops[bar]) {
                let shape = [left, top - 3.0, right, top + BAR_HEIGHT + 3.0];
                self.rect("twice", shape, "two processes of this child run");
            }
        }
        for (bar, top) in scene.bars.iter().zip(self.bar_tops.clone()) {
            if !self.is_visible(bar.from, bar.to) {
                continue;
            }
            let right = self.scale.x(bar.to);
            let shape = [self.scale.x(bar.from), top, right, top + BAR_HEIGHT];
            self.rect(&format!("bar s{}", bar.subject), shape, &bar.tooltip);
            if bar.has_failed && bar.to.is_some_and(|to| self.scale.shows(to)) {
                self.used.insert("death");
                svg!(self, "<path class='death' d='M{:.1} {}v18'/>", right + 1.0, top - 3.0);
            }
        }
    }

    fn draw_marks(&mut self) {
        let marks = self.scene.marks.iter().filter(|mark| self.scale.shows(mark.at));
        let mut marks = Vec::from_iter(marks);
        marks.order_by_key(|mark| (mark.label.is_some(), mark.sort));
        // Marks that would cover each other only make the file larger.
        let mut drawn = BTreeSet::new();
        for mark in marks {
            let (x, y) = self.position(mark);
            let is_cited = mark.label.is_some();
            if drawn.insert((mark.sort, mark.place, (x / 4.0) as u64, is_cited)) {
                let (class, path) = shape_of(mark.sort);
                let class = if is_cited { "cited" } else { class };
                let path = if is_cited && mark.sort == MarkSort::Turn { DOT } else { path };
                self.used.insert(if is_cited && mark.sort == MarkSort::Effect {
                    "effect"
                } else {
                    class
                });
                let title = escape(mark.tooltip.trim());
                svg!(
                    self,
                    "<path class='{class}' d='M{x:.1} {y:.1}{path}'><title>{title}</title></path>"
                );
            }
        }
    }

    /// Returns the beginning, the control point and the end of the curve of `arrow`. It joins the
    /// edges of its bars that face each other.
    fn curve(&self, arrow: &Arrow) -> Option<[(f64, f64); 3]> {
        let (from, to) = (self.bar_tops[arrow.from.0], self.bar_tops[arrow.to.0]);
        let (from, to) = if from < to { (from + BAR_HEIGHT, to) } else { (from, to + BAR_HEIGHT) };
        let (left, right) = (self.scale.x(arrow.from.1), self.scale.x(arrow.to.1));
        let source = &self.scene.bars[arrow.from.0];
        // Children often move at the same moment, so each gets another bend.
        let bend = (left.midpoint(right) - BEND * source.subject as f64, from.midpoint(to));
        let is_shown = self.scale.shows(arrow.to.1) && self.is_visible(source.from, source.to);
        is_shown.then_some([(left, from), bend, (right, to)])
    }

    fn draw_arrow(&mut self, arrow: &Arrow) {
        let Some([(x1, y1), (x, y), (x2, y2)]) = self.curve(arrow) else { return };
        let (class, subject) = (name_of(arrow.sort), self.scene.bars[arrow.from.0].subject);
        let path = format!("M{x1:.1} {y1:.1}Q{x:.1} {y:.1} {x2:.1} {y2:.1}");
        svg!(self, "<path class='arrow {class} a{subject}' d='{path}'/>");
    }

    fn draw_failure(&mut self) {
        let Some(failed_at) = self.scene.failed_at else { return };
        let (x, top, bottom) = (self.scale.x(failed_at), self.top, self.bottom);
        svg!(self, "<path class='failure' d='M{x:.1} {top}V{}'/>", bottom + 6.0);
        let text = format!("the check fails at {}", rough_seconds(failed_at));
        self.label("alarm", &text, &[(x - width_of(&text) / 2.0, bottom + 18.0)]);
        self.bottom += LINE_HEIGHT;
    }

    /// Adds the most telling labels first, because a later one is left out where it does not fit.
    fn add_labels(&mut self) {
        let scene = self.scene;
        for mark in &scene.marks {
            let Some(text) = mark.label.as_ref().filter(|_| self.scale.shows(mark.at)) else {
                continue;
            };
            let (x, y) = self.position(mark);
            let before = x - width_of(text) + 4.0;
            let places =
                [(x - 4.0, y + 26.0), (x - 4.0, y - 11.0), (before, y + 26.0), (before, y - 11.0)];
            self.label("alarm", text, &places);
        }
        for (bar, top) in scene.bars.iter().zip(self.bar_tops.clone()) {
            if self.is_visible(bar.from, bar.to) {
                self.label(
                    &format!("t{}", bar.subject),
                    &bar.label,
                    &[(self.scale.x(bar.from) + 5.0, top - 5.0)],
                );
            }
        }
        let mut named = BTreeSet::new();
        for arrow in &scene.arrows {
            let Some([(x1, y1), _, (x2, y2)]) = self.curve(arrow) else { continue };
            let text = name_of(arrow.sort);
            // One label serves a bundle of arrows.
            if !named.insert((text, (x2 / BEND) as u64)) {
                continue;
            }
            let along = |share: f64| (x1 + (x2 - x1) * share, y1 + (y2 - y1) * share + 4.0);
            let sides = |(x, y)| [(x + 6.0, y), (x - width_of(text) - 4.0, y)];
            let places = Vec::from_iter([0.5, 0.3, 0.7].map(along).into_iter().flat_map(sides));
            self.label("note", text, &places);
        }
        // The label of a short outage must not take the place of a long one's.
        let mut outages = self.outages();
        outages.order_by_key(|it| Reverse((self.scale.x(it.to) - self.scale.x(it.from)) as u64));
        for outage in outages {
            let (left, right) = (self.scale.x(outage.from), self.scale.x(outage.to));
            // The colour of a short shaded outage says enough.
            if shade(outage).is_none() || width_of(&outage.label) < right - left + 30.0 {
                let y = self.rows[&outage.host].baseline(outage);
                let places = [(left + 4.0, y), (right - width_of(&outage.label) - 4.0, y)];
                self.label(
                    "note",
                    &outage.label,
                    &places[..1 + usize::from(shade(outage).is_some())],
                );
            }
        }
    }

    /// Explains the shapes that the picture has. Returns the bottom of the legend.
    fn draw_legend(&mut self) -> f64 {
        const BOX: &str = "m-7 -5h14v10h-14z";
        let scene = self.scene;
        let bars = (0..SUBJECTS_MAX).zip(&scene.subjects);
        let mut entries =
            Vec::from_iter(bars.map(|(place, name)| (format!("bar s{place}"), BOX, &**name)));
        let shapes = [
            ("twice", BOX, "runs twice"),
            ("turn key", shape_of(MarkSort::Turn).1, "turn"),
            ("effect", shape_of(MarkSort::Effect).1, "outside effect"),
            ("cited", DOT, "named in the report"),
            ("error", shape_of(MarkSort::FailedCall).1, "failed call or request"),
            ("error gap", shape_of(MarkSort::Gap).1, "gap"),
            ("death", "m0 -7v14", "crash or error"),
            ("cut", BOX, "cut off"),
            ("frozen", BOX, "frozen"),
            ("down", BOX, "down"),
        ];
        let is_used = |class: &str| self.used.contains(class.trim_end_matches(" key"));
        let shapes = shapes.into_iter().filter(|(class, ..)| is_used(class));
        entries.extend(shapes.map(|(class, path, text)| (class.to_owned(), path, text)));
        let hidden = format!("{} more not shown", scene.hidden);
        if 0 < scene.hidden {
            entries.insert(scene.subjects.len(), ("bar other".to_owned(), BOX, &hidden));
        }
        let (mut x, mut y) = (MARGIN, self.bottom + 22.0);
        for (class, path, text) in entries {
            let text = shortened(text, LABEL_CHARS_MAX);
            if RIGHT < x + 20.0 + width_of(&text) {
                (x, y) = (MARGIN, y + LINE_HEIGHT + 2.0);
            }
            svg!(self, "<path class='{class}' d='M{:.1} {}{path}'/>", x + 7.0, y - 4.0);
            svg!(self, "<text x='{:.1}' y='{y}'>{}</text>", x + 19.0, escape(&text));
            x += 34.0 + width_of(&text);
        }
        y
    }
}

const DOT: &str = "m-4.5 0a4.5 4.5 0 1 0 9 0a4.5 4.5 0 1 0 -9 0";

/// Returns the class of a mark, and its path from its centre.
fn shape_of(sort: MarkSort) -> (&'static str, &'static str) {
    match sort {
        MarkSort::Turn => ("turn", "m0 -4v8"),
        MarkSort::FailedCall => ("error", "m-3 -3l6 6m0 -6l-6 6"),
        MarkSort::Gap => ("error gap", "m-4 4l4 -8l4 8z"),
        MarkSort::Effect => ("effect", "m0 -7l6 7l-6 7l-6 -7z"),
    }
}

fn name_of(sort: ArrowSort) -> &'static str {
    match sort {
        ArrowSort::Move => "move",
        ArrowSort::Merge => "merge",
        ArrowSort::Failover => "failover",
    }
}

/// Returns the class of an outage that shades its whole row. The others get a strip.
fn shade(outage: &Outage) -> Option<&'static str> {
    match outage.sort {
        Sort::CutOff => Some("cut"),
        Sort::Frozen => Some("frozen"),
        Sort::Down => Some("down"),
        Sort::Clock | Sort::Lag | Sort::Network | Sort::Services | Sort::Outside | Sort::Store => {
            None
        }
    }
}

fn width_of(label: &str) -> f64 {
    label.chars().take(LABEL_CHARS_MAX).count() as f64 * CHAR_WIDTH
}

fn shortened(text: &str, chars_max: usize) -> String {
    let Some((end, _)) = text.char_indices().nth(chars_max) else { return text.to_owned() };
    format!("{}…", &text[..end])
}

/// Breaks `text` into lines between its words.
fn wrap(text: &str) -> Vec<String> {
    let mut lines = Vec::<String>::new();
    for word in text.split_whitespace() {
        let is_last = lines.len() == CLAIM_LINES_MAX;
        match lines.last_mut() {
            Some(line) if is_last || line.len() + word.len() < CLAIM_CHARS_PER_LINE => {
                *line += &format!(" {word}");
            }
            Some(_) | None => lines.push(word.to_owned()),
        }
    }
    lines.iter().map(|line| shortened(line, CLAIM_CHARS_PER_LINE)).collect()
}

/// The result is safe between tags, but not in an attribute. XML forbids most control characters.
fn escape(text: &str) -> String {
    let text = text.replace(|it: char| it.is_control() && it != '\n', " ");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
